# Without the servers' labels, which would put it into their budget, and keep it off their nodes.
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-doctor
  namespace: {{ .Release.Namespace | quote }}
  annotations:
    helm.sh/hook: test
spec:
  {{- include "lockfence.pod" . | nindent 2 }}
  restartPolicy: Never
  containers:
    - name: doctor
      command: [lockfence, doctor]
      {{- include "lockfence.container" . | nindent 6 }}
      resources: {{ toJson .Values.resources.sentinel }}
      env:
        {{- include "lockfence.password" (list . "ADMIN_PASSWORD" "admin") | nindent 8 }}
        - name: LOCKFENCE_NODES
          value: {{ include "lockfence.address" (list . "default" "ADMIN_PASSWORD") }}
