apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "lockfence.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "lockfence.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "lockfence.selector" . | nindent 6 }}
