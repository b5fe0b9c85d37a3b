# The second container is a copy of the first, including the changes of earlier components.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
replacements:
  - source:
      kind: StatefulSet
      name: logcluster
      fieldPath: spec.template.spec.containers.0
    targets:
      - select:
          kind: StatefulSet
          name: logcluster
        fieldPaths: ["spec.template.spec.containers.1"]
        options:
          create: true
