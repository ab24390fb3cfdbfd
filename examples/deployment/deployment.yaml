# Three replicas that the mesh reaches as http://web/. They need no Service, volume or privilege. First store a ticket:
#
#   meshd ticket --site web --uses unlimited --ephemeral --ttl 90d > ticket
#   kubectl create secret generic mesh-web --from-file ticket
apiVersion: apps/v1
kind: Deployment
metadata: {name: mesh-web}
spec:
  replicas: 3
  minReadySeconds: 5 # a new replica joins the mesh before the next old replica stops
  selector: {matchLabels: {app: mesh-web}}
  template:
    metadata: {labels: {app: mesh-web}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 65532}
      containers:
        - name: web
          image: registry.example.org/mesh-web:1 # build it from this directory
          securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
          env:
            - name: MESH_TICKET
              valueFrom: {secretKeyRef: {name: mesh-web, key: ticket}}
