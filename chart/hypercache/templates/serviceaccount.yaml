{{- include "hypercache.defaults" . -}}
{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "hypercache.serviceAccountName" . }}
  namespace: {{ .Release.Namespace }}
  {{- include "hypercache.metadata" (list $ dict .Values.serviceAccount.annotations) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}
