# Every value, explained in the line above it. What this chart does not know is refused
# (values.schema.json); what would make a cluster that does not keep its word is refused with
# a sentence that says what to set.

# Pods, each a node of the cluster; with autoscaling the fewest. Have as many in each zone.
replicaCount: 5

image:
  # Where the image is.
  repository: hypercache
  # Which one; the chart's appVersion when empty.
  tag: ""
  # Its digest, sha256:…, which then decides.
  digest: ""
  # When the kubelet fetches it.
  pullPolicy: IfNotPresent
  # Secrets to fetch it with, as [{name: …}].
  pullSecrets: []

# Takes the place of "hypercache" in the names of all objects.
nameOverride: ""
# The name of all objects, instead of <release>-hypercache.
fullnameOverride: ""
# The domain of the Kubernetes cluster's DNS names.
clusterDomain: cluster.local

serviceAccount:
  # Whether to make one; it gets no token and no rights.
  create: true
  # Its name; that of the StatefulSet when empty, "default" when none is made.
  name: ""
  # Its annotations.
  annotations: {}

ports:
  # Clients.
  api: 8080
  # Management: health, metrics, the state of the cluster.
  mgmt: 8081
  # Peers; also readiness.
  dist: 7946
  # Clients that speak Redis' protocol, usually at 6379; 0 for none.
  redis: 0
  # Clients that speak memcached's protocol, usually at 11211; 0 for none.
  memcached: 0

cluster:
  # Copies of each key.
  replicationFactor: 3
  # Items a node holds at most; 0 for no bound but memory.
  capacity: 0
  # The share of the memory limit that items may take, in percent; the rest is for requests in progress, hints and the process.
  memoryShare: 70
  # How many pods every pod is told of; the others find the cluster through these.
  seedPods: 5
  # How often nodes probe each other; one is suspect after 3 of these and dead after 6.
  heartbeat: 1s
  # Relays of an indirect probe; 0 for none.
  indirectProbeK: 2
  # Life of a write that is kept for a node that is away.
  hintTTL: 30s
  # How often such writes are tried again.
  hintReplay: 200ms
  # How often replicas are compared while a node lacks what it owns.
  rebalanceInterval: 250ms
  # The label of a pod that names its zone: the copies of a key are in different ones. Kubernetes sets this one since 1.35; none when empty.
  zoneLabel: topology.kubernetes.io/zone
  # debug, info, warn or error.
  logLevel: info

# Any other setting of a node by its variable, such as HYPERCACHE_EVICTION: lfu.
settings: {}

auth:
  token:
    # The bearer token of clients, management and peers, in a Secret this chart makes; one a line, empty for none.
    value: ""
    # A Secret of yours that holds it instead, one token a line; takes precedence over value.
    existingSecret: ""
    # Its key.
    existingSecretKey: token
    # A key with one token alone and no line's end, for Prometheus, which reads no lists; the one above when empty.
    existingSecretScrapeKey: ""
    # "file": mounted and read again when it changes; "environment": as a variable, which takes a restart.
    from: file
  peerToken:
    # A Secret with a token for peers alone, one a line; theirs is the one above when empty.
    existingSecret: ""
    # Its key.
    existingSecretKey: token
  policy:
    # A Secret with the policy file: identities and their scopes.
    existingSecret: ""
    # Its key.
    existingSecretKey: policy.yaml
  oidc:
    # The OpenID Connect issuer whose identity tokens are taken; empty for none.
    issuer: ""
    # Take an issuer whose URL is http: an attacker between it and the pods can then forge tokens.
    allowHttp: false
    # The audience they must have.
    audience: ""
    # The claim that is the identity.
    identityClaim: sub
    # The claim that holds the scopes.
    scopeClaim: scope

tls:
  client:
    # A Secret of type kubernetes.io/tls for the client port; plain HTTP when empty.
    existingSecret: ""
    # The key of its certificate chain.
    certKey: tls.crt
    # The key of its private key.
    keyKey: tls.key
    # The key of the authorities of clients' certificates; empty to ask for none.
    caKey: ""
    # Whether clients must show one (require) or may (request); counts with caKey only.
    clientAuth: require
  mgmt:
    # The same for the management port.
    existingSecret: ""
    # The key of its certificate chain.
    certKey: tls.crt
    # The key of its private key.
    keyKey: tls.key
    # The key of the authorities of clients' certificates; they may show one, since kubelets have none.
    caKey: ""
  peer:
    # A Secret for TLS between peers, who then show each other this certificate; plain when empty.
    existingSecret: ""
    # The key of its certificate chain.
    certKey: tls.crt
    # The key of its private key.
    keyKey: tls.key
    # The key of the authorities of the nodes' certificates.
    caKey: ca.crt
    # require; accept, then prefer, are the steps by which a running cluster comes to TLS.
    mode: require
    # A name that every node's certificate has; when empty, that of the pod: *.<name>-headless.<namespace>.svc.<clusterDomain>.
    serverName: ""

