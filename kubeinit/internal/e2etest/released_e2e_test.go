//go:build e2ekube

package e2etest

import (
	"os/exec"
	"strings"
	"testing"
)

// The last release writes the inventory and builds the cluster. One apply of this release must then give the cluster all
// that a new cluster has, and restart no workload.
func TestClusterOfTheLastReleaseCatchesUp(t *testing.T) {
	released := buildLastRelease(t)
	c := newClusterOfInit(t, released)
	c.onOperator(released, "apply", "-f", "cluster.yaml", "--yes")
	c.deployWeb(2)
	c.createSecret()
	before := c.identities()

	t.Log(c.mustKubeinit("apply", "--yes"))
	c.assertSecret()
	if after := c.identities(); after != before {
		t.Errorf("the nodes and the workload were\n%s\nand are\n%s", before, after)
	}
	if out := c.mustKubeinit("apply", "--yes"); !strings.Contains(out, " 0 changes") {
		t.Errorf("another apply:\n%s", out)
	}
	c.runStages(c.startScan(exposedAPI), []scenario{
		{"Refusals", refusesPoliciesAndAnonymousClients},
		{"Issuers", onlyTheControlPlaneIssues},
		{"DNS", dnsIsOnBothNodes},
		{"ServingCertificate", servingCertificateServesAndAdmits},
		{"Flush", servesAfterAFlush},
		{"LongPause", returnsFromALongPause},
	})
}

// buildLastRelease returns the path of that release's kubeinit, which finds its meshd in the same directory.
func buildLastRelease(t *testing.T) string {
	t.Helper()
	build := exec.CommandContext(t.Context(), "sh", "-ec", `for name in meshd kubeinit; do
	.ci/release $name "$(.ci/release last)" bin/tools/released/$name
done`)
	build.Dir = "../../.."
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return program(t, "tools/released/kubeinit")
}

// identities returns what changes if a node joins again, or if a container of the workload restarts.
func (c *cluster) identities() string {
	c.t.Helper()
	const format = `jsonpath={range .items[*]}{.metadata.name} {.metadata.uid} {.status.containerStatuses[*].containerID}{"\n"}{end}`
	return c.kubectl("get", "nodes,pods", "-o", format)
}
