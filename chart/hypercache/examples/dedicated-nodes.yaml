# Dedicated machines with an exclusive CPU for each shard, for the lowest latency.
#
#   helm install hyc chart/hypercache --namespace hyc-prod --create-namespace \
#     --values chart/hypercache/examples/dedicated-nodes.yaml
#
# The machines need the label and the taint below, and kubelets with the static CPU manager policy
# (docs/kubernetes.md). Each runs one pod, two in each of three zones.

replicaCount: 6

resources:
  limits:
    # On a machine with 8 cores: 2 are reserved for the system, and 2 are left for DaemonSets.
    cpu: 4
    memory: 24Gi

cpuPinning:
  # On a misconfigured machine, fail at startup instead of running slowly.
  requireExclusive: true

cluster:
  # 7.2 of 24 GiB stay free for requests in progress, hints and the process.
  memoryShare: 70

nodeSelector:
  node-pool: hypercache
tolerations:
  - key: dedicated
    operator: Equal
    value: hypercache
    effect: NoSchedule
# labelSelector defaults to this release's pods.
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: DoNotSchedule
  # The same number of pods in each zone. Machines without this label get no pod.
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: DoNotSchedule
# Create this PriorityClass first, or no pod is created.
priorityClassName: latency-critical

# A large cache needs more time to hand off its data. With snapshots, remove this: the chart derives a longer time.
terminationGracePeriodSeconds: 135
