# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/experiment.json
# A BitTorrent swarm with aria2 and opentracker: six peers fetch 4 MiB from a seeder. Behind NATs, the peers cannot
# connect to each other, so the seeder sends all six copies, which takes at least 6 × 33.6 Mbit ÷ 3.85 Mbit/s = 52 s.
#
#   apt-get install busybox-static aria2 mktorrent opentracker
#   ./root.sh . aria2c mktorrent opentracker && planet run bittorrent.yaml
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: bittorrent}
spec:
  images: {tools: root}
  parameters:
    peers: [public, behind-nat]
  barriers: {complete: 6}
  timeout: 3m
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: bittorrent}
spec:
  sites: [{name: origin, upload: 4mbit}, {name: public, upload: 4mbit}, {name: behind-nat, upload: 4mbit}]
  links:
    - {from: origin, to: public, delay: 25ms}
    - {from: origin, to: behind-nat, delay: 25ms}
    - {from: public, to: behind-nat, delay: 25ms}
    - {from: $(params.peers), to: $(params.peers), delay: 25ms}
  nats: [{type: port-restricted-cone, sites: [behind-nat]}]
---
apiVersion: v1
kind: Pod
metadata: {name: seeder, labels: {planetmesh.io/location: origin}}
spec:
  securityContext: {runAsUser: 1000} # as root, opentracker would call setuid
  containers:
    - name: seeder
      image: tools
      workingDir: /tmp
      resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 1, memory: 128Mi}}
      readinessProbe: {tcpSocket: {port: 6881}, periodSeconds: 1}
      command: [sh, -ec]
      args:
        - |
          head -c 4194304 /dev/urandom >data
          mktorrent -l 16 -a http://$(awk '$1 == "seeder" {print $2}' /planet/peers):6969/announce data
          aria2c -S data.torrent | awk '/^Info Hash/ {print $3}' >allowed
          opentracker -p 6969 -d /tmp -w allowed &
          httpd -p 8080
          sleep 1
          exec aria2c -V --listen-port=6881 --seed-ratio=0 --enable-dht=false --bt-tracker-interval=2 data.torrent
---
apiVersion: batch/v1
kind: Job
metadata: {name: peer}
spec:
  parallelism: 6
  template:
    metadata: {labels: {planetmesh.io/location: $(params.peers)}}
    spec:
      restartPolicy: Never
      containers:
        - name: aria2
          image: tools
          workingDir: /tmp
          resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 1, memory: 128Mi}}
          command: [sh, -ec]
          args:
            - |
              mkfifo complete
              printf '#!/bin/sh\necho >/tmp/complete\n' >notify && chmod +x notify
              /planet-run/planet-agent barrier start
              aria2c --seed-ratio=0 --enable-dht=false --bt-tracker-interval=2 --bt-request-peer-speed-limit=10M \
                --on-bt-download-complete=/tmp/notify http://$(awk '$1 == "seeder" {print $2}' /planet/peers):8080/data.torrent &
              time -f 'download_seconds,%e' -o /outputs/metrics.csv cat complete
              /planet-run/planet-agent barrier complete # the peer seeds until all have the file
