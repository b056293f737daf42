# Peers must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "replog.name" . }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "replog.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "replog.selector" . | nindent 4 }}
  ports: [{name: replog, port: 7000}]
---
# For clients: the ready nodes.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "replog.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "replog.labels" . | nindent 4 }}
spec:
  selector: {{- include "replog.selector" . | nindent 4 }}
  ports: [{name: replog, port: 7000}]
