apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "lockfence.labels" . | nindent 4 }}
  annotations:
    lockfence/setup: {{ .Values.setup }}
spec:
  replicas: 3
  serviceName: {{ .Release.Name | quote }}
  # After all servers were down, none is ready until the others run.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "lockfence.labels" . | nindent 6 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.storage.size }} }
  template:
    metadata:
      labels: {{- include "lockfence.labels" . | nindent 8 }}
      annotations:
        kubectl.kubernetes.io/default-container: server
        checksum/config: {{ include (print .Template.BasePath "/configmap.yaml") . | sha256sum }}
    spec:
      {{- include "lockfence.pod" . | nindent 6 }}
      enableServiceLinks: true
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: {{ quote .Values.placement.topologyKey }}
              labelSelector:
                matchLabels: {{- include "lockfence.labels" . | nindent 18 }}
      volumes:
        - name: chart
          configMap: { name: {{ .Release.Name }}-chart, defaultMode: 0555 }
      {{- if eq .Values.setup "safe" }}
      initContainers:
        # A sidecar stops after the server, so the sentinel outlasts the hand-over.
        - name: sentinel
          restartPolicy: Always
          command: [/chart/start-sentinel]
          {{- include "lockfence.container" . | nindent 10 }}
          {{- include "lockfence.scriptInputs" . | nindent 10 }}
          resources: {{ toJson .Values.resources.sentinel }}
      {{- end }}
      containers:
        - name: server
          command: [/chart/start-server]
          {{- include "lockfence.container" . | nindent 10 }}
          {{- include "lockfence.scriptInputs" . | nindent 10 }}
          resources: {{ toJson .Values.resources.server }}
          startupProbe:
            exec: { command: [/chart/ready] }
            periodSeconds: 5
            timeoutSeconds: 30
            # A restart would only begin a full sync or a quarantine again.
            failureThreshold: 100000
          {{- if eq .Values.setup "safe" }}
          lifecycle:
            preStop:
              exec: { command: [/chart/hand-over] }
          {{- end }}
