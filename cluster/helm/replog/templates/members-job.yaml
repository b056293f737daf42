{{- $name := include "replog.name" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $resized := ne (int .Values.replicas) (dig "spec" "replicas" .Values.replicas $live | int) }}
# Changes the membership before the StatefulSet is resized: members leave while they still run, and
# new ones are learners until they have caught up. A cluster that is down can still be upgraded at its
# present size, because the upgrade may be the repair.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-members
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "replog.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if or $resized (dig "status" "readyReplicas" 0 $live) }},pre-upgrade{{ end }}
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 1
  template:
    spec:
      {{- include "replog.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: members
          {{- include "replog.container" . | nindent 10 }}
          args:
            - member
            - set
            - {{ include "replog.members" (list . .Values.replicas) }}
            - --endpoints={{ include "replog.domain" . }}:7000
            - --certificates=/certificates
          volumeMounts:
            - {name: certificates, mountPath: /certificates, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: certificates, secret: {secretName: {{ include "replog.secretPrefix" . }}-0, defaultMode: 288}}
