# A client pings a server for 12 s. The sabotages replace the comments.
apiVersion: planetmesh.io/v1alpha3
kind: Experiment
metadata: {name: base}
spec:
  images: {tools: root}
  retries: 0
  barriers: {greeted: 2}
  events:
    - {at: 2s, action: kill, pods: server, for: 1s}
    - {after: greeted, at: 4s, action: pause, pods: server, for: 1s}
    - {when: half, action: restart, pods: server}
    - {at: 9s, action: partition, site: a, for: 2s}
    #event
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: base}
spec:
  sites: [{name: a}, {name: b}]
  links: [{from: a, to: b, delay: 50ms}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: server}
spec:
  selector: {matchLabels: {app: server}}
  template:
    metadata: {labels: {app: server, planetmesh.io/location: a}}
    spec:
      nodeSelector: {kubernetes.io/hostname: node01}
      containers:
        - name: main
          image: tools
          resources: {requests: {cpu: 10m}, limits: {cpu: 500m, memory: 64Mi}}
          command: [sh, -c]
          args:
            - |
              trap 'echo stops,1 >>/outputs/metrics.csv; exit 0' TERM
              echo starts,1 >>/outputs/metrics.csv
              /planet-run/planet-agent barrier greeted
              #server
              sleep 600 & wait
---
apiVersion: v1
kind: Pod
metadata: {name: client, labels: {planetmesh.io/location: b}}
spec:
  restartPolicy: Never
  nodeSelector: {kubernetes.io/hostname: node03}
  containers:
    - name: main
      image: tools
      resources: {requests: {cpu: 10m}, limits: {cpu: 1, memory: 64Mi}}
      command: [sh, -c]
      args:
        - |
          server=$(awk '$1 == "server-0" {print $2}' /planet/peers)
          /planet-run/planet-agent barrier start
          /planet-run/planet-agent barrier greeted
          #client
          ping -w 6 $server
          echo half,1 >>/outputs/metrics.csv
          ping -w 6 $server
          true
