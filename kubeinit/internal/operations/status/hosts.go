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
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// hostScript inspects the systemd units and the pod network of a host. These units must run: the script's arguments,
// kubeinit's timers and long-running services, and containerd and the kubelet if the host has joined the cluster.
// $family is the path of the forwarding switch below /proc/sys/net. The first word of each output line gives its meaning:
//
//	missing PATH      a unit of kubeinit starts a program that does not exist
//	stopped UNIT      a unit that must run does not run
//	disabled UNIT     a unit that must run does not start at boot
//	failed UNIT       the last run of a timer's service has failed
//	network TEXT      a part of the pod network is missing
//	joined            the host has joined the cluster
//	filter LINE       a line of the nftables chain that closes the host's ports
//	backup AGE PATH   the last scheduled backup is intact, and AGE seconds old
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

// checkHosts runs hostScript on all nodes and load balancers in parallel, and adds the findings. The API alone is not
// enough: it shows a stopped kubelet only after a minute, and a stopped timer only when a certificate has expired.
func (k *checker) checkHosts(ctx context.Context) {
	outputs, errs := make([]host.Output, len(k.Inventory.Hosts)), make([]error, len(k.Inventory.Hosts))
	var wg sync.WaitGroup
	for i, listed := range k.Inventory.Hosts {
		c := host.Command{Args: []string{"sh", "-c", hostScript, "kubeinit-status"}, Env: []string{"family=ipv4/ip_forward"}}
		if listed.NodeIP.Is6() {
			c.Env = []string{"family=ipv6/conf/all/forwarding"}
		}
		if listed.Is(inventory.LoadBalancer) && k.Inventory.Cluster.Endpoint == inventory.EndpointHAProxy {
			c.Args = append(c.Args, "haproxy.service")
		}
		if h := k.Hosts[listed.Name]; h != nil && listed.InCluster() {
			wg.Go(func() { outputs[i], errs[i] = h.Run(ctx, c) })
		}
	}
	wg.Wait()
	answers := map[string]string{} // the output of hostScript, by host name
	for i, h := range k.Inventory.Hosts {
		switch {
		case errs[i] != nil:
			k.add(check.NotChecked, warning, h.Name, fmt.Sprintf("the services of %s are unknown: %v", h.Name, errs[i]), k.kubeinit("status"))
		case k.Hosts[h.Name] != nil:
			k.checkHostOutput(&h, outputs[i].Stdout)
			answers[h.Name] = outputs[i].Stdout
		case !h.IsNode(): // checkNode reports an unreachable node.
			k.add(check.HostUnreachable, fault, h.Name, h.Name+" is unreachable over SSH",
				"switch "+h.Name+" on, or correct its address in "+k.File)
		}
	}
	k.checkExposure(answers)
}

// checkHostOutput turns the output of hostScript on one host into findings.
func (k *checker) checkHostOutput(h *inventory.Host, output string) {
	onHost := "on " + h.Name + ": "
	schedule := k.Inventory.Cluster.Backup // nil without scheduled backups
	backupAge := time.Duration(-1)         // stays negative unless the scheduled directory has an intact backup
	seen := map[string]bool{}
	for line := range strings.Lines(output) {
		if seen[line] { // If several units start the same missing program, its line is repeated.
			continue
		}
		seen[line] = true
		switch kind, what, _ := strings.Cut(strings.TrimSpace(line), " "); kind {
		case "missing":
			k.add(check.UnitDown, fault, h.Name, fmt.Sprintf("%s lacks %s, which its units start", h.Name, what), k.kubeinit("apply"))
		case "stopped", "disabled":
			k.add(check.UnitDown, fault, h.Name, fmt.Sprintf("%s on %s is %s", what, h.Name, kind),
				onHost+"systemctl enable --now "+host.Quote(what))
		case "failed":
			k.add(check.UnitDown, warning, h.Name, fmt.Sprintf("the last run of %s on %s failed", what, h.Name), onHost+startUnit(what))
		case "network":
			k.add(check.PodNetwork, fault, h.Name, fmt.Sprintf("node %s: %s", h.Name, what), k.kubeinit("apply"))
		case "backup":
			number, file, _ := strings.Cut(what, " ")
			if seconds, err := strconv.Atoi(number); err == nil && schedule != nil && path.Dir(file) == schedule.Directory {
				backupAge = time.Duration(max(0, seconds)) * time.Second
				k.state.Backups = append(k.state.Backups, Backup{Host: h.Name, File: file, Saved: time.Now().Add(-backupAge)})
			}
		}
	}
	switch {
	case schedule == nil || !h.IsControlPlane(): // The host makes no scheduled backups.
	case backupAge < 0:
		k.add(check.BackupOverdue, fault, h.Name, "the last backup of "+h.Name+" in "+schedule.Directory+" is missing or damaged",
			k.kubeinit("apply"))
	case backupAge > schedule.Every+backupNotice:
		k.add(check.BackupOverdue, fault, h.Name, fmt.Sprintf("the last backup of %s is %.0f hours old", h.Name, backupAge.Hours()),
			onHost+startUnit(backup.Unit))
	}
}

