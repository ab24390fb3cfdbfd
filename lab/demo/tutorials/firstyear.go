//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// event is a step in the first year of the tutorial's cluster. Its fields take effect in their order.
type event struct {
	title     string
	powerOff  []string // machines of the laboratory
	reinstall string
	powerOn   string
	renumber  bool     // gives all machines new addresses
	add       []string // hosts whose lines in the guide are appended to the inventory
	prepare   string   // a script for what the guide says in words
	prompt    string   // empty means workstation
	commands  []string // lines of the guide
	check     string   // a script that must succeed within the deadline
	morning   string   // if set, all machines are then switched off and on, and this script must succeed without a command
	exposed   []uint16 // the ports that answer outside the mesh afterwards; nil means the API
	noCluster bool     // nothing is left to probe
}

// shellFunctions are for the scripts of events. healthy takes the numbers of nodes and of etcd members.
const shellFunctions = `on() { ` + ssh + `-l root "$@"; }
address() { sed -n "/{name: $1,/s/.*address: \"*\([0-9.]*\).*/\1/p" cluster.yaml 2>/dev/null || true; }
cp1=$(address cp1) worker2=$(address worker2)
kube() { on $cp1 kubectl --kubeconfig /etc/kubernetes/admin.conf "$@"; }
healthy() {
	kubeinit status -f cluster.yaml >status 2>&1 && code=0 || code=$?
	cat status
	[ $code = 0 ] && [ $(grep -c ' ready ' status) = $1 ] && [ $(grep -c ' voter ' status) = $2 ] &&
		! grep -qE 'mesh-issuer|mesh-addresses|port-exposed' status
}
renewed() { on $cp1 openssl x509 -checkend 8640000 -in /etc/kubernetes/pki/apiserver.crt; }
nodeport() { on $cp1 curl -fsSm3 http://10.77.0.3:30080/; }
serves() { on $worker2 'curl -fsSm3 http://10.77.0.3:8081/ && curl -ksSm3 -o /dev/null https://10.96.0.1/'; }
`

const startWeb = `kube apply -f - <<END
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, spec: {nodeName: worker2,
  containers: [{name: web, image: "` + kubelab.WebImage + `", ports: [{containerPort: 8080, hostPort: 8081}]}]}}
END
kube create service nodeport web --tcp=8080 --node-port=30080
kube wait --for=condition=Ready pod/web --timeout=3m
serves
`

// failInstallation lets worker3 join the mesh and fail in apt. status must name the host once the inventory lacks it.
const failInstallation = `on $(address worker3) 'echo "deb https://debian.lab.example/gone/ /" >/etc/apt/sources.list.d/vendor.list'
if kubeinit apply --yes; then exit 1; fi
sed -i /worker3/d cluster.yaml
kubeinit status 2>&1 | grep '^error: worker3 .*mesh-unlisted'`

// shortenCertificates leaves the certificates of the founder 20 days.
const shortenCertificates = `kube -n kube-system get configmap kubeadm-config -o 'jsonpath={.data.ClusterConfiguration}' |
	sed 's/^certificateValidityPeriod:.*/certificateValidityPeriod: 480h/' |
	on $cp1 'cat >/run/short.yaml && kubeadm certs renew all --config /run/short.yaml'
if renewed; then exit 1; fi`

const blockRepository = `nft 'add table ip offline; add chain ip offline out { type filter hook output priority 0; }'
nft add rule ip offline out tcp dport 443 reject with tcp reset
`

// followAddresses corrects the inventory and the known hosts, after it has shown that the mesh is split.
const followAddresses = `sed -i -E 's/(192\.168\.[123]0)\.101/\1.111/g' cluster.yaml .ssh/known_hosts
on $(address cp1) '! meshd ping -c 1 worker2'`

const (
	checkLine      = "kubeinit check -f cluster.yaml"
	applyLine      = "kubeinit apply -f cluster.yaml"
	backupLine     = "kubeinit backup -f cluster.yaml --out cluster.age"
	kubeconfigLine = "kubeinit kubeconfig -f cluster.yaml --out ~/.kube/config"
)

