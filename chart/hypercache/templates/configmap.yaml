{{- include "hypercache.defaults" . -}}
{{- if include "hypercache.listsMembers" . -}}
{{- $seeds := include "hypercache.seedCount" . | int -}}
{{- $seedPods := .Values.cluster.seedPods -}}
{{- if ne $seeds (min .Values.replicaCount $seedPods | int) -}}
{{- $seedPods = include "hypercache.installedSeedPods" . -}}
{{- end -}}
{{- /* The default install keeps to its six objects. All its pods are seeds, which then know the size. */ -}}
{{- if or (ne $seeds (int .Values.replicaCount)) (ne (int $seedPods) 5) .Values.autoscaling.enabled -}}
# Starting pods form a new cluster only with most of these pods. The list changes without a rollout.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "hypercache.fullname" . }}-members
  namespace: {{ .Release.Namespace }}
  {{- include "hypercache.metadata" (list $ dict (dict "reloader.stakater.com/ignore" "true")) | nindent 2 }}
data:
  # An autoscaler or kubectl may have added the optional pods.
  members: |
    {{- range until (max .Values.replicaCount .Values.autoscaling.maxReplicas $seeds | min 1024 | int) }}
    {{ include "hypercache.peer" (list $ .) }}{{ if ge . (int $.Values.replicaCount) }} optional{{ end }}
    {{- end }}
  # The value of cluster.seedPods that the list of seeds was made with. Only the next upgrade reads it.
  seedPods: {{ int $seedPods | quote }}
{{- end }}
{{- end }}
