# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/experiment.json
# How long does etcd take to replace a leader that has crashed? Five members are 20 ms apart, and the leader is killed every 3 s.
# The report shows the distribution of the election times for each timeout, beside that of a model.
#
#   ./root.sh . etcd && planet run election.yaml
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: election}
spec:
  images: {tools: root}
  warmUp: 1s # the members elect their first leader
  duration: 182s
  parameters:
    timeout_ms: [400, 800]
  events:
    - {at: 2s, period: 3s, until: 180s, action: kill, metric: leader, for: 2s, timeTo: leader}
  plot:
    y: time_to_leader_ms
    predictions: {time_to_leader_ms: model_ms}
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: election}
spec: {sites: [{name: a}], links: [{from: a, to: a, delay: 10ms}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  replicas: 5
  selector: {matchLabels: {app: etcd}}
  template:
    metadata: {labels: {app: etcd}}
    spec:
      terminationGracePeriodSeconds: 10
      volumes: [{name: data, emptyDir: {medium: Memory}}] # the disks of the nodes are not part of the study
      containers:
        - name: etcd
          image: tools
          resources: {requests: {cpu: 20m, memory: 64Mi}, limits: {cpu: 1, memory: 384Mi}}
          volumeMounts: [{name: data, mountPath: /data}]
          readinessProbe: {httpGet: {path: /health, port: 2379}, periodSeconds: 30, timeoutSeconds: 2}
          command: [sh, -ec]
          args:
            - |
              me=$(awk -v me=$HOSTNAME '$1 == me {print $2}' /planet/peers)
              # /planet/peers has the pod of the model too, which would raise the quorum to four.
              all=$(awk '/^etcd-/ {printf "%s%s=http://%s:2380", (n++ ? "," : ""), $1, $2}' /planet/peers)
              # The period of the kills is a multiple of the tick, so the restarts would put the clocks of all members in phase.
              usleep $((RANDOM * $(params.timeout_ms) * 100 / 32768))
              # The log tells the moment of an election more exactly than a scrape.
              etcd --name $HOSTNAME --data-dir /data/etcd --initial-cluster $all --pre-vote=false \
                --election-timeout $(params.timeout_ms) --heartbeat-interval $(($(params.timeout_ms) / 10)) --initial-election-tick-advance=false \
                --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://$me:2380 \
                --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://$me:2379 2>&1 |
              while read -r line; do
                case $line in
                  *"became leader"*) echo leader,1,$EPOCHREALTIME >>/outputs/metrics.csv ;;
                  *"became follower"*) echo leader,0,$EPOCHREALTIME >>/outputs/metrics.csv ;;
                esac
                echo "$line"
              done
---
# The model follows etcd's rules for the four members that are left:
#
# - Each member has a clock that ticks every T/10, with a phase of its own. It becomes a candidate after 10 to 19 ticks without a heartbeat.
# - For the first 10 ticks after a heartbeat, a member ignores requests for its vote (CheckQuorum; section 4.2.3 of Ongaro's dissertation).
# - A member has one vote in each term, and a candidate needs three votes. A vote and a candidacy restart the member's timer.
apiVersion: batch/v1
kind: Job
metadata: {name: model}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: model
          image: tools
          resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 1, memory: 64Mi}}
          command: [awk, -v, "T=$(params.timeout_ms)"]
          args:
            - |
              function afterTicks(member, now, count) { return now - (now + phase[member]) % tick + count * tick }
              function restartTimer(member, now) { deadline[member] = afterTicks(member, now, 10 + int(rand() * 10)) }
              # Returns the time from the arrival of the last heartbeat to a new leader.
              function elect(  member, candidate, arrival, votes) {
                for (member = 0; member < 4; member++) {
                  phase[member] = rand() * tick
                  lease[member] = afterTicks(member, 0, 10)
                  term[member] = 0
                  restartTimer(member, 0)
                }
                while (votes < 3) {
                  candidate = 0
                  for (member = 1; member < 4; member++) if (deadline[member] < deadline[candidate]) candidate = member
                  arrival = deadline[candidate] + delay
                  term[candidate]++
                  restartTimer(candidate, deadline[candidate] + tick / 2)
                  votes = 1
                  for (member = 0; member < 4; member++) {
                    if (arrival < lease[member] || arrival >= deadline[member] || term[member] >= term[candidate]) continue
                    term[member] = term[candidate]
                    restartTimer(member, arrival)
                    votes++
                  }
                }
                return arrival + delay
              }
              BEGIN {
                tick = T / 10
                delay = 10
                # The last heartbeat left up to one tick before the crash.
                for (i = 0; i < 1000; i++) print "model_ms," (delay - rand() * tick + elect()) >>"/outputs/metrics.csv"
              }
