# The values that users of the Go server's chart set.
replicaCount: 5
image: {repository: old.example/hypercache-server, tag: v0.7.0, pullPolicy: IfNotPresent, pullSecrets: []}
serviceAccount: {create: true, name: "", annotations: {}}
ports: {api: 8080, mgmt: 8081, dist: 7946}
cluster: {replicationFactor: 3, capacity: 100000, heartbeat: 1s, indirectProbeK: 2, hintTTL: 30s, hintReplay: 200ms, rebalanceInterval: 250ms, logLevel: info}
auth: {token: {value: "", existingSecret: hyc-token, existingSecretKey: token}}
service: {client: {type: ClusterIP, port: 8080, annotations: {}}, mgmt: {type: ClusterIP, port: 8081, annotations: {}}}
resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {cpu: 1000m, memory: 512Mi}}
probes: {liveness: {initialDelaySeconds: 5, periodSeconds: 10, timeoutSeconds: 2, failureThreshold: 3}, readiness: {initialDelaySeconds: 2, periodSeconds: 5, timeoutSeconds: 2, failureThreshold: 2}}
podDisruptionBudget: {enabled: true, minAvailable: 4}
affinity: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
podAnnotations: {}
podLabels: {}
podSecurityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
containerSecurityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
terminationGracePeriodSeconds: 45
