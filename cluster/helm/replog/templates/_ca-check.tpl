{{/*
A rollback applies the Secrets of its revision as they were rendered. This Job refuses it unless the
revision trusts the CA that signs now, and none that is no longer trusted. Takes (list ROOT TRUSTED_PEMS).
*/}}
{{- define "replog.caCheck" -}}
{{- $trusted := list }}
{{- range last . }}{{ $trusted = append $trusted (sha256sum .) }}{{ end }}
{{- with first . -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "replog.name" . }}-ca-check
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "replog.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "replog.podMetadata" (list . "check" dict) | nindent 6 }}
    spec:
      {{- include "replog.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: check
          {{- include "replog.container" . | nindent 10 }}
          workingDir: /ca
          command: [sh, -c]
          args:
            - |
              refuse() {
                echo "The CA was rotated since that revision; nothing was changed. Upgrade to its values instead."
                echo "If Helm reports an operation in progress, first roll back to the deployed revision."
                exit 1
              }
              [ -e tls.crt ] || exit 0 # the rollback restores a deleted CA
              sha256sum tls.crt | grep -Eq '{{ join "|" $trusted }}' || refuse
              for ca in {{ join " " $trusted }}; do
                sha256sum *.crt | grep -q $ca || refuse
              done
          volumeMounts: [{name: ca, mountPath: /ca, readOnly: true}]
      volumes:
        - name: ca
          secret:
            secretName: {{ include "replog.name" . }}-ca
            optional: true
            items: [{key: tls.crt, path: tls.crt}, {key: other.crt, path: other.crt}]
{{- end }}
{{- end -}}
