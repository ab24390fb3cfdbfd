apiVersion: v1
kind: Namespace
metadata:
  name: planet-system
  labels: {pod-security.kubernetes.io/enforce: privileged}
---
# The schema has the types. The controller's webhook checks the values, with the parser of planet files.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: planets.planetmesh.io}
spec:
  group: planetmesh.io
  scope: Namespaced
  names: {kind: Planet, plural: planets, singular: planet}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: State, type: string, jsonPath: .status.state}
        - {name: Pods, type: string, jsonPath: .status.inEffect}
        - {name: Step, type: string, jsonPath: .status.step}
        - {name: Down, type: integer, jsonPath: .status.pairsDown}
        - {name: Slow, type: integer, jsonPath: .status.slowPairCount}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Message, type: string, jsonPath: .status.message}
      schema:
        openAPIV3Schema:
          type: object
          description: The emulated network between the pods of a namespace.
          required: [spec]
          properties:
            spec:
              type: object
              required: [sites]
              properties:
                version: {type: integer, description: Version of the planet file format; 1.}
                note: {type: string, description: Free text.}
                duration: {type: string, description: "Length of the timeline, such as 10m. Afterwards traffic is unshaped. Default: no end."}
                stretch: {type: number, description: Pairs without a link get the latency of fibre so many times as long as the great circle.}
                sites:
                  type: array
                  description: The locations. A pod chooses one with the label planetmesh.io/location, or is assigned round-robin.
                  items:
                    type: object
                    required: [name]
                    properties:
                      name: {type: string}
                      latitude: {type: number, description: Degrees north.}
                      longitude: {type: number, description: Degrees east.}
                links:
                  type: array
                  description: Each entry replaces all properties of the link between two sites.
                  items:
                    type: object
                    required: [from, to]
                    properties:
                      at: {type: string, description: "Time on the timeline, such as 90s. Default: 0s."}
                      from: {type: string}
                      to: {type: string}
                      oneWay: {type: boolean, description: Leave the reverse direction as it is.}
                      delay: {type: string, description: "One-way delay, such as 150ms."}
                      jitter: {type: string, description: "Variation of the delay, such as 10ms."}
                      distribution: {type: string, description: "Of the jitter: uniform, normal or pareto."}
                      loss: {type: string, description: "Share of lost packets, such as 0.5%."}
                      burst: {x-kubernetes-preserve-unknown-fields: true, description: Mean number of packets lost in a row.}
                      reorder: {type: string, description: "Share of reordered packets, such as 1%."}
                      rate: {type: string, description: "Bandwidth for each pair of pods, such as 100mbit."}
                      queue: {type: string, description: "Longest queueing delay at the rate. Default: 100ms."}
                      duplicate: {type: string, description: No effect between pods.}
                      mtu: {x-kubernetes-preserve-unknown-fields: true, description: No effect between pods.}
                partitions:
                  type: array
                  description: Each entry drops all packets between its sites and the others, for a time.
                  items:
                    type: object
                    required: [sites]
                    properties:
                      at: {type: string, description: "Time on the timeline, such as 90s. Default: 0s."}
                      for: {type: string, description: "Duration, such as 30s. Default: to the end."}
                      sites: {type: array, items: {type: string}}
                podSelector:
                  type: object
                  description: "The pods of the namespace that belong to this Planet. Default: all."
                  properties:
                    matchLabels: {type: object, additionalProperties: {type: string}}
                delayMode: {type: string, description: "Target (default) adds only what the real path lacks. Add adds the whole delay."}
                minPods: {type: integer, description: "The timeline starts, and waiting pods go on, when so many pods are in effect. Default: 1."}
            status:
              type: object
              description: What is in effect. Only the controller writes it.
              x-kubernetes-preserve-unknown-fields: true
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: planet-edit
  labels: {rbac.authorization.k8s.io/aggregate-to-edit: "true", rbac.authorization.k8s.io/aggregate-to-admin: "true"}
rules:
  - {apiGroups: [planetmesh.io], resources: [planets], verbs: [get, list, watch, create, update, patch, delete, deletecollection]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: planet-info, namespace: planet-system}
data: {image: IMAGE}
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
# It reads all pods, so it runs on a control plane and never on a lent server.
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
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]}]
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
