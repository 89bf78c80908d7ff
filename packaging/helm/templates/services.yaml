{{- range until 3 }}
---
# This address outlasts the pod. With a headless Service, DNS would keep the old address of a pod that has restarted.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "lockfence.name" $ }}-{{ . }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "lockfence.labels" $ | nindent 4 }}
spec:
  # A server must be reached before it is ready, and while it hands its role over.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ include "lockfence.name" $ }}-{{ . }}
  ports:
    - { name: server, port: 6379 }
    {{- if eq $.Values.setup "safe" }}
    - { name: sentinel, port: 26379 }
    - { name: empty, port: 6380 }
    {{- end }}
{{- end }}
