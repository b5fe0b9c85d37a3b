# Generated from the Helm chart by scripts/generate-manifests. Do not edit.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: logcluster-authority
  labels:
    app.kubernetes.io/name: logcluster
spec:
  isCA: true
  commonName: logcluster
  secretName: logcluster-authority
  duration: 87600h
  privateKey:
    algorithm: ECDSA
    size: 256
    # A new key would invalidate the CA certificate that clients have.
    rotationPolicy: Never
  issuerRef:
    name: logcluster-self-signed
    kind: Issuer
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: logcluster
  labels:
    app.kubernetes.io/name: logcluster
spec:
  secretName: 'logcluster-tls'
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  # Nodes connect to each other as clients.
  usages: ["server auth", "client auth"]
  dnsNames:
    - localhost
    - logcluster
    - logcluster.logcluster
    - logcluster.logcluster.svc
    - '*.logcluster.svc'
    - '*.logcluster-headless.logcluster.svc'
    - logcluster.logcluster.svc.cluster.local
    - '*.logcluster.svc.cluster.local'
    - '*.logcluster-headless.logcluster.svc.cluster.local'
    - logcluster-0
    - logcluster-0.logcluster-headless
    - logcluster-1
    - logcluster-1.logcluster-headless
    - logcluster-2
    - logcluster-2.logcluster-headless
    - logcluster-controller-100
    - logcluster-controller-100.logcluster-headless
    - logcluster-controller-101
    - logcluster-controller-101.logcluster-headless
    - logcluster-controller-102
    - logcluster-controller-102.logcluster-headless
    - '*.streams.example.net'
  # The loopback addresses are for `kubectl exec POD -- logcluster ...`.
  ipAddresses: ["127.0.0.1","::1"]
  issuerRef:
    kind: Issuer
    name: logcluster-authority
---
# A private CA for the nodes in this namespace.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: logcluster-self-signed
  labels:
    app.kubernetes.io/name: logcluster
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: logcluster-authority
  labels:
    app.kubernetes.io/name: logcluster
spec:
  ca:
    secretName: logcluster-authority
