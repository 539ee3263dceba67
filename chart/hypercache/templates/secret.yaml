{{- include "hypercache.defaults" . -}}
{{- with .Values.auth.token }}
{{- if and .value (not .existingSecret) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "hypercache.fullname" $ }}-auth
  namespace: {{ $.Release.Namespace }}
  {{- include "hypercache.metadata" (list $) | nindent 2 }}
type: Opaque
data:
  token: {{ .value | trim | b64enc }}
  # The first of them, for what reads no lists.
  single: {{ .value | trim | splitList "\n" | first | trim | b64enc }}
{{- end }}
{{- end }}
