{{/* Cluster mode: its ports, the host that nodes announce, and the placement of keys. */}}

{{/* The seed port, which all cores share. Empty if it is closed. */}}
{{- define "hypercache.seedPort" -}}
{{- with .Values.ports.redisCluster | default (.Values.redisCluster.enabled | ternary 7000 0) }}{{ int . }}{{ end -}}
{{- end }}

{{/* Takes the root and a variable's name. Gives what settings or extraEnv set it to, if anything. */}}
{{- define "hypercache.given" -}}
{{- $values := (first .).Values -}}
{{- $name := last . -}}
{{- $value := get ($values.settings | default dict) $name -}}
{{- range $values.extraEnv -}}
{{- if eq .name $name }}{{ $value = .value }}{{ end -}}
{{- end -}}
{{ $value }}
{{- end }}

{{/* The most cores that a node runs: 0 if its machine decides. */}}
{{- define "hypercache.cores" -}}
{{- $cores := include "hypercache.given" (list . "HYPERCACHE_CORES") -}}
{{ int $cores | default (div (add (include "hypercache.milliCpu" (default 0 .Values.resources.limits.cpu)) 999) 1000) }}
{{- end }}

{{/*
How many spare ports Redisson needs. Three pods of two cores have enough seeds instead, and 20 ports are enough for any three pods whose
cores are shards. It does not follow replicaCount, or scaling would restart all pods.
*/}}
{{- define "hypercache.sparePortsNeeded" -}}
{{- $cores := include "hypercache.cores" . | int -}}
{{- $isNeeded := and .Values.redisCluster.enabled (or .Values.redisCluster.localZone (gt $cores 2)) -}}
{{ if $isNeeded }}{{ max 0 (min (sub $cores 1) (sub 20 $cores)) }}{{ else }}0{{ end }}
{{- end }}

{{/* How many are opened. Unasked, that is none with hosts that the operator routes, or with another listener in the way. */}}
{{- define "hypercache.sparePorts" -}}
{{- $count := include "hypercache.sparePortsNeeded" . | int -}}
{{- if include "hypercache.given" (list . "HYPERCACHE_REDIS_ADVERTISE_HOST") }}{{ $count = 0 }}{{ end -}}
{{- $first := add (include "hypercache.seedPort" .) (include "hypercache.cores" .) 1 -}}
{{- range append (values .Values.ports) 65536 -}}
{{- if and (ge (int .) $first) (lt (int .) (add $first $count)) }}{{ $count = 0 }}{{ end -}}
{{- end -}}
{{ include "hypercache.given" (list . "HYPERCACHE_REDIS_CLUSTER_SPARE_PORTS") | default $count }}
{{- end }}

{{/* The number of ports after the seed. Spares are named like further cores, so that a name keeps its number when the CPUs change. */}}
{{- define "hypercache.portsAfterSeed" -}}
{{ .Values.redisCluster.enabled | ternary (add (include "hypercache.cores" .) (include "hypercache.sparePorts" .)) 0 }}
{{- end }}

{{/*
The client ports besides HTTP, as a list of `name`, `port` and `ofCore`. The port of a core lists only that core's keys,
so no Service of several pods may have it.
*/}}
{{- define "hypercache.protocolPorts" -}}
{{- $ports := list -}}
{{- range $name := list "redis" "memcached" -}}
{{- with get $.Values.ports $name }}{{ $ports = append $ports (dict "name" $name "port" .) }}{{ end -}}
{{- end -}}
{{- with $seed := include "hypercache.seedPort" . -}}
{{- $ports = append $ports (dict "name" "redis-cluster" "port" (int $seed)) -}}
{{- range until (int (include "hypercache.portsAfterSeed" $)) -}}
{{- $ports = append $ports (dict "name" (printf "redis-core-%d" .) "port" (add $seed 1 .) "ofCore" true) -}}
{{- end -}}
{{- end -}}
{{ toYaml $ports }}
{{- end }}

{{/*
The same, and the ports of cores that older pods may have: Services and policies change at once, but pods one by one. A port's
name opens nothing in a pod that lacks it. With more than 20 cores each, two pods announce only their seeds.
*/}}
{{- define "hypercache.reachablePorts" -}}
{{- $ports := include "hypercache.protocolPorts" . | fromYamlArray -}}
{{- $taken := list -}}
{{- range $ports }}{{ $taken = append $taken (int .port) }}{{ end -}}
{{- range until (.Values.redisCluster.enabled | ternary 20 0) -}}
{{- $port := int (add (include "hypercache.seedPort" $) 1 .) -}}
{{- if and (le $port 65535) (not (has $port $taken)) -}}
{{- $ports = append $ports (dict "name" (printf "redis-core-%d" .) "port" $port) -}}
{{- end -}}
{{- end -}}
{{ toYaml $ports }}
{{- end }}

{{/*
"yes" if each pod has a Service, whose name it announces. Certificates cannot list the IP addresses of future pods. A pod's
own name would fit, but DNS caches keep its old address after a restart. The address of a Service never changes.
*/}}
{{- define "hypercache.hasPodServices" -}}
{{- $given := get (.Values.settings | default dict) "HYPERCACHE_REDIS_ADVERTISE_HOST" -}}
{{- if and .Values.redisCluster.enabled .Values.tls.client.existingSecret (not $given) }}yes{{ end -}}
{{- end }}

