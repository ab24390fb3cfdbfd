package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

const singleMachines = `cluster: {name: lab}
sites:
- {name: fra, mesh: node}
- {name: nyc, mesh: node}
hosts:
- {name: a, site: fra, nodeIP: 10.77.0.1, roles: [control-plane], ssh: {address: 203.0.113.10}}
- {name: b, site: nyc, nodeIP: 10.77.0.2, roles: [worker], ssh: {address: b.example.org}}
- {name: c, site: nyc, nodeIP: 10.77.0.3, roles: [worker], ssh: {address: 192.168.1.9, jump: b}}
`

const (
	testTicket   = "pm1-the-ticket-is-a-secret"
	testRecovery = "0123456789012345678901234567890123456789abc" // as long as a real one
)

// meshFake is a mesh of which the gateways are machines in memory.
type meshFake struct {
	t  *testing.T
	mu sync.Mutex // guards all below
	// members are the gateways with their prefixes, and founder the one that makes tickets.
	members  map[string][]string
	founder  string
	ids      map[string]string // meshes of machines, if not this one
	promised map[string]string // by tickets
	machines map[string]*meshHost
	refuses  string // what the issuer says to who wants a ticket
	silent   bool   // the issuer does not answer those who join
	cut      int    // the call of meshd that breaks off; 0: none
	after    bool   // once it is done
	calls    int

	compatibility string // in the status of every gateway
}

// meshHost is a machine of it.
type meshHost struct {
	*actiontest.Machine
	mesh *meshFake
}

var errCut = errors.New("killed")

func (h *meshHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	for _, word := range append(slices.Clone(c.Args), c.Env...) {
		if strings.Contains(word, testTicket) || strings.Contains(word, testRecovery) {
			h.mesh.t.Errorf("%s: a secret is in the arguments %q", h.Name(), c.Args)
		}
	}
	if strings.HasPrefix(strings.Join(c.Args, " "), "systemctl start -- meshd") && !h.there(meshState+"/certificate") {
		h.mesh.t.Errorf("%s: meshd is started without a state", h.Name())
	}
	var do func([]string, string) (string, string, int)
	args := c.Args
	switch {
	case args[0] == "meshd":
		do, args = h.meshd, args[1:]
	case args[0] == "find": // empty directories, of which there are none
		return host.Output{}, nil
	case args[0] == "sh" && len(args) > 3 && args[3] == "kubeinit-cleanup": // this meshd changes no routes
		return host.Output{}, nil
	case args[0] == "sh" && len(args) > 3 && args[3] == "kubeinit-look":
		do = h.look
	case args[0] == "sh" && len(args) > 3 && args[3] == "kubeinit-found":
		do, args = h.found, args[4:]
	default:
		return h.Machine.Run(ctx, c)
	}
	var stdin []byte
	if c.Stdin != nil {
		stdin, _ = io.ReadAll(c.Stdin)
	}
	h.mesh.mu.Lock()
	h.mesh.calls++
	breaks, after := h.mesh.calls == h.mesh.cut, h.mesh.after
	h.mesh.mu.Unlock()
	if breaks && !after {
		return host.Output{}, errCut
	}
	stdout, stderr, code := do(args, string(stdin))
	if breaks {
		return host.Output{}, errCut
	}
	out := host.Output{Stdout: stdout, Stderr: stderr}
	if c.Output != nil {
		for line := range strings.Lines(stdout + stderr) {
			c.Output(strings.TrimSpace(line))
		}
	}
	if code != 0 {
		e := &host.ExitError{Host: h.Name(), Args: c.Args, Code: code}
		if !c.Secret {
			e.Tail = strings.Split(strings.TrimSpace(stderr), "\n")
		}
		return out, e
	}
	return out, nil
}

func (h *meshHost) there(file string) bool {
	_, err := h.Stat(context.Background(), file)
	return err == nil
}

func (h *meshHost) look([]string, string) (string, string, int) {
	var said []string
	for word, is := range map[string]bool{
		"state": h.there(meshState + "/certificate"), "issuer": h.there(meshState + "/issuer.key"), "begun": h.there(meshFounded),
		"address": h.Starts(addressUnit) > 0,
	} {
		if is {
			said = append(said, word)
		}
	}
	return strings.Join(said, "\n"), "", 0
}

