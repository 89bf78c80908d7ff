{{- /* Refuses what the schema cannot see, before anything changes. */}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" .Release.Name) }}
  {{- fail "the release's name must begin with a letter, and have at most 52 letters, digits and hyphens" }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
  {{- if ne $.Values.setup (dig "metadata" "annotations" "lockfence/setup" $.Values.setup .) }}
    {{- fail "an upgrade cannot change setup: keep it with --reuse-values, or install another release" }}
  {{- end }}
{{- end }}

{{- $name := include "lockfence.secret" . }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace $name }}
{{- if $secret }}
  {{- range list "admin" "worker" }}
    {{- if not (dig "data" . "" $secret | b64dec | regexMatch "^[A-Za-z0-9_.-]+$") }}
      {{- fail (printf "the key %s of the Secret %s needs a password of letters, digits and _.- without a line break" . $name) }}
    {{- end }}
  {{- end }}
{{- else if lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
  {{- fail (printf "there is no Secret %s: create it, or name yours in passwordSecret" $name) }}
{{- end }}
