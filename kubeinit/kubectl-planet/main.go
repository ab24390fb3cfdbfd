// Kubectl-planet is the plug-in "kubectl planet": it runs, collects and repeats experiments on a cluster that has the
// Planet resource. docs/reference/experiments.md is its manual.
package main

import "github.com/planetmesh/planetmesh/testbed/plugin"

func main() { plugin.Main() }
