package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/lent"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/ui"
)

// wipe is a mark that calls itself destructive.
type wipe struct{ mark }

func (w wipe) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	changes, err := w.mark.Observe(ctx, h)
	for i := range changes {
		changes[i].Destroys = "the thesis"
	}
	return changes, err
}

// installed gives a host the journal and the files of a control plane whose backup fails.
func (s *site) installed(name string) {
	s.write(journal.File, `{"seq":1,"kind":"intent","step":"init/`+name+`/kubeadm","action":"kubeadm init"}
{"seq":1,"kind":"before","before":{"type":"command","name":"kubeadm init","commands":[["sh","-c","rm -rf /var/lib/etcd/*"]]}}
{"seq":1,"kind":"done"}
`, name)
	s.write(ownership.EtcdMember+"/wal", "x", name)
	s.write(kube.AdminConf, "x", name)
}

func (s *site) session(c Consent) (*session, *bytes.Buffer) {
	s.t.Helper()
	out := &bytes.Buffer{}
	x := &session{inv: s.inv, hosts: s.hosts, console: s.console(out), view: ui.New(out, ui.Options{}), watch: newStopwatch(), consent: c}
	x.warn = x.view.Warn
	s.t.Cleanup(x.view.Close)
	if err := x.checkOwnership(s.t.Context()); err != nil {
		s.t.Fatal(err)
	}
	return x, out
}

func TestDestructiveStepNeedsConsentAndABackup(t *testing.T) {
	for _, tt := range []struct {
		name, host string
		phase      phase.Name
		consent    Consent
		refusal    string
	}{
		{"--yes alone", "n1", phase.Join, Consent{}, "--yes does not cover"},
		{"another host is allowed", "n1", phase.Join, Consent{Reset: []string{"m2"}}, "--yes does not cover"},
		{"allowed", "n1", phase.Join, Consent{Reset: []string{"n1"}}, ""},
		{"allowed, but the backup fails", "m1", phase.Init, Consent{Reset: []string{"m1"}}, "back up"},
		{"implied, but the backup fails", "m1", phase.Restore, Consent{}, "back up"},
		{"implied, with --no-backup", "m1", phase.Restore, Consent{NoBackup: true}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			on := newSite(t, "1.36")
			on.installed("m1")
			on.fakes[tt.host].OnOutput("*", "") // of the journal
			s, out := on.session(tt.consent)
			steps := []phase.Step{{ID: string(tt.phase) + "/" + tt.host + "/wipe", Phase: tt.phase, Host: tt.host, Action: wipe{}}}
			_, _, err := s.planAndApply(t.Context(), &phase.Executor{Hosts: s.hosts}, steps, func(p phase.Plan) error {
				return (&Options{Yes: true}).confirmPlan(s, p, "")
			})
			_, made := on.fakes[tt.host].Files()["/mark"]
			if made != (tt.refusal == "") || made != (err == nil) || err != nil && !strings.Contains(err.Error(), tt.refusal) {
				t.Errorf("made %t, %v; want %q", made, err, tt.refusal)
			}
			if want := "DESTRUCTIVE on " + tt.host + ": mark\n    will be lost: the thesis\n"; !strings.Contains(out.String(), want) {
				t.Errorf("no %q in\n%s", want, out)
			}
		})
	}
}

func TestResetProtectsTheLastEtcdData(t *testing.T) {
	for _, tt := range []struct {
		name, host string
		yes        bool
		refusal    string
	}{
		{"the other control planes have not joined", "m1", false, "destroys the whole cluster"},
		{"the inventory calls it a worker", "n1", false, "destroys the whole cluster"},
		{"confirmed, but the backup fails", "m1", true, "back up"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			on := newSite(t, "1.36")
			on.installed(tt.host)
			s, out := on.session(Consent{})
			err := (&Reset{Options: Options{Yes: tt.yes}}).reset(t.Context(), s, []string{tt.host}, true)
			if err == nil || !strings.Contains(err.Error(), tt.refusal) || !strings.Contains(out.String(), "DESTRUCTIVE on "+tt.host) {
				t.Errorf("%v, want %q; it prints\n%s", err, tt.refusal, out)
			}
		})
	}
}

