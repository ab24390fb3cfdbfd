// Planet-agent enforces Planet resources in a Kubernetes cluster. It is the entry point of the test bed's
// only image: the DaemonSet, the controller and the sidecars of experiments run its subcommands.
// docs/reference/planet-resource.md describes the program.
package main

import "github.com/planetmesh/planetmesh/testbed/agent"

func main() { agent.Main() }
