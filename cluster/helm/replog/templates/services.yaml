# Peers must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "replog.name" . }}-headless
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "replog.labels" . | nindent 4 }}
spec:
  clusterIP: None
  {{- with .Values.ipFamily }}
  ipFamilies: [{{ . }}]
  {{- end }}
  publishNotReadyAddresses: true
  selector: {{- include "replog.selector" . | nindent 4 }}
  ports: [{name: replog, port: 7000}]
---
# For clients: the ready nodes.
{{- $service := .Values.service | default dict }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "replog.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ merge (include "replog.labels" . | fromYaml) ($service.labels | default dict) | toJson }}
  {{- with $service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- range $field, $value := pick $service "type" "externalTrafficPolicy" "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- if $value }}
  {{ $field }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  {{- with .Values.ipFamily }}
  ipFamilies: [{{ . }}]
  {{- end }}
  selector: {{- include "replog.selector" . | nindent 4 }}
  ports:
    - name: replog
      port: {{ $service.port | default 7000 }}
      targetPort: 7000
      {{- with $service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- with $service.ownPort }}
    {{- if eq (int .) (int ($service.port | default 7000)) }}
    {{- fail "service.ownPort must differ from service.port" }}
    {{- end }}
    - name: own
      port: {{ . }}
      targetPort: own
      {{- with $service.ownNodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- end }}
