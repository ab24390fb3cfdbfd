# $COUNT is the number of containers.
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
      containers:
      - name: web
        image: lab.planetmesh/web:1   # on a cluster of your own: nginx, or what you study
