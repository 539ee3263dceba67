{{/* Rejects values that would break a guarantee of the cluster. */}}
{{- define "hypercache.validate" -}}
{{- include "hypercache.validateNames" . -}}
{{- include "hypercache.validateRemovals" . -}}
{{- include "hypercache.validateQos" . -}}
{{- include "hypercache.validateSnapshots" . -}}
{{- include "hypercache.validateDisruptions" . -}}
{{- include "hypercache.validateIntervals" . -}}
{{- include "hypercache.validateTermination" . -}}
{{- include "hypercache.validateCredentials" . -}}
{{- include "hypercache.validateRedisCluster" . -}}
{{- include "hypercache.validateServices" . -}}
{{- include "hypercache.validateAutoscaling" . -}}
{{- include "hypercache.validateVariables" . -}}
{{- end }}

{{- define "hypercache.validateNames" -}}
{{- $advice := list -}}
{{- range $name, $instead := .Files.Get "files/foreign-values.yaml" | fromYaml -}}
{{- $path := splitList "." $name -}}
{{- $parent := $.Values -}}
{{- range initial $path }}{{ $parent = get $parent . | default dict }}{{ end -}}
{{- if hasKey $parent (last $path) }}{{ $advice = append $advice (printf "instead of %s, set %s" $name $instead) }}{{ end -}}
{{- end -}}
{{- with $advice }}{{ fail (printf "this chart has other names for some values: %s" (join "; " .)) }}{{ end -}}
{{- end }}

{{- define "hypercache.validateVariables" -}}
{{- $seen := dict -}}
{{- range include "hypercache.environment" . | fromYamlArray -}}
{{- if hasKey $seen .name -}}
{{- fail (printf "extraEnv has %s, which the chart already sets: use the matching chart value or settings instead" .name) -}}
{{- end -}}
{{- $_ := set $seen .name true -}}
{{- end -}}
{{- if .Values.snapshots.enabled -}}
{{- $_ := set $seen "volume snapshots" true -}}
{{- end -}}
{{- range concat (include "hypercache.mounts" . | fromYamlArray) (.Values.extraVolumes | default list) -}}
{{- if hasKey $seen (printf "volume %s" .name) -}}
{{- fail (printf "extraVolumes has %s, which is already the name of a volume: choose another name" .name) -}}
{{- end -}}
{{- $_ := set $seen (printf "volume %s" .name) true -}}
{{- end -}}
{{- end }}

