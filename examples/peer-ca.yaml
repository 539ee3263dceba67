# A CA only for the peers of a release `hyc` in `hyc-prod`, and its Issuer, which certificates.yaml names.
# Do not apply this over an Issuer `hyc-peers` of your own: pods with certificates of different CAs refuse each other.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: hyc-self-signed, namespace: hyc-prod}
spec: {selfSigned: {}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: hyc-peer-ca, namespace: hyc-prod}
spec:
  secretName: hyc-peer-ca
  issuerRef: {name: hyc-self-signed, kind: Issuer}
  isCA: true
  commonName: hyc-peers
  duration: 87600h
  # A renewed Secret reaches each pod at another time. With a new key, the pods would refuse each other meanwhile.
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: hyc-peers, namespace: hyc-prod}
spec:
  ca: {secretName: hyc-peer-ca}
