# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/experiment.json
# Block gossip, as in Bitcoin: each node mines one block, and announces every block that it gets to its neighbours.
# How does the time until a node has a block grow with the number of nodes? Each pod is at another university.
#
#   kubectl planet run blocks.yaml
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: blocks}
spec:
  runs: 3
  parameters:
    nodes: [4, 8]
  planetFile: ../planets/universities.json
  plot: {x: nodes, y: propagation_ms}
---
apiVersion: batch/v1
kind: Job
metadata: {name: blocks}
spec:
  parallelism: $(params.nodes)
  template:
    spec:
      restartPolicy: Never
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: node
          # The program reads the other pods' addresses from /planet/peers, and writes /outputs/metrics.csv.
          # It subtracts times of different pods, so the nodes' clocks have to be synchronised.
          image: $(planet.image)
          args: [blocks]
          resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 200m, memory: 64Mi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
