apiVersion: v1
kind: Namespace
metadata:
  name: planet-system
  labels: {pod-security.kubernetes.io/enforce: privileged}
---
# The schema has the types. The controller's webhook checks the values, with the parser of planet files.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: planets.planetmesh.io}
spec:
  group: planetmesh.io
  scope: Namespaced
  names: {kind: Planet, plural: planets, singular: planet}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: State, type: string, jsonPath: .status.state}
        - {name: Pods, type: string, jsonPath: .status.inEffect}
        - {name: Step, type: string, jsonPath: .status.step}
        - {name: Down, type: integer, jsonPath: .status.pairsDown}
        - {name: Slow, type: integer, jsonPath: .status.slowPairCount}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Message, type: string, jsonPath: .status.message}
      schema:
        openAPIV3Schema:
          type: object
          description: The emulated network between the pods of a namespace.
          required: [spec]
          properties:
            spec:
              type: object
              required: [sites]
              properties:
                version: {type: integer, description: Version of the planet file format; 1.}
                note: {type: string, description: Free text.}
                duration: {type: string, description: "Length of the timeline, such as 10m. Afterwards traffic is unshaped. Default: no end."}
                stretch: {type: number, description: Pairs without a link get the latency of fibre so many times as long as the great circle.}
                sites:
                  type: array
                  description: The locations. A pod chooses one with the label planetmesh.io/location, or is assigned round-robin.
                  items:
                    type: object
                    required: [name]
                    properties:
                      name: {type: string}
                      latitude: {type: number, description: Degrees north.}
                      longitude: {type: number, description: Degrees east.}
                      upload: {type: string, description: "Rate at which each pod of the site can send, such as 20mbit."}
                      download: {type: string, description: "Rate at which each pod of the site can receive, such as 100mbit."}
                links:
                  type: array
                  description: Each entry replaces all properties of the link between two sites. A link from a site to itself applies between its pods.
                  items:
                    type: object
                    required: [from, to]
                    properties:
                      at: {type: string, description: "Time on the timeline, such as 90s. Default: 0s."}
                      from: {type: string}
                      to: {type: string}
                      oneWay: {type: boolean, description: Leave the reverse direction as it is.}
                      delay: {type: string, description: "One-way delay, such as 150ms."}
                      jitter: {type: string, description: "Variation of the delay, such as 10ms."}
                      distribution: {type: string, description: "Of the jitter: uniform, normal or pareto."}
                      loss: {type: string, description: "Share of lost packets, such as 0.5%."}
                      burst: {x-kubernetes-preserve-unknown-fields: true, description: Mean number of packets lost in a row.}
                      reorder: {type: string, description: "Share of reordered packets, such as 1%."}
                      rate: {type: string, description: "Bandwidth for each pair of pods, such as 100mbit."}
                      queue: {type: string, description: "Longest queueing delay at the rate. Default: 100ms."}
                      duplicate: {type: string, description: No effect between pods.}
                      mtu: {x-kubernetes-preserve-unknown-fields: true, description: No effect between pods.}
                partitions:
                  type: array
                  description: Each entry drops all packets between its sites, or its pods, and the others, for a time.
                  items:
                    type: object
                    properties:
                      at: {type: string, description: "Time on the timeline, such as 90s. Default: 0s."}
                      for: {type: string, description: "Duration, such as 30s. Default: to the end."}
                      direction: {type: string, description: "ingress drops only the packets to the sites or pods, and egress only those from them. Default: both."}
                      sites: {type: array, items: {type: string}}
                      pods: {type: array, items: {type: string}}
                nats:
                  type: array
                  description: Each entry puts each of its pods, or each pod of its sites, behind a NAT of its own.
                  items:
                    type: object
                    required: [type]
                    properties:
                      type: {type: string, description: "full-cone, restricted-cone, port-restricted-cone or symmetric."}
                      sites: {type: array, items: {type: string}}
                      pods: {type: array, items: {type: string}}
                bottlenecks:
                  type: array
                  description: Each entry limits the traffic between all pods of a site together and the other sites. Those pods must share a node.
                  items:
                    type: object
                    required: [site]
                    properties:
                      site: {type: string}
                      upload: {type: string, description: "Rate out of the site, such as 20mbit."}
                      download: {type: string, description: "Rate into the site, such as 100mbit."}
                podSelector:
                  type: object
                  description: "The pods of the namespace that belong to this Planet. Default: all."
                  properties:
                    matchLabels: {type: object, additionalProperties: {type: string}}
                delayMode: {type: string, description: "Target (default) adds only what the real path lacks. Add adds the whole delay."}
                startTime: {type: string, format: date-time, description: "Time 0 of the timeline. If set, a change of the spec does not restart the timeline."}
                seed: {type: integer, format: int64, description: "Seed of loss and jitter. Default: random."}
                minPods: {type: integer, description: "The timeline starts, and waiting pods go on, when so many pods are in effect. Default: 1."}
            status:
              type: object
              description: What is in effect. Only the controller writes it.
              x-kubernetes-preserve-unknown-fields: true
