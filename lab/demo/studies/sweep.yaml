# One pod reports a multiple of the parameter.
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: sweep}
spec:
  images: {tools: root}
  project: {directory: sweep, image: tools}
  runs: 2
  parameters: {size: [2]}
---
apiVersion: v1
kind: Pod
metadata: {name: node}
spec:
  restartPolicy: Never
  containers:
    - name: main
      image: $(planet.project)
      resources: {requests: {cpu: 10m}, limits: {cpu: 1, memory: 64Mi}}
      command: [sh, -e, node.sh, "$(params.size)"]
