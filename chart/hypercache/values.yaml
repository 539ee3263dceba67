# Unknown values are rejected (values.schema.json). So are combinations that would make the cluster
# unsafe; the error says what to set.

# Number of pods, each a cache node; the minimum with autoscaling. Use the same number in each zone.
replicaCount: 5

image:
  # Image registry. Replaces the host in repository, if it has one. Defaults to global.imageRegistry.
  registry: ""
  # Image repository.
  repository: hypercache
  # Image tag, optionally followed by @ and a digest. Defaults to the chart's appVersion.
  tag: ""
  # Image digest (sha256:…). Overrides the tag.
  digest: ""
  # Image pull policy.
  pullPolicy: IfNotPresent
  # Image pull secrets, as [{name: …}]. Those in global.imagePullSecrets are added.
  pullSecrets: []

# Replaces "hypercache" in object names.
nameOverride: ""
# Replaces <release>-hypercache in object names.
fullnameOverride: ""
# DNS domain of the Kubernetes cluster.
clusterDomain: cluster.local
# Labels for all objects and pods. Selectors do not use them.
commonLabels: {}
# Annotations for all objects.
commonAnnotations: {}

serviceAccount:
  # Create a ServiceAccount. It has no permissions.
  create: true
  # ServiceAccount name. Defaults to the StatefulSet's name, or to "default" if create is false.
  name: ""
  # ServiceAccount annotations.
  annotations: {}

ports:
  # HTTP client port.
  api: 8080
  # Management port: health, metrics and cluster state.
  mgmt: 8081
  # Peer port. The readiness probe uses it too.
  dist: 7946
  # Redis port, usually 6379. 0 disables it.
  redis: 0
  # memcached port, usually 11211. 0 disables it.
  memcached: 0
  # Port for clients of Redis Cluster. 0 means 7000 with redisCluster.enabled, and otherwise disables it. Without redisCluster.enabled it announces one shard.
  redisCluster: 0

redisCluster:
  # Cluster mode: place keys by slot, and open ports.redisCluster and up to two further ports for each core. A running release cannot change this.
  enabled: false
  # Give each client a map of the pods in its own zone. Needs service.client.trafficDistribution.
  localZone: false

sentinel:
  # The names of the primary in your applications' Sentinel configurations. Empty means mymaster. Needs ports.redis.
  names: []
  # Answer Sentinel's discovery without a password, as Harbor needs. Anybody who reaches ports.redis then learns the pods' addresses.
  anonymous: false
  # Name a primary in the asked pod's zone. Set service.client.trafficDistribution, and give clients the Service as their only Sentinel.
  localZone: false

cluster:
  # Number of copies of each key. A change takes effect once every pod has it.
  replicationFactor: 3
  # Maximum items per node. With 0, only memory limits them.
  capacity: 0
  # Percentage of the memory limit for items. The rest is for request buffers, hints and the process.
  memoryShare: 70
  # Number of pods in the seed list. Other pods join through them.
  seedPods: 5
  # List the pods in a ConfigMap. If false, the installer needs no rights to ConfigMaps, but seeds that restart together can form a second cluster beside the other pods, and grant its locks again.
  memberList: true
  # Interval between probes of other nodes. A silent node is suspect after 3 intervals and dead after 6.
  heartbeat: 1s
  # Number of nodes that relay an indirect probe. 0 disables indirect probes.
  indirectProbeK: 2
  # How long a write is queued for a node that is down.
  hintTTL: 30s
  # Interval between retries of queued writes.
  hintReplay: 200ms
  # Interval between replica comparisons while a node is missing data.
  rebalanceInterval: 250ms
  # Pod label that names the zone; copies of a key go to different zones. Kubernetes sets it since 1.35. Empty disables zones.
  zoneLabel: topology.kubernetes.io/zone
  # Log level: debug, info, warn or error.
  logLevel: info

# Other node settings by variable name, such as HYPERCACHE_EVICTION: lfu.
settings: {}

