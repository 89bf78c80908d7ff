apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "lockfence.name" . }}-chart
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "lockfence.labels" . | nindent 4 }}
data:
  {{- (.Files.Glob "scripts/*").AsConfig | nindent 2 }}
  {{- (.Files.Glob "monitoring/exporter.lua").AsConfig | nindent 2 }}
