{{/*
Names. A StatefulSet's pods carry its name with a hash of up to ten characters in a label of at
most 63, so a name may have 52; a longer one is cut and ends in a hash of the whole, so that two
long names stay two.
*/}}
{{- define "hypercache.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "hypercache.fullname" -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- $full := printf "%s-%s" .Release.Name $name -}}
{{- if contains $name .Release.Name }}{{ $full = .Release.Name }}{{ end -}}
{{- /* Names of releases may have dots, those of Services may not. */ -}}
{{- $full = default $full .Values.fullnameOverride | replace "." "-" -}}
{{- if gt (len $full) 52 -}}
{{- $full = printf "%s-%s" ($full | trunc 43 | trimSuffix "-") ($full | sha256sum | trunc 8) -}}
{{- end -}}
{{- $full | trimSuffix "-" }}
{{- end }}

{{- define "hypercache.headless" -}}
{{ include "hypercache.fullname" . }}-headless
{{- end }}

{{- define "hypercache.serviceAccountName" -}}
{{- if .Values.serviceAccount.create -}}
{{ default (include "hypercache.fullname" .) .Values.serviceAccount.name }}
{{- else -}}
{{ default "default" .Values.serviceAccount.name }}
{{- end }}
{{- end }}

{{/*
The domain of the Services, for a container's variables and command. Kubernetes fills the namespace in, so that rendered
objects that are copied to another namespace do not lead to the original. The container needs hypercache.namespaceVariable.
*/}}
{{- define "hypercache.domain" -}}
$(POD_NAMESPACE).svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "hypercache.namespaceVariable" -}}
- name: POD_NAMESPACE
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
{{- end }}

{{- define "hypercache.selectorLabels" -}}
app.kubernetes.io/name: {{ include "hypercache.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* image.tag without the digest that Renovate and similar tools append to it. */}}
{{- define "hypercache.imageTag" -}}
{{ .Values.image.tag | default "" | splitList "@" | first }}
{{- end }}

{{- define "hypercache.labels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" }}
{{ include "hypercache.selectorLabels" . }}
app.kubernetes.io/version: {{ include "hypercache.imageTag" . | default .Chart.AppVersion | trunc 63 | trimAll "-_." | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/*
The labels and annotations of an object. Takes a list: the root, and optionally the object's own
labels and annotations. These override the common ones, and the chart's labels override both.
*/}}
{{- define "hypercache.metadata" -}}
{{- $given := concat . (list dict dict) -}}
{{- $root := first . -}}
{{- $labels := include "hypercache.labels" $root | fromYaml -}}
labels:
  {{- toYaml (merge $labels (index $given 1 | default dict) ($root.Values.commonLabels | default dict)) | nindent 2 }}
{{- with merge dict (index $given 2 | default dict) ($root.Values.commonAnnotations | default dict) }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
