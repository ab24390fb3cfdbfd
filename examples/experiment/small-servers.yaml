# $COUNT is the number of containers. Each is a server with a twentieth of a processor and 32 MiB, in one site.
apiVersion: apps/v1
kind: Deployment
metadata: {name: experiment}
spec:
  replicas: $COUNT
  selector: {matchLabels: {app: experiment}}
  template:
    metadata: {labels: {app: experiment}}
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: {topology.kubernetes.io/zone: site20}
      containers:
      - name: web
        image: lab.planetmesh/web:1   # on a cluster of your own: nginx, or what you study
        resources:
          requests: {cpu: 10m, memory: 16Mi}
          limits: {cpu: 50m, memory: 32Mi}
