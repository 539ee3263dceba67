{{- include "hypercache.defaults" . -}}
{{- with .Values.grafanaDashboard }}
{{- if .enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "hypercache.fullname" $ }}-dashboard
  namespace: {{ $.Release.Namespace }}
  {{- include "hypercache.metadata" (list $ .labels .annotations) | nindent 2 }}
data:
  {{ include "hypercache.fullname" $ }}.json: |-
    {{- $.Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
{{- end }}
