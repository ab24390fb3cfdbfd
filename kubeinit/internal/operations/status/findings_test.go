package status

import (
	"crypto/x509"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/probe"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

const day = 24 * time.Hour

// scripted is a cluster whose hosts give scripted answers.
type scripted struct {
	t *testing.T
	Config
	nodes []string // as JSON
}

func (s *scripted) on(pattern, output string) {
	for _, h := range s.Hosts {
		h.(*hosttest.Fake).OnOutput(pattern, output)
	}
}

func (s *scripted) certificate(file string, left time.Duration) {
	ca := kubetest.NewCA(s.t)
	text := ca.Sign(&x509.Certificate{SerialNumber: big.NewInt(2), NotBefore: time.Now().Add(left - 365*day), NotAfter: time.Now().Add(left)}, &ca.Key.PublicKey)
	s.Hosts["master02"].(*hosttest.Fake).OnOutput("sh -c * kubeinit-certificates *", "file "+file+"\n"+string(text))
}

// members scripts the status of the first two etcd members, with more fields for the second, and more members.
func (s *scripted) members(fields, more string) {
	s.on("kubectl * endpoint status *", `[{"Status":{"header":{"member_id":1}}},{"Status":{"header":{"member_id":2}`+fields+`}}`+more+`]`)
}

func (s *scripted) backedUp(output string) {
	s.Inventory.Cluster.Backup = &inventory.Backup{Every: day, Directory: "/b"}
	s.on("sh -c * kubeinit-status*", output)
}

const third = `,{"Status":{"header":{"member_id":3}}}`

func healthy(t *testing.T) *scripted {
	s := healthyWith(t, nil)
	s.t = t
	return s
}

func healthyWith(t testing.TB, change func(*inventory.Inventory)) *scripted {
	in := kubetest.Reference(t, change)
	s := &scripted{Config: Config{File: "cluster.yaml", Inventory: in.Inventory, Hosts: in.Hosts, Decisions: &in.Decisions}}
	s.Programs = map[string]steps.Program{}
	for _, h := range in.Inventory.Nodes() {
		s.Programs[h.Name] = steps.Program(kubetest.Program())
		s.nodes = append(s.nodes, `{"metadata":{"name":"`+h.Name+`"},"status":{"conditions":[{"type":"Ready","status":"True"}]}}`)
		if h.Is(inventory.ControlPlane) {
			s.Hosts[h.Name] = kubetest.NewPlane(t, h.Name)
		}
	}
	s.on("kubectl *", "")
	s.on("kubectl * --ignore-not-found -o name", "found")
	s.on("kubectl * get daemonset/kube-network-policies *", "")
	s.on("kubectl * get deployment coredns -o json", `{"spec":{"replicas":2},"status":{"updatedReplicas":2,"availableReplicas":2}}`)
	s.on("kubectl * member list -w json", `{"members":[{"ID":1,"name":"master01"},{"ID":2,"name":"master02"},{"ID":3,"name":"master03"}]}`)
	s.members("", third)
	s.on("sh -c * kubeinit-certificates *", "")
	s.on("sh -c * kubeinit-status*", "")
	for _, h := range s.Hosts {
		h.(*hosttest.Fake).OnLines("* agent prove", preflighttest.Agent(nil))
	}
	return s
}

func TestEachFaultIsNamedWithItsFix(t *testing.T) {
	const api = "/etc/kubernetes/pki/apiserver.crt"
	for name, tt := range map[string]struct {
		inject func(*scripted)
		want   string // the beginning of the first finding; empty means that there is no finding
		fix    string
	}{
		"healthy": {inject: func(s *scripted) { s.certificate(api, 31*day) }},
		"lent node switched off": {inject: func(s *scripted) {
			s.nodes = append(s.nodes, `{"metadata":{"name":"lab7","labels":{"planetmesh/lent":"true"}}}`)
		}},
		"certificate":      {func(s *scripted) { s.certificate(api, day) }, "fault certificate-expires master02", "kubeinit apply -f cluster.yaml"},
		"CA":               {func(s *scripted) { s.certificate("/etc/kubernetes/pki/etcd/ca.crt", day) }, "fault certificate-expires master02: the CA", "Rotation"},
		"dead member":      {func(s *scripted) { s.members("", "") }, "fault etcd-member the etcd member master03 does not", "--dead master03"},
		"etcd full":        {func(s *scripted) { s.members(`,"errors":["memberID:2 alarm:NOSPACE "]`, third) }, "fault etcd-alarm", "etcd defrag"},
		"etcd nearly full": {func(s *scripted) { s.members(`,"dbSize":1900000000`, third) }, "warning etcd-size", "etcd defrag"},
		"damaged etcd": {func(s *scripted) {
			s.on("sh -c * kubeinit-etcd", "down")
			for _, h := range s.Hosts {
				h.(*hosttest.Fake).On("kubectl *", kubetest.Exits(1, "refused"))
			}
		}, "fault etcd-member etcd does not run on master01", "kubeinit restore"},
		"scheduler": {func(s *scripted) {
			s.Hosts["master03"].(*hosttest.Fake).On("kubectl *:10259 *", kubetest.Exits(1, "refused"))
		}, "fault component-down kube-scheduler on master03", "kubeinit apply -f cluster.yaml   # "},
		"disk": {func(s *scripted) {
			s.nodes[3] = strings.Replace(s.nodes[3], "[", `[{"type":"DiskPressure","status":"True"},`, 1)
		}, "fault node-pressure node node01", "describe node"},
		"node down": {func(s *scripted) { s.nodes[3] = strings.Replace(s.nodes[3], "True", "Unknown", 1) }, "fault node-not-ready", "kubelet"},
		"node reinstalled": {func(s *scripted) {
			s.nodes[3] = strings.Replace(s.nodes[3], "True", "Unknown", 1)
			s.Hosts["node01"].(*hosttest.Fake).On("kubectl *", kubetest.Exits(127, "not found"))
		}, "fault node-not-ready", "kubeinit apply"},
		"kube-proxy": {func(s *scripted) {
			s.on("kubectl * get daemonset kube-proxy *", `{"status":{"numberUnavailable":1}}`)
		}, "fault addon-down", "describe daemonset"},
		"NetworkPolicy": {func(s *scripted) {
			s.on("kubectl * get networkpolicies *", `{"items":[{"metadata":{"name":"deny"}}]}`)
		}, "fault policy-unenforced", "networkPolicy: true"},
		"engine deleted": {func(s *scripted) { s.Inventory.Cluster.NetworkPolicy = true }, "fault policy-unenforced", "kubeinit apply"},
		"CoreDNS":        {func(s *scripted) { s.on("kubectl * get deployment coredns -o json", `{"spec":{"replicas":2}}`) }, "fault service CoreDNS", "kube-dns"},
		"pod network": {func(s *scripted) {
			s.Hosts["node03"].(*hosttest.Fake).OnLines("* agent prove", preflighttest.Agent(func(_ probe.Request, r *probe.Reply) { r.Echo.Answered = 0 }))
		}, "fault pod-network node node03", "podnet check"},
		"no program":    {func(s *scripted) { s.Programs = nil }, "warning not-checked", "kubeinit apply"},
		"timer":         {func(s *scripted) { s.on("sh -c * kubeinit-status*", "disabled kubeinit-certs.timer\n") }, "fault unit-down kubeinit-certs.timer on ", ": systemctl enable --now kubeinit-certs.timer"},
		"forwarding":    {func(s *scripted) { s.on("sh -c * kubeinit-status*", "network IP forwarding is off\n") }, "fault pod-network", "kubeinit apply"},
		"load balancer": {func(s *scripted) { delete(s.Hosts, "lb") }, "fault host-unreachable lb", "switch lb on"},
		"recent backup": {inject: func(s *scripted) { s.backedUp("backup 90000 /b/x.age\n") }},
		"old backup":    {func(s *scripted) { s.backedUp("backup 100000 /b/x.age\n") }, "fault backup-overdue the last backup of master01 is 28 hours", "systemctl start kubeinit-backup"},
		"no backup":     {func(s *scripted) { s.backedUp("backup 5 /earlier/x.age\n") }, "fault backup-overdue the last backup of master01 in /b is missing", "kubeinit apply"},
		"empty certificate": {func(s *scripted) {
			s.on("sh -c * kubeinit-certificates *", "file /etc/kubernetes/pki/etcd/peer.crt\n\n")
		}, "fault certificate-damaged", "restore the file"},
		"program": {func(s *scripted) { s.on("sh -c * kubeinit-status*", "missing /bin/kubeinit\n") }, "fault unit-down", "kubeinit apply"},
		"CNI plug-in": {func(s *scripted) {
			s.Inventory.Cluster.Source = inventory.SourcePreinstalled
			s.Hosts["node01"].(*hosttest.Fake).OnOutput("sh -s", strings.Replace(preflighttest.CleanFacts(s.Inventory.Host("node01")), "\n", "\nnoplugin\tbridge\n", 1))
		}, "fault package-missing node01 has no bridge", "on node01: "},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := healthy(t)
			tt.inject(s)
			s.on("kubectl * get nodes -o json", `{"items":[`+strings.Join(s.nodes, ",")+`]}`)
			state, err := Read(t.Context(), s.Config)
			got, fix := "", ""
			if len(state.Findings) > 0 {
				f := state.Findings[0]
				got, fix = fmt.Sprint(f.Severity, " ", f.ID, " ", f.Text), f.Fix
			}
			if err != nil || !strings.HasPrefix(got, tt.want) || (got == "") != (tt.want == "") || !strings.Contains(fix, tt.fix) {
				t.Errorf("%s: %+v, %v", name, state.Findings, err)
			}
			if files := fmt.Sprint(s.Hosts["node01"].(*hosttest.Fake).Files()); strings.Contains(files, "status-") {
				t.Errorf("%s: status leaves its program: %s", name, files)
			}
		})
	}
}
