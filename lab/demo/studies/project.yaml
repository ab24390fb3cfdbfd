# Three pods run a script of the project on a base image. The leader is killed twice, and leads again a second after its restart.
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: project}
spec:
  images: {tools: root}
  project: {directory: project, image: tools}
  tcp: {sendBuffer: 8Mi}
  duration: 12s
  events:
    - {at: 2s, period: 5s, until: 8s, action: kill, metric: leader, for: 2s, timeTo: leader}
    - {at: 4s, action: partition, pods: node-1, direction: egress, for: 3s}
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: project}
spec: {sites: [{name: a}], links: [{from: a, to: a, delay: 50ms}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: node}
spec:
  replicas: 3
  selector: {matchLabels: {app: node}}
  template:
    metadata: {labels: {app: node}}
    spec:
      containers:
        - name: main
          image: $(planet.project)
          resources: {requests: {cpu: 10m}, limits: {cpu: 1, memory: 64Mi}}
          command: [sh, -e, node.sh]
