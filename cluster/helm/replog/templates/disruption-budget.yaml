apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "replog.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "replog.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "replog.selector" . | nindent 6 }}