// preflightSeverity lists the IDs of the findings of kubeinit check that also concern a running cluster, each with its
// severity in kubeinit status. kubeinit status omits all other findings of kubeinit check.
var preflightSeverity = map[check.Check]preflight.Severity{
	check.AddressNotAnnounced: fault,
	check.ContainerdConfig:    fault,
	check.FirewallForwardDrop: fault,
	check.MeshDown:            fault,
	check.MeshNoRoute:         fault,
	check.ModuleMissing:       fault,
	check.NextHop:             fault,
	check.PackageMissing:      fault,
	check.StandbyWithoutVRRP:  fault,
	check.SwapAtBoot:          warning,
	check.SwapOn:              fault,
	check.QuorumTwoSites:      warning,
}

// checkPreflight runs the checks of kubeinit check that send no probes. They find faults that the network tests cannot see:
// faults in the forwarding path of a node, faults on a standby gateway, and faults that take effect only when a pod or a
// host next starts.
func (k *checker) checkPreflight(ctx context.Context) {
	r, err := preflight.Run(ctx, k.Inventory, k.Hosts, preflight.Options{})
	if err != nil {
		k.add(check.NotChecked, warning, "", fmt.Sprintf("the hosts were not inspected: %v", err), k.kubeinit("check"))
		return
	}
	for _, f := range preflight.Findings(&r, k.Inventory) {
		f.Severity = preflightSeverity[f.ID]
		if f.Severity != "" {
			k.findings = append(k.findings, f)
		}
	}
	k.checkGatewayRoutes(&r)
}

// checkGatewayRoutes adds a finding for each gateway whose running meshd lacks the cluster's route set, which holds the
// routes to the pods of the gateway's site. Only kubeinit's own pod network (inventory.CNIRoutes) has a route set, and only
// in a site that has meshd gateways and a prefix for its pods.
func (k *checker) checkGatewayRoutes(r *preflight.Report) {
	if k.Decisions == nil || k.Inventory.Cluster.CNI.Mode != inventory.CNIRoutes {
		return
	}
	for _, s := range k.Inventory.Sites {
		if s.Mesh != inventory.MeshMeshd || !k.Decisions.PodBlocks[s.Name].IsValid() {
			continue
		}
		for _, name := range s.Gateways {
			h := r.Host(name)
			runsMeshd := h != nil && h.Facts != nil && h.Facts.Mesh != nil
			if runsMeshd && !slices.Contains(h.Facts.RouteSets, podnet.RouteSetName(k.Inventory.Cluster.Name)) {
				k.add(check.PodNetwork, fault, name, "the gateway "+name+" has no routes to the pods of its site", k.kubeinit("apply"))
			}
		}
	}
}

// backupNotice is how late a backup may be without a finding. It allows for two failed attempts of the hourly timer.
const backupNotice = 3 * time.Hour

// startUnit returns the fix that starts a systemd unit.
func startUnit(name string) string {
	return "systemctl start " + host.Quote(name) + shellComment + "if that fails: journalctl -u " + name
}
