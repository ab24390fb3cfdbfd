# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/experiment.json
# A blockchain of four CometBFT validators, all equally far apart. A block needs a proposal and two rounds of votes, so
# it takes at least three one-way delays. The times are CometBFT's own Prometheus metrics.
#
#   go install github.com/cometbft/cometbft/cmd/cometbft@v0.38.19
#   ./root.sh . cometbft && planet run cometbft.yaml
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: cometbft}
spec:
  images: {tools: root}
  parameters:
    delay: [50ms, 150ms, 300ms]
  warmUp: 10s
  duration: 25s
  scrape:
    - {pods: validator, port: 26660, metrics: {block_seconds: cometbft_consensus_block_interval_seconds}}
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: cometbft}
spec:
  sites: [{name: world}]
  links: [{from: world, to: world, delay: $(params.delay)}]
---
apiVersion: v1
kind: Pod
metadata: {name: genesis} # generates the keys and the configuration of each validator
spec:
  containers:
    - name: httpd
      image: tools
      workingDir: /tmp
      resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 1, memory: 128Mi}}
      command: [sh, -ec]
      args:
        - |
          cometbft testnet --home . --o . --v 4 $(awk '/^validator/ {print "--hostname", $2}' /planet/peers)
          for i in 0 1 2 3; do tar -czf validator-$i.tgz -C node$i .; done
          exec httpd -f -p 8080
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: validator}
spec:
  replicas: 4
  selector: {matchLabels: {app: validator}}
  template:
    metadata: {labels: {app: validator}}
    spec:
      volumes: [{name: data, emptyDir: {medium: Memory}}]
      containers:
        - name: cometbft
          image: tools
          resources: {requests: {cpu: 20m, memory: 64Mi}, limits: {cpu: 1, memory: 256Mi}}
          volumeMounts: [{name: data, mountPath: /data}]
          readinessProbe: {tcpSocket: {port: 26660}, periodSeconds: 1}
          env:
            - {name: CMT_INSTRUMENTATION_PROMETHEUS, value: "true"}
            # With their defaults, these timers would hide the latency of the network.
            - {name: CMT_CONSENSUS_TIMEOUT_COMMIT, value: 0s}
            - {name: CMT_CONSENSUS_PEER_GOSSIP_SLEEP_DURATION, value: 10ms}
            - {name: CMT_P2P_FLUSH_THROTTLE_TIMEOUT, value: 1ms}
          command: [sh, -ec]
          args:
            - |
              genesis=$(awk '$1 == "genesis" {print $2}' /planet/peers)
              until wget -qO /tmp/home.tgz http://$genesis:8080/$HOSTNAME.tgz; do sleep 1; done
              tar -xozf /tmp/home.tgz -C /data
              # Each validator dials only its predecessors, because two that dial each other drop both connections.
              peers=$(awk -F '[",]' -v n=${HOSTNAME#validator-} '/^persistent_peers =/ {for (i = 0; i < n; i++) printf "%s,", $(i + 2)}' /data/config/config.toml)
              exec cometbft start --home /data --proxy_app kvstore --p2p.pex=false --p2p.persistent_peers="$peers"