func (h *meshHost) found(args []string, _ string) (string, string, int) {
	h.mesh.mu.Lock()
	defer h.mesh.mu.Unlock()
	h.mesh.founder = h.Name()
	h.mesh.members[h.Name()] = []string{args[len(args)-1]}
	h.Put(meshState+"/issuer.key", "k", 0o600, 0, 0)
	h.Put(meshState+"/certificate", "c", 0o600, 0, 0)
	h.Put(meshFounded, "  mesh ID   "+strings.Repeat("5f", 32)+"\n\nRECOVERY SECRET, shown this once and stored nowhere:\n\n  "+testRecovery+"\n", 0o600, 0, 0)
	return "", "", 0
}

func (h *meshHost) meshd(args []string, stdin string) (string, string, int) {
	h.mesh.mu.Lock()
	defer h.mesh.mu.Unlock()
	m := h.mesh
	switch {
	case args[0] == "join" && m.silent:
		return "", "waiting for the gateway that made the ticket, at 203.0.113.10:17946, for up to 30s\nerror: join: no path\n", 1
	case args[0] == "join":
		if stdin != testTicket+"\n" {
			m.t.Errorf("%s joins with %q", h.Name(), stdin)
		}
		h.Put(meshState+"/certificate", "c", 0o600, 0, 0)
		m.members[h.Name()] = []string{m.promised[h.Name()]}
		return "joined mesh lab as gateway " + h.Name() + "\n", "", 0
	case args[0] == "connect": // only if a join is slow
		return "", "", 0
	case args[0] == "ticket" && m.refuses != "":
		return "", m.refuses, 1
	case args[0] == "grants" && args[1] == "add":
		m.members[args[2]] = append(m.members[args[2]], args[3])
		return "granted\n", "", 0
	case args[0] == "ticket":
		m.promised[args[6]] = args[8]
		return testTicket + "\n", "", 0
	case args[0] == "grants":
		var members []string
		for name, prefixes := range m.members {
			members = append(members, fmt.Sprintf(`{"gateway": %q, "site": %q, "prefixes": ["%s"]}`, name, name, strings.Join(prefixes, `", "`)))
		}
		return `{"members": [` + strings.Join(members, ",") + `]}`, "", 0
	case args[0] == "remove":
		delete(m.members, args[2])
		return "", "", 0
	case args[0] == "status" && h.Starts("meshd.service") == 0:
		return "", "error: meshd is not running here\n", 1
	case args[0] == "status":
		return m.status(h.Name()), "", 0
	}
	m.t.Errorf("%s: meshd %q", h.Name(), args)
	return "", "", 2
}

// status is what a gateway says, which reaches all others.
func (m *meshFake) status(name string) string {
	var peers, routes []string
	for other, prefixes := range m.members {
		if other != name {
			state := "up"
			if h := m.machines[other]; h != nil && !h.there(meshState+"/certificate") {
				state = "left"
			}
			peers = append(peers, fmt.Sprintf(`{"gateway": %q, "site": %q, "state": %q}`, other, other, state))
		}
		for _, p := range prefixes {
			routes = append(routes, fmt.Sprintf(`{"gateway": %q, "prefix": %q}`, other, p))
		}
	}
	id := strings.Repeat("5f", 32)
	if m.ids[name] != "" {
		id = m.ids[name]
	}
	return fmt.Sprintf(`{"mesh": {"name": "lab", "id": %q}, "self": {"gateway": %q, "site": %q, "issuer": %v, `+
		`"compatibility": %q, "notAfter": "2031-02-03T04:05:06Z", "granted": ["%s"]}, "peers": [%s], "routes": [%s]}`,
		id, name, name, name == m.founder, m.compatibility, strings.Join(m.members[name], `", "`), strings.Join(peers,
			", "), strings.Join(routes, ", "))
}

// cloud is an inventory of single machines, and what an operator has.
type cloud struct {
	*meshFake
	inv      *inventory.Inventory
	hosts    map[string]host.Host
	recovery map[string]string
	log      []string
}

