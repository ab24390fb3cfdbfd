//go:build e2ekube

package e2etest

import (
	"testing"
)

// A scenario is a subtest on a shared cluster. The flag -run can select any subset of the scenarios, so a scenario
// establishes its own precondition, with ensureInstalled or ensureClean.
type scenario struct {
	name string
	run  func(*testing.T, *cluster)
}

// runScenarios runs scenarios in order, and then resets the cluster. A failure ends the test, because the state of the
// cluster is unknown afterwards.
func (c *cluster) runScenarios(scenarios []scenario) {
	parent := c.t
	for _, s := range scenarios {
		passed := parent.Run(s.name, func(t *testing.T) {
			c.t = t
			s.run(t, c)
			c.used = true
		})
		c.t = parent
		if !passed {
			parent.Fatalf("%s failed, so no later scenario ran; select a scenario with -run %s/NAME", s.name, parent.Name())
		}
	}
	c.ensureClean()
}

// ensureInstalled applies the inventory, unless an earlier scenario has installed the cluster.
func (c *cluster) ensureInstalled() {
	c.t.Helper()
	if !c.installed {
		c.mustKubeinit("apply", "--yes")
		c.installed = true
		c.assertConverged()
	}
}

// ensureClean resets the cluster of earlier scenarios.
func (c *cluster) ensureClean() {
	c.t.Helper()
	if c.used {
		c.resetAndAssertClean()
	}
}
