apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: planet-edit
  labels: {rbac.authorization.k8s.io/aggregate-to-edit: "true", rbac.authorization.k8s.io/aggregate-to-admin: "true"}
rules:
  - {apiGroups: [planetmesh.io], resources: [planets], verbs: [get, list, watch, create, update, patch, delete, deletecollection]}
---
# GKE admits pods of these priority classes outside kube-system only under a quota (Kubernetes, "Resource Quotas: Limit
# Priority Class consumption by default").
apiVersion: v1
kind: ResourceQuota
metadata: {name: critical-pods, namespace: planet-system}
spec:
  hard: {pods: 100k}
  scopeSelector:
    matchExpressions: [{scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: planet-info, namespace: planet-system}
data: {image: IMAGE, protocol: "2", revision: "3"}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: planet-info, namespace: planet-system}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [planet-info], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: planet-info, namespace: planet-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: planet-info}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:authenticated"}]
---
# Root on any node has an agent's token. It reads Planets and writes the report of that node, and nothing else.
apiVersion: v1
kind: ServiceAccount
metadata: {name: planet-agent, namespace: planet-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: planet-agent}
rules:
  - {apiGroups: [planetmesh.io], resources: [planets], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: planet-agent}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: planet-agent}
subjects: [{kind: ServiceAccount, name: planet-agent, namespace: planet-system}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: planet-agent, namespace: planet-system}
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: planet-agent, namespace: planet-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: planet-agent}
subjects: [{kind: ServiceAccount, name: planet-agent, namespace: planet-system}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: planet-agent}
spec:
  matchConstraints:
    namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: planet-system}}
    resourceRules:
      - {apiGroups: [coordination.k8s.io], apiVersions: ["*"], resources: [leases], operations: [CREATE, UPDATE]}
  matchConditions:
    - {name: agent, expression: 'request.userInfo.username == "system:serviceaccount:planet-system:planet-agent"'}
  validations:
    - expression: 'object.metadata.name in request.userInfo.?extra[?"authentication.kubernetes.io/node-name"].orValue([])'
      message: an agent may write only the Lease of its own node
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: planet-agent}
spec: {policyName: planet-agent, validationActions: [Deny]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: planet-agent, namespace: planet-system}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: planet-agent}}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 50%}}
  template:
    metadata: {labels: {app.kubernetes.io/name: planet-agent}}
    spec:
      serviceAccountName: planet-agent
      priorityClassName: system-node-critical
      hostNetwork: true
      nodeSelector: {kubernetes.io/os: linux}
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 10
      containers:
        - name: agent
          image: IMAGE
          imagePullPolicy: IfNotPresent
          args: [agent]
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
          # No limit: a throttled agent delays packets.
          resources: {requests: {cpu: 100m, memory: 32Mi}}
          securityContext:
            runAsUser: 0
            readOnlyRootFilesystem: true
            # setns(2), nftables and NFQUEUE, ICMP echo
            capabilities: {drop: [ALL], add: [SYS_ADMIN, NET_ADMIN, NET_RAW]}
            appArmorProfile: {type: Unconfined}
          volumeMounts:
            - {name: netns, mountPath: /run/netns, readOnly: true, mountPropagation: HostToContainer}
            - {name: cni, mountPath: /var/lib/cni, readOnly: true}
      volumes:
        - {name: netns, hostPath: {path: /var/run/netns, type: DirectoryOrCreate}}
        - {name: cni, hostPath: {path: /var/lib/cni, type: DirectoryOrCreate}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: planet-controller, namespace: planet-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: planet-controller}
rules:
  - {apiGroups: [planetmesh.io], resources: [planets], verbs: [list, watch]}
  - {apiGroups: [planetmesh.io], resources: [planets/status], verbs: [patch]}
  - {apiGroups: [""], resources: [pods, services], verbs: [list, watch]}
  - {apiGroups: [""], resources: [pods/status], verbs: [patch]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [list, watch]}
  - {apiGroups: [admissionregistration.k8s.io], resources: [validatingwebhookconfigurations], resourceNames: [planet-controller], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: planet-controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: planet-controller}
subjects: [{kind: ServiceAccount, name: planet-controller, namespace: planet-system}]
---
apiVersion: v1
kind: Service
metadata: {name: planet-controller, namespace: planet-system}
spec:
  selector: {app.kubernetes.io/name: planet-controller}
  ports: [{port: 443, targetPort: 8443}]
---
# The controller fills in caBundle.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: planet-controller}
webhooks:
  - name: planets.planetmesh.io
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: {service: {namespace: planet-system, name: planet-controller, path: /validate}}
    rules:
      - {apiGroups: [planetmesh.io], apiVersions: ["*"], resources: [planets], operations: [CREATE, UPDATE]}
    # A Planet can be deleted, and its finalizers removed, while the controller is down.
    matchConditions:
      - {name: spec-changes, expression: "oldObject == null || object.spec != oldObject.spec"}
---
# It reads all pods, so it never runs on a lent server. A kubelet can remove the label of a lent server, but cannot set
# that of a control plane.
apiVersion: apps/v1
kind: Deployment
metadata: {name: planet-controller, namespace: planet-system}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app.kubernetes.io/name: planet-controller}}
  template:
    metadata: {labels: {app.kubernetes.io/name: planet-controller}}
    spec:
      serviceAccountName: planet-controller
      priorityClassName: system-cluster-critical
      nodeSelector: {kubernetes.io/os: linux}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [CONTROLLER_NODES]}]
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 100, preference: {matchExpressions: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]}}
      tolerations:
        - {key: node-role.kubernetes.io/control-plane, operator: Exists}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
      containers:
        - name: controller
          image: IMAGE
          imagePullPolicy: IfNotPresent
          args: [controller]
          readinessProbe: {httpGet: {path: /ready, port: 8443, scheme: HTTPS}, periodSeconds: 5}
          resources: {requests: {cpu: 50m, memory: 32Mi}}
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
