{{/* Keeps a release from being opened by accident: by an upgrade that forgets values, or by a load balancer. */}}

{{/* The variables of the pods that these values ask for, as a dict. One without a literal value has the text "set". */}}
{{- define "hypercache.wantedVariables" -}}
{{ include "hypercache.environment" . | fromYamlArray | include "hypercache.variablesOf" }}
{{- end }}

{{/*
The same for the installed pods. Empty if there are none, or no cluster to ask. Pods outlive a StatefulSet that was deleted
with --cascade=orphan, and an upgrade that forgets nameOverride looks for another one.
*/}}
{{- define "hypercache.installedVariables" -}}
{{- $containers := list -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "hypercache.fullname" .) -}}
{{- $containers = .spec.template.spec.containers -}}
{{- else -}}
{{- if .Release.IsUpgrade -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" .) $.Release.Name -}}
{{- $containers = concat $containers .spec.containers -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $env := list -}}
{{- range $containers }}{{ if eq .name "hypercache" }}{{ $env = concat $env (.env | default list) }}{{ end }}{{ end -}}
{{ include "hypercache.variablesOf" $env }}
{{- end }}

{{- define "hypercache.variablesOf" -}}
{{- $variables := dict -}}
{{- range . }}{{ $_ := set $variables .name (.valueFrom | empty | ternary .value "set") }}{{ end -}}
{{ toYaml $variables }}
{{- end }}

{{/* The credentials and TLS that a dict of variables turns on, as a list of their names in allowRemoval. */}}
{{- define "hypercache.protections" -}}
{{- $on := dict
  "auth.token" (or .HYPERCACHE_AUTH_TOKEN_FILE .HYPERCACHE_AUTH_TOKEN)
  "auth.peerToken" (or .HYPERCACHE_PEER_TOKEN_FILE .HYPERCACHE_PEER_TOKEN)
  "auth.policy" .HYPERCACHE_AUTH_CONFIG
  "auth.oidc" .HYPERCACHE_OIDC_ISSUER
  "tls.client" .HYPERCACHE_API_TLS_CERT
  "tls.client.caKey" .HYPERCACHE_API_TLS_CLIENT_CA
  "tls.mgmt" .HYPERCACHE_MGMT_TLS_CERT
  "tls.mgmt.caKey" .HYPERCACHE_MGMT_TLS_CLIENT_CA
  "tls.peer" .HYPERCACHE_PEER_TLS_CERT
-}}
{{- $names := list -}}
{{- range $name, $value := $on }}{{ if $value }}{{ $names = append $names $name }}{{ end }}{{ end -}}
{{ toYaml $names }}
{{- end }}

{{/* Helm drops all earlier values once an upgrade gives a new one. */}}
{{- define "hypercache.validateRemovals" -}}
{{- $wanted := include "hypercache.wantedVariables" . | fromYaml | include "hypercache.protections" | fromYamlArray -}}
{{- $removed := list -}}
{{- $isAllowed := true -}}
{{- range include "hypercache.installedVariables" . | fromYaml | include "hypercache.protections" | fromYamlArray -}}
{{- if not (has . $wanted) -}}
{{- $removed = append $removed . -}}
{{- $isAllowed = and $isAllowed (has . $.Values.allowRemoval) -}}
{{- end -}}
{{- end -}}
{{- if not $isAllowed -}}
{{- fail (printf "this upgrade would remove %s from the running release: pass its earlier values again, or add --reuse-values. If you mean to remove that, add --set 'allowRemoval={%s}' (\"Removing credentials or TLS\" in docs/kubernetes.md)" (join ", " $removed) (join "," $removed)) -}}
{{- end -}}
{{- end }}

{{/*
"yes" if pods refuse callers without credentials. Takes a list: the root, "client" or "mgmt", and the pods' variables.
A policy may admit everybody, so it counts only if its Secret can be read and does not.
*/}}
{{- define "hypercache.refusesStrangers" -}}
{{- $root := first . -}}
{{- $variables := last . -}}
{{- $has := include "hypercache.protections" $variables | fromYamlArray -}}
{{- $needsLogin := or (has "auth.token" $has) (has "auth.oidc" $has) -}}
{{- if has "auth.policy" $has -}}
{{- $needsLogin = false -}}
{{- with $root.Values.auth.policy.existingSecret -}}
{{- $policy := lookup "v1" "Secret" $root.Release.Namespace . | dig "data" $root.Values.auth.policy.existingSecretKey "" | b64dec | fromYaml -}}
{{- $needsLogin = and $policy (not $policy.Error) (not $policy.allow_anonymous) -}}
{{- end -}}
{{- end -}}
{{- $isRequired := eq ($variables.HYPERCACHE_AUTH_MODE | default "require") "require" -}}
{{- $needsCertificate := and (eq (index . 1) "client") (has "tls.client.caKey" $has) (eq ($variables.HYPERCACHE_API_TLS_CLIENT_AUTH | default "require") "require") -}}
{{- if or (and $needsLogin $isRequired) $needsCertificate }}yes{{ end -}}
{{- end }}

{{/*
"yes" if the cluster shows that no pod of this release serves strangers. Takes a list: the root, and "client" or "mgmt".
The StatefulSet speaks for its pods only once its rollout has ended. Otherwise they are listed, which needs another permission.
*/}}
{{- define "hypercache.installedPodsRefuseStrangers" -}}
{{- $root := first . -}}
{{- $specs := list -}}
{{- $isKnown := false -}}
{{- with lookup "apps/v1" "StatefulSet" $root.Release.Namespace (include "hypercache.fullname" $root) -}}
{{- $specs = list .spec.template.spec -}}
{{- $isKnown = and (eq (int .status.observedGeneration) (int .metadata.generation)) (eq (int .status.updatedReplicas) (int .status.replicas)) -}}
{{- end -}}
{{- if not $isKnown -}}
{{- /* A list is a map even if it has no items. It is empty only without a cluster, as for Argo CD. */ -}}
{{- with lookup "v1" "Pod" $root.Release.Namespace "" -}}
{{- $isKnown = true -}}
{{- range .items -}}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" .) $root.Release.Name }}{{ $specs = append $specs .spec }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $refuse := $isKnown -}}
{{- range $specs }}{{ range .containers -}}
{{- if eq .name "hypercache" -}}
{{- $refuse = and $refuse (include "hypercache.variablesOf" (.env | default list) | fromYaml | append $ | include "hypercache.refusesStrangers") -}}
{{- end -}}
{{- end }}{{ end -}}
{{- if $refuse }}yes{{ end -}}
{{- end }}

{{/* The annotations of a Service. Takes a list: the root, and "client" or "mgmt". */}}
{{- define "hypercache.balancerAnnotations" -}}
{{- $values := (first .).Values -}}
{{ merge dict ((get $values.service (last .)).annotations | default dict) ($values.commonAnnotations | default dict) | toYaml }}
{{- end }}

{{/*
"yes" if the chart keeps a load balancer to private addresses. Takes a list: the root, and "client" or "mgmt".
A Service changes at once and the pods one by one, so the installed pods must refuse strangers too.
*/}}
{{- define "hypercache.isKeptPrivate" -}}
{{- $root := first . -}}
{{- $service := get $root.Values.service (last .) -}}
{{- $annotations := include "hypercache.balancerAnnotations" . | fromYaml -}}
{{- $hasRanges := $service.loadBalancerSourceRanges -}}
{{- /* These list callers too. Ranges beside them would be rejected, or would replace or widen the list. */ -}}
{{- range list "load-balancer-source-ranges" "azure-allowed-ip-ranges" "azure-allowed-service-tags" "aws-load-balancer-security-group-prefix-lists" "do-loadbalancer-allow-rules" -}}
{{- $hasRanges = or $hasRanges (get $annotations (printf "service.beta.kubernetes.io/%s" .) | trim) -}}
{{- end -}}
{{- if and (eq $service.type "LoadBalancer") (not $hasRanges) -}}
{{- $wanted := include "hypercache.wantedVariables" $root | fromYaml -}}
{{- if not (include "hypercache.refusesStrangers" (append . $wanted)) -}}
yes
{{- else if not (include "hypercache.installedPodsRefuseStrangers" .) -}}
yes
{{- end -}}
{{- end -}}
{{- end }}

{{/*
The IP families of a load balancer that is kept private, as a dict: `ranges` has those that get ranges, and `service` those that the
Service must name. Takes a list: the root, and "client" or "mgmt".
Most load balancers open a family without a range to everybody. So a family goes without one only if the Service cannot have it.
*/}}
{{- define "hypercache.privateFamilies" -}}
{{- $root := first . -}}
{{- $all := $root.Values.service -}}
{{- $annotations := include "hypercache.balancerAnnotations" . | fromYaml -}}
{{- $apis := $root.Capabilities.APIVersions -}}
{{- $class := (get $all (last .)).loadBalancerClass | default "" -}}
{{- $named := $all.ipFamilies -}}
{{- $ranges := list "IPv4" "IPv6" -}}
{{- if eq (get $annotations "service.beta.kubernetes.io/aws-load-balancer-ip-address-type") "dualstack" -}}
{{- else if or ($apis.Has "vpcresources.k8s.aws/v1beta1") ($apis.Has "elbv2.k8s.aws/v1beta1") (has $class (list "service.k8s.aws/nlb" "eks.amazonaws.com/nlb")) -}}
{{- /* On AWS only that annotation gives a load balancer IPv6, and one without it rejects such a range. */ -}}
{{- $ranges = list "IPv4" -}}
{{- else if not (hasSuffix "DualStack" ($all.ipFamilyPolicy | default "")) -}}
{{- if not $named -}}
{{- $name := printf "%s%s" (include "hypercache.fullname" $root) (eq (last .) "mgmt" | ternary "-mgmt" "") -}}
{{- with lookup "v1" "Service" $root.Release.Namespace $name | dig "spec" "ipFamilies" list -}}
{{- $named = list (first .) -}}
{{- else -}}
{{- /* A firewall rule of Google's takes one family. An annotation does not prove that this is AWS, so the Service names its family. */ -}}
{{- if or ($apis.Has "networking.gke.io/v1") (keys $annotations | join " " | contains "/aws-load-balancer-") }}{{ $named = list "IPv4" }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $ranges = $named | default $ranges -}}
{{- end -}}
{{ dict "ranges" $ranges "service" $named | toYaml }}
{{- end }}

{{/* The source ranges and IP families of a Service. Takes a list: the root, and "client" or "mgmt". */}}
{{- define "hypercache.sources" -}}
{{- $all := (first .).Values.service -}}
{{- $ranges := (get $all (last .)).loadBalancerSourceRanges -}}
{{- $families := $all.ipFamilies -}}
{{- if include "hypercache.isKeptPrivate" . -}}
{{- $of := include "hypercache.privateFamilies" . | fromYaml -}}
{{- $families = $of.service -}}
{{- $private := dict "IPv4" (list "10.0.0.0/8" "100.64.0.0/10" "172.16.0.0/12" "192.168.0.0/16") "IPv6" (list "fc00::/7") -}}
{{- $ranges = list -}}
{{- range $of.ranges }}{{ $ranges = concat $ranges (get $private .) }}{{ end -}}
{{- end -}}
{{- $fields := dict -}}
{{- range $name, $value := dict "loadBalancerSourceRanges" $ranges "ipFamilies" $families "ipFamilyPolicy" $all.ipFamilyPolicy -}}
{{- if $value }}{{ $_ := set $fields $name $value }}{{ end -}}
{{- end -}}
{{ with $fields }}{{ toYaml . }}{{ end }}
{{- end }}
