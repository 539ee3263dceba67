{{- include "hypercache.defaults" . -}}
{{- with .Values.podDisruptionBudget }}
{{- if .enabled }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "hypercache.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  {{- include "hypercache.metadata" (list $) | nindent 2 }}
spec:
  {{- if not (kindIs "invalid" .maxUnavailable) }}
  maxUnavailable: {{ .maxUnavailable }}
  {{- else if kindIs "invalid" .minAvailable }}
  maxUnavailable: 1
  {{- else }}
  minAvailable: {{ .minAvailable }}
  {{- end }}
  # A pod that is not ready serves nobody: it must not keep a machine from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "hypercache.selectorLabels" $ | nindent 6 }}
{{- end }}
{{- end }}