var firstYear = []event{
	{title: "the new cluster runs a pod with a NodePort", prepare: startWeb, check: "nodeport && grep 'worker2, site: site2' cluster.yaml"},
	{title: "a firewall reload flushes the ruleset", prepare: "on $worker2 nft -f /etc/nftables.conf", check: "serves && nodeport"},
	{
		title: "the certificates near their end, and the cluster is off at night", prepare: shortenCertificates, check: "serves",
		morning: "renewed && healthy 3 1 && serves && nodeport",
	},
	{
		title: "the inventory closes the API, and opens NodePorts", prepare: "sed -i 's/^  expose: .*/  expose: [nodePorts]/' cluster.yaml",
		commands: []string{applyLine}, check: "healthy 3 1", exposed: []uint16{nodePort, proxyHealthPort},
	},
	{
		title:    "kube-proxy changes to iptables, and only the API is open",
		prepare:  "sed -i 's/^  expose: .*/  expose: [api]/; s/kubeProxy: {/&mode: iptables, /' cluster.yaml",
		commands: []string{applyLine}, check: "nodeport && on $cp1 nft list chain ip nat KUBE-NODEPORTS",
	},
	{
		title:    "the repository is unreachable while a label and kube-proxy's mode change",
		prepare:  blockRepository + "sed -i '/name: worker1/s/roles:/labels: {rack: r7}, &/; s/mode: iptables, //' cluster.yaml",
		commands: []string{applyLine}, check: "kube get nodes -l rack=r7 | grep worker1 && nodeport && nft delete table ip offline",
	},
	{
		title: "a new host fails, and is dropped from the inventory", add: []string{"worker3"}, prepare: failInstallation,
		commands: []string{applyLine}, check: "healthy 3 1 && on 192.168.20.102 '! curl -ksm3 https://10.77.0.1:6443/'",
	},
	{
		title: "a second worker joins Lagos", reinstall: "node02", add: []string{"worker3"},
		commands: []string{checkLine, applyLine}, check: "healthy 4 1",
	},
	{
		title:    "a worker leaves",
		commands: []string{"kubeinit reset -f cluster.yaml worker3 --dry-run", "kubeinit reset -f cluster.yaml worker3 --yes"},
		check:    `[ -z "$(kube get node worker3 --ignore-not-found 2>&1)" ]`,
	},
	{
		title: "one control plane grows to three, in three sites", add: []string{"cp2", "cp3"},
		prepare:  `sed -i '/worker3/d; /^sites:/a\  - {name: site3, mesh: node}' cluster.yaml`,
		commands: []string{checkLine, applyLine}, check: "healthy 5 3", morning: "healthy 5 3 && serves",
	},
	{
		title: "the founder dies, and status fails", powerOff: []string{"master01"},
		check: `(cp1=192.168.10.102; kube get node cp1) | grep NotReady && ! healthy 5 3 && [ $code = 3 ] && grep -q mesh-issuer status`,
	},
	{title: "the founder is removed", commands: []string{"kubeinit reset -f cluster.yaml cp1 --dead"}, check: "serves"},
	{title: "the founder is reinstalled under its name", reinstall: "master01", commands: []string{applyLine}, check: "healthy 5 3"},
	{
		title: "one site of three is lost", powerOff: []string{"master03"},
		check: "kube get node cp3 | grep NotReady",
	},
	{title: "the lost site is removed", commands: []string{"kubeinit reset -f cluster.yaml cp3 --dead"}, check: "serves"},
	{
		title: "the cluster is operated with two sites", prepare: "sed -i /site3/d cluster.yaml",
		commands: []string{applyLine, kubeconfigLine}, check: "healthy 4 2 && grep -q quorum-two-sites status && kubectl get nodes",
		morning: "healthy 4 2 && serves",
	},
	{
		title:   "another workstation makes a backup",
		prepare: "kube create configmap older; mkdir laptop; cp -R .ssh cluster.yaml *.recovery laptop/",
		prompt:  "laptop", commands: []string{backupLine}, check: "kube create configmap newer",
	},
	{
		title: "etcd loses its quorum", powerOff: []string{"master02"},
		commands: []string{"kubeinit backup -f cluster.yaml --out now.age", "kubeinit restore -f cluster.yaml --from now.age --dead cp2"},
		check:    "kube get configmap newer && serves",
	},
	{
		title:    "all control planes and the recovery file are lost, and the backup is restored while a worker is down",
		powerOff: []string{"node03"}, reinstall: "master01",
		prepare:  "rm *.recovery; sed -i '/name: cp2/d' cluster.yaml; cp laptop/cluster.age .config/kubeinit/backup.key .",
		commands: []string{"kubeinit restore -f cluster.yaml --from cluster.age --identity backup.key"},
		check:    "serves && kube get configmap older && ! kube get configmap newer",
	},
	{title: "the worker returns", powerOn: "node03", check: "on $cp1 meshd ping -c 1 worker1"},
	{title: "the worker catches up", commands: []string{applyLine}, check: "healthy 3 1", morning: "healthy 3 1 && serves"},
	{
		title: "all hosts get new addresses", renumber: true, prepare: followAddresses,
		commands: []string{applyLine, kubeconfigLine}, check: "healthy 3 1 && serves && kubectl get nodes",
	},
	{
		title: "the cluster is destroyed", commands: []string{"kubeinit reset -f cluster.yaml --yes"},
		check: "on $cp1 test ! -e /usr/bin/kubelet", noCluster: true,
	},
}

