# Dedicated machines with an exclusive CPU for each shard, for the lowest latency.
# This file sets no size. Add it to the defaults, to your own values or to an example that does:
#
#   helm install hyc chart/hypercache --namespace hyc-prod --create-namespace \
#     --values chart/hypercache/examples/three-pods.yaml \
#     --values chart/hypercache/examples/dedicated-nodes.yaml
#
# The machines need the label and the taint below, and kubelets with the static CPU manager policy
# (docs/kubernetes.md). Pods spread evenly over machines and zones. Leave some cores of each machine
# for the system and for DaemonSets: a machine with 8 cores suits a pod of 4.

cpuPinning:
  # On a misconfigured machine, fail at startup instead of running slowly.
  requireExclusive: true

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
