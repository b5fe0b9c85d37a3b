# Admits external clients, and lets brokers reach each other's external addresses. Restrict the ingress rule to your
# networks.
- op: add
  path: /spec/ingress/-
  value:
    from:
      - ipBlock:
          cidr: 0.0.0.0/0
    ports:
      - port: grpc
      - port: lane
      - port: kafka
- op: add
  path: /spec/egress/-
  value:
    ports:
      - port: 7070
      - port: 7071