func TestDryRunOfAResetOnlyShowsTheLosses(t *testing.T) {
	on := newSite(t, "1.36")
	on.installed("m1")
	s, out := on.session(Consent{})
	if err := (&Reset{DryRun: true, Options: Options{Yes: true}}).reset(t.Context(), s, nil, true); err != nil {
		t.Fatal(err) // the backup before a real reset fails here
	}
	if !strings.Contains(out.String(), "DESTRUCTIVE on m1") {
		t.Errorf("it prints\n%s", out)
	}
	if _, err := on.fakes["m1"].ReadFile(t.Context(), journal.File); err != nil {
		t.Errorf("the journal: %v", err)
	}
}

func TestResetRefusesAGatewayThatIsANodeElsewhere(t *testing.T) {
	on := newSite(t, "1.36")
	on.installed("n1")
	on.inv.Host("n1").Roles[0] = "gateway"
	s, _ := on.session(Consent{})
	if err := (&Reset{Options: Options{Yes: true}}).reset(t.Context(), s, nil, true); err == nil || !strings.Contains(err.Error(), "only as a gateway") {
		t.Errorf("reset: %v", err)
	}
}

func TestResetLeavesTheRoutesOfAnotherClusterOnAGateway(t *testing.T) {
	on := newSite(t, "1.36")
	on.inv.Host("n1").Roles[0] = "gateway"
	var entries string
	for i, cluster := range []string{"planet", "other"} {
		entries += fmt.Sprintf(`{"seq":%[1]d,"kind":"intent","step":"pod-network/n1/routeset","action":"route set kubeinit-%[2]s of meshd"}
{"seq":%[1]d,"kind":"before","before":{"type":"command","name":"route set","commands":[["meshd","routeset","delete","kubeinit-%[2]s"]]}}
{"seq":%[1]d,"kind":"done"}
`, i+1, cluster)
	}
	on.write(journal.File, entries, "n1")
	var ran []string
	on.hosts["n1"] = journalWriter{on.fakes["n1"], &ran}
	on.fakes["n1"].OnOutput("*", "")
	s, _ := on.session(Consent{})
	if err := (&Reset{Options: Options{Yes: true}}).reset(t.Context(), s, []string{"n1"}, false); err != nil {
		t.Fatal(err)
	}
	if all := strings.Join(ran, "\n"); !strings.Contains(all, "delete kubeinit-planet") || strings.Contains(all, "kubeinit-other") || strings.Contains(all, "rm -rf") {
		t.Errorf("reset ran:\n%s", all)
	}
}

// journalWriter is a fake host that records its commands, and runs the one that appends to the journal.
type journalWriter struct {
	host.Host
	ran *[]string
}

func (h journalWriter) Run(ctx context.Context, c host.Command) (host.Output, error) {
	*h.ran = append(*h.ran, strings.Join(c.Args, " "))
	if !slices.Contains(c.Args, "kubeinit-journal") {
		return h.Host.Run(ctx, c)
	}
	old, errOld := h.ReadFile(ctx, journal.File)
	more, errMore := io.ReadAll(c.Stdin)
	return host.Output{}, errors.Join(errOld, errMore, h.WriteFile(ctx, journal.File, append(old, more...), 0o600))
}

func TestCommandsThatTolerateDeadHostsCheckOwnership(t *testing.T) {
	on := newSite(t, "1.36")
	on.installed("m1")
	on.write(kube.AdminConf, "x", "m2") // without a journal
	s := &session{inv: on.inv, hosts: on.hosts, warn: func(string) {}}
	conflicts := s.conflicts(t.Context(), s.inv)
	if err := conflictsError(conflicts); err == nil || !strings.Contains(err.Error(), "m2 has files of another cluster") {
		t.Errorf("a command that changes hosts: %v", err)
	}
	if s.skipForeignPlanes(t.Context()); s.inv.Host("m2") != nil || s.inv.Host("m1") == nil {
		t.Errorf("a read-only command uses %v", s.inv.Hosts)
	}
	s.inv = withoutHosts(on.inv, []string{"m1", "m3"})
	if s.skipForeignPlanes(t.Context()); s.inv.Host("m2") == nil {
		t.Error("the only control plane cannot be backed up without its journal")
	}
}