service:
  client:
    # ClusterIP, NodePort or LoadBalancer.
    type: ClusterIP
    # The port clients use.
    port: 8080
    # The host:port at which clients outside Kubernetes reach a pod, with $(HYPERCACHE_NODE_ID) for the pod's name; all clients are told it. When empty, the pod's name inside Kubernetes.
    advertiseAddress: ""
    # Annotations, such as those of a load balancer.
    annotations: {}
    # The port of every machine, for type NodePort or LoadBalancer; chosen by Kubernetes when null.
    nodePort: null
    # The implementation of a load balancer, for type LoadBalancer.
    loadBalancerClass: ""
    # Who may use the load balancer, as CIDRs; everybody when empty.
    loadBalancerSourceRanges: []
    # Cluster, or Local to keep the client's address, for type NodePort or LoadBalancer.
    externalTrafficPolicy: ""
    # auto keeps clients in their zone where Kubernetes can (1.31 and newer); or a value of Kubernetes' own, or none when empty.
    trafficDistribution: auto
  mgmt:
    # ClusterIP, NodePort or LoadBalancer.
    type: ClusterIP
    # The port.
    port: 8081
    # Annotations.
    annotations: {}
    # The port of every machine, for type NodePort or LoadBalancer; chosen by Kubernetes when null.
    nodePort: null
  # SingleStack, PreferDualStack or RequireDualStack, for all Services; Kubernetes' own default when empty.
  ipFamilyPolicy: ""
  # The families, first one first, such as [IPv6, IPv4]; those of the Kubernetes cluster when empty.
  ipFamilies: []

# Each pod is Guaranteed: requests are the limits, so set the limits alone. Whole cores: each is a shard with a thread of its own.
resources:
  limits:
    # Whole cores.
    cpu: 2
    # What the container may take; a share of it is for items (cluster.memoryShare).
    memory: 2Gi

cpuPinning:
  # Refuse values by which a kubelet could not give a pod CPUs of its own: parts of cores, requests unlike limits, no memory limit. When false, cores are not pinned.
  enabled: true
  # Have a node refuse to start on CPUs that others use too; needs kubelets with the static CPU manager policy.
  requireExclusive: false

snapshots:
  # Give each pod a volume where it keeps its items while it is stopped, so that a cluster that was stopped as a whole comes back with them. It is no backup. A release that is there takes a new StatefulSet for a change of this.
  enabled: false
  # The StorageClass of the volumes, each as large as the memory limit; the default one when empty.
  storageClassName: ""

ioUring:
  # Insist on io_uring, by a seccomp profile on the machines. When false, a node uses it where RuntimeDefault allows it (containerd before 2.0), else epoll.
  enabled: false
  # Where that profile is, below the kubelet's seccomp folder; files/seccomp-io-uring.json of this chart is to be put there.
  localhostProfile: hypercache/io-uring.json

probes:
  # Until it succeeds the others wait; a node answers before it has its data, so this takes as long as a start, no longer.
  startup:
    # Before the first.
    initialDelaySeconds: 0
    # Between two.
    periodSeconds: 2
    # For an answer.
    timeoutSeconds: 2
    # So many failures in a row end the container.
    failureThreshold: 60
  # Whether the process answers: GET /healthz on the client port.
  liveness:
    # Before the first.
    initialDelaySeconds: 5
    # Between two.
    periodSeconds: 10
    # For an answer.
    timeoutSeconds: 5
    # So many failures in a row end the container.
    failureThreshold: 6
  # Whether the node has its data and is not draining: GET /health on the peer port.
  readiness:
    # Before the first.
    initialDelaySeconds: 0
    # Between two.
    periodSeconds: 2
    # For an answer.
    timeoutSeconds: 2
    # So many failures in a row take the pod out of the Services.
    failureThreshold: 2