func newCloud(t *testing.T) *cloud {
	t.Helper()
	inv, err := inventory.Parse("f", []byte(singleMachines))
	if err != nil {
		t.Fatal(err)
	}
	c := &cloud{
		meshFake: &meshFake{t: t, members: map[string][]string{}, promised: map[string]string{}, machines: map[string]*meshHost{}, ids: map[string]string{}},
		inv:      inv, hosts: map[string]host.Host{}, recovery: map[string]string{},
	}
	for _, h := range inv.Hosts {
		c.machines[h.Name] = &meshHost{actiontest.New(h.Name), c.meshFake}
		c.hosts[h.Name] = c.machines[h.Name]
	}
	return c
}

func (c *cloud) machine(name string) *meshHost { return c.hosts[name].(*meshHost) }

// join does what apply does before anything is measured.
func (c *cloud) join() (phase.Plan, phase.Result, error) {
	m, err := Find(c.t.Context(), c.inv, c.hosts)
	if err != nil {
		return phase.Plan{}, phase.Result{}, err
	}
	program := action.Content{SHA256: "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad", Size: 3, Open: func() (io.ReadCloser, error) {
		return io.NopCloser(strings.NewReader("abc")), nil
	}}
	m.Program = func(string) action.Content { return program }
	m.Recovery = func(mesh, secret string) error {
		c.recovery[mesh] = secret
		return nil
	}
	steps := Join(c.inv, c.hosts, m)
	e := &phase.Executor{Hosts: c.hosts, Events: func(e phase.Event) { c.log = append(c.log, fmt.Sprint(e)) }}
	p, err := e.Plan(c.t.Context(), steps)
	if err != nil {
		return p, phase.Result{}, err
	}
	r, err := e.Apply(c.t.Context(), steps)
	return p, r, err
}

func (c *cloud) mustJoin() (phase.Plan, phase.Result) {
	c.t.Helper()
	p, r, err := c.join()
	if err != nil {
		c.t.Fatal(err)
	}
	return p, r
}

func TestControlPlaneFoundsTheMesh(t *testing.T) {
	c := newCloud(t)
	c.inv.Host("a").Roles = []inventory.Role{inventory.Worker}
	c.inv.Host("b").Roles = []inventory.Role{inventory.ControlPlane}
	if m, err := Find(t.Context(), c.inv, c.hosts); err != nil || !m.Founds || m.Issuer != "b" {
		t.Errorf("got %+v, %v; want b as the founder", m, err)
	}
}

func TestSingleMachinesFoundAMeshAndJoinIt(t *testing.T) {
	c := newCloud(t)
	before := map[string]string{}
	for name := range c.hosts {
		before[name] = c.machine(name).Snapshot()
	}
	p, r := c.mustJoin()
	planned := map[string][]phase.Change{}
	for _, s := range p.Steps {
		if len(s.Changes) > 0 {
			planned[s.ID] = s.Changes
		}
	}
	if diff := cmp.Diff(planned, r.Changes()); diff != "" {
		t.Errorf("changes, planned (-) and made (+):\n%s", diff)
	}
	want := map[string][]string{"a": {"10.77.0.1/32"}, "b": {"10.77.0.2/32"}, "c": {"10.77.0.3/32"}}
	if diff := cmp.Diff(want, c.members); diff != "" {
		t.Errorf("members (-want +got):\n%s", diff)
	}
	if diff := cmp.Diff(map[string]string{"lab-5f5f5f5f5f5f5f5f": testRecovery}, c.recovery); diff != "" {
		t.Errorf("recovery secrets (-want +got):\n%s", diff)
	}
	if p, _ := c.mustJoin(); p.Changes() != 0 {
		t.Errorf("another time: %v", p)
	}
	if err := Await(t.Context(), c.inv, c.hosts); err != nil {
		t.Error(err)
	}
	for name := range c.hosts { // nothing that passed through is kept
		for _, secret := range []string{testTicket, testRecovery} {
			if strings.Contains(c.machine(name).Snapshot()+strings.Join(c.log, "\n"), secret) {
				t.Errorf("%s, or the log, has the secret %s", name, secret)
			}
		}
	}
	if _, err := (&phase.Executor{Hosts: c.hosts}).Undo(t.Context(), nil, []string{"a", "b", "c"}); err != nil {
		t.Fatal(err)
	}
	for name, was := range before {
		if diff := cmp.Diff(was, c.machine(name).Snapshot("/var/lib/kubeinit")); diff != "" {
			t.Errorf("%s after reset: -before +after:\n%s", name, diff)
		}
	}
}

