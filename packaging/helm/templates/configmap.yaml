apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-chart
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "lockfence.labels" . | nindent 4 }}
data:
  {{- (.Files.Glob "scripts/*").AsConfig | nindent 2 }}
  worker-rights: |
    resetkeys ~lock:* ~fence:* {{- range .Values.workerKeys }} ~{{ . }}{{ end }} {{- range .Values.workerCommands }} +{{ . }}{{ end }}
  further.conf: |
    {{- range $name, $value := .Values.config }}
    {{- range kindIs "slice" $value | ternary $value (list $value) }}
    {{- if kindIs "bool" . }}
    {{ $name }} {{ ternary "yes" "no" . }}
    {{- else }}
    {{ $name }} {{ kindIs "string" . | ternary (default `""` .) (int64 .) }}
    {{- end }}
    {{- end }}
    {{- end }}
