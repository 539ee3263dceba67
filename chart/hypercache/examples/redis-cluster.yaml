# Cluster mode: clients of Redis Cluster go straight to the core that has a key.
#
#   helm install hyc chart/hypercache --namespace hyc-prod --create-namespace \
#     --values chart/hypercache/examples/redis-cluster.yaml
#
# They connect to hyc-hypercache.hyc-prod.svc.cluster.local:7000. Choose this at install: a running
# release cannot change its placement.

# Two pods in each of three zones.
replicaCount: 6

redisCluster:
  enabled: true
  # Clients get a map of the pods in their own zone.
  localZone: true

ports:
  # Clients without cluster support see the same keys here.
  redis: 6379