auth:
  # "accept" also serves clients and peers without credentials. To add the first ones to a running cluster, upgrade to accept, then require.
  mode: require
  token:
    # Bearer tokens for clients, management and peers, one per line. The chart stores them in a Secret. Empty for none.
    value: ""
    # Existing Secret with the tokens, one per line. Overrides value.
    existingSecret: ""
    # Key of the tokens in that Secret.
    existingSecretKey: token
    # Key with a single token and no trailing newline, for Prometheus. Defaults to existingSecretKey.
    existingSecretScrapeKey: ""
    # "file" mounts the token and reloads it when it changes. "environment" passes it as a variable, so a change needs a restart.
    from: file
  peerToken:
    # Existing Secret with tokens for peers only, one per line. Defaults to auth.token.
    existingSecret: ""
    # Key of the peer tokens in that Secret.
    existingSecretKey: token
  policy:
    # Existing Secret with the policy file, which lists identities and their scopes.
    existingSecret: ""
    # Key of the policy file in that Secret.
    existingSecretKey: policy.yaml
  oidc:
    # URL of the OpenID Connect issuer whose tokens are accepted. Empty disables OIDC.
    issuer: ""
    # Allow an http issuer URL. An attacker on the network path can then forge tokens.
    allowHttp: false
    # Audience that tokens must have.
    audience: ""
    # Claim that names the caller. Write a.b for a nested claim.
    identityClaim: sub
    # Claim that lists the scopes. Write a.b for a nested claim.
    scopeClaim: scope
    # Accept this Kubernetes cluster's service account tokens: fetch the keys from its API server. Needs issuer, audience and auth.policy.
    kubernetes: false

tls:
  client:
    # Existing TLS Secret for the HTTP, Redis and memcached ports. Empty disables TLS.
    existingSecret: ""
    # Key of the certificate chain in that Secret.
    certKey: tls.crt
    # Key of the private key in that Secret.
    keyKey: tls.key
    # Key of the CA bundle that verifies client certificates. Empty disables client certificates.
    caKey: ""
    # Whether client certificates are mandatory (require) or optional (request). Needs caKey.
    clientAuth: require
  mgmt:
    # Existing TLS Secret for the management port. Empty disables TLS.
    existingSecret: ""
    # Key of the certificate chain in that Secret.
    certKey: tls.crt
    # Key of the private key in that Secret.
    keyKey: tls.key
    # Key of the CA bundle that verifies client certificates. They are optional, because kubelet probes have none.
    caKey: ""
  peer:
    # Existing TLS Secret for mutual TLS between nodes. Empty disables TLS.
    existingSecret: ""
    # Key of the certificate chain in that Secret.
    certKey: tls.crt
    # Key of the private key in that Secret.
    keyKey: tls.key
    # Key of the CA bundle that verifies node certificates.
    caKey: ca.crt
    # Peer TLS mode. To enable TLS on a running cluster, upgrade to accept, then prefer, then require.
    mode: require
    # Name to verify in node certificates. Defaults to the pod's name, *.<name>-headless.<namespace>.svc.<clusterDomain>.
    serverName: ""

# Credentials and TLS that an upgrade may remove from a running release, such as [auth.token, tls.peer]. It is refused otherwise.
allowRemoval: []

service:
  client:
    # Client Service type: ClusterIP, NodePort or LoadBalancer.
    type: ClusterIP
    # Client Service port.
    port: 8080
    # host:port that nodes advertise to all clients, for access from outside Kubernetes. $(HYPERCACHE_NODE_ID) is the pod's name, and $(POD_NAMESPACE) its namespace. Defaults to the pod's DNS name.
    advertiseAddress: ""
    # Client Service annotations, for example for a load balancer.
    annotations: {}
    # Node port, for type NodePort or LoadBalancer. Kubernetes picks one if null.
    nodePort: null
    # Load balancer class, for type LoadBalancer.
    loadBalancerClass: ""
    # CIDRs that may use the load balancer. Empty allows all if Helm sees that clients need credentials, and otherwise only private addresses, as always with Argo CD.
    loadBalancerSourceRanges: []
    # Cluster, or Local to keep the client's address. For type NodePort or LoadBalancer.
    externalTrafficPolicy: ""
    # auto keeps clients in their zone on Kubernetes 1.31 and newer. Other values are passed to the Service. Empty leaves it unset.
    trafficDistribution: auto
  mgmt:
    # Management Service type: ClusterIP, NodePort or LoadBalancer.
    type: ClusterIP
    # Management Service port.
    port: 8081
    # Management Service annotations.
    annotations: {}
    # Node port, for type NodePort or LoadBalancer. Kubernetes picks one if null.
    nodePort: null
    # CIDRs that may use the load balancer. Empty allows all if Helm sees that callers need credentials, and otherwise only private addresses, as always with Argo CD.
    loadBalancerSourceRanges: []
  # IP family policy of all Services: SingleStack, PreferDualStack or RequireDualStack. Empty uses the cluster's default.
  ipFamilyPolicy: ""
  # IP families of all Services, primary first, such as [IPv6, IPv4]. Empty uses the cluster's default.
  ipFamilies: []

