# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/experiment.json
# One server with an uplink of 10 Mbit/s sends a file of 2 MB to 4 and to 16 clients at once. The last client should
# finish after size × clients ÷ goodput, where the goodput of TCP is 96.2 % of the rate.
#
#   ./root.sh && planet run transfer.yaml
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: transfer}
spec:
  images: {tools: root}
  parameters:
    clients: [4, 16]
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: transfer}
spec:
  sites: [{name: office, upload: 10mbit}, {name: homes}]
  links: [{from: office, to: homes, delay: 20ms}]
---
apiVersion: v1
kind: Pod
metadata: {name: server, labels: {planetmesh.io/location: office}}
spec:
  containers:
    - name: httpd
      image: tools
      resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 1, memory: 256Mi}}
      readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
      command: [sh, -ec, "head -c 2000000 /dev/urandom >/tmp/file; exec httpd -f -p 8080 -h /tmp"]
---
apiVersion: batch/v1
kind: Job
metadata: {name: client}
spec:
  parallelism: $(params.clients)
  template:
    metadata: {labels: {planetmesh.io/location: homes}}
    spec:
      restartPolicy: Never
      containers:
        - name: wget
          image: tools
          resources: {requests: {cpu: 10m, memory: 16Mi}, limits: {cpu: 300m, memory: 64Mi}}
          command: [sh, -ec]
          args:
            - |
              url=http://$(awk '$1 == "server" {print $2}' /planet/peers):8080/file
              /planet-run/planet-agent barrier start
              time -f 'download_seconds,%e' -o /outputs/metrics.csv wget -qO /dev/null $url
