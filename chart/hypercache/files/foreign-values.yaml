# Values of other charts, each with what to set here instead. Helm checks the schema before any template, so the
# schema lets these pass, in its patternProperties, and templates/_validate.tpl refuses them with this advice.
architecture: replicaCount, since all pods are equal
auth.enabled: auth.token.value or auth.token.existingSecret, or neither for no login
auth.existingPasswordSecret: auth.token.existingSecret
auth.existingSecret: auth.token.existingSecret
auth.existingSecretPasswordKey: auth.token.existingSecretKey
auth.password: auth.token.value
autoscaling.minReplicas: replicaCount
autoscaling.targetCPUUtilizationPercentage: autoscaling.cpuPercent
cluster.enabled: redisCluster.enabled
cluster.nodes: replicaCount
env: extraEnv
existingSecret: auth.token.existingSecret
extraEnvVars: extraEnv
imagePullSecrets: image.pullSecrets
livenessProbe: probes.liveness
master: replicaCount and resources, since all pods are equal
metrics: serviceMonitor.enabled or podMonitor.enabled, since every pod serves its metrics
password: auth.token.value
pdb: podDisruptionBudget
persistence: snapshots
primary: replicaCount and resources, since all pods are equal
readinessProbe: probes.readiness
replica: replicaCount and resources, since all pods are equal
replicas: replicaCount
securityContext: containerSecurityContext or podSecurityContext
sentinel.enabled: ports.redis, which also answers as a Sentinel
sentinel.masterSet: sentinel.names
service.annotations: service.client.annotations
service.loadBalancerSourceRanges: service.client.loadBalancerSourceRanges
service.nodePort: service.client.nodePort
service.port: service.client.port for HTTP, ports.redis or ports.memcached
service.ports: service.client.port for HTTP, ports.redis or ports.memcached
service.type: service.client.type
startupProbe: probes.startup
tls.enabled: tls.client.existingSecret
tls.existingSecret: tls.client.existingSecret
volumeMounts: extraVolumeMounts
volumes: extraVolumes
