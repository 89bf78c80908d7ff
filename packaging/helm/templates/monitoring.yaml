{{- $name := include "lockfence.name" . }}
{{- $job := printf "%s/%s" .Release.Namespace $name }}
{{- $metrics := .Values.metrics | default dict }}
{{- if ($metrics.podMonitor).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ quote $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- mergeOverwrite (include "lockfence.labels" . | fromYaml) ($metrics.podMonitor.labels | default dict) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "lockfence.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      # On a slow disk, each of the exporter's commands waits for an fsync. The timeout cannot exceed the interval.
      interval: 30s
      scrapeTimeout: 30s
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ quote $job }} }
        # By default this is the pod's address, so each restart would look like a lost server.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
      {{- with $metrics.podMonitor.excludedLocks }}
      metricRelabelings:
        - { action: drop, sourceLabels: [key], regex: {{ printf `lockfence_lock_\w+:\d+:(%s)` (join "|" .) | toJson }} }
      {{- end }}
{{- end }}
{{- if ($metrics.prometheusRule).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- mergeOverwrite (include "lockfence.labels" . | fromYaml) ($metrics.prometheusRule.labels | default dict) | toYaml | nindent 4 }}
spec:
  {{- $rules := .Files.Get "monitoring/rules.yml" }}
  {{- /* Each release watches its own pods. Without the PodMonitor, their labels are not known. */}}
  {{- if ($metrics.podMonitor).enabled }}
    {{- $scope := printf "namespace=%q, job=%q" .Release.Namespace $job }}
    {{- $scoped := replace "redis_script_values{" (printf "redis_script_values{%s, " $scope) $rules | fromYaml }}
    {{- range (first $scoped.groups).rules }}
      {{- $_ := set . "expr" (regexReplaceAll `^lockfence_lock_\w+` .expr (printf "${0}{%s}" $scope)) }}
      {{- /* A restart raises these counters. The pod has 2 minutes to return, and the silence outlasts a TTL and the alert's window. */}}
      {{- if has .alert (list "LockfenceLeasesExpired" "LockfenceRepliesUnconfirmed") }}
        {{- $_ := set . "expr" (printf "%s unless on (job) redis_uptime_in_seconds{%s} < 600" .expr $scope) }}
        {{- $_ := set . "for" (get . "for" | default "2m") }}
      {{- end }}
    {{- end }}
    {{- $rules = toYaml $scoped }}
  {{- end }}
  {{- trim $rules | nindent 2 }}
{{- end }}
{{- if ($metrics.dashboard).enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ printf "%s-dashboard" $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  {{- /* The sidecar of Grafana's chart looks for this label by default. */}}
  {{- $labels := merge (dict "grafana_dashboard" "1") (include "lockfence.labels" . | fromYaml) }}
  labels: {{- mergeOverwrite $labels ($metrics.dashboard.labels | default dict) | toYaml | nindent 4 }}
data:
  lockfence.json: {{ .Files.Get "monitoring/dashboard.json" | toJson }}
{{- end }}
