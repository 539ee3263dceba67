{{/* Thousandths of a core in a Kubernetes quantity: "2", 2, 0.5 or "500m". */}}
{{- define "hypercache.milliCpu" -}}
{{- $text := toString . -}}
{{- if hasSuffix "m" $text -}}
{{ trimSuffix "m" $text | int64 }}
{{- else -}}
{{ mulf (float64 $text) 1000 | ceil | int64 }}
{{- end }}
{{- end }}

{{/* Bytes in a Kubernetes quantity: 4Gi, 512M, 1.5Gi, 1073741824. */}}
{{- define "hypercache.bytes" -}}
{{- $text := toString . -}}
{{- $number := regexFind "^[0-9]+([.][0-9]+)?" $text -}}
{{- $units := dict "" 1 "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $unit := trimPrefix $number $text -}}
{{- if kindIs "float64" . -}}
{{ int64 . }}
{{- else -}}
{{ mulf (float64 $number) (get $units $unit) | floor | int64 }}
{{- end }}
{{- end }}

{{/* Milliseconds in a duration: 250ms, 1m30s, 0. */}}
{{- define "hypercache.milliseconds" -}}
{{- $units := dict "ms" 1 "s" 1000 "m" 60000 "h" 3600000 "d" 86400000 -}}
{{- $sum := 0.0 -}}
{{- range regexFindAll "[0-9.]+[a-z]+" (toString .) -1 -}}
{{- $unit := regexFind "[a-z]+" . -}}
{{- $sum = addf $sum (mulf (trimSuffix $unit . | float64) (get $units $unit)) -}}
{{- end -}}
{{ $sum }}
{{- end }}

{{/* A number without an exponent, anything else as it is. */}}
{{- define "hypercache.plain" -}}
{{- if and (kindIs "float64" .) (eq (floor .) .) -}}
{{ int64 . }}
{{- else -}}
{{ . }}
{{- end }}
{{- end }}

{{/*
What a PodDisruptionBudget says, of how many pods, as a number: percentages are rounded up, as
Kubernetes does.
*/}}
{{- define "hypercache.podsOf" -}}
{{- $text := include "hypercache.plain" .value -}}
{{- if hasSuffix "%" $text -}}
{{ divf (mulf (trimSuffix "%" $text | float64) .pods) 100 | ceil | int64 }}
{{- else -}}
{{ int64 $text }}
{{- end }}
{{- end }}

{{/* The volume size in the installed StatefulSet. Empty if there is none, or no cluster to ask. */}}
{{- define "hypercache.installedSnapshotSize" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "hypercache.fullname" .) -}}
{{- range .spec.volumeClaimTemplates }}{{ .spec.resources.requests.storage }}{{ end -}}
{{- end -}}
{{- end }}

{{/* The claim template of a StatefulSet is immutable, so an installed size must not follow the memory limit. */}}
{{- define "hypercache.snapshotSize" -}}
{{ include "hypercache.plain" (.Values.snapshots.size | default (include "hypercache.installedSnapshotSize" .) | default .Values.resources.limits.memory) }}
{{- end }}
