# The pod app-0 keeps its keys and its certificate in the Secret app-0. Every account that can read Secrets in this
# namespace can act as this gateway.
apiVersion: v1
kind: Secret
metadata: {name: app-0}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: app}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: app}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [app-0]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: app}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: app}
subjects: [{kind: ServiceAccount, name: app}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: app}
spec:
  serviceName: app
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      serviceAccountName: app
      securityContext: {runAsNonRoot: true, runAsUser: 65532}
      containers:
        - name: app
          image: registry.example.org/app # build it from this directory
          env:
            - name: STATE_SECRET
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: MESH_TICKET # only the first start needs it
              valueFrom: {secretKeyRef: {name: app-ticket, key: ticket, optional: true}}
