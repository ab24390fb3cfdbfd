# Like deployment.yaml, with limits of 0.05 CPU and 32 MiB for each container, and all of them in one site.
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
      nodeSelector: {topology.kubernetes.io/zone: site20}   # the name of a site
      containers:
      - name: web
        image: $IMAGE
        resources:
          requests: {cpu: 10m, memory: 16Mi}
          limits: {cpu: 50m, memory: 32Mi}