func TestGuardProvesOwnershipAfterTheAnswer(t *testing.T) {
	on := newSite(t, "1.36")
	on.installed("m1")
	s, _ := on.session(Consent{})
	if err := s.confirmDestructive(t.Context(), phase.Plan{}, func() error { return nil }); err != nil {
		t.Errorf("our own hosts: %v", err)
	}
	err := s.confirmDestructive(t.Context(), phase.Plan{}, func() error {
		on.write(kube.AdminConf, "x", "m2") // another cluster is installed while the question waits
		return nil
	})
	if err == nil || !strings.Contains(err.Error(), "m2 has files of another cluster") {
		t.Errorf("a host that changed meanwhile: %v", err)
	}
	s.console.Command = "kubeinit shred"
	agree := func() error { return nil }
	if err := s.confirmDestructive(t.Context(), phase.Plan{}, agree); err == nil || !strings.Contains(err.Error(), "not listed") {
		t.Errorf("a command that is not listed: %v", err)
	}
}

func TestStaleEtcdDataIsNoSecondCopy(t *testing.T) {
	on := newSite(t, "1.36")
	on.installed("m1")
	on.installed("m2")
	on.fakes["m1"].OnOutput("kubectl * /readyz*", "ok")
	on.fakes["m1"].OnOutput("kubectl * member list -w json", `{"members":[{"ID":1,"name":"m1"}]}`)
	s, _ := on.session(Consent{})
	if err := (&Reset{}).reset(t.Context(), s, []string{"m1"}, true); err == nil || !strings.Contains(err.Error(), "destroys the whole cluster") {
		t.Errorf("reset of the only member: %v", err)
	}
	if survives, err := s.clusterSurvives(t.Context(), []string{"m2"}); !survives || err != nil {
		t.Errorf("without the stale host: %t, %v", survives, err)
	}
}

func TestHostThatIsNotNeededMayBeDown(t *testing.T) {
	on := newSite(t, "1.36")
	for name, f := range on.fakes {
		f.On("true", func(context.Context, hosttest.Call) hosttest.Result {
			return hosttest.Result{Code: map[string]int{"n1": 255}[name]}
		})
	}
	s := &session{inv: on.inv, hosts: on.hosts, warn: func(string) {}}
	if err := requireAllHosts(t.Context(), s); err == nil {
		t.Error("a needed host is down, and the command goes on")
	}
	if err := s.requireHosts(t.Context(), func(h *inventory.Host) bool { return h.Name == "m1" }); err != nil || s.hosts["n1"] != nil {
		t.Errorf("%v; hosts %v", err, s.hosts)
	}
}

func TestResetRefusesAMachineThatIsAnotherHost(t *testing.T) {
	for _, tt := range []struct{ name, host, step, saved, file string }{
		{"another worker", "n1", "join/db7/kubeadm", "kubeadm join", ownership.KubeletConf},
		{"renamed control plane", "m2", "join-cp/db7/kubeadm", "kubeadm join", ownership.EtcdMember + "/wal"},
		{"load balancer", "n1", "proxy/db7/unit", "unit", "/etc/hosts"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			on := newSite(t, "1.36")
			on.installed("m1")
			on.write(journal.File, fmt.Sprintf(`{"seq":1,"kind":"intent","step":%q}
{"seq":1,"kind":"before","before":{"type":"command","name":%q,"commands":[["sh","-c","rm -rf /var/lib/etcd/*"]]}}
{"seq":1,"kind":"done"}
`, tt.step, tt.saved), tt.host)
			on.write(tt.file, "x", tt.host)
			var ran []string
			for name, f := range on.fakes {
				on.hosts[name] = journalWriter{f, &ran}
			}
			err := (&session{inv: on.inv, hosts: on.hosts}).checkOwnership(t.Context())
			if err == nil {
				s, _ := on.session(Consent{NoBackup: true})
				err = (&Reset{}).reset(t.Context(), s, []string{tt.host}, true)
			}
			if err == nil || !strings.Contains(err.Error(), "db7") || len(ran) > 0 {
				t.Errorf("reset returns %v and runs %q; want a refusal that names db7", err, ran)
			}
		})
	}
}

