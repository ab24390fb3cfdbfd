# How long does etcd take to replace a leader that has crashed? Five members are 20 ms apart, and the leader is killed every 3 s.
# The report shows the distribution of the election times for each timeout, beside that of a model.
#
#   ./root.sh . etcd && planet run election.yaml
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: election}
spec:
  images: {tools: root}
  duration: 92s
  parameters:
    timeout_ms: [400, 800]
  events:
    - {at: 2s, period: 3s, until: 90s, action: kill, metric: leader, for: 2s, timeTo: leader}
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
              all=$(awk '{printf "%s%s=http://%s:2380", (NR > 1 ? "," : ""), $1, $2}' /planet/peers)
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
# With the timeout T, a follower waits for 10 to 19 ticks of T/10 after a heartbeat, and its first tick comes early. So it waits
# for 0.9 T to 1.9 T, and the first of the four followers wins. The last heartbeat left up to T/10 before the crash and
# travelled for 10 ms, and the votes take 20 ms. The model has only the first round: an election that needs a
# further round, as after a split vote, takes about twice as long, and forms a second step in the measured CDF.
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
          command: [awk, -v, "T=$(params.timeout_ms)"]
          args:
            - |
              BEGIN {
                for (i = 0; i < 2000; i++) {
                  first = 1
                  for (follower = 0; follower < 4; follower++) if ((r = rand()) < first) first = r
                  print "model_ms," (0.9 + first - rand() / 10) * T + 30 >>"/outputs/metrics.csv"
                }
              }
