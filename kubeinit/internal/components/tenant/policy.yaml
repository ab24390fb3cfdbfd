# What all tenants share. Pod Security covers host namespaces, host ports, hostPath, capabilities and probes with a host.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: kubeinit-tenant-pods}
spec:
  matchConstraints:
    namespaceSelector: {matchExpressions: [{key: planetmesh.io/tenant, operator: Exists}]}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE, UPDATE]}
  validations:
    - expression: 'request.operation != "CREATE" || object.spec.?nodeName.orValue("") == ""'
      message: "spec.nodeName: tenants may not bypass the scheduler; use nodeSelector with kubernetes.io/hostname"
    # Kubernetes adds the first two to every pod, and more of node.kubernetes.io to those of a DaemonSet.
    - expression: >-
        object.spec.?tolerations.orValue([]).all(t,
          t.?key.orValue("") in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] && t.?effect.orValue("") == "NoExecute" ||
          t.?key.orValue("").startsWith("node.kubernetes.io/") && request.userInfo.username == "system:serviceaccount:kube-system:daemon-set-controller" ||
          request.operation == "UPDATE" && t in oldObject.spec.?tolerations.orValue([]))
      message: "spec.tolerations: tenants may not use tainted nodes, such as control planes"
    - expression: 'object.spec.?priority.orValue(0) <= 0'
      message: "spec.priorityClassName: tenants may not preempt other pods"
    # The kubelet would mount NFS or iSCSI from the LAN of its site.
    - expression: >-
        object.spec.?volumes.orValue([]).all(v, has(v.configMap) || has(v.secret) || has(v.emptyDir) || has(v.projected) ||
          has(v.downwardAPI) || has(v.persistentVolumeClaim) || has(v.ephemeral) || has(v.image))
      message: "spec.volumes: tenants may use configMap, secret, emptyDir, projected, downwardAPI, persistentVolumeClaim, ephemeral and image"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: kubeinit-tenant-pods}
spec: {policyName: kubeinit-tenant-pods, validationActions: [Deny]}
---
# An external IP would capture the traffic of other pods and nodes to that address (CVE-2020-8554).
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: kubeinit-tenant-services}
spec:
  matchConstraints:
    namespaceSelector: {matchExpressions: [{key: planetmesh.io/tenant, operator: Exists}]}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [services], operations: [CREATE, UPDATE]}
  validations:
    - expression: 'size(object.spec.?externalIPs.orValue([])) == 0'
      message: "spec.externalIPs: tenants may not claim addresses"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: kubeinit-tenant-services}
spec: {policyName: kubeinit-tenant-services, validationActions: [Deny]}
---
# Tenants read the labels of Nodes to place pods. Nodes read each other's annotation with the addresses of tenants' pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: kubeinit-node-reader}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: kubeinit-node-reader}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kubeinit-node-reader}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:nodes"}]
---
# Not the role edit: add-ons extend that, and it can issue tokens and write Ingresses.
# This object marks the test bed as kubeinit's, so it is deleted last.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: kubeinit-tenant}
rules:
  - apiGroups: [""]
    resources: [pods, services, configmaps, secrets, serviceaccounts, persistentvolumeclaims]
    verbs: [get, list, watch, create, update, patch, delete, deletecollection]
  - apiGroups: [""]
    resources: [pods/exec, pods/attach, pods/portforward, pods/eviction]
    verbs: [get, create]
  - apiGroups: [""]
    resources: [pods/ephemeralcontainers]
    verbs: [patch]
  - apiGroups: [apps]
    resources: [deployments, deployments/scale, statefulsets, statefulsets/scale, daemonsets, replicasets, replicasets/scale]
    verbs: [get, list, watch, create, update, patch, delete, deletecollection]
  - apiGroups: [batch]
    resources: [jobs, cronjobs]
    verbs: [get, list, watch, create, update, patch, delete, deletecollection]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, list, watch, create, update, patch, delete, deletecollection]
  - apiGroups: [planetmesh.io]
    resources: [planets]
    verbs: [get, list, watch, create, update, patch, delete, deletecollection]
  - apiGroups: ["", apps, autoscaling, discovery.k8s.io, events.k8s.io, metrics.k8s.io]
    resources: [pods, pods/log, events, endpoints, endpointslices, namespaces, resourcequotas, limitranges, controllerrevisions, replicationcontrollers, horizontalpodautoscalers]
    verbs: [get, list, watch]
