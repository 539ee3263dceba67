{{- include "hypercache.defaults" . -}}
{{- define "hypercache.scrape" -}}
port: mgmt
path: /metrics
{{- with .monitor.interval }}
interval: {{ . }}
{{- end }}
{{- if .root.Values.tls.mgmt.existingSecret }}
scheme: https
{{- with .monitor.tlsConfig }}
tlsConfig:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- $token := include "hypercache.token" .root | fromYaml }}
{{- if .monitor.authorization }}
authorization:
  {{- toYaml .monitor.authorization | nindent 2 }}
{{- else if $token.secret }}
authorization:
  type: Bearer
  credentials:
    name: {{ $token.secret }}
    key: {{ $token.single }}
{{- end }}
relabelings:
  - targetLabel: job
    replacement: {{ include "hypercache.fullname" .root }}
{{- end }}
{{- with .Values.serviceMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "hypercache.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  {{- include "hypercache.metadata" (list $ .labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "hypercache.selectorLabels" $ | nindent 6 }}
      app.kubernetes.io/component: management
  endpoints:
    - {{- include "hypercache.scrape" (dict "root" $ "monitor" .) | nindent 6 }}
{{- end }}
{{- end }}
{{- with .Values.podMonitor }}
{{- if .enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "hypercache.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  {{- include "hypercache.metadata" (list $ .labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "hypercache.selectorLabels" $ | nindent 6 }}
  podMetricsEndpoints:
    - {{- include "hypercache.scrape" (dict "root" $ "monitor" .) | nindent 6 }}
{{- end }}
{{- end }}
