# The experiment fills in the number of replicas and the image.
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
        image: $IMAGE
