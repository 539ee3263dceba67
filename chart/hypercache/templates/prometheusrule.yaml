{{- include "hypercache.defaults" . -}}
{{- with .Values.prometheusRule }}
{{- if .enabled }}
{{- $job := default (include "hypercache.fullname" $) .job }}
{{- $release := printf "namespace=%q,job=%q" $.Release.Namespace $job }}
{{- $rules := $.Files.Get "files/alerts.yaml" | fromYaml }}
{{- range $group := $rules.groups }}
{{- $_ := set $group "name" (printf "%s-%s" (include "hypercache.fullname" $) $group.name | trunc 200) }}
{{- range $rule := $group.rules }}
{{- /* Every series is this release's: what is chosen already is kept, but for the job. */}}
{{- $expr := $rule.expr | replace "{job=\"hypercache\"}" "" }}
{{- $expr = regexReplaceAll "\\b((?:hypercache|process)_[a-z0-9_]+|up)\\b(?:[{]([^}]*)[}])?" $expr (printf "${1}{%s,${2}}" $release) }}
{{- $_ := set $rule "expr" $expr }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "hypercache.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  {{- include "hypercache.metadata" (list $ .labels) | nindent 2 }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- end }}
