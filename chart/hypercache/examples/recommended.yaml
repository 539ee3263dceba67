# Six pods in cluster mode, for applications that use clients of Redis Cluster. A release without values needs no such file.
#
#   helm install hyc chart/hypercache --namespace hyc-prod --create-namespace \
#     --values chart/hypercache/examples/recommended.yaml

# Two pods in each of three zones. Five would hold only what three do.
replicaCount: 6

redisCluster:
  # Cluster mode. A running release cannot change to it.
  enabled: true

ports:
  # For Redis clients without cluster support.
  redis: 6379
