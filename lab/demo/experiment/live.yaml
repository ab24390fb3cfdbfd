# Two web servers with an RTT of 200 ms. Each counts its starts, and the first pings the second.
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: e2e-live}
spec:
  duration: 5s
  accept: [disturbance, delay, event] # no task depends on the verdict
  events: [{at: 0s, action: kill, pods: web-1, for: 200ms}]
  captures: [{pods: web-0, snapLength: 96}]
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: e2e-live}
spec: {sites: [{name: a}, {name: b}], links: [{from: a, to: b, delay: 100ms}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: main
          image: $(planet.project)
          readinessProbe: {tcpSocket: {port: 8000}}
          command: [sh, -c]
          args:
            - |
              echo >> starts; echo start $(grep -c '' starts)
              if [ $HOSTNAME = web-0 ]; then ping -q -i 0.2 web-1 & fi
              exec busybox httpd -f -p 8000
