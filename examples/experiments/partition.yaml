# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/experiment.json
# Three pods ping each other while Kyoto is cut off for four seconds. Two of the three pairs have that outage.
#
#   kubectl planet run partition.yaml
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: partition}
spec:
  runs: 3
  parameters:
    outage: [4s]
  plot: {y: outage_seconds}
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: partition}
spec:
  sites: [{name: zurich}, {name: kyoto}, {name: sao-paulo}]
  links:
    - {from: zurich, to: kyoto, delay: 115ms}
    - {from: zurich, to: sao-paulo, delay: 95ms}
    - {from: kyoto, to: sao-paulo, delay: 135ms}
  partitions:
    - {at: 4s, for: $(params.outage), sites: [kyoto]}
---
apiVersion: batch/v1
kind: Job
metadata: {name: ping}
spec:
  parallelism: 3
  template:
    spec:
      restartPolicy: Never
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: ping
          image: $(planet.image)
          args: [ping, --for, 13s, --series]
          resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 200m, memory: 64Mi}}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