{{- define "hypercache.validateQos" -}}
{{- $limits := .Values.resources.limits -}}
{{- $requests := .Values.resources.requests | default dict -}}
{{- if .Values.cpuPinning.enabled -}}
{{- $otherwise := "Or set cpuPinning.enabled=false to run on shared CPUs." -}}
{{- if not $limits.cpu -}}
{{- fail (printf "resources.limits.cpu is not set, so the pod would not be Guaranteed: set it to a whole number of cores. %s" $otherwise) -}}
{{- end -}}
{{- $milli := include "hypercache.milliCpu" $limits.cpu | int64 -}}
{{- if or (lt $milli 1000) (ne (mod $milli 1000) 0) -}}
{{- fail (printf "resources.limits.cpu=%v is not a whole number of cores, so the pod would not get exclusive CPUs: set it to 1, 2, 4 or similar. %s" $limits.cpu $otherwise) -}}
{{- end -}}
{{- if not $limits.memory -}}
{{- fail (printf "resources.limits.memory is not set, so the pod would not be Guaranteed: set it, for example to 4Gi. %s" $otherwise) -}}
{{- end -}}
{{- if and $requests.cpu (ne (include "hypercache.milliCpu" $requests.cpu) (include "hypercache.milliCpu" $limits.cpu)) -}}
{{- fail (printf "resources.requests.cpu=%v differs from resources.limits.cpu=%v, so the pod would not be Guaranteed: set both to the same value, or set only the limit. %s" $requests.cpu $limits.cpu $otherwise) -}}
{{- end -}}
{{- if and $requests.memory (ne (include "hypercache.bytes" $requests.memory) (include "hypercache.bytes" $limits.memory)) -}}
{{- fail (printf "resources.requests.memory=%v differs from resources.limits.memory=%v, so the pod would not be Guaranteed: set both to the same value, or set only the limit. %s" (include "hypercache.plain" $requests.memory) (include "hypercache.plain" $limits.memory) $otherwise) -}}
{{- end -}}
{{- else if .Values.cpuPinning.requireExclusive -}}
{{- fail "cpuPinning.requireExclusive=true needs cpuPinning.enabled=true: otherwise no node could start" -}}
{{- end -}}
{{- if and $limits.memory (lt (include "hypercache.bytes" $limits.memory | int64) 67108864) -}}
{{- fail (printf "resources.limits.memory=%v is too small: set at least 64Mi (2Gi is recommended)" (include "hypercache.plain" $limits.memory)) -}}
{{- end -}}
{{- if $limits.memory -}}
{{- $items := div (mul (include "hypercache.bytes" $limits.memory | int64) (int64 .Values.cluster.memoryShare)) 100 -}}
{{- $cores := div (add (include "hypercache.milliCpu" (default 0 $limits.cpu) | int64) 999) 1000 -}}
{{- if lt $items (max 16777216 (mul $cores 1048576)) -}}
{{- fail (printf "cluster.memoryShare=%d of resources.limits.memory=%v leaves too little for items, which need at least 16Mi and 1Mi for each core: raise either value" (int64 .Values.cluster.memoryShare) (include "hypercache.plain" $limits.memory)) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{- define "hypercache.validateSnapshots" -}}
{{- if .Values.snapshots.enabled -}}
{{- $size := .Values.snapshots.size -}}
{{- if not (or $size .Values.resources.limits.memory) -}}
{{- fail "snapshots.enabled=true needs a volume size: set snapshots.size or resources.limits.memory" -}}
{{- end -}}
{{- $installed := include "hypercache.installedSnapshotSize" . -}}
{{- if and $size $installed (ne (include "hypercache.bytes" $size) (include "hypercache.bytes" $installed)) -}}
{{- fail (printf "snapshots.size=%s differs from the installed %s, and Kubernetes cannot change it in place: expand the PersistentVolumeClaims, run `kubectl delete statefulset --namespace %s %s --cascade=orphan` (the pods keep running), then upgrade again" (include "hypercache.plain" $size) $installed .Release.Namespace (include "hypercache.fullname" .)) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{- define "hypercache.validateDisruptions" -}}
{{- $budget := .Values.podDisruptionBudget -}}
{{- $pods := int64 .Values.replicaCount -}}
{{- if $budget.enabled -}}
{{- if and (not (kindIs "invalid" $budget.minAvailable)) (not (kindIs "invalid" $budget.maxUnavailable)) -}}
{{- fail "podDisruptionBudget has both minAvailable and maxUnavailable: set only one of them" -}}
{{- end -}}
{{- if not (kindIs "invalid" $budget.minAvailable) -}}
{{- if ge (include "hypercache.podsOf" (dict "value" $budget.minAvailable "pods" $pods) | int64) $pods -}}
{{- fail (printf "podDisruptionBudget.minAvailable=%v of %d pods would block every eviction and machine drain: set at most %d, or leave it unset" (include "hypercache.plain" $budget.minAvailable) $pods (sub $pods 1)) -}}
{{- end -}}
{{- end -}}
{{- if not (kindIs "invalid" $budget.maxUnavailable) -}}
{{- if lt (include "hypercache.podsOf" (dict "value" $budget.maxUnavailable "pods" $pods) | int64) 1 -}}
{{- fail (printf "podDisruptionBudget.maxUnavailable=%v would block every eviction and machine drain: set at least 1" (include "hypercache.plain" $budget.maxUnavailable)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end }}

{{- define "hypercache.validateIntervals" -}}
{{- range $name := list "heartbeat" "hintTTL" "hintReplay" "rebalanceInterval" -}}
{{- $interval := get $.Values.cluster $name -}}
{{- $milliseconds := include "hypercache.milliseconds" $interval | float64 -}}
{{- if and $milliseconds (or (lt $milliseconds 1.0) (gt $milliseconds 86400000.0)) -}}
{{- fail (printf "cluster.%s=%v is out of range: set it from 1ms to 24h" $name $interval) -}}
{{- end -}}
{{- end -}}
{{- $remembered := get (.Values.settings | default dict) "HYPERCACHE_TOMBSTONE_TTL" -}}
{{- if and (regexMatch "^[0-9]" (toString $remembered)) (le (include "hypercache.milliseconds" $remembered | float64) (include "hypercache.milliseconds" .Values.cluster.hintTTL | float64)) -}}
{{- fail (printf "settings.HYPERCACHE_TOMBSTONE_TTL=%v is not longer than cluster.hintTTL=%v, so a late hint could bring a deleted key back: raise it, or leave it unset to derive it from cluster.hintTTL" $remembered .Values.cluster.hintTTL) -}}
{{- end -}}
{{- end }}

{{- define "hypercache.validateTermination" -}}
{{- if lt (include "hypercache.shutdownSeconds" . | int64) 5 -}}
{{- fail (printf "terminationGracePeriodSeconds=%d leaves a node no time to hand off its data: set at least %d (preStopSleepSeconds plus 15; 45 is recommended)" (include "hypercache.terminationSeconds" . | int64) (add (int64 .Values.preStopSleepSeconds) 15)) -}}
{{- end -}}
{{- end }}

{{- define "hypercache.validateCredentials" -}}
{{- $token := .Values.auth.token -}}
{{- $value := default "" $token.value | trim -}}
{{- if regexMatch "[^!-~\r\n]" $value -}}
{{- fail "auth.token.value has characters that are invalid in a header: use visible ASCII characters without spaces, for example $(openssl rand -base64 32)" -}}
{{- end -}}
{{- if and (eq $token.from "environment") (regexMatch "[\r\n]" $value) -}}
{{- fail "auth.token.value has several tokens, but an environment variable holds only one: set auth.token.from=file" -}}
{{- end -}}
{{- if and (or $token.value $token.existingSecret) .Values.auth.policy.existingSecret -}}
{{- fail "auth.token and auth.policy.existingSecret cannot be used together: list the token in the policy file, and set auth.peerToken.existingSecret for the peers" -}}
{{- end -}}
{{- $oidc := .Values.auth.oidc -}}
{{- if ne (empty $oidc.issuer) (empty $oidc.audience) -}}
{{- fail "auth.oidc.issuer and auth.oidc.audience depend on each other: set both or neither" -}}
{{- end -}}
{{- if and $oidc.kubernetes (not (and $oidc.issuer .Values.auth.policy.existingSecret)) -}}
{{- fail "auth.oidc.kubernetes=true needs auth.oidc.issuer (see `kubectl get --raw /.well-known/openid-configuration`) and auth.policy.existingSecret, whose oidc_identities give service accounts their scopes" -}}
{{- end -}}
{{- $issuer := default "" $oidc.issuer -}}
{{- $local := regexMatch "^http://(localhost|127[.][0-9.]+|[[]::1])([:/]|$)" $issuer -}}
{{- if and (hasPrefix "http:" $issuer) (not $local) (not $oidc.allowHttp) -}}
{{- fail (printf "auth.oidc.issuer=%s has no TLS, so an attacker on the network path could forge tokens: use https, or set auth.oidc.allowHttp=true" $issuer) -}}
{{- end -}}
{{- $asked := or $token.value $token.existingSecret $oidc.issuer .Values.auth.policy.existingSecret -}}
{{- $known := or $token.value $token.existingSecret .Values.auth.peerToken.existingSecret .Values.tls.peer.existingSecret -}}
{{- if and $asked (not $known) -}}
{{- fail "clients must authenticate, but the peer port would be open to everyone: set auth.peerToken.existingSecret or tls.peer.existingSecret" -}}
{{- end -}}
{{- end }}

{{- define "hypercache.validateServices" -}}
{{- range $service := list "client" "mgmt" -}}
{{- $values := get $.Values.service $service -}}
{{- range $name := list "nodePort" "externalTrafficPolicy" -}}
{{- if and (get $values $name) (eq $values.type "ClusterIP") -}}
{{- fail (printf "service.%s.%s needs service.%s.type=LoadBalancer or NodePort" $service $name $service) -}}
{{- end -}}
{{- end -}}
{{- range $name := list "loadBalancerClass" "loadBalancerSourceRanges" -}}
{{- if and (get $values $name) (ne $values.type "LoadBalancer") -}}
{{- fail (printf "service.%s.%s needs service.%s.type=LoadBalancer" $service $name $service) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if and .Values.serviceMonitor.enabled .Values.podMonitor.enabled -}}
{{- fail "serviceMonitor.enabled and podMonitor.enabled would scrape every pod twice: enable only one of them" -}}
{{- end -}}
{{- $listeners := list -}}
{{- range $name := list "api" "mgmt" "dist" -}}
{{- $listeners = append $listeners (dict "name" $name "port" (get $.Values.ports $name)) -}}
{{- end -}}
{{- $taken := dict -}}
{{- $seed := printf "ports.redisCluster=%s" (include "hypercache.seedPort" .) -}}
{{- range concat $listeners (include "hypercache.protocolPorts" . | fromYamlArray) -}}
{{- $port := toString (int .port) -}}
{{- $value := eq .name "redis-cluster" | ternary $seed (printf "ports.%s=%s" .name $port) -}}
{{- if .ofCore }}{{ $value = printf "a core's port after %s" $seed }}{{ end -}}
{{- with get $taken $port -}}
{{- fail (printf "%s collides with %s: each listener needs its own port" . $value) -}}
{{- end -}}
{{- $_ := set $taken $port $value -}}
{{- if and (eq (int .port) (int $.Values.service.client.port)) (not .ofCore) (not (has . $listeners)) -}}
{{- fail (printf "service.client.port=%s collides with %s: each needs its own port in the client Service" $port $value) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{- define "hypercache.validateAutoscaling" -}}
{{- $most := int64 .Values.autoscaling.maxReplicas -}}
{{- if and .Values.autoscaling.enabled (lt $most (int64 .Values.replicaCount)) -}}
{{- fail (printf "autoscaling.maxReplicas=%d is less than replicaCount=%d, which is the minimum: raise the first or lower the second" $most (int64 .Values.replicaCount)) -}}
{{- end -}}
{{- $settings := .Values.settings | default dict -}}
{{- if and (include "hypercache.scalesOnCpu" .) (hasKey $settings "HYPERCACHE_BUSY_POLL") -}}
{{- if not (regexMatch "^(0+[a-z]*|false|off|no)$" (toString $settings.HYPERCACHE_BUSY_POLL)) -}}
{{- fail (printf "settings.HYPERCACHE_BUSY_POLL=%v makes pods look fully loaded, so autoscaling on CPU would run to autoscaling.maxReplicas: leave it unset, or set autoscaling.busyMetric and no CPU metric" $settings.HYPERCACHE_BUSY_POLL) -}}
{{- end -}}
{{- end -}}
{{- $installed := include "hypercache.installedScale" . | fromYaml -}}
{{- $running := int64 $installed.replicas -}}
{{- $limit := include "hypercache.maxReplicas" . | int64 -}}
{{- if and $installed.autoscaled (gt $running (add1 $limit)) -}}
{{- $value := ternary "autoscaling.maxReplicas" "replicaCount" .Values.autoscaling.enabled -}}
{{- fail (printf "%s=%d would stop %d of the %d pods at once, which can lose keys: set it to %d, then lower it by one pod at a time" $value $limit (sub $running $limit) $running $running) -}}
{{- end -}}
{{- end }}
