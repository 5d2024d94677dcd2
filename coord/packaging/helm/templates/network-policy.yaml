{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "coord.name" . }}
  labels: {{- include "coord.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "coord.labels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Members also reach the client port: `coord status` in a pod asks all members.
    - ports: [{port: 2281}, {port: 2181}]
      from:
        - podSelector:
            matchLabels: {{- include "coord.labels" . | nindent 14 }}
    # A port without sources gets no rule, because Kubernetes takes an empty `from` for all sources.
    {{- with .Values.networkPolicy.clientsFrom }}
    - ports: [{port: 2181}]
      from: {{ toJson . }}
    {{- end }}
    {{- with .Values.networkPolicy.httpFrom }}
    - ports: [{port: 2381}]
      from: {{ toJson . }}
    {{- end }}
{{- end }}
