// Package testbedtest tests and measures the test bed on a real cluster, with kubectl and ssh as a user would.
// make e2e-testbed and make bench-testbed build the cluster of make demo-testbed, and run it on the operator's machine.
package testbedtest
