# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/experiment.json
# The reference experiment: the time until 4, 20 and 100 containers are ready, at three delays between three sites.
#
# A Planet delays pods, never kubelets. So this measures how fast the cluster, over its real network, starts pods and
# puts their emulated network into effect; the delay should make no difference. make experiment delays the kubelets too.
#
#   kubectl planet run start-time.yaml --runs 1 --set count=4,20
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: start-time}
spec:
  runs: 5
  parameters:
    delay: [100ms, 300ms, 500ms]
    count: [4, 20, 100]
  sidecar: false # one container in each pod, and no pod waits for another
  timeout: 15m
  plot: {x: count, y: ready_seconds}
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: start-time}
spec:
  sites: [{name: a}, {name: b}, {name: c}]
  links:
    - {from: a, to: b, delay: $(params.delay)}
    - {from: a, to: c, delay: $(params.delay)}
    - {from: b, to: c, delay: $(params.delay)}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: start-time}
spec:
  replicas: $(params.count)
  selector: {matchLabels: {app: start-time}}
  template:
    metadata: {labels: {app: start-time}}
    spec:
      readinessGates: [{conditionType: planetmesh.io/in-effect}]
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: server
          image: $(planet.image)
          args: [echo]
          resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 50m, memory: 32Mi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