{{/*
How many pods have a Service. The spare ones serve pods that are stopping after a scale-in, and pods that `kubectl scale` or
another autoscaler adds.
*/}}
{{- define "hypercache.podServices" -}}
{{ max (add1 .Values.replicaCount) .Values.autoscaling.maxReplicas }}
{{- end }}

{{/* The host that cluster and Sentinel clients are told. Empty leaves it to the node. */}}
{{- define "hypercache.redisHost" -}}
{{- $domain := include "hypercache.domain" . -}}
{{- if include "hypercache.hasPodServices" . -}}
$(HYPERCACHE_NODE_ID)-redis.{{ $domain }}
{{- else if .Values.redisCluster.enabled -}}
$(POD_IP)
{{- else if .Values.service.client.advertiseAddress -}}
{{- else if or .Values.ports.redis .Values.ports.redisCluster -}}
{{ include "hypercache.fullname" . }}.{{ $domain }}
{{- end -}}
{{- end }}

{{/* The placement in the spec of a pod. */}}
{{- define "hypercache.placementOf" -}}
{{- $placement := "hash" -}}
{{- range .containers -}}
{{- range .env -}}
{{- if eq .name "HYPERCACHE_PLACEMENT" }}{{ $placement = .value | default "hash" }}{{ end -}}
{{- end -}}
{{- end -}}
{{ $placement }}
{{- end }}

{{/*
Nodes of different placements refuse each other. The pods decide, not the StatefulSet: after a rollback that stopped at its
first pod, an upgrade must be able to undo it. They are listed only when in doubt, because that needs another permission.
*/}}
{{- define "hypercache.validatePlacement" -}}
{{- $name := include "hypercache.fullname" . -}}
{{- $wanted := .Values.redisCluster.enabled | ternary "slots" "hash" -}}
{{- $inDoubt := .Release.IsUpgrade -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $inDoubt = ne $wanted (include "hypercache.placementOf" .spec.template.spec) -}}
{{- end -}}
{{- if $inDoubt -}}
{{- $all := list -}}
{{- $ready := list -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- if regexMatch (printf "^%s-[0-9]+$" $name) .metadata.name -}}
{{- $placement := include "hypercache.placementOf" .spec -}}
{{- $all = append $all $placement -}}
{{- range .status.conditions -}}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = append $ready $placement }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $running := $ready | default $all -}}
{{- if and $running (not (has $wanted $running)) -}}
{{- $enabled := .Values.redisCluster.enabled -}}
{{- $instead := $enabled | ternary " Or set ports.redisCluster=7000, which lets cluster clients connect to this release as one shard." "" -}}
{{- fail (printf "redisCluster.enabled=%t would change the placement of the running pods from %s to %s, and nodes of different placements refuse each other: keep redisCluster.enabled=%t. To move, install a second release with the new value, copy the keys with `hypercache copy`, and switch the clients (\"Changing the placement\" in docs/kubernetes.md).%s" $enabled (first $running) $wanted (not $enabled) $instead) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{- define "hypercache.validateRedisCluster" -}}
{{- $values := dict "HYPERCACHE_PLACEMENT" "redisCluster.enabled" "HYPERCACHE_REDIS_CLUSTER_ADDR" "ports.redisCluster" -}}
{{- range .Values.extraEnv -}}
{{- if hasKey $values .name -}}
{{- fail (printf "extraEnv has %s, which the chart must know about: set %s instead" .name (get $values .name)) -}}
{{- end -}}
{{- end -}}
{{- range $name := list "redis" "memcached" -}}
{{- $variable := printf "HYPERCACHE_%s_ADDR" (upper $name) -}}
{{- range $.Values.extraEnv -}}
{{- /* A listener on the loopback serves a sidecar, and needs no Service. */ -}}
{{- if and (eq .name $variable) (or .value .valueFrom) (not (regexMatch "^(localhost|127[.][0-9.]+|[[]::1]):" (default "" .value))) -}}
{{- fail (printf "extraEnv has %s, which would get no port in the Service: set ports.%s instead" $variable $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if and (or .Values.sentinel.names .Values.sentinel.anonymous .Values.sentinel.localZone) (not .Values.ports.redis) -}}
{{- fail "sentinel.names, sentinel.anonymous and sentinel.localZone need the port that answers Sentinel: set ports.redis=6379" -}}
{{- end -}}
{{- with .Values.redisCluster -}}
{{- if and .localZone (not .enabled) -}}
{{- fail "redisCluster.localZone=true needs redisCluster.enabled=true: a single shard has no zone" -}}
{{- end -}}
{{- if .enabled -}}
{{- $cores := include "hypercache.cores" $ | int -}}
{{- if not $cores -}}
{{- fail "redisCluster.enabled=true opens a port for each core, so it needs their number: set resources.limits.cpu or settings.HYPERCACHE_CORES" -}}
{{- end -}}
{{- if gt (add (include "hypercache.seedPort" $) $cores) 65535 -}}
{{- fail (printf "ports.redisCluster=%v leaves no room for the ports of %d cores: set at most %d" $.Values.ports.redisCluster $cores (sub 65535 $cores)) -}}
{{- end -}}
{{- with get ($.Values.settings | default dict) "HYPERCACHE_REDIS_ADVERTISE_HOST" -}}
{{- if not (contains "$(" (toString .)) -}}
{{- fail (printf "settings.HYPERCACHE_REDIS_ADVERTISE_HOST=%v is the same for all pods, so clients could not tell the shards apart: use $(HYPERCACHE_NODE_ID) or $(POD_IP) in it" .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- include "hypercache.validatePlacement" . -}}
{{- end }}
