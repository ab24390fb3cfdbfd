# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/experiment.json
# 30 Serf members in five cities. For 30 s, a member is killed every 5 s on average, and starts again 25 s later.
# Each member writes the number of every member that it suspects or declares failed, so samples.csv and events.csv give the time
# until each kill is detected.
#
#   ./root.sh && planet run gossip.yaml
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: gossip}
spec:
  planetFile: cities.json
  images: {tools: root}
  warmUp: 10s # the members join
  duration: 70s
  events:
    - {at: 10s, every: 5s, until: 40s, action: kill, pods: serf, for: 25s}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: serf}
spec:
  replicas: 30
  selector: {matchLabels: {app: serf}}
  template:
    metadata: {labels: {app: serf}}
    spec:
      containers:
        - name: serf
          image: tools
          resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 500m, memory: 64Mi}}
          command: [sh, -ec]
          args:
            - |
              me=$(awk -v me=$HOSTNAME '$1 == me {print $2}' /planet/peers)
              serf agent -node $HOSTNAME -bind $me -retry-interval 1s $(awk 'NR <= 3 {print "-retry-join", $2}' /planet/peers) |
                awk 'function record(metric, clock, now) {
                    clock = "echo $EPOCHREALTIME"; clock | getline now; close(clock)
                    print metric "," $1 "," now >>"/outputs/metrics.csv"; fflush("")
                  }
                  {print; fflush()}
                  sub(/.*memberlist: Suspect serf-/, "") {record("suspected_member")}
                  sub(/.*EventMemberFailed: serf-/, "") {record("failed_member")}'
