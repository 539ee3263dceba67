# Credentials and TLS on all three ports, from Secrets that are replaced without a restart.
#
#   kubectl create namespace hyc-prod
#   kubectl create secret generic hyc-token --namespace hyc-prod --from-literal=token=$(openssl rand -base64 32)
#   kubectl create secret generic hyc-peer-token --namespace hyc-prod --from-literal=token=$(openssl rand -base64 32)
#   helm install hyc chart/hypercache --namespace hyc-prod \
#     --values chart/hypercache/examples/secured.yaml
#
# examples/certificates.yaml in the repository has the three certificates, as cert-manager makes them.

auth:
  token:
    existingSecret: hyc-token
  peerToken:
    existingSecret: hyc-peer-token

tls:
  client:
    existingSecret: hyc-client-tls
  mgmt:
    existingSecret: hyc-mgmt-tls
  peer:
    existingSecret: hyc-peer-tls

networkPolicy:
  enabled: true
  clients:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: shop
  monitoring:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