podDisruptionBudget:
  # Whether to make one.
  enabled: true
  # Pods that must stay through a voluntary disruption, as a number or a percentage.
  minAvailable: null
  # Pods that may be away instead; one when both are null.
  maxUnavailable: null

autoscaling:
  # Have Kubernetes add and remove pods by their load.
  enabled: false
  # The most pods.
  maxReplicas: 12
  # The use of their CPUs to aim at, in percent.
  cpuPercent: 60
  # Metrics besides, as in a HorizontalPodAutoscaler; docs/kubernetes.md has one that keeps all pods while owners change.
  metrics: []
  behavior:
    # How fast pods are added, as in a HorizontalPodAutoscaler. New pods copy their data before they take load.
    scaleUp:
      stabilizationWindowSeconds: 60
      policies: [{type: Pods, value: 2, periodSeconds: 180}]
    # How fast pods are removed. Leave time for one to end, for HYPERCACHE_DEAD_GRACE, and for the others to copy its keys.
    scaleDown:
      stabilizationWindowSeconds: 600
      policies: [{type: Pods, value: 1, periodSeconds: 300}]

# How long a pod is ready before the rolling update goes on.
minReadySeconds: 10
# From SIGTERM, and what comes before it, to the end. A node has this less preStopSleepSeconds and 10 seconds to hand over its data.
terminationGracePeriodSeconds: 45
# How long a pod that must go still serves: Services send it clients until all of Kubernetes knows. Needs Kubernetes 1.30; 0 for none.
preStopSleepSeconds: 5

# Scheduling, as in a pod.
affinity: {}
# Labels of the machines to run on.
nodeSelector: {}
# Taints to put up with.
tolerations: []
# How pods are spread; without a labelSelector this release's pods are meant. When empty: over machines and zones, as far as possible.
topologySpreadConstraints: []
# The PriorityClass of the pods.
priorityClassName: ""
# Annotations of the pods.
podAnnotations: {}
# Labels of the pods.
podLabels: {}

# The security context of the pods.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
# The security context of the containers.
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]

# Variables of the container besides, as in a pod, such as the OTEL_ ones.
extraEnv: []
# Volumes of the pods besides, as in a pod.
extraVolumes: []
# Where to mount them.
extraVolumeMounts: []

otlp:
  # Where metrics and traces are sent by OTLP over HTTP, such as http://collector.monitoring:4318; nowhere when empty.
  endpoint: ""

networkPolicy:
  # Let only those named below reach the pods.
  enabled: false
  # Who reaches the client port, as peers of a NetworkPolicy; everybody when empty.
  clients: []
  # Who reaches the management port, likewise.
  monitoring: []

serviceMonitor:
  # Have the Prometheus operator scrape the pods through the management Service.
  enabled: false
  # How often; Prometheus' own default when empty.
  interval: ""
  # Labels by which a Prometheus finds it.
  labels: {}
  # How its certificate is checked, as in a ServiceMonitor's tlsConfig, when management has TLS.
  tlsConfig: {}
  # What Prometheus shows, as in a ServiceMonitor's authorization; auth.token when empty.
  authorization: {}

podMonitor:
  # The same without the Service; one of the two.
  enabled: false
  # How often; Prometheus' own default when empty.
  interval: ""
  # Labels by which a Prometheus finds it.
  labels: {}
  # How its certificate is checked, when management has TLS.
  tlsConfig: {}
  # What Prometheus shows, as in a PodMonitor's authorization; auth.token when empty.
  authorization: {}

prometheusRule:
  # Have the Prometheus operator load the alerts, for this release alone.
  enabled: false
  # Labels by which a Prometheus finds them.
  labels: {}
  # The job label of this release's series; what the monitors above set when empty.
  job: ""

grafanaDashboard:
  # A ConfigMap with the dashboard, for Grafana's sidecar.
  enabled: false
  # Labels by which the sidecar finds it.
  labels:
    grafana_dashboard: "1"
  # Its annotations, such as the folder.
  annotations: {}

tests:
  token:
    # A Secret with the token that the `helm test` pod shows; auth.token when empty.
    existingSecret: ""
    # Its key.
    existingSecretKey: token
  tls:
    # A Secret by which it checks the client port (ca.crt), and whose certificate it shows where one is asked for; without one it checks nothing.
    existingSecret: ""
  image:
    # Its image: a shell with curl.
    repository: curlimages/curl
    # Which one.
    tag: 8.16.0
    # When the kubelet fetches it.
    pullPolicy: IfNotPresent
