# The install that the manual recommends, and that the tests run. The other examples add to it.
#
#   helm install hyc chart/hypercache --namespace hyc-prod --create-namespace \
#     --values chart/hypercache/examples/recommended.yaml \
#     --set http.semantics=standard
#
# That last value is not in this file, because an upgrade with it would change the HTTP responses of a running release.

# Two pods in each of three zones. Five would hold only what three do.
replicaCount: 6

cluster:
  # Applications that note all their keys in one hash or set outgrow 4 MiB. Pods of 2Gi allow 32 MiB, and those of 8Gi 256.
  largeCollections: true

redisCluster:
  # Cluster mode. A running release cannot change to it.
  enabled: true

ports:
  # For Redis clients without cluster support.
  redis: 6379

settings:
  # The scripts of one connection overlap unless they share a key.
  HYPERCACHE_SCRIPT_ORDER: key
  # While a machine is replaced, full pods wait for its pod instead of evicting keys for a third copy.
  HYPERCACHE_FULL_GRACE: 1h
  # A stopping pod still takes the HTTP writes of connections that were open.
  HYPERCACHE_DRAIN_WRITES: serve
