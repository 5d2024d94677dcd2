apiVersion: v1
kind: Service
metadata:
  name: {{ include "coord.name" . }}
  labels: {{- include "coord.labels" . | nindent 4 }}
spec:
  selector: {{- include "coord.labels" . | nindent 4 }}
  ports:
    - {name: client, port: 2181}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "coord.name" . }}-headless
  labels: {{- include "coord.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A pod is ready only after it has found the others by their names.
  publishNotReadyAddresses: true
  selector: {{- include "coord.labels" . | nindent 4 }}
  ports:
    - {name: client, port: 2181}
    - {name: peer, port: 2281}
    - {name: http, port: 2381}
