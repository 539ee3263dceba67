{{- include "hypercache.defaults" . -}}
{{- $selector := include "hypercache.selectorLabels" . }}
{{- $ports := include "hypercache.protocolPorts" . | fromYamlArray }}
{{- $clientPorts := list }}
{{- range $ports }}{{ if not .ofCore }}{{ $clientPorts = append $clientPorts . }}{{ end }}{{ end }}
{{- define "hypercache.servicePort" -}}
- name: {{ .name }}
  port: {{ .port }}
  targetPort: {{ .name }}
{{- end }}
{{- /* Linkerd needs the pods' opaque ports on each Service that has an address. Takes the root and the Service's ports. */}}
{{- define "hypercache.meshAnnotations" -}}
{{- $root := first . -}}
{{- $name := "config.linkerd.io/opaque-ports" -}}
{{- $ofPods := include "hypercache.opaquePorts" $root | splitList "," -}}
{{- $ports := list -}}
{{- range last . }}{{ if has (toString (int .port)) $ofPods }}{{ $ports = append $ports (int .port) }}{{ end }}{{ end -}}
{{- if and $ports (not (hasKey ($root.Values.commonAnnotations | default dict) $name)) -}}
{{ $name }}: {{ join "," $ports | quote }}
{{- end -}}
{{- end }}
{{- define "hypercache.ipFamilies" -}}
{{- with .Values.service.ipFamilyPolicy -}}
ipFamilyPolicy: {{ . }}
{{ end }}
{{- with .Values.service.ipFamilies -}}
ipFamilies:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}
# The names of the pods, also of those that are not ready: they find each other by these.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "hypercache.headless" . }}
  namespace: {{ .Release.Namespace }}
  {{- include "hypercache.metadata" (list $) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  {{- with include "hypercache.ipFamilies" . }}
  {{- . | nindent 2 }}
  {{- end }}
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - name: api
      port: {{ .Values.ports.api }}
      targetPort: api
    - name: mgmt
      port: {{ .Values.ports.mgmt }}
      targetPort: mgmt
    - name: dist
      port: {{ .Values.ports.dist }}
      targetPort: dist
      # A mesh that takes this port for HTTP forwards pipelined frames one at a time.
      appProtocol: tcp
    {{- range $ports }}
    {{- include "hypercache.servicePort" . | nindent 4 }}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "hypercache.fullname" . }}
  namespace: {{ .Release.Namespace }}
  {{- $annotations := include "hypercache.meshAnnotations" (list $ $clientPorts) | fromYaml | merge dict (.Values.service.client.annotations | default dict) }}
  {{- include "hypercache.metadata" (list $ (dict "app.kubernetes.io/component" "client") $annotations) | nindent 2 }}
spec:
  {{- with .Values.service.client }}
  type: {{ .type }}
  {{- with .loadBalancerClass }}
  loadBalancerClass: {{ . }}
  {{- end }}
  {{- with .externalTrafficPolicy }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  {{- $distribution := .trafficDistribution }}
  {{- if eq "auto" (default "" $distribution) }}
  {{- $kubernetes := $.Capabilities.KubeVersion.Version }}
  {{- /* An API server of 1.34 may emulate 1.33, which knows only PreferClose. */}}
  {{- $distribution = semverCompare ">=1.35-0" $kubernetes | ternary "PreferSameZone" (semverCompare ">=1.31-0" $kubernetes | ternary "PreferClose" "") }}
  {{- end }}
  {{- with $distribution }}
  trafficDistribution: {{ . }}
  {{- end }}
  {{- end }}
  {{- with include "hypercache.sources" (list $ "client") }}
  {{- . | nindent 2 }}
  {{- end }}
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - name: api
      port: {{ .Values.service.client.port }}
      targetPort: api
      {{- with .Values.service.client.nodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- range $clientPorts }}
    {{- include "hypercache.servicePort" . | nindent 4 }}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "hypercache.fullname" . }}-mgmt
  namespace: {{ .Release.Namespace }}
  {{- include "hypercache.metadata" (list $ (dict "app.kubernetes.io/component" "management") .Values.service.mgmt.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.mgmt.type }}
  {{- with include "hypercache.sources" (list $ "mgmt") }}
  {{- . | nindent 2 }}
  {{- end }}
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - name: mgmt
      port: {{ .Values.service.mgmt.port }}
      targetPort: mgmt
      {{- with .Values.service.mgmt.nodePort }}
      nodePort: {{ . }}
      {{- end }}
{{- if include "hypercache.hasPodServices" . }}
{{- $podPorts := list }}
{{- range include "hypercache.reachablePorts" . | fromYamlArray }}{{ if hasPrefix "redis" .name }}{{ $podPorts = append $podPorts . }}{{ end }}{{ end }}
{{- $podAnnotations := include "hypercache.meshAnnotations" (list $ $podPorts) | fromYaml }}
{{- range until (int (include "hypercache.podServices" .)) }}
{{- $pod := printf "%s-%d" (include "hypercache.fullname" $) . }}
---
# The slot map decides when clients use this pod, not its readiness.
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-redis
  namespace: {{ $.Release.Namespace }}
  {{- include "hypercache.metadata" (list $ (dict "app.kubernetes.io/component" "shard") $podAnnotations) | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  {{- with include "hypercache.ipFamilies" $ }}
  {{- . | nindent 2 }}
  {{- end }}
  selector:
    {{- $selector | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    {{- range $podPorts }}
    {{- include "hypercache.servicePort" . | nindent 4 }}
    {{- end }}
{{- end }}
{{- end }}