# Set only the limits. Requests default to them, which gives pods the Guaranteed QoS class.
resources:
  limits:
    # CPU limit in whole cores. Each core runs one shard.
    cpu: 2
    # Memory limit. Items may use cluster.memoryShare percent of it.
    memory: 2Gi

cpuPinning:
  # Require resources that qualify for exclusive CPUs: whole cores, a memory limit, and requests equal to limits. If false, threads are not pinned.
  enabled: true
  # Fail startup on shared CPUs. Needs kubelets with the static CPU manager policy.
  requireExclusive: false

snapshots:
  # Give each pod a volume for its items, so that they survive a stop of the whole cluster. This is not a backup. Changing it means recreating the StatefulSet.
  enabled: false
  # StorageClass of the volumes. Empty uses the default class.
  storageClassName: ""
  # Size of each volume. Defaults to the memory limit at install and then stays fixed. Set it if you deploy rendered manifests, as Argo CD does.
  size: ""

ioUring:
  # Require io_uring, using a seccomp profile on the machines. If false, nodes use io_uring where RuntimeDefault allows it (containerd before 2.0), and epoll otherwise.
  enabled: false
  # Path of the profile in the kubelet's seccomp directory. Copy this chart's files/seccomp-io-uring.json there.
  localhostProfile: hypercache/io-uring.json

probes:
  # Startup probe: GET /healthz on the client port. It does not wait for the node to copy its data.
  startup:
    # Seconds before the first startup probe.
    initialDelaySeconds: 0
    # Seconds between startup probes.
    periodSeconds: 2
    # Timeout of a startup probe in seconds.
    timeoutSeconds: 2
    # Consecutive failures before the container restarts. Defaults to 60, plus those in the time to load a snapshot.
    failureThreshold: null
  # Liveness probe: GET /healthz on the client port.
  liveness:
    # Seconds before the first liveness probe.
    initialDelaySeconds: 5
    # Seconds between liveness probes.
    periodSeconds: 10
    # Timeout of a liveness probe in seconds.
    timeoutSeconds: 5
    # Consecutive failures before the container restarts.
    failureThreshold: 6
  # Readiness probe: GET /health on the peer port. It passes when the node has its data and is not draining.
  readiness:
    # Seconds before the first readiness probe.
    initialDelaySeconds: 0
    # Seconds between readiness probes.
    periodSeconds: 2
    # Timeout of a readiness probe in seconds.
    timeoutSeconds: 2
    # Consecutive failures before the pod is removed from the Services.
    failureThreshold: 2

podDisruptionBudget:
  # Create a PodDisruptionBudget.
  enabled: true
  # Number or percentage of pods that must stay available during evictions.
  minAvailable: null
  # Number or percentage of pods that may be unavailable. Defaults to 1 if minAvailable is null too.
  maxUnavailable: null

autoscaling:
  # Create a HorizontalPodAutoscaler.
  enabled: false
  # Maximum number of pods. In cluster mode with TLS, at least this many pods have a Service, also without autoscaling.
  maxReplicas: 12
  # Leave spec.replicas to the autoscaler where the chart cannot ask the cluster, as with Argo CD or helm template. For a running StatefulSet, read docs/kubernetes.md first.
  omitReplicas: false
  # Target CPU utilization in percent. Scaling on CPU turns busy polling off.
  cpuPercent: 60
  # Pod metric from a metrics adapter, with the share of time that cores work (0 to 1). It replaces CPU utilization, and busy polling stays on.
  busyMetric: ""
  # Additional HorizontalPodAutoscaler metrics. docs/reference/chart.md has one that pauses scale-down during a rebalance.
  metrics: []
  behavior:
    # Scale-up behavior. New pods copy their data before they take load.
    scaleUp:
      stabilizationWindowSeconds: 60
      policies: [{type: Pods, value: 2, periodSeconds: 180}]
    # Scale-down behavior. Allow time for a pod to stop, for HYPERCACHE_DEAD_GRACE, and for the others to copy its keys.
    scaleDown:
      stabilizationWindowSeconds: 600
      policies: [{type: Pods, value: 1, periodSeconds: 300}]