func TestJoiningThatIsKilledAnywhereEndsTheSame(t *testing.T) {
	whole := newCloud(t)
	whole.mustJoin()
	all := whole.calls
	for _, after := range []bool{false, true} {
		for cut := 1; cut <= all; cut++ {
			c := newCloud(t)
			c.cut, c.after = cut, after
			_, _, _ = c.join() // as far as it gets
			for c.cut = 0; ; {
				if _, _, err := c.join(); err == nil {
					break
				} else if c.calls > 20*all {
					t.Fatalf("cut at call %d, after it %v: %v", cut, after, err)
				}
			}
			if len(c.members) != 3 || c.recovery["lab-5f5f5f5f5f5f5f5f"] != testRecovery {
				t.Errorf("cut at call %d, after it %v: members %v, recovery %v", cut, after, c.members, c.recovery)
			}
		}
	}
}

func TestWhatKeepsAHostFromJoiningIsNamed(t *testing.T) {
	for _, tt := range []struct {
		name       string
		change     func(*cloud)
		text, hint string
	}{
		{
			"member of another mesh", func(c *cloud) { c.ids["b"] = strings.Repeat("77", 32) },
			"b is a member of another mesh already: lab (7777777777), and a is in lab (5f5f5f5f5f)",
			"on b, if that mesh is no longer needed: systemctl disable --now meshd; meshd cleanup; mv /var/lib/meshd /var/lib/meshd.old",
		}, {
			"address that is taken", func(c *cloud) {
				c.refuses = "error: prefix 10.77.0.9/32 overlaps 10.77.0.0/24, which site office holds\nhint: renumber the LAN\n"
				c.inv.Hosts = append(c.inv.Hosts, newMember(c))
			},
			"a issues no ticket for d: prefix 10.77.0.9/32 overlaps 10.77.0.0/24, which site office holds",
			"another nodeIP for d in the inventory; an address stays with the member that had it first",
		}, {
			"issuer that refuses", func(c *cloud) {
				c.refuses = "error: this gateway holds no issuing key\n"
				c.inv.Hosts = append(c.inv.Hosts, newMember(c))
			},
			"a issues no ticket for d: this gateway holds no issuing key", "on a: meshd status",
		}, {
			"port that is closed", func(c *cloud) {
				c.silent = true
				c.inv.Hosts = append(c.inv.Hosts, newMember(c))
			},
			"d and its issuer a do not reach each other on UDP port 17946",
			"allow inbound UDP port 17946 on one of them, also in its provider's firewall",
		}, {
			"name that is taken", func(c *cloud) {
				c.members["d"] = []string{"192.168.9.0/24"}
				c.inv.Hosts = append(c.inv.Hosts, newMember(c))
			},
			"the mesh has a member or a site d already, and it is another machine than the host d", "rename the host in the inventory",
		}, {
			"no issuer", func(c *cloud) {
				c.founder = ""
				if err := c.machine("a").Remove(c.t.Context(), meshState+"/issuer.key"); err != nil {
					c.t.Fatal(err)
				}
				c.inv.Hosts = append(c.inv.Hosts, newMember(c))
			},
			"the host that founded the mesh is gone, and there is no other issuer", "on a, b, c: systemctl stop meshd; mv /var/lib/meshd /var/lib/meshd.old   # then kubeinit apply founds a new mesh",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newCloud(t)
			c.mustJoin()
			tt.change(c)
			var d string
			if c.hosts["d"] != nil {
				d = c.machine("d").Snapshot()
			}
			_, _, err := c.join()
			if err == nil || !strings.Contains(err.Error(), tt.text) {
				t.Fatalf("got %v, want %s", err, tt.text)
			}
			var b strings.Builder
			cli.Print(&b, err)
			if !strings.Contains(b.String(), "hint: "+tt.hint) {
				t.Errorf("no hint %q in\n%s", tt.hint, b.String())
			}
			if d == "" {
				return
			}
			if diff := cmp.Diff(d, c.machine("d").Snapshot("/var/lib/kubeinit")); diff != "" {
				t.Errorf("d is not restored: -before +after:\n%s", diff)
			}
		})
	}
}

