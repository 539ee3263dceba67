{{- include "hypercache.defaults" . -}}
{{- if .Values.networkPolicy.enabled }}
{{- $selector := include "hypercache.selectorLabels" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "hypercache.fullname" . }}
  namespace: {{ .Release.Namespace }}
  {{- include "hypercache.metadata" (list $) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- $selector | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Clients.
    - ports:
        - port: api
        {{- range include "hypercache.reachablePorts" . | fromYamlArray }}
        - port: {{ .name }}
        {{- end }}
      {{- with .Values.networkPolicy.clients }}
      from:
        # The pod of `helm test`.
        - podSelector:
            matchLabels:
              {{- include "hypercache.testLabels" $ | nindent 14 }}
        {{- toYaml . | nindent 8 }}
      {{- end }}
    # Monitoring.
    - ports:
        - port: mgmt
      {{- with .Values.networkPolicy.monitoring }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    # Peers: the pods of this release alone.
    - ports:
        - port: dist
      from:
        - podSelector:
            matchLabels:
              {{- $selector | nindent 14 }}
{{- end }}
