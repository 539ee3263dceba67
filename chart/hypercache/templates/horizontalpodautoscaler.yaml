{{- include "hypercache.defaults" . -}}
{{- with .Values.autoscaling }}
{{- /* Once it has the number of pods, it stays when autoscaling is off, and holds replicaCount. */}}
{{- if or .enabled (include "hypercache.handsOver" $) }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ include "hypercache.fullname" $ }}
  namespace: {{ $.Release.Namespace }}
  {{- include "hypercache.metadata" (list $) | nindent 2 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: {{ include "hypercache.fullname" $ }}
  minReplicas: {{ $.Values.replicaCount }}
  maxReplicas: {{ include "hypercache.maxReplicas" $ }}
  metrics:
    {{- if .busyMetric }}
    - type: Pods
      pods:
        metric:
          name: {{ .busyMetric | quote }}
        target:
          type: AverageValue
          averageValue: {{ eq (int .cpuPercent) 100 | ternary "1" (printf "%dm" (mul .cpuPercent 10)) | quote }}
    {{- else }}
    - type: Resource
      resource:
        name: cpu
        target:
          type: Utilization
          averageUtilization: {{ .cpuPercent }}
    {{- end }}
    {{- with .metrics }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  behavior:
    {{- toYaml .behavior | nindent 4 }}
{{- end }}
{{- end }}
