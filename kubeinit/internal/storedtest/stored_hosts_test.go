package storedtest

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// load returns a host in the state that actiontest.Machine.Snapshot has described.
func load(t *testing.T, name string, ca, snapshot []byte) *machine {
	t.Helper()
	m := emptyMachine(name, ca)
	run := func(stdin string, args ...string) {
		must(m.Machine.Run(t.Context(), host.Command{Args: args, Stdin: strings.NewReader(stdin)}))(t)
	}
	for line := range strings.Lines(string(snapshot)) {
		kind, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		var subject, link, text string
		switch kind {
		case "sysctl":
			key, value, _ := strings.Cut(rest, "=")
			m.SetSysctl(key, value)
		case "unit":
			var enabled, active bool
			must(fmt.Sscanf(rest, "%s enabled=%t active=%t %q", &subject, &enabled, &active, &text))(t)
			m.SetUnit(subject, text, enabled, active)
		case "package":
			var held bool
			must(fmt.Sscanf(strings.Replace(rest, "=", " ", 1), "%s %s held=%t", &subject, &text, &held))(t)
			m.Install(subject, text)
			if held {
				run("", "apt-mark", "hold", subject)
			}
		case "image":
			run(rest, "ctr", "images", "import", "-")
			run("", "ctr", "images", "label", rest)
		default: // kind is the mode of a file
			var uid, gid int
			must(fmt.Sscanf(rest, "%d:%d %s %q %q", &uid, &gid, &subject, &link, &text))(t)
			m.Put(subject, text, parseMode(kind), uid, gid)
		}
	}
	if diff := cmp.Diff(string(snapshot), m.Snapshot()); diff != "" {
		t.Fatalf("%s was not loaded whole: -stored +loaded\n%s", name, diff)
	}
	return m
}

// parseMode reads the mode of a file or directory, such as drwxr-xr-x.
func parseMode(text string) (mode fs.FileMode) {
	for i, letter := range text[1:] {
		if letter != '-' {
			mode |= 0o400 >> i
		}
	}
	if text[0] == 'd' {
		mode |= fs.ModeDir
	}
	return mode
}

// cluster is a cluster as a release has left it.
type cluster struct {
	dir, name string
	inv       *inventory.Inventory
	machines  map[string]*machine
	hosts     map[string]host.Host
}

func forClusters(t *testing.T, test func(*testing.T, cluster)) {
	t.Helper()
	forReleases(t, "0.1.0", func(t *testing.T, _, dir string) {
		for _, name := range clusters {
			t.Run(name, func(t *testing.T) {
				c := cluster{dir, name, parse(t, "testdata", name+".yaml"), map[string]*machine{}, map[string]host.Host{}}
				for _, h := range c.inv.Hosts {
					m := load(t, h.Name, read(t, dir, "ca.crt"), read(t, dir, name, h.Name+".after"))
					c.machines[h.Name], c.hosts[h.Name] = m, m
				}
				test(t, c)
			})
		}
	})
}

// Commands are left out here, because the journal converts some. TestStoredClustersAreReset runs them.
func TestStoredJournalsOpen(t *testing.T) {
	forClusters(t, func(t *testing.T, c cluster) {
		for name, m := range c.machines {
			var opened []journal.Entry
			for _, tx := range must(journal.Open(t.Context(), m))(t).Transactions() {
				intent := journal.Entry{Seq: tx.Seq, Kind: journal.Intended, Step: tx.Step, Action: tx.Action, Changes: tx.Changes}
				opened = append(opened, intent)
				for _, b := range tx.Before {
					opened = append(opened, journal.Entry{Seq: tx.Seq, Kind: journal.Kept, Before: &b})
				}
				opened = append(opened, journal.Entry{Seq: tx.Seq, Kind: tx.State})
			}
			var stored []map[string]any
			for line := range strings.Lines(string(must(m.ReadFile(t.Context(), journal.File))(t))) {
				var entry map[string]any
				check(t, json.Unmarshal([]byte(line), &entry))
				delete(entry, "time")
				if before, ok := entry["before"].(map[string]any); ok {
					delete(before, "commands")
				}
				stored = append(stored, entry)
			}
			t.Run(name, func(t *testing.T) { wantWhole(t, must(json.Marshal(stored))(t), opened) })
		}
	})
}

func TestStoredClustersAreReset(t *testing.T) {
	forClusters(t, reset)
}

func TestStoredClustersAreAppliedAgainAndReset(t *testing.T) {
	forClusters(t, func(t *testing.T, c cluster) {
		if conflicts := must(ownership.Inspect(t.Context(), c.inv, c.hosts))(t).Conflicts(); len(conflicts) > 0 {
			t.Fatal(conflicts[0].Text)
		}
		stored := must(c.hosts["plane"].ReadFile(t.Context(), kube.DecisionsFile))(t)
		earlier := must(plan.DecodeDecisions(stored))(t)
		wantWhole(t, stored, earlier)
		d := decide(c.inv, earlier)
		kept := d
		kept.InventoryHash = earlier.InventoryHash // the hash changes with each new key of the inventory
		wantWhole(t, stored, kept)

		e := &phase.Executor{Hosts: c.hosts, Parallel: 1}
		must(e.Apply(t.Context(), installation(t, c.dir, c.inv, d, c.hosts)))(t)
		want := journal.Owner{Cluster: "planet", CA: ownership.Hashes(read(t, c.dir, "ca.crt"))[0]}
		for _, h := range c.inv.Nodes() {
			m := c.machines[h.Name]
			if got := must(ownership.Read(t.Context(), m))(t).Owner; got != want {
				t.Errorf("%s belongs to %+v, want %+v", h.Name, got, want)
			}
			if m.hasRun("kubeadm init") || m.hasRun("kubeadm join") || m.hasRun("kubeadm reset") {
				t.Errorf("%s was installed again", h.Name)
			}
		}
		reset(t, c)
	})
}

// reset rolls back all hosts, which must then be as they were before the release changed them.
func reset(t *testing.T, c cluster) {
	e := &phase.Executor{Hosts: c.hosts, Parallel: 1, Warn: func(text string) { t.Error(text) }}
	for _, h := range slices.Backward(c.inv.Hosts) {
		m := c.machines[h.Name]
		must(e.Undo(t.Context(), steps.ResetSteps(c.inv, nil), []string{h.Name}))(t)
		check(t, must(journal.Open(t.Context(), m))(t).End(t.Context(), false))
		// kubeadm's configuration files pass through /run/kubeinit, which lasts until the next boot.
		if diff := cmp.Diff(string(read(t, c.dir, c.name, h.Name+".before")), m.Snapshot("/run/kubeinit")); diff != "" {
			t.Errorf("%s: -before the installation +after the reset\n%s", h.Name, diff)
		}
		if h.Is(inventory.Gateway) && !m.hasRun("meshd routeset delete kubeinit-planet") {
			t.Errorf("%s keeps its route set", h.Name)
		}
		// On a worker, /var/lib/etcd belongs to another program.
		emptiesEtcd := m.hasRun("rm -rf", "/var/lib/etcd/*") || m.hasRun("kubeadm reset --force --cleanup-tmp-dir")
		if emptiesEtcd != h.Is(inventory.ControlPlane) {
			t.Errorf("%s: etcd's directory is emptied: %t", h.Name, emptiesEtcd)
		}
	}
}

// hasRun reports whether one line of a command or script had all the texts.
func (m *machine) hasRun(texts ...string) bool {
	for _, args := range m.ran {
		for line := range strings.Lines(strings.Join(args, " ")) {
			if !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(line, text) }) {
				return true
			}
		}
	}
	return false
}
