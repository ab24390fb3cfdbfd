// Planet runs, collects and repeats experiments on an emulated network, on this machine or on a Kubernetes cluster.
// It is kubectl-planet under the name that needs no kubectl. docs/testbed/tutorial.md is the place to start.
package main

import "github.com/planetmesh/planetmesh/testbed/plugin"

func main() { plugin.Main() }
