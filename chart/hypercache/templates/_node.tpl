{{/*
How a node is set up: its environment, the files it reads and how it is probed. Every variable
that stands here is one of `hypercache --help`; tests have the binary check them.
*/}}

{{/*
The same list for every pod, of the first pods only: what it says does not depend on how many
there are besides, and a change of replicaCount beyond them restarts nobody.
*/}}
{{- define "hypercache.seeds" -}}
{{- $seeds := list -}}
{{- range $ordinal := until (include "hypercache.seedCount" . | int) -}}
{{- $seeds = append $seeds (include "hypercache.peer" (list $ $ordinal)) -}}
{{- end -}}
{{ join "," $seeds }}
{{- end }}

{{/*
A pod as id@host:port. Takes a list: the root and the pod's ordinal. Kubernetes expands no variable in the list of members,
so in both lists a node replaces the namespace with its own (src/service/settings/member_list.rs).
*/}}
{{- define "hypercache.peer" -}}
{{- $root := first . -}}
{{- $pod := printf "%s-%d" (include "hypercache.fullname" $root) (last .) -}}
{{ $pod }}@{{ $pod }}.{{ include "hypercache.headless" $root }}.{{ $root.Release.Namespace }}.svc.{{ $root.Values.clusterDomain }}:{{ int $root.Values.ports.dist }}
{{- end }}

{{/*
Where the bearer token is, as a dict of `secret`, `key`, and `single`, whose value is one token;
empty without one.
*/}}
{{- define "hypercache.token" -}}
{{- $token := .Values.auth.token -}}
{{- if $token.existingSecret -}}
{{- $single := default $token.existingSecretKey $token.existingSecretScrapeKey -}}
{{ dict "secret" $token.existingSecret "key" $token.existingSecretKey "single" $single | toYaml }}
{{- else if $token.value -}}
{{ dict "secret" (printf "%s-auth" (include "hypercache.fullname" .)) "key" "token" "single" "single" | toYaml }}
{{- end }}
{{- end }}

