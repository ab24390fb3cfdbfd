# Each pod runs the command in another city, and a run ends when all commands have exited. In a pod:
#
#   /planet/peers           has a line "NAME ADDRESS" for each pod; $HOSTNAME is %[1]s-INDEX
#   /planet/location        has the pod's city
#   /outputs/metrics.csv    takes your results, as lines "NAME,NUMBER"; other files in /outputs are collected too
#
# A line "NAME,NUMBER,UNIX_TIME" counts only after the start, for which "/planet-run/planet-agent barrier start" waits.
apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: %[1]q}
spec:
  runs: 1
%[5]s  parameters:
    pods: [%[2]d]
---
apiVersion: batch/v1
kind: Job
metadata: {name: %[1]q}
spec:
  parallelism: $(params.pods)
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: %[3]q
          command: [%[4]s]
---
apiVersion: planetmesh.io/v1alpha1
kind: Planet
metadata: {name: %[1]q}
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
