{{/*
Who sets the number of pods: Helm, or the HorizontalPodAutoscaler.

`helm rollback` applies a stored manifest, so it keeps the autoscaler's number only if that manifest has no spec.replicas.
But when the field leaves the manifest, Kubernetes resets it to 1. So the number is handed over only where that cannot
happen, and is never taken back: a rollback would then make the field leave.
*/}}

{{/*
What the installed StatefulSet says, as YAML. All are missing if there is none, or no cluster to ask.
  replicas     its number of pods
  seeds        the length of its list of seeds
  image        that of its pods
  handedOver   its manifest has no spec.replicas
  ofHelm       a release of Helm made it
  serverSide   Helm wrote it by server-side apply
  shared       another field manager holds spec.replicas, so server-side apply does not reset it
  autoscaled   it was scaled, and the chart's autoscaler exists
*/}}
{{- define "hypercache.installedScale" -}}
{{- $name := include "hypercache.fullname" . -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $annotations := .metadata.annotations | default dict -}}
{{- $found := dict "replicas" .spec.replicas "handedOver" (hasKey $annotations "hypercache/replicas") "ofHelm" (hasKey $annotations "meta.helm.sh/release-name") -}}
{{- range (first .spec.template.spec.containers).env -}}
{{- if and (eq .name "HYPERCACHE_SEEDS") .value -}}
{{- $_ := set $found "seeds" (splitList "," .value | len) -}}
{{- end -}}
{{- end -}}
{{- $_ := set $found "image" (first .spec.template.spec.containers).image -}}
{{- $operations := list -}}
{{- range .metadata.managedFields -}}
{{- $fields := dig "fieldsV1" "f:spec" dict . -}}
{{- /* Helm's name as a field manager is that of its program, so it is known by a field that only it sets. */ -}}
{{- if hasKey $fields "f:serviceName" -}}
{{- $operations = append $operations .operation -}}
{{- else if hasKey $fields "f:replicas" -}}
{{- $_ := set $found "shared" true -}}
{{- if and (eq (get . "subresource") "scale") (lookup "autoscaling/v2" "HorizontalPodAutoscaler" $.Release.Namespace $name) -}}
{{- $_ := set $found "autoscaled" true -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- toYaml (set $found "serverSide" (eq (join "," $operations) "Apply")) -}}
{{- end -}}
{{- end }}

{{/* "yes" if the manifest leaves spec.replicas to the autoscaler. */}}
{{- define "hypercache.handsOver" -}}
{{- $installed := include "hypercache.installedScale" . | fromYaml -}}
{{- if $installed.handedOver -}}
yes
{{- else if not (or .Values.autoscaling.enabled $installed.autoscaled) -}}
{{- else if not $installed -}}
{{- /* A list is a map even if it has no items. It is empty only without a cluster, as for Argo CD. */ -}}
{{- if and .Release.IsInstall (or .Values.autoscaling.omitReplicas (lookup "apps/v1" "StatefulSet" .Release.Namespace "")) }}yes{{ end -}}
{{- else if regexMatch "^v?3\\." .Capabilities.HelmVersion.Version -}}
{{- /* An install that adopts the object has no earlier manifest, and so removes no field. */ -}}
{{- if and .Release.IsInstall $installed.ofHelm }}yes{{ end -}}
{{- else if and $installed.shared $installed.ofHelm (or $installed.serverSide .Release.IsInstall) -}}
yes
{{- end -}}
{{- end }}

{{/* "yes" if the autoscaler follows the pods' CPU use, which a polling core holds near 100 % under light load. */}}
{{- define "hypercache.scalesOnCpu" -}}
{{- with .Values.autoscaling -}}
{{- $onCpu := not .busyMetric -}}
{{- range .metrics -}}
{{- $onCpu = or $onCpu (has "cpu" (list (dig "resource" "name" "" .) (dig "containerResource" "name" "" .))) -}}
{{- end -}}
{{- if and .enabled $onCpu }}yes{{ end -}}
{{- end -}}
{{- end }}

{{/* The most pods that the values allow. */}}
{{- define "hypercache.maxReplicas" -}}
{{ ternary .Values.autoscaling.maxReplicas .Values.replicaCount .Values.autoscaling.enabled | int64 }}
{{- end }}

{{/* spec.replicas, where it is not handed over. With autoscaling it is the current number, within the autoscaler's bounds. */}}
{{- define "hypercache.replicas" -}}
{{- $current := (include "hypercache.installedScale" . | fromYaml).replicas | default 0 -}}
{{- if and .Values.autoscaling.enabled .Release.IsUpgrade (not $current) -}}
{{- /* `kubectl delete --cascade=orphan` leaves the pods. */ -}}
{{- $prefix := printf "%s-" (include "hypercache.fullname" .) -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- if regexMatch (printf "^%s[0-9]+$" $prefix) .metadata.name -}}
{{- $current = max $current (trimPrefix $prefix .metadata.name | add1) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ max .Values.replicaCount (min $current (include "hypercache.maxReplicas" .)) }}
{{- end }}

{{/* "yes" if the chart may read and write the ConfigMap of the members. */}}
{{- define "hypercache.listsMembers" -}}
{{- if and .Values.cluster.memberList (ne (include "hypercache.given" (list . "HYPERCACHE_MEMBERS_FILE")) "none") }}yes{{ end -}}
{{- end }}

{{/* The value of cluster.seedPods that the installed seeds were made with. Any but the default has a ConfigMap. */}}
{{- define "hypercache.installedSeedPods" -}}
{{ lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-members" (include "hypercache.fullname" .)) | dig "data" "seedPods" "5" }}
{{- end }}

{{/*
"yes" if the installed seeds can stay after scaling: the list of members makes up for too many or too few. They follow
when the image or cluster.seedPods changes. With fewer pods than copies, surplus seeds would count as missing members.
*/}}
{{- define "hypercache.keepsSeeds" -}}
{{- $installed := include "hypercache.installedScale" . | fromYaml -}}
{{- if and (include "hypercache.listsMembers" .) (eq (toString $installed.image) (include "hypercache.image" .)) -}}
{{- $isAsked := eq (include "hypercache.installedSeedPods" . | int) (int .Values.cluster.seedPods) -}}
{{- if and $isAsked (ge (int .Values.replicaCount) (int .Values.cluster.replicationFactor)) }}yes{{ end -}}
{{- end -}}
{{- end }}

{{/*
How many pods are seeds. Another list replaces every pod, which must not happen while keys move. So an upgrade that
changes the number of pods keeps the installed list, if that outlives a failure and the pods are a majority of it.
*/}}
{{- define "hypercache.seedCount" -}}
{{- $installed := include "hypercache.installedScale" . | fromYaml -}}
{{- $seeds := int $installed.seeds -}}
{{- $scales := and $installed.replicas (ne (int $installed.replicas) (include "hypercache.replicas" . | int)) -}}
{{- $count := min .Values.replicaCount .Values.cluster.seedPods | int -}}
{{- /* keepsSeeds reads the ConfigMap, which the installer of a release without one may not be allowed to. */ -}}
{{- if and (ne $seeds $count) (ge $seeds 3) (ge (int .Values.replicaCount) 3) (gt (mul 2 .Values.replicaCount) $seeds) -}}
{{- if or $scales (include "hypercache.keepsSeeds" .) }}{{ $count = $seeds }}{{ end -}}
{{- end -}}
{{ $count }}
{{- end }}