// steps returns the commands of the event. The guide must have each command and each added host as a line of code.
func (e event) steps(guide string) ([]step, error) {
	var (
		steps []step
		errs  []error
	)
	find := func(text string, matches func(code, text string) bool) (where, code string) {
		for i, line := range strings.Split(guide, "\n") {
			code, _, _ := strings.Cut(line, " #")
			code = strings.TrimSpace(code)
			if strings.HasPrefix(line, "    ") && matches(code, text) {
				return fmt.Sprintf("%s:%d", operationsPage, i+1), code
			}
		}
		errs = append(errs, fmt.Errorf("%s lacks %q", operationsPage, text))
		return "", ""
	}
	for _, name := range e.add {
		where, line := find("- {name: "+name+",", strings.HasPrefix)
		steps = append(steps, step{where: where, prompt: "workstation", command: "echo '  " + addedAddresses.Replace(line) + "' >>cluster.yaml"})
	}
	if e.prepare != "" {
		steps = append(steps, step{where: e.title, prompt: "workstation", command: e.prepare})
	}
	for _, command := range e.commands {
		where, _ := find(command, func(code, text string) bool { return code == text })
		if command == applyLine || strings.HasPrefix(command, "kubeinit restore") {
			command += " --yes" // there is no terminal for the questions
		}
		steps = append(steps, step{where: where, prompt: cmp.Or(e.prompt, "workstation"), command: command})
	}
	return steps, errors.Join(errs...)
}

// addedAddresses replaces the SSH addresses of the hosts that the guide adds.
var addedAddresses = strings.NewReplacer(
	"198.51.100.12", "192.168.10.102",
	"192.0.2.13", "192.168.10.103",
	"198.51.100.10", "192.168.20.102",
)

// followFirstYear runs the events on the tutorial's cluster, up to the first event that fails.
func followFirstYear(ctx context.Context, r *reader, world *machines, sh shell) error {
	guide, err := os.ReadFile(operationsPage)
	if err != nil {
		return err
	}
	r.exports += "unset KUBECONFIG\n" // Alice has left
	for i, e := range firstYear {
		fmt.Fprintf(r.out, "\n# first year, step %d: %s\n", i+1, e.title)
		if err := r.inspectFailure(ctx, sh, e.run(ctx, r, world, sh, string(guide))); err != nil {
			return fmt.Errorf("first-year: steps %d/%d as written: %s: %w", i, len(firstYear), e.title, err)
		}
	}
	return world.renumber(ctx) // the snapshots have the first addresses
}

func (e event) run(ctx context.Context, r *reader, world *machines, sh shell, guide string) error {
	steps, err := e.steps(guide)
	for _, name := range e.powerOff {
		err = errors.Join(err, world.Host(name).PowerOff(ctx))
	}
	if e.reinstall != "" {
		err = errors.Join(err, world.reinstall(ctx, e.reinstall))
	}
	if e.powerOn != "" {
		err = errors.Join(err, world.Host(e.powerOn).PowerOn(ctx))
	}
	if e.renumber {
		err = errors.Join(err, world.renumber(ctx))
	}
	if err != nil {
		return err
	}
	if err := r.follow(ctx, steps, sh, nil); err != nil {
		return err
	}
	if err := r.await(ctx, sh, e.check, checkTime); err != nil {
		return err
	}
	if e.morning != "" {
		if err := world.switchOffAndOn(ctx); err != nil {
			return err
		}
		if err := r.await(ctx, sh, e.morning, morningTime); err != nil {
			return fmt.Errorf("after a night: %w", err)
		}
	}
	return e.probe(ctx, world)
}

const (
	checkTime   = 2 * testwait.Deadline // Kubernetes needs about a minute to notice a dead node
	morningTime = 2 * checkTime         // a renewal restarts the components one after another
)

// await repeats a check until it succeeds.
func (r *reader) await(ctx context.Context, sh shell, check string, limit time.Duration) error {
	for end := time.Now().Add(limit); ; {
		printed, err := r.run(ctx, step{prompt: "workstation", command: check}, sh)
		if err == nil || time.Now().After(end) || sleep.For(ctx, 3*time.Second) != nil {
			fmt.Fprintf(r.out, "\n# check: %s\n%s", check, printed)
			return err
		}
	}
}

// probe compares the open ports and the members of the mesh with the inventory.
func (e event) probe(ctx context.Context, world *machines) error {
	if e.noCluster {
		return nil
	}
	exposed := e.exposed
	if exposed == nil {
		exposed = []uint16{apiPort}
	}
	return errors.Join(world.probePorts(ctx, exposed), world.checkMembers(ctx))
}
