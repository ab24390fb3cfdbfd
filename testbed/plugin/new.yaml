# Each pod runs the command in another city. A run ends
{{- if .Duration}} after its duration.{{else if .Client}} when the client has exited.{{else}} when all commands have exited.{{end}} In a pod:
#
#   /planet/peers           has a line "NAME ADDRESS" for each pod; $HOSTNAME is {{.Name}}-INDEX
#   /planet/location        has the pod's city
#   /outputs/metrics.csv    takes your results, as lines "NAME,NUMBER"; other files in /outputs are collected too
#
# A line "NAME,NUMBER,UNIX_TIME" counts only after the start, for which "/planet-run/planet-agent barrier start" waits.
#
# Of your shell's variables, a pod inherits at most PATH and the few others that select programs. Set any other variable
# in the container, as in: env: [{name: ROUNDS, value: "50"}]
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: "{{.Name}}"}
spec:
  runs: {{.Runs}}
{{- with .Metric}}
  plot: {y: "{{.}}"}
{{- end}}
{{- with .Duration}}
  duration: {{duration .}}
{{- end}}
{{- if .Limited}}
  project: # this directory is your home or is large, so the pods and the archive get only these paths
    include: [{{list .Include}}]
{{- end}}
  parameters:
    pods: [{{.Pods}}]
{{- if or .Duration .Client}}
---
apiVersion: v1
kind: Service # gives the servers the names {{.Name}}-0.{{.Name}}, {{.Name}}-1.{{.Name}} and so on
metadata: {name: "{{.Name}}"}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: "{{.Name}}"}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: "{{.Name}}"}
spec:
  replicas: $(params.pods)
  serviceName: "{{.Name}}"
  selector: {matchLabels: {app: "{{.Name}}"}}
  template:
    metadata: {labels: {app: "{{.Name}}"}}
    spec:
      containers:
        - name: main
          image: {{printf "%q" .Image}}
          command: [{{command .Command}}]
          # readinessProbe: {tcpSocket: {port: 8000}} # holds the timeline until every server listens
{{- else}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: "{{.Name}}"}
spec:
  parallelism: $(params.pods)
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: {{printf "%q" .Image}}
          command: [{{command .Command}}]
{{- end}}
{{- if .Client}}
---
apiVersion: batch/v1
kind: Job
metadata: {name: "{{.Name}}-client"}
spec:
  # For clients in several cities, add "parallelism: 4" here, and delete the label. The clients then take the cities in their order.
  template:
    metadata: {labels: {planetmesh.io/location: london}}
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: {{printf "%q" .Image}}
          command: [{{command .Client}}]
{{- end}}
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: "{{.Name}}"}
spec:
  note: Delays are not measured. They are twice the great-circle distance, at the speed of light in glass.
  stretch: 2
  sites:
    - {name: frankfurt, latitude: 50.1, longitude: 8.7}
    - {name: new-york, latitude: 40.7, longitude: -74.0}
    - {name: tokyo, latitude: 35.7, longitude: 139.7}
    - {name: sao-paulo, latitude: -23.6, longitude: -46.6}
    - {name: sydney, latitude: -33.9, longitude: 151.2}
    - {name: johannesburg, latitude: -26.2, longitude: 28.0}
    - {name: mumbai, latitude: 19.1, longitude: 72.9}
    - {name: san-francisco, latitude: 37.8, longitude: -122.4}
    - {name: singapore, latitude: 1.3, longitude: 103.8}
    - {name: london, latitude: 51.5, longitude: -0.1}
    - {name: lagos, latitude: 6.5, longitude: 3.4}
    - {name: mexico-city, latitude: 19.4, longitude: -99.1}
    - {name: beijing, latitude: 39.9, longitude: 116.4}
    - {name: cairo, latitude: 30.0, longitude: 31.2}
    - {name: stockholm, latitude: 59.3, longitude: 18.1}
    - {name: santiago, latitude: -33.4, longitude: -70.7}
