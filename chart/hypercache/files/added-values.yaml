# The defaults of all values that some release lacks. `helm upgrade --reuse-values` replaces values.yaml
# with that of the installed release, so templates/_defaults.tpl fills in what is missing from here.
# Such an upgrade stores the reused defaults again, so the last release may still run with those of the first.
image: {registry: ""}
commonLabels: {}
commonAnnotations: {}
ports: {redis: 0, memcached: 0, redisCluster: 0}
redisCluster: {enabled: false, localZone: false}
sentinel: {names: [], anonymous: false, localZone: false}
cluster: {memberList: true, zoneLabel: topology.kubernetes.io/zone}
auth:
  mode: require
  oidc: {allowHttp: false, kubernetes: false}
allowRemoval: []
service:
  client: {advertiseAddress: ""}
  mgmt: {loadBalancerSourceRanges: []}
snapshots: {enabled: false, storageClassName: "", size: ""}
autoscaling:
  enabled: false
  maxReplicas: 12
  omitReplicas: false
  cpuPercent: 60
  busyMetric: ""
  metrics: []
  behavior:
    scaleUp:
      stabilizationWindowSeconds: 60
      policies: [{type: Pods, value: 2, periodSeconds: 180}]
    scaleDown:
      stabilizationWindowSeconds: 600
      policies: [{type: Pods, value: 1, periodSeconds: 300}]
openshift: {adaptSecurityContext: auto}
tests:
  image: {registry: ""}
