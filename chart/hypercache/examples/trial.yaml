# Three small nodes on shared CPUs, for a trial.

replicaCount: 3

cpuPinning:
  enabled: false
resources:
  requests:
    cpu: 100m
    memory: 512Mi
  limits:
    cpu: 1
    memory: 512Mi

settings:
  HYPERCACHE_BUFFER_LIMIT: 64MiB
  HYPERCACHE_HINT_BYTES: 32MiB
