{{/* What the pods of the StatefulSet and the pod of `helm test` have in common. */}}

{{/* The name of an image without its tag. Takes a list: the root and the image's values. */}}
{{- define "hypercache.repository" -}}
{{- $repository := (last .).repository -}}
{{- $registry := (last .).registry | default ((first .).Values.global | default dict).imageRegistry | default "" | trimSuffix "/" -}}
{{- if and $registry (not (hasPrefix (printf "%s/" $registry) $repository)) -}}
{{- /* As for container runtimes, the first part is a host if it has a dot or a port, or is localhost. */ -}}
{{- $repository = printf "%s/%s" $registry (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "") -}}
{{- end -}}
{{ $repository }}
{{- end }}

{{- define "hypercache.pullSecrets" -}}
{{- $secrets := .Values.image.pullSecrets | default list -}}
{{- range (.Values.global | default dict).imagePullSecrets -}}
{{- $secrets = append $secrets (kindIs "string" . | ternary (dict "name" .) .) -}}
{{- end -}}
{{- with $secrets -}}
imagePullSecrets:
  {{- toYaml (uniq .) | nindent 2 }}
{{- end -}}
{{- end }}

{{/* OpenShift assigns IDs from the namespace's range and rejects others. IDs that the user chose are kept. */}}
{{- define "hypercache.podSecurityContext" -}}
{{- $context := .Values.podSecurityContext | default dict | deepCopy -}}
{{- $adapt := .Values.openshift.adaptSecurityContext -}}
{{- if or (eq $adapt "force") (and (eq $adapt "auto") (.Capabilities.APIVersions.Has "security.openshift.io/v1")) -}}
{{- range $id := list "runAsUser" "runAsGroup" "fsGroup" -}}
{{- if eq (get $context $id | int64) 65532 -}}
{{- $context = unset $context $id -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ toYaml $context }}
{{- end }}

{{- define "hypercache.image" -}}
{{ include "hypercache.repository" (list . .Values.image) }}{{ with .Values.image.digest }}@{{ . }}{{ else }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ end }}
{{- end }}

{{/*
The ports that Linkerd is to forward as TCP. It ignores appProtocol for a headless Service. The list replaces its own, which
has the ports of Redis and memcached.
*/}}
{{- define "hypercache.opaquePorts" -}}
{{- $ports := list (int .Values.ports.dist) -}}
{{- range include "hypercache.protocolPorts" . | fromYamlArray }}{{ $ports = append $ports (int .port) }}{{ end -}}
{{- join "," $ports -}}
{{- end }}