# Seconds that a pod must be ready before a rolling update continues.
minReadySeconds: 10
# Seconds that a pod has to stop. The node hands off its data in this time, minus preStopSleepSeconds and 10 seconds. Defaults to 45, plus the time to write a snapshot.
terminationGracePeriodSeconds: null
# Seconds that a terminating pod keeps serving while Services remove it. Needs Kubernetes 1.30. 0 disables the delay.
preStopSleepSeconds: 5

# Pod affinity.
affinity: {}
# Pod node selector.
nodeSelector: {}
# Pod tolerations.
tolerations: []
# Pod topology spread constraints. labelSelector defaults to this release's pods. Empty spreads pods over machines and zones where possible.
topologySpreadConstraints: []
# Pod PriorityClass.
priorityClassName: ""
# Pod annotations.
podAnnotations: {}
# Pod labels.
podLabels: {}

# Pod security context.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
# Container security context.
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
openshift:
  # Omit the default user, group and fsGroup so that OpenShift assigns them: auto (if OpenShift is detected), force or disabled.
  adaptSecurityContext: auto

# Additional environment variables, such as the OTEL_ ones.
extraEnv: []
# Additional pod volumes.
extraVolumes: []
# Additional volume mounts.
extraVolumeMounts: []

otlp:
  # OTLP endpoint for metrics and traces, such as http://collector.monitoring:4318. Empty disables export.
  endpoint: ""

networkPolicy:
  # Create a NetworkPolicy. By itself it restricts only the peer port: also set clients and monitoring.
  enabled: false
  # NetworkPolicy peers that may reach the HTTP, Redis and memcached ports. Empty allows everyone.
  clients: []
  # NetworkPolicy peers that may reach the management port. Empty allows everyone.
  monitoring: []

serviceMonitor:
  # Create a ServiceMonitor for the Prometheus operator.
  enabled: false
  # Scrape interval. Empty uses Prometheus' default.
  interval: ""
  # Labels that Prometheus selects the monitor by.
  labels: {}
  # The monitor's tlsConfig, used if the management port has TLS.
  tlsConfig: {}
  # The monitor's authorization. Defaults to auth.token.
  authorization: {}

podMonitor:
  # Create a PodMonitor instead of a ServiceMonitor.
  enabled: false
  # Scrape interval. Empty uses Prometheus' default.
  interval: ""
  # Labels that Prometheus selects the monitor by.
  labels: {}
  # The monitor's tlsConfig, used if the management port has TLS.
  tlsConfig: {}
  # The monitor's authorization. Defaults to auth.token.
  authorization: {}

prometheusRule:
  # Create a PrometheusRule with the alerts for this release.
  enabled: false
  # Labels that Prometheus selects the rule by.
  labels: {}
  # The job label of this release's metrics. Defaults to the one that the monitors set.
  job: ""

grafanaDashboard:
  # Create a ConfigMap with the dashboard, for Grafana's sidecar.
  enabled: false
  # Labels that the sidecar selects the ConfigMap by.
  labels:
    grafana_dashboard: "1"
  # ConfigMap annotations, such as the Grafana folder.
  annotations: {}

tests:
  token:
    # Existing Secret with the token that `helm test` uses. Defaults to auth.token.
    existingSecret: ""
    # Key of the token in that Secret.
    existingSecretKey: token
  tls:
    # Existing Secret with the CA (ca.crt) and, if required, the client certificate for `helm test`. Empty skips verification of the server.
    existingSecret: ""
  image:
    # Test image registry. Defaults to global.imageRegistry.
    registry: ""
    # Image of the test pod. It needs a shell and curl.
    repository: curlimages/curl
    # Test image tag.
    tag: 8.16.0
    # Test image pull policy.
    pullPolicy: IfNotPresent
