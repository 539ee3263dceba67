# The three certificates that chart/hypercache/examples/secured.yaml names, for cert-manager and a release `hyc` in `hyc-prod`.
# Peers verify each other's pod names, which the wildcard covers, or one name that all share (tls.peer.serverName).
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: hyc-client, namespace: hyc-prod}
spec:
  secretName: hyc-client-tls
  issuerRef: {name: in-house, kind: ClusterIssuer}
  # The wildcard covers the Services of single pods, which cluster clients connect to.
  dnsNames: [hyc-hypercache.hyc-prod, hyc-hypercache.hyc-prod.svc, hyc-hypercache.hyc-prod.svc.cluster.local, "*.hyc-prod.svc.cluster.local"]
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: hyc-mgmt, namespace: hyc-prod}
spec:
  secretName: hyc-mgmt-tls
  issuerRef: {name: in-house, kind: ClusterIssuer}
  dnsNames: [hyc-hypercache-mgmt.hyc-prod.svc.cluster.local, hyc-hypercache-mgmt.hyc-prod.svc]
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: hyc-peer, namespace: hyc-prod}
spec:
  secretName: hyc-peer-tls
  issuerRef: {name: hyc-peers, kind: Issuer}     # your own, or that of peer-ca.yaml
  dnsNames: ["*.hyc-hypercache-headless.hyc-prod.svc.cluster.local"]
  usages: [digital signature, server auth, client auth]
