# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/experiment.json
# etcd in five cities. After 20 s, whichever member is the leader is cut off. A commit needs two followers,
# so it should take the RTT from the leader to its second nearest member. The times are etcd's own Prometheus metrics.
#
#   ./root.sh && planet run etcd.yaml
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: etcd}
spec:
  planetFile: cities.json
  images: {tools: root}
  duration: 45s
  scrape:
    - pods: etcd
      port: 2379
      metrics:
        leader: etcd_server_is_leader
        commit_seconds: 'grpc_server_handling_seconds{grpc_method="Put"}'
  events:
    - {at: 20s, action: partition, metric: leader}
  plot: {y: commit_seconds}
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
          readinessProbe: {httpGet: {path: /health, port: 2379}, periodSeconds: 2, timeoutSeconds: 2}
          command: [sh, -ec]
          args:
            - |
              me=$(awk -v me=$HOSTNAME '$1 == me {print $2}' /planet/peers)
              all=$(awk '{printf "%s%s=http://%s:2380", (NR > 1 ? "," : ""), $1, $2}' /planet/peers)
              exec etcd --name $HOSTNAME --data-dir /data/etcd --initial-cluster $all --metrics extensive \
                --heartbeat-interval 300 --election-timeout 3000 --pre-vote \
                --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://$me:2380 \
                --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://$me:2379
        - name: client # writes one key after the other, while its member is the leader
          image: tools
          resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 500m, memory: 64Mi}}
          command: [sh, -c]
          args:
            - |
              call() { wget -qO- --post-data "$2" http://127.0.0.1:2379/v3/$1; }
              /planet-run/planet-agent barrier start
              while true; do
                call maintenance/status {} | grep -q '"member_id":\("[0-9]*"\).*"leader":\1' &&
                  call kv/put '{"key": "aw==", "value": "dg=="}' >/dev/null || sleep 1
              done
