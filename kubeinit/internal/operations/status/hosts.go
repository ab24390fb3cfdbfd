package status

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// hostScript prints a line for each unit that must run and does not, for each timer whose last run failed, and for missing
// parts of the pod network. It also prints the age in seconds and the path of the last scheduled backup, whether the host has
// joined, and the rules that close its ports. The arguments are further units.
const hostScript = `[ ! -e ` + kube.KubeletConf + ` ] || set -- "$@" containerd.service kubelet.service
for f in /etc/systemd/system/kubeinit-*.timer /etc/systemd/system/kubeinit-*.service; do
	if grep -qs '^WantedBy=' "$f" && ! grep -q '^Type=oneshot' "$f"; then set -- "$@" "${f##*/}"; fi
	for p in $(sed -n 's/^ExecStart=\(\/[^ ]*\).*/\1/p' "$f" 2>/dev/null); do [ -x "$p" ] || echo "missing $p"; done
done
for u; do
	if ! systemctl is-active --quiet "$u"; then echo "stopped $u"; elif ! systemctl is-enabled --quiet "$u"; then echo "disabled $u"; fi
done
for u in ` + certs.Unit + `.service ` + backup.Unit + `.service; do ! systemctl is-failed --quiet $u || echo "failed $u"; done
[ ! -e ` + kube.KubeletConf + ` ] || [ "$(cat /proc/sys/net/$family)" = 1 ] || echo "network IP forwarding is off"
[ ! -e ` + podnet.ScriptFile + ` ] || ` + podnet.ScriptFile + ` check 2>&1 | sed 's/^podnet: /network /'
[ ! -e ` + kube.KubeletConf + ` ] || echo joined
PATH=$PATH:/usr/sbin nft list chain inet ` + podnet.Table + ` ` + podnet.FilterChain + ` 2>/dev/null | sed 's/^/filter /'
if ` + backup.LastIsIntact + `; then echo "backup $(($(date +%s) - $(stat -c %Y ` + backup.LastFile + `))) $file"; fi`

// hosts checks the services of nodes and load balancers. The API shows a stopped kubelet only after a minute, and a stopped
// timer only when a certificate has expired.
func (k *checker) hosts(ctx context.Context) {
	outputs, errs := make([]host.Output, len(k.Inventory.Hosts)), make([]error, len(k.Inventory.Hosts))
	var wg sync.WaitGroup
	for i, of := range k.Inventory.Hosts {
		c := host.Command{Args: []string{"sh", "-c", hostScript, "kubeinit-status"}, Env: []string{"family=ipv4/ip_forward"}}
		if of.NodeIP.Is6() {
			c.Env = []string{"family=ipv6/conf/all/forwarding"}
		}
		if of.Is(inventory.LoadBalancer) && k.Inventory.Cluster.Endpoint == inventory.EndpointHAProxy {
			c.Args = append(c.Args, "haproxy.service")
		}
		if h := k.Hosts[of.Name]; h != nil && of.InCluster() {
			wg.Go(func() { outputs[i], errs[i] = h.Run(ctx, c) })
		}
	}
	wg.Wait()
	answers := map[string]string{}
	for i, of := range k.Inventory.Hosts {
		switch {
		case errs[i] != nil:
			k.add("not-checked", warning, of.Name, fmt.Sprintf("the services of %s are unknown: %v", of.Name, errs[i]), k.kubeinit("status"))
		case k.Hosts[of.Name] != nil:
			k.host(&of, outputs[i].Stdout)
			answers[of.Name] = outputs[i].Stdout
		case !of.IsNode():
			k.add("host-unreachable", fault, of.Name, of.Name+" is unreachable over SSH", "switch "+of.Name+" on, or correct its address in "+k.File)
		}
	}
	k.exposure(answers)
}

