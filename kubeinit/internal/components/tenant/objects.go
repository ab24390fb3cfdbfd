package tenant

import (
	"bytes"
	_ "embed"
	"text/template"
)

// Policy has the objects that all tenants share, as YAML documents.
//
//go:embed policy.yaml
var Policy []byte

// Names of objects.
const (
	// Role is the ClusterRole of Policy that tenants are bound to.
	Role = "kubeinit-tenant"
	// Label is the key of the namespace label whose value is the tenant's name.
	Label = "planetmesh.io/tenant"

	// objectName is the name of the ServiceAccount, RoleBinding, ResourceQuota and LimitRange in a tenant's namespace.
	objectName = "tenant"
	// planetCount is the quota's resource name for the number of Planets.
	planetCount = "count/planets.planetmesh.io"
)

// objectsTemplate renders the objects of a Tenant. The limits come before the rights, so that an interrupted apply
// grants no rights without limits. The limits on the numbers of objects protect etcd.
// In "{{.Limits.Pods}}0", the appended digit makes the limit ten times the number of pods.
var objectsTemplate = template.Must(template.New("").Parse(`apiVersion: v1
kind: Namespace
metadata:
  name: {{.Namespace}}
  labels:
    planetmesh.io/tenant: "{{.Name}}"
    pod-security.kubernetes.io/enforce: baseline
    pod-security.kubernetes.io/warn: baseline
  annotations:
    planetmesh.io/expires: "{{.Expires.UTC.Format "2006-01-02T15:04:05Z"}}"
    planetmesh.io/cpu: "{{.Limits.CPU}}"
    planetmesh.io/memory: "{{.Limits.Memory}}"
    planetmesh.io/pods: "{{.Limits.Pods}}"
    planetmesh.io/storage: "{{.Limits.Storage}}"
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: tenant, namespace: {{.Namespace}}}
spec:
  hard:
    limits.cpu: "{{.Limits.CPU}}"
    limits.memory: "{{.Limits.Memory}}"
    pods: "{{.Limits.Pods}}"
    count/pods: "{{.Limits.Pods}}0"
    requests.storage: "{{.Limits.Storage}}"
    persistentvolumeclaims: "{{.Limits.Pods}}"
    services: "{{.Limits.Pods}}"
    services.nodeports: "0"
    services.loadbalancers: "0"
    configmaps: "100"
    secrets: "100"
    count/serviceaccounts: "100"
    count/deployments.apps: "{{.Limits.Pods}}"
    count/replicasets.apps: "{{.Limits.Pods}}0"
    count/statefulsets.apps: "{{.Limits.Pods}}"
    count/daemonsets.apps: "{{.Limits.Pods}}"
    count/jobs.batch: "{{.Limits.Pods}}0"
    count/cronjobs.batch: "{{.Limits.Pods}}"
    count/networkpolicies.networking.k8s.io: "100"
    count/planets.planetmesh.io: "10"
---
apiVersion: v1
kind: LimitRange
metadata: {name: tenant, namespace: {{.Namespace}}}
spec:
  limits:
    - type: Container
      default: {cpu: 100m, memory: 128Mi}
      defaultRequest: {cpu: 10m, memory: 32Mi}
      # A limit of 0 would mean no limit, and count nothing against the quota.
      min: {cpu: 1m, memory: 1Mi}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: tenant, namespace: {{.Namespace}}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: tenant, namespace: {{.Namespace}}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kubeinit-tenant}
subjects: [{kind: ServiceAccount, name: tenant, namespace: {{.Namespace}}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: kubeinit-{{.Namespace}}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: kubeinit-node-reader}
subjects: [{kind: ServiceAccount, name: tenant, namespace: {{.Namespace}}}]
`))

// objects returns the tenant's objects as YAML. The template escapes nothing, so the caller must check the name and the limits.
func (t Tenant) objects() ([]byte, error) {
	var b bytes.Buffer
	err := objectsTemplate.Execute(&b, t)
	return b.Bytes(), err
}
