{{- include "kvd.resolve" . }}
{{- if .kvd.generatePassword }}
# A hook is not part of the release, so no upgrade, rollback or uninstallation changes the password.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Values.auth.secret }}
  labels: {{- include "kvd.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
data:
  password: {{ randAlphaNum 32 | b64enc }}
{{- end }}
