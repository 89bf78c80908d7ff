apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "lockfence.name" . }}-chart
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "lockfence.labels" . | nindent 4 }}
data:
  {{- (.Files.Glob "scripts/*").AsConfig | nindent 2 }}
  {{- (.Files.Glob "monitoring/exporter.lua").AsConfig | nindent 2 }}
  # Only for pods of the chart 1.5.0, during their upgrade. Later pods have their settings in their environment.
  worker-rights: |
    {{- include "lockfence.workerRights" . | nindent 4 }}
  further.conf: |
    {{- include "lockfence.furtherSettings" . | nindent 4 }}
