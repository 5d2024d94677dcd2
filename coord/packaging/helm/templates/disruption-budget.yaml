apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "coord.name" . }}
  labels: {{- include "coord.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "coord.labels" . | nindent 6 }}