// TestMeshIsFoundedAgainWithoutItsIssuer: what is printed about it is typed.
func TestMeshIsFoundedAgainWithoutItsIssuer(t *testing.T) {
	c := newCloud(t)
	c.mustJoin()
	state := Inspect(t.Context(), c.inv, c.hosts)
	if p := state.Problems(state.Expiry().Add(-2 * expiryNotice)); len(p) != 0 {
		t.Errorf("with one control plane: %v", p)
	}
	if p := state.Problems(state.Expiry().Add(-time.Hour)); len(p) != 3 || !p[2].Error {
		t.Errorf("before the expiry: %v", p)
	}
	if losses := state.Losses([]string{"a"}); !strings.Contains(fmt.Sprint(losses), "no other issuer") {
		t.Errorf("losses: %q", losses)
	}
	left := *c.inv
	left.Hosts = left.Hosts[1:]
	delete(c.hosts, "a")
	lost := Inspect(t.Context(), &left, c.hosts).IssuerProblems()
	for _, want := range []string{"start to expire on 2031-02-03, and no issuer renews them", "on b, c: systemctl stop meshd; mv /var/lib/meshd /var/lib/meshd.old "} {
		if !strings.Contains(fmt.Sprint(lost), want) || !lost[0].Error {
			t.Errorf("no error with %q in %v", want, lost)
		}
	}
	for _, name := range []string{"b", "c"} {
		for _, args := range [][]string{{"systemctl", "stop", "meshd.service"}, {"rm", "-rf", "--", meshState}} { // mv of the test moves no directories
			if _, err := c.machine(name).Machine.Run(t.Context(), host.Command{Args: args}); err != nil {
				t.Fatal(err)
			}
		}
	}
	c.inv, c.founder, c.members = &left, "", map[string][]string{}
	c.mustJoin()
	if c.founder != "b" || len(c.members) != 2 {
		t.Errorf("founded by %q with %v", c.founder, c.members)
	}
}

func newMember(c *cloud) inventory.Host {
	const name = "d"
	c.hosts[name] = &meshHost{actiontest.New(name), c.meshFake}
	return inventory.Host{
		Name: name, Site: "nyc", NodeIP: netip.MustParseAddr("10.77.0.9"), Roles: []inventory.Role{inventory.Worker}, SSH: inventory.SSH{Address: "198.51.100.4"},
	}
}

// The script runs in a real shell. Other users must not be able to read the output of meshd, and a mesh whose
// output was lost must be created again.
func TestFoundingCompletesOrStartsAgain(t *testing.T) {
	dir := t.TempDir()
	said, state := filepath.Join(dir, "said"), filepath.Join(dir, "state")
	meshd := `#!/bin/sh
[ ! -e "$STATE/certificate" ] || { echo "state holds a gateway already" >&2; exit 1; }
mkdir -p "$STATE"; echo "$*" >> "$STATE/certificate"
[ -e "$STATE.dies" ] && { rm "$STATE.dies"; exit 9; }
printf 'RECOVERY SECRET, shown this once\n\n'
`
	if err := os.WriteFile(filepath.Join(dir, "meshd"), []byte(meshd), 0o755); err != nil {
		t.Fatal(err)
	}
	run := func() error {
		c := exec.CommandContext(t.Context(), "sh", "-c", foundScript, "kubeinit-found", said, state, "--mesh", "a b")
		c.Env = []string{"PATH=" + dir + ":" + os.Getenv("PATH"), "STATE=" + state}
		out, err := c.CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
	if err := os.WriteFile(state+".dies", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := run(); err == nil {
		t.Error("meshd died, and the script succeeded")
	}
	for range 2 { // the second time all is there
		if err := run(); err != nil {
			t.Fatal(err)
		}
		info, err := os.Stat(said)
		text, readErr := os.ReadFile(filepath.Join(state, "certificate"))
		if err != nil || info.Mode() != 0o600 || readErr != nil || string(text) != "init --mesh a b\n" {
			t.Errorf("mode %v, %v, certificate %q, %v", info.Mode(), err, text, readErr)
		}
	}
}
