# Three large pods, one in each zone, for data that fits one pod. Every pod has every key, so it answers reads itself.
#
#   helm install hyc chart/hypercache --namespace hyc-prod --create-namespace \
#     --values chart/hypercache/examples/three-pods.yaml
#
# This is for a new release. A running release of six pods would stop three at once.

# Raise it to 6 and then to 9 for more memory. No pod restarts.
replicaCount: 3

resources:
  limits:
    # Keep it even: a kubelet with full-pcpus-only refuses a pod that takes one of a core's two threads.
    cpu: 4
    # Items may use 70 % of it, which is 5.6 GiB.
    memory: 8Gi

cluster:
  # The list of seeds stays the same as the release grows. Another list would replace every pod.
  seedPods: 3

redisCluster:
  enabled: true
  # Cluster clients get a map of the pods in their own zone. Set it to false if several zones change one counter often.
  localZone: true

ports:
  # For Redis clients without cluster support.
  redis: 6379
