apiVersion: v1
kind: Service
metadata: {name: self-test, labels: {planetmesh.io/self-test: "true"}}
spec:
  selector: {planetmesh.io/self-test: "true", planetmesh.io/location: site-1}
  ports: [{protocol: UDP, port: {{.Port}}}]
{{range $i, $node := .Nodes}}---
apiVersion: v1
kind: Pod
metadata: {name: self-test-{{$i}}, labels: {planetmesh.io/self-test: "true", planetmesh.io/location: site-{{$i}}}}
spec:
  nodeName: {{printf "%q" $node}}
  tolerations: [{operator: Exists}]
  # The pod ends even if kubectl-planet is killed.
  activeDeadlineSeconds: 3600
  automountServiceAccountToken: false
  containers:
    - name: echo
      image: {{printf "%q" $.Image}}
      imagePullPolicy: IfNotPresent
      args: [echo]
      resources: {requests: {cpu: 10m, memory: 16Mi}}
      securityContext: {runAsUser: 65532, runAsNonRoot: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, seccompProfile: {type: RuntimeDefault}}
{{end}}
