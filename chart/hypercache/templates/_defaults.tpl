{{/* Adds the values that an older release lacks. Helm renders templates in no promised order, so each starts with this. */}}
{{- define "hypercache.defaults" -}}
{{- include "hypercache.fillIn" (list .Values (.Files.Get "files/added-values.yaml" | fromYaml)) -}}
{{- end }}

{{/* Copies the missing keys from the second map to the first. `merge` would also replace false, 0 and "". */}}
{{- define "hypercache.fillIn" -}}
{{- $values := first . -}}
{{- range $key, $default := last . -}}
{{- if not (hasKey $values $key) -}}
{{- $_ := set $values $key $default -}}
{{- else if and (kindIs "map" $default) (kindIs "map" (get $values $key)) -}}
{{- include "hypercache.fillIn" (list (get $values $key) $default) -}}
{{- end -}}
{{- end -}}
{{- end }}
