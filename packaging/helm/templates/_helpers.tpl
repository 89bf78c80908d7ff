{{- define "lockfence.labels" -}}
app.kubernetes.io/name: lockfence
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "lockfence.secret" -}}
{{ .Values.passwordSecret | default (printf "%s-passwords" .Release.Name) }}
{{- end }}

{{/* Takes the context, a variable's name, and a key of the Secret. */}}
{{- define "lockfence.password" -}}
- name: {{ index . 1 }}
  valueFrom:
    secretKeyRef: { name: {{ include "lockfence.secret" (first .) | quote }}, key: {{ last . }} }
{{- end }}

{{/* Takes the context, a user, and the variable with that user's password. */}}
{{- define "lockfence.address" -}}
{{- $top := first . }}
{{- $user := index . 1 }}
{{- $password := printf "$(%s)" (last .) }}
{{- $sentinels := list }}
{{- $servers := list }}
{{- range until 3 }}
  {{- $host := printf "%s-%d.%s.svc" $top.Release.Name . $top.Release.Namespace }}
  {{- $sentinels = append $sentinels (printf "%s:26379" $host) }}
  {{- $servers = append $servers (printf "redis://%s:%s@%s:6379" $user $password $host) }}
{{- end }}
{{- if eq $top.Values.setup "safe" -}}
redis+sentinel://{{ $user }}:{{ $password }}@{{ join "," $sentinels }}/mymaster?sentinel_user={{ $user }}&sentinel_password={{ $password }}
{{- else -}}
{{ join "," $servers }}
{{- end }}
{{- end }}

{{- define "lockfence.workerEnv" -}}
{{ include "lockfence.password" (list . "WORKER_PASSWORD" "worker") }}
- name: LOCKFENCE_NODES
  value: {{ include "lockfence.address" (list . "worker" "WORKER_PASSWORD") }}
{{- end }}

{{/* What all pods share. 999 is the server's user in the official images. */}}
{{- define "lockfence.pod" -}}
automountServiceAccountToken: false
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.placement.nodeSelector }}
tolerations: {{ toJson .Values.placement.tolerations }}
{{- end }}

{{- define "lockfence.container" -}}
image: {{ required "set image to an image from packaging/Dockerfile: see docs/kubernetes.md" .Values.image | quote }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* What the scripts need. The kubelet fills in the Services' addresses, so the servers need no DNS. */}}
{{- define "lockfence.scriptInputs" -}}
volumeMounts:
  - { name: data, mountPath: /data }
  - { name: chart, mountPath: /chart }
env:
  # A drain refuses a pod with an emptyDir.
  - name: TMPDIR
    value: /dev/shm
  - name: POD
    valueFrom:
      fieldRef: { fieldPath: metadata.name }
  - name: SETUP
    value: {{ .Values.setup }}
  - name: LONGEST_TTL_SECONDS
    value: {{ .Values.longestTtlSeconds | quote }}
  {{- $prefix := .Release.Name | upper | replace "-" "_" }}
  - name: ADDRESSES
    value: $({{ $prefix }}_0_SERVICE_HOST) $({{ $prefix }}_1_SERVICE_HOST) $({{ $prefix }}_2_SERVICE_HOST)
  {{- include "lockfence.password" (list . "REDISCLI_AUTH" "admin") | nindent 2 }}
  {{- include "lockfence.workerEnv" . | nindent 2 }}
{{- end }}