func TestPlanReplacesOnlyAPlanOfItsCluster(t *testing.T) {
	on, file := newSite(t, "1.36"), filepath.Join(t.TempDir(), "plan.json")
	p := plan.NewFile(on.decide(), nil)
	if err := errors.Join(savePlan(file, p), savePlan(file, p)); err != nil {
		t.Fatal(err)
	}
	if savePlan(on.file, p) == nil {
		t.Error("the plan has replaced the inventory")
	}
	if p.Decisions.Cluster = "moon"; savePlan(file, p) == nil {
		t.Error("the plan has replaced the plan of another cluster")
	}
}

func TestCommandsShowLossesAndAskAtATerminal(t *testing.T) {
	declined := errors.New("declined")
	reset := func(r Reset) func(context.Context, *session, Options) error {
		return func(ctx context.Context, s *session, o Options) error {
			r.Options = o
			if r.Dead {
				return r.removeDead(ctx, s)
			}
			return r.reset(ctx, s, r.Hosts, true)
		}
	}
	for loss, run := range map[string]func(context.Context, *session, Options) error{
		"the pod default/job on n1": reset(Reset{Hosts: []string{"n1"}}),
		"the Node, the pods":        reset(Reset{Hosts: []string{"n1"}, Dead: true}),
		"etcd's history":            func(ctx context.Context, s *session, o Options) error { return Defragment(ctx, s.console, o) },
		"the present key":           func(ctx context.Context, s *session, o Options) error { return RotateSecrets(ctx, s.console, o) },
		"the invitation of lab7": func(ctx context.Context, s *session, o Options) error {
			l := lending{session: s, api: kube.NewClient(s.inv, s.hosts, ""), decisions: &plan.Decisions{}, records: []lent.Record{{Config: lent.Config{Name: "lab7"}}}}
			return l.revoke(ctx, "lab7", o.Yes)
		},
	} {
		for _, tt := range []struct{ terminal, yes, asks bool }{{true, false, true}, {true, true, false}, {false, false, false}} {
			on := newSite(t, "1.36")
			on.installed("m1")
			on.fakes["m1"].OnOutput("kubectl * /readyz*", "ok")
			on.fakes["m1"].OnOutput("flock *", "")
			on.fakes["m1"].OnOutput("kubectl * get pods *", "default/job \ndefault/web true\n")
			s, out := on.session(Consent{})
			s.console.Terminal = tt.terminal
			s.console.Confirm = func(string, string) error { return declined }
			err := run(t.Context(), s, Options{File: on.file, Yes: tt.yes})
			if errors.Is(err, declined) != tt.asks || !strings.Contains(out.String(), "warning: will be lost: "+loss) || strings.Contains(out.String(), "default/web") {
				t.Errorf("%s, %+v: %v\n%s", loss, tt, err, out)
			}
		}
	}
}

func TestResetBeforeARestoreKeepsLentNodes(t *testing.T) {
	for _, keep := range []bool{false, true} {
		on := newSite(t, "1.36")
		on.installed("m1")
		d := on.decide()
		d.Lent = map[string]plan.LentNode{
			"lab7": {Site: "a", Address: netip.MustParseAddr("10.64.9.1"), Pods: netip.MustParsePrefix("10.64.9.0/24")},
		}
		text, err := d.Encode()
		if err != nil {
			t.Fatal(err)
		}
		on.write(kube.DecisionsFile, string(text), "m1")
		s, out := on.session(Consent{NoBackup: true})
		err = (&Reset{Options: Options{Yes: true}, KeepLent: keep}).reset(t.Context(), s, []string{"m1"}, false)
		if strings.Contains(out.String(), "lab7") == keep {
			t.Errorf("--keep-lent=%t: %v\n%s", keep, err, out)
		}
	}
}

func TestResetOfAWorkerNeedsYesInAScript(t *testing.T) {
	on := newSite(t, "1.36")
	on.installed("m1")
	s, _ := on.session(Consent{})
	const drain = true
	err := (&Reset{}).reset(t.Context(), s, []string{"n1"}, drain)
	if cli.ExitCode(err) != cli.ExitUsage || !strings.Contains(hintOf(err), "n1 --yes") {
		t.Errorf("got %v", err)
	}
}
