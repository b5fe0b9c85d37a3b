apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: logcluster-refuse-shrinking
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: ["apps"]
        apiVersions: ["v1"]
        operations: ["UPDATE"]
        resources: ["statefulsets", "statefulsets/scale"]
  matchConditions:
    - name: is-logcluster
      expression: request.name in ['logcluster', 'logcluster-controller']
  validations:
    - expression: >-
        !has(oldObject.spec.replicas) || (has(object.spec.replicas) && object.spec.replicas >= oldObject.spec.replicas)
      message: >-
        logcluster cannot shrink: the partitions on the removed nodes would each lose a replica. Decommission those
        brokers first. Nothing was changed. See docs/kubernetes.md, "Scaling".
      reason: Forbidden
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: logcluster-refuse-shrinking
spec:
  policyName: logcluster-refuse-shrinking
  validationActions: ["Deny"]
