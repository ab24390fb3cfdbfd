# The controller fills in both ConfigMaps. Agents read the addresses to probe, and users read the result.
apiVersion: v1
kind: ConfigMap
metadata: {name: planet-nodes, namespace: planet-system}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: planet-rtt, namespace: planet-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: planet-rtt-write, namespace: planet-system}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [planet-nodes, planet-rtt], verbs: [list, watch, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: planet-rtt-write, namespace: planet-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: planet-rtt-write}
subjects: [{kind: ServiceAccount, name: planet-controller, namespace: planet-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: planet-nodes, namespace: planet-system}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [planet-nodes], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: planet-nodes, namespace: planet-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: planet-nodes}
subjects: [{kind: ServiceAccount, name: planet-agent, namespace: planet-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: planet-rtt, namespace: planet-system}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [planet-rtt], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: planet-rtt, namespace: planet-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: planet-rtt}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:authenticated"}]
