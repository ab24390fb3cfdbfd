package cluster

import (
	"context"
	"regexp"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// runningVersions reads the versions of the API servers and kubelets. It returns the zero value if no API server answers; a
// later step that needs the API reports that.
func runningVersions(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) plan.Running {
	for _, h := range controlPlanes(inv, hosts) {
		kubelets, err := queryAPI(ctx, h, "get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name} {.status.nodeInfo.kubeletVersion}{"\n"}{end}`)
		if err != nil {
			continue
		}
		servers, err := queryAPI(ctx, h, "-n", "kube-system", "get", "pods", "-l", "component=kube-apiserver", "-o",
			`jsonpath={range .items[*]}{.spec.nodeName} {.spec.containers[0].image}{"\n"}{end}`)
		if err != nil {
			continue
		}
		return plan.Running{APIServers: versionsIn(servers), Kubelets: versionsIn(kubelets)}
	}
	return plan.Running{}
}

// queryAPI runs kubectl on a control plane, with a short timeout.
func queryAPI(ctx context.Context, h host.Host, args ...string) (string, error) {
	const script = `[ -e "$1" ] && exec kubectl --kubeconfig "$@"`
	out, err := h.Run(ctx, host.Command{Args: append([]string{"sh", "-c", script, "kubeinit", "/etc/kubernetes/admin.conf", "--request-timeout", "10s"}, args...)})
	return out.Stdout, err
}

// releasePattern matches a version such as v1.34.2, alone or as the tag of an image. Its group is the version without the "v".
var releasePattern = regexp.MustCompile(`(?:^|:)v([0-9]{1,4}\.[0-9]{1,4}\.[0-9]{1,4}(?:-[0-9A-Za-z.]{1,40})?)(?:$|[+@])`)

// versionsIn parses lines of the form "NODE VERSION" or "NODE IMAGE", and returns the versions by node. It skips other lines.
func versionsIn(text string) map[string]string {
	out := map[string]string{}
	for line := range strings.Lines(text) {
		name, version, _ := strings.Cut(strings.TrimSpace(line), " ")
		if m := releasePattern.FindStringSubmatch(version); name != "" && m != nil {
			out[name] = m[1]
		}
	}
	return out
}
