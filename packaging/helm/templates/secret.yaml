{{- $name := include "lockfence.secret" . }}
{{- if not (or .Values.passwordSecret (lookup "v1" "Secret" .Release.Namespace $name)) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "lockfence.labels" . | nindent 4 }}
  annotations:
    # No upgrade, rollback or uninstall touches what a hook has made. An upgrade of a parent can add this chart.
    helm.sh/hook: {{ .Release.IsUpgrade | ternary "pre-upgrade" "pre-install" }}
immutable: true
data:
  admin: {{ randAlphaNum 40 | b64enc }}
  worker: {{ randAlphaNum 40 | b64enc }}
{{- end }}