// host judges the output of hostScript.
func (k *checker) host(of *inventory.Host, output string) {
	on, age := "on "+of.Name+": ", time.Duration(-1)
	b, seen := k.Inventory.Cluster.Backup, map[string]bool{}
	for line := range strings.Lines(output) {
		if seen[line] { // several units run one program
			continue
		}
		seen[line] = true
		switch kind, what, _ := strings.Cut(strings.TrimSpace(line), " "); kind {
		case "missing":
			k.add("unit-down", fault, of.Name, fmt.Sprintf("%s lacks %s, which its units start", of.Name, what), k.kubeinit("apply"))
		case "stopped", "disabled":
			k.add("unit-down", fault, of.Name, fmt.Sprintf("%s on %s is %s", what, of.Name, kind), on+"systemctl enable --now "+host.Quote(what))
		case "failed":
			k.add("unit-down", warning, of.Name, fmt.Sprintf("the last run of %s on %s failed", what, of.Name), on+startUnit(what))
		case "network":
			k.add("pod-network", fault, of.Name, fmt.Sprintf("node %s: %s", of.Name, what), k.kubeinit("apply"))
		case "backup":
			number, file, _ := strings.Cut(what, " ")
			if seconds, err := strconv.Atoi(number); err == nil && b != nil && path.Dir(file) == b.Directory {
				age = time.Duration(max(0, seconds)) * time.Second
			}
		}
	}
	switch {
	case b == nil || !of.IsControlPlane():
	case age < 0:
		k.add("backup-overdue", fault, of.Name, "the last backup of "+of.Name+" in "+b.Directory+" is missing or truncated", k.kubeinit("apply"))
	case age > b.Every+backupNotice:
		k.add("backup-overdue", fault, of.Name, fmt.Sprintf("the last backup of %s is %.0f hours old", of.Name, age.Hours()), on+startUnit(backup.Unit))
	}
}

// lasting are the findings of kubeinit check that concern a running cluster too, with their severity in a status.
var lasting = map[string]preflight.Severity{
	"address-not-announced": fault, "containerd-config": fault, "firewall-forward-drop": fault, "mesh-down": fault,
	"mesh-no-route": fault, "module-missing": fault, "next-hop": fault, "package-missing": fault, "standby-without-vrrp": fault, "swap-at-boot": warning,
	"swap-on": fault, preflight.TwoSites: warning,
}

// preflight runs the checks of kubeinit check that send no probes. They find faults that the network tests cannot see: in the
// forwarding path of a node, on a standby gateway, and in what the next start of a pod or a host needs.
func (k *checker) preflight(ctx context.Context) {
	r, err := preflight.Run(ctx, k.Inventory, k.Hosts, preflight.Options{})
	if err != nil {
		k.add("not-checked", warning, "", fmt.Sprintf("the hosts were not inspected: %v", err), k.kubeinit("check"))
		return
	}
	for _, f := range preflight.Findings(&r, k.Inventory) {
		if f.Severity = lasting[f.ID]; f.Severity != "" {
			k.findings = append(k.findings, f)
		}
	}
	if k.Decisions == nil || k.Inventory.Cluster.CNI.Mode != inventory.CNIRoutes {
		return
	}
	for _, s := range k.Inventory.Sites {
		for _, name := range s.Gateways {
			if h := r.Host(name); s.Mesh == inventory.MeshMeshd && k.Decisions.PodBlocks[s.Name].IsValid() && h != nil && h.Facts != nil && h.Facts.Mesh != nil &&
				!slices.Contains(h.Facts.RouteSets, podnet.RouteSetName(k.Inventory.Cluster.Name)) {
				k.add("pod-network", fault, name, "the gateway "+name+" has no routes to the pods of its site", k.kubeinit("apply"))
			}
		}
	}
}

// backupNotice allows for two failed attempts of the hourly timer.
const backupNotice = 3 * time.Hour

func startUnit(name string) string {
	return "systemctl start " + host.Quote(name) + comment + "if that fails: journalctl -u " + name
}
