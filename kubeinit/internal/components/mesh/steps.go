package mesh

import (
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/internal/system/meshunit"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Config is what the steps need for hosts that are members of the mesh themselves
// (inventory.MeshNode). Find fills in most of it.
type Config struct {
	// Issuer is the host that issues tickets, or that will found the mesh.
	Issuer string
	// Ticket is the ticket from the invitation of a lent node. Issuer is empty then.
	Ticket string
	// Founds says that Issuer must found the mesh.
	Founds bool
	// RootKeyHost is the host with the root CA key. If SecondIssuer is not empty, RootKeyHost makes that host an issuer.
	RootKeyHost, SecondIssuer string
	// Outside are the members that are not in the mesh yet, in the order of the inventory. The preflight checks cannot
	// measure the paths to and from these hosts.
	Outside []string
	// Program returns meshd for a host's CPU architecture.
	Program func(host string) action.Content
	// Recovery stores the recovery secret of a new mesh, the only means to replace lost CA keys.
	// The secret must be stored durably when the function returns.
	Recovery func(mesh, secret string) error

	states     []*hostState // set by Find
	enrolments *enrolments  // set by Find
	lent       bool         // the host joins with Ticket, or has joined with a ticket
}

// Paths and units on member hosts.
const (
	meshState  = "/var/lib/meshd"
	meshConfig = "/etc/meshd/meshd.yaml"
	// addressUnit gives a host its address in the mesh.
	addressUnit = "kubeinit-address.service"
	unitDir     = "/etc/systemd/system/"
)

// meshPort is meshd's default port (overlay.DefaultPort).
const meshPort = 17946

// Join returns the steps that make hosts members of the mesh. They run first, because nothing
// can be measured between hosts that cannot reach each other. A host that fails is rolled
// back, except the issuer: other hosts may have joined by then.
func Join(inv *inventory.Inventory, hosts map[string]host.Host, m *Config) phase.List {
	b := &builder{inv: inv, hosts: hosts}
	b.addMembers(m)
	for i := range b.steps {
		b.steps[i].UndoOnFailure = true
		b.steps[i].Stays = b.steps[i].Host == m.Issuer // a later failure does not roll back a finished step of the issuer
	}
	return b.steps
}

// Steps returns the mesh phase of an installation: gateways have meshd, and hosts of sites
// without a gateway are members. m is nil if there are no such hosts.
func Steps(inv *inventory.Inventory, hosts map[string]host.Host, m *Config) phase.List {
	b := &builder{inv: inv, hosts: hosts}
	b.addGatewayChecks()
	b.addMembers(m)
	if m != nil && m.SecondIssuer != "" { // not in Join, which ends before the hosts reach each other
		meshdStep := func(name string) string { return fmt.Sprintf("%s/%s/meshd", phase.Mesh, name) }
		b.steps.Add(phase.Mesh, m.SecondIssuer, "issuer", &appointment{founder: hosts[m.RootKeyHost]},
			meshdStep(m.RootKeyHost), meshdStep(m.SecondIssuer))
	}
	return b.steps
}

// builder collects steps.
type builder struct {
	inv   *inventory.Inventory
	hosts map[string]host.Host
	steps phase.List
}

// addMembers adds the steps that make the hosts of sites without a gateway members of the mesh.
func (b *builder) addMembers(m *Config) {
	if m == nil {
		return
	}
	for _, h := range b.inv.Members() {
		b.addMember(m, h)
	}
}

// addMember adds the steps for one member. They install meshd, give the host its address, found or join the mesh,
// write meshd.yaml, start meshd, and grant the host its address.
func (b *builder) addMember(m *Config, h *inventory.Host) {
	add := func(name string, a phase.Action, needs ...string) string {
		return b.steps.Add(phase.Mesh, h.Name, name, a, needs...)
	}
	program := m.Program(h.Name)
	add("program", programUpload{action.Upload{Path: meshunit.Program, SHA256: program.SHA256, Size: program.Size, Open: program.Open}})
	address := action.File{Path: unitDir + addressUnit, Content: addressUnitText(h.NodeIP), Unit: addressUnit}
	add("address.service", address)
	add("address", action.Unit{Name: addressUnit, Files: []action.File{address}, Enabled: action.Yes, Active: action.Yes})
	unit := action.File{Path: unitDir + meshunit.Name, Content: []byte(meshunit.Text(meshunit.Program)), Unit: meshunit.Name}
	add("meshd.service", unit)
	killSwitch := action.File{
		Path: unitDir + meshunit.KillSwitchName, Content: []byte(meshunit.KillSwitchText(meshunit.Program)), Unit: meshunit.KillSwitchName,
	}
	add("killswitch.service", killSwitch)
	var issuerSteps []string // if the issuer is another member, its meshd must run before this host joins
	if issuer := b.inv.Host(m.Issuer); h.Name != m.Issuer && isMember(b.inv, issuer) {
		issuerSteps = []string{fmt.Sprintf("%s/%s/meshd", phase.Mesh, issuer.Name)}
	}
	last := add("membership", &membership{config: m, host: h, meshName: b.inv.Cluster.Name, issuer: b.hosts[m.Issuer]}, issuerSteps...)
	if !m.lent { // the owner of a lent node configures its addresses
		last = add("meshd.yaml", newAddressConfig(b.inv, h, m.states), last) // after the join, which would try the seeds too
	}
	// meshd.service pulls this unit in. The step exists so that a rollback stops the unit.
	last = add("killswitch", action.Unit{
		Name: meshunit.KillSwitchName, Files: []action.File{killSwitch}, Target: "network-pre.target", Active: action.Yes,
	}, last)
	last = add("meshd", action.Unit{
		Name: meshunit.Name, Files: []action.File{unit}, Version: program.SHA256, Enabled: action.Yes, Active: action.Yes,
	}, last)
	add("grant", &memberGrant{grant{block: hostPrefix(h.NodeIP), gateways: issuerCandidates(b.inv, b.hosts)}}, last)
}

// isMember reports whether a host is in a site without a gateway, and so runs meshd itself. h may be nil.
func isMember(inv *inventory.Inventory, h *inventory.Host) bool {
	return h != nil && inv.Site(h.Site) != nil && inv.Site(h.Site).Mesh == inventory.MeshNode
}

func hostPrefix(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// addressUnitText returns a systemd unit that puts the host's mesh address on the loopback interface. meshd's
// own interface disappears when meshd exits, which would break connections.
func addressUnitText(a netip.Addr) []byte {
	return fmt.Appendf(nil, `# written by kubeinit; changes are overwritten
[Unit]
Description=Address of this host in the mesh
Before=%s kubelet.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'exec ip address replace %[2]s dev lo'
ExecStop=/bin/sh -c 'exec ip address delete %[2]s dev lo'

[Install]
WantedBy=multi-user.target
`, meshunit.Name, hostPrefix(a))
}

// addGatewayChecks adds the steps that check that meshd is installed on the gateways.
func (b *builder) addGatewayChecks() {
	for _, s := range b.inv.Sites {
		if s.Mesh != inventory.MeshMeshd {
			continue
		}
		for _, name := range s.Gateways {
			b.steps.Add(phase.Mesh, name, "meshd", action.Preinstalled(action.Program{Args: []string{"meshd", "--version"}, Want: "meshd"}))
		}
	}
}
