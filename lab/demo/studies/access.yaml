# Three clients behind NATs and one bottleneck download for 8 s, and then upload 1 MB each. The server pings a client.
# The downloads end together, because BBR needs seconds to take over the share of a flow that has ended.
apiVersion: planetmesh.io/v1alpha3
kind: Experiment
metadata: {name: access}
spec:
  images: {tools: root}
  barriers: {phase: 3}
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: access}
spec:
  sites: [{name: office}, {name: home}]
  links: [{from: office, to: home, delay: 20ms}]
  nats: [{type: symmetric, sites: [home]}, {type: full-cone, pods: [client-1]}]
  bottlenecks: [{site: home, download: 3mbit, upload: 2mbit}]
---
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {planetmesh.io/location: office}}
spec:
  containers:
    - name: main
      image: tools
      resources: {requests: {cpu: 10m}, limits: {cpu: 1, memory: 64Mi}}
      command: [sh, -c]
      args:
        - |
          head -c 8000000 /dev/zero >/tmp/file
          httpd -p 8080 -h /tmp
          nc -ll -p 9000 -e wc -c &
          /planet-run/planet-agent barrier start
          ping -c 2 -W 1 $(awk '/^client-0/ {print $2}' /planet/peers)
          echo filtered,$? >>/outputs/metrics.csv
          wait
---
apiVersion: batch/v1
kind: Job
metadata: {name: client}
spec:
  parallelism: 3
  template:
    metadata: {labels: {planetmesh.io/location: home}}
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: tools
          resources: {requests: {cpu: 10m}, limits: {cpu: 1, memory: 64Mi}}
          command: [sh, -ec]
          args:
            - |
              server=$(awk '$1 == "server" {print $2}' /planet/peers)
              /planet-run/planet-agent barrier start
              /planet-run/planet-agent barrier phase 1
              wget -qO /tmp/download http://$server:8080/file &
              sleep 8
              kill $!
              echo download_bytes,$(wc -c </tmp/download) >>/outputs/metrics.csv
              head -c 1000000 /dev/zero >/tmp/file
              /planet-run/planet-agent barrier phase 2
              time -f 'upload_seconds,%e' -a -o /outputs/metrics.csv nc $server 9000 </tmp/file | grep -x 1000000
