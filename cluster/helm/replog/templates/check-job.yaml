{{- $settings := printf "%snode.join = [\"%s:7000\"]\n" (include "replog.settings" .) (include "replog.domain" .) }}
# Validates the settings with the image that will run them, before anything else changes. They
# include `join` if the nodes get it, so that an image that is too old fails here.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "replog.name" . }}-check
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "replog.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "replog.podMetadata" (list . "check" (dict "settings" $settings)) | nindent 6 }}
    spec:
      {{- include "replog.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check
          {{- include "replog.container" . | nindent 10 }}
          command: [replog]
          args: [config, check, /config/settings.toml, --skip-certificates]
          env:
            - {name: REPLOG_NODE_ID, value: {{ include "replog.name" . }}-0}
            - {name: REPLOG_DATA_DIR, value: /var/lib/replog/data}
            - {name: REPLOG_CERTIFICATES, value: /certificates}
            {{- include "replog.items" .Values.extraEnv | indent 12 }}
          volumeMounts:
            - {name: config, mountPath: /config, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: config
          downwardAPI:
            items: [{path: settings.toml, fieldRef: {fieldPath: "metadata.annotations['settings']"}}]