{{/*
The Secrets that a node reads as files, as a list of `name`, `secret` and `files`, each of these with
its `path`, the Secret's `key` and the node's `variable`. Mounted at /etc/hypercache/<name>.
An entry without `secret` is the pod's service account token and the CA of the API server.
*/}}
{{- define "hypercache.mounts" -}}
{{- $mounts := list -}}
{{- with include "hypercache.token" . | fromYaml -}}
{{- if and .secret (eq $.Values.auth.token.from "file") -}}
{{- $files := list (dict "path" "token" "key" .key "variable" "HYPERCACHE_AUTH_TOKEN_FILE") -}}
{{- $mounts = append $mounts (dict "name" "token" "secret" .secret "files" $files) -}}
{{- end -}}
{{- end -}}
{{- with .Values.auth.peerToken -}}
{{- if .existingSecret -}}
{{- $files := list (dict "path" "token" "key" .existingSecretKey "variable" "HYPERCACHE_PEER_TOKEN_FILE") -}}
{{- $mounts = append $mounts (dict "name" "peer-token" "secret" .existingSecret "files" $files) -}}
{{- end -}}
{{- end -}}
{{- with .Values.auth.policy -}}
{{- if .existingSecret -}}
{{- $files := list (dict "path" "policy.yaml" "key" .existingSecretKey "variable" "HYPERCACHE_AUTH_CONFIG") -}}
{{- $mounts = append $mounts (dict "name" "policy" "secret" .existingSecret "files" $files) -}}
{{- end -}}
{{- end -}}
{{- if .Values.auth.oidc.kubernetes -}}
{{- $files := list (dict "path" "token" "variable" "HYPERCACHE_OIDC_TOKEN_FILE") (dict "path" "ca.crt" "variable" "HYPERCACHE_OIDC_CA") -}}
{{- $mounts = append $mounts (dict "name" "api-server" "files" $files) -}}
{{- end -}}
{{- $prefixes := dict "client" "HYPERCACHE_API_TLS" "mgmt" "HYPERCACHE_MGMT_TLS" "peer" "HYPERCACHE_PEER_TLS" -}}
{{- range $name, $prefix := $prefixes -}}
{{- with get $.Values.tls $name -}}
{{- if .existingSecret -}}
{{- $files := list (dict "path" "tls.crt" "key" .certKey "variable" (printf "%s_CERT" $prefix)) (dict "path" "tls.key" "key" .keyKey "variable" (printf "%s_KEY" $prefix)) -}}
{{- if .caKey -}}
{{- $authority := ternary "CA" "CLIENT_CA" (eq $name "peer") -}}
{{- $files = append $files (dict "path" "ca.crt" "key" .caKey "variable" (printf "%s_%s" $prefix $authority)) -}}
{{- end -}}
{{- $mounts = append $mounts (dict "name" (printf "tls-%s" $name) "secret" .existingSecret "files" $files) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{ toYaml $mounts }}
{{- end }}

{{/* Whether clients must show a certificate: "yes", or empty. */}}
{{- define "hypercache.clientsShowCertificates" -}}
{{- with .Values.tls.client -}}
{{- if and .existingSecret .caKey (eq .clientAuth "require") }}yes{{ end -}}
{{- end -}}
{{- end }}

{{- define "hypercache.environment" -}}
- name: HYPERCACHE_NODE_ID
  valueFrom:
    fieldRef:
      fieldPath: metadata.name
{{ include "hypercache.namespaceVariable" . }}
{{- with .Values.cluster.zoneLabel }}
- name: HYPERCACHE_ZONE
  valueFrom:
    fieldRef:
      fieldPath: metadata.labels['{{ . }}']
{{- end }}
{{- if .Values.redisCluster.enabled }}
- name: POD_IP
  valueFrom:
    fieldRef:
      fieldPath: status.podIP
{{- end }}
{{- $set := dict -}}
{{- $set = set $set "HYPERCACHE_API_ADDR" (printf ":%d" (int .Values.ports.api)) -}}
{{- range $name := list "redis" "memcached" -}}
{{- with get $.Values.ports $name -}}
{{- $set = set $set (printf "HYPERCACHE_%s_ADDR" (upper $name)) (printf ":%d" (int .)) -}}
{{- end -}}
{{- end -}}
{{- with include "hypercache.seedPort" . -}}
{{- $set = set $set "HYPERCACHE_REDIS_CLUSTER_ADDR" (printf ":%s" .) -}}
{{- end -}}
{{- with include "hypercache.redisHost" . -}}
{{- $set = set $set "HYPERCACHE_REDIS_ADVERTISE_HOST" . -}}
{{- end -}}
{{- if .Values.redisCluster.enabled -}}
{{- $set = set $set "HYPERCACHE_PLACEMENT" "slots" -}}
{{- end -}}
{{- if not (include "hypercache.given" (list . "HYPERCACHE_REDIS_CLUSTER_SPARE_PORTS")) -}}
{{- with include "hypercache.sparePorts" . | int -}}
{{- $set = set $set "HYPERCACHE_REDIS_CLUSTER_SPARE_PORTS" . -}}
{{- end -}}
{{- end -}}
{{- if .Values.redisCluster.localZone -}}
{{- $set = set $set "HYPERCACHE_REDIS_CLUSTER_LOCAL_ZONE" "true" -}}
{{- end -}}
{{- with .Values.sentinel.names -}}
{{- $set = set $set "HYPERCACHE_SENTINEL_NAMES" (join "," .) -}}
{{- end -}}
{{- if .Values.sentinel.localZone -}}
{{- $set = set $set "HYPERCACHE_SENTINEL_LOCAL_ZONE" "true" -}}
{{- end -}}
{{- if .Values.sentinel.anonymous -}}
{{- $set = set $set "HYPERCACHE_SENTINEL_ANONYMOUS" "true" -}}
{{- end -}}
{{- $set = set $set "HYPERCACHE_MGMT_ADDR" (printf ":%d" (int .Values.ports.mgmt)) -}}
{{- $set = set $set "HYPERCACHE_DIST_ADDR" (printf "$(HYPERCACHE_NODE_ID).%s.%s:%d" (include "hypercache.headless" .) (include "hypercache.domain" .) (int .Values.ports.dist)) -}}
{{- $set = set $set "HYPERCACHE_SEEDS" (include "hypercache.seeds" .) -}}
{{- with .Values.service.client.advertiseAddress -}}
{{- $set = set $set "HYPERCACHE_API_ADVERTISE_ADDR" . -}}
{{- end -}}
{{- with .Values.cluster -}}
{{- $set = set $set "HYPERCACHE_REPLICATION" .replicationFactor -}}
{{- $set = set $set "HYPERCACHE_CAPACITY" .capacity -}}
{{- $set = set $set "HYPERCACHE_HEARTBEAT" .heartbeat -}}
{{- $set = set $set "HYPERCACHE_INDIRECT_PROBE_K" .indirectProbeK -}}
{{- $set = set $set "HYPERCACHE_HINT_TTL" .hintTTL -}}
{{- $set = set $set "HYPERCACHE_HINT_REPLAY" .hintReplay -}}
{{- $set = set $set "HYPERCACHE_REBALANCE_INTERVAL" .rebalanceInterval -}}
{{- $set = set $set "HYPERCACHE_LOG_LEVEL" .logLevel -}}
{{- end -}}
{{- $set = set $set "HYPERCACHE_SHUTDOWN_TIMEOUT" (printf "%ss" (include "hypercache.shutdownSeconds" .)) -}}
{{- if not .Values.cpuPinning.enabled -}}
{{- $set = set $set "HYPERCACHE_PIN_CORES" "false" -}}
{{- end -}}
{{- if .Values.cpuPinning.requireExclusive -}}
{{- $set = set $set "HYPERCACHE_PIN_CORES" "required" -}}
{{- end -}}
{{- if include "hypercache.scalesOnCpu" . -}}
{{- $set = set $set "HYPERCACHE_BUSY_POLL" "0" -}}
{{- end -}}
{{- if .Values.ioUring.enabled -}}
{{- $set = set $set "HYPERCACHE_IO_DRIVER" "io_uring" -}}
{{- end -}}
{{- if .Values.snapshots.enabled -}}
{{- $set = set $set "HYPERCACHE_SNAPSHOT_DIR" "/var/lib/hypercache" -}}
{{- with include "hypercache.deadGrace" . -}}
{{- $set = set $set "HYPERCACHE_DEAD_GRACE" . -}}
{{- end -}}
{{- end -}}
{{- with .Values.auth.oidc -}}
{{- if .issuer -}}
{{- $set = set $set "HYPERCACHE_OIDC_ISSUER" .issuer -}}
{{- $set = set $set "HYPERCACHE_OIDC_ALLOW_HTTP" .allowHttp -}}
{{- $set = set $set "HYPERCACHE_OIDC_AUDIENCE" .audience -}}
{{- $set = set $set "HYPERCACHE_OIDC_IDENTITY_CLAIM" .identityClaim -}}
{{- $set = set $set "HYPERCACHE_OIDC_SCOPE_CLAIM" .scopeClaim -}}
{{- if .kubernetes -}}
{{- /* Pods often cannot reach or verify the URL in the discovery document. */ -}}
{{- $set = set $set "HYPERCACHE_OIDC_JWKS_URL" "https://kubernetes.default.svc/openid/v1/jwks" -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $mount := include "hypercache.mounts" . | fromYamlArray -}}
{{- range $mount.files -}}
{{- $set = set $set .variable (printf "/etc/hypercache/%s/%s" $mount.name .path) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.tls.client.existingSecret .Values.tls.client.caKey -}}
{{- $set = set $set "HYPERCACHE_API_TLS_CLIENT_AUTH" .Values.tls.client.clientAuth -}}
{{- end -}}
{{- if eq .Values.auth.mode "accept" -}}
{{- $set = set $set "HYPERCACHE_AUTH_MODE" "accept" -}}
{{- end -}}
{{- if .Values.tls.peer.existingSecret -}}
{{- $set = set $set "HYPERCACHE_PEER_TLS_MODE" .Values.tls.peer.mode -}}
{{- if .Values.tls.peer.serverName -}}
{{- $set = set $set "HYPERCACHE_PEER_TLS_SERVER_NAME" .Values.tls.peer.serverName -}}
{{- end -}}
{{- end -}}
{{- range $name, $value := .Values.settings -}}
{{- $set = set $set $name $value -}}
{{- end -}}
{{- range $name, $value := $set }}
- name: {{ $name }}
  value: {{ include "hypercache.plain" $value | quote }}
{{- end }}
{{- $limits := .Values.resources.limits }}
{{- /* The API server stores a missing divisor as "0", which Argo CD sees as a difference. */}}
{{- if $limits.cpu }}
- name: HYPERCACHE_CPU_LIMIT
  valueFrom:
    resourceFieldRef:
      resource: limits.cpu
      divisor: "1"
{{- end }}
{{- if $limits.memory }}
- name: CONTAINER_MEMORY
  valueFrom:
    resourceFieldRef:
      resource: limits.memory
      divisor: "1"
- name: HYPERCACHE_MEMORY_LIMIT
  value: "{{ .Values.cluster.memoryShare }}% of $(CONTAINER_MEMORY)"
{{- else }}
- name: HYPERCACHE_MEMORY_LIMIT
  value: "{{ .Values.cluster.memoryShare }}%"
{{- end }}
{{- with include "hypercache.token" . | fromYaml }}
{{- if and .secret (eq $.Values.auth.token.from "environment") }}
- name: HYPERCACHE_AUTH_TOKEN
  valueFrom:
    secretKeyRef:
      name: {{ .secret }}
      key: {{ .key }}
{{- end }}
{{- end }}
{{- with .Values.otlp.endpoint }}
- name: OTEL_EXPORTER_OTLP_ENDPOINT
  value: {{ . | quote }}
- name: KUBERNETES_NODE_NAME
  valueFrom:
    fieldRef:
      fieldPath: spec.nodeName
- name: OTEL_RESOURCE_ATTRIBUTES
  value: "k8s.namespace.name=$(POD_NAMESPACE),k8s.statefulset.name={{ include "hypercache.fullname" $ }},k8s.pod.name=$(HYPERCACHE_NODE_ID),k8s.node.name=$(KUBERNETES_NODE_NAME)"
{{- end }}
{{- range .Values.extraEnv }}
{{- /* Values often pass the namespace under the same name, which is set above. */}}
{{- if not (and (eq .name "POD_NAMESPACE") (eq (dig "valueFrom" "fieldRef" "fieldPath" "" .) "metadata.namespace")) }}
{{ toYaml (list .) }}
{{- end }}
{{- end }}
{{- end }}

{{/*
Probes show neither credentials nor certificates. Where the client port or the peer port insists
on a certificate, the management port is asked instead: it asks for one, and takes none.
*/}}
{{- define "hypercache.liveProbe" -}}
{{- $insists := eq (include "hypercache.clientsShowCertificates" .) "yes" -}}
{{- $asked := ternary .Values.tls.mgmt .Values.tls.client $insists -}}
httpGet:
  path: /healthz
  port: {{ ternary "mgmt" "api" $insists }}
  scheme: {{ ternary "HTTP" "HTTPS" (empty $asked.existingSecret) }}
{{- end }}

{{- define "hypercache.readyProbe" -}}
{{- $peer := .Values.tls.peer -}}
{{- $insists := and (not (empty $peer.existingSecret)) (eq $peer.mode "require") -}}
httpGet:
  path: /health
  port: {{ ternary "mgmt" "dist" $insists }}
  scheme: {{ ternary "HTTPS" "HTTP" (and $insists (not (empty .Values.tls.mgmt.existingSecret))) }}
{{- end }}
