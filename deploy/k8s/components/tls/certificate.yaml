# A private CA for the nodes in this namespace. Replace the two issuers if you have your own.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: logcluster-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: logcluster-authority
spec:
  isCA: true
  commonName: logcluster
  secretName: logcluster-authority
  duration: 87600h
  privateKey:
    algorithm: ECDSA
    size: 256
  issuerRef:
    name: logcluster-self-signed
    kind: Issuer
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: logcluster-authority
spec:
  ca:
    secretName: logcluster-authority
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: logcluster
spec:
  secretName: logcluster-tls
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  # Nodes connect to each other as clients.
  usages: ["server auth", "client auth"]
  # Every name that a node or client connects to. In the longer names, replace the second "logcluster" with your
  # namespace. With external-access, add "*.YOUR.DOMAIN". The voters' short names are listed individually, because a
  # wildcard must be followed by at least two labels.
  dnsNames:
    - localhost
    - logcluster
    - logcluster.logcluster
    - logcluster.logcluster.svc
    - "*.logcluster-headless.logcluster.svc"
    - "*.logcluster-headless.logcluster.svc.cluster.local"
    - logcluster-0.logcluster-headless
    - logcluster-1.logcluster-headless
    - logcluster-2.logcluster-headless
    - logcluster-controller-100.logcluster-headless
    - logcluster-controller-101.logcluster-headless
    - logcluster-controller-102.logcluster-headless
  # For `kubectl exec POD -- logcluster ...`. If your issuer does not sign IP addresses, remove these and set
  # LOGCLUSTER_BOOTSTRAP=localhost:7070 in logcluster-environment.
  ipAddresses: ["127.0.0.1", "::1"]
  issuerRef:
    name: logcluster-authority
    kind: Issuer
