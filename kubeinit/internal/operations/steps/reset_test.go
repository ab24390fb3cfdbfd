package steps

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

const (
	initStep   = "init/master01/kubeadm"
	markedNode = `192.168.10.101 {"node-role.kubernetes.io/control-plane":""}`
	bothAddons = "daemonset.apps/kube-proxy\ndeployment.apps/coredns\n"
)

// usedHost is a host of a cluster that has run for a while.
type usedHost struct {
	*actiontest.Machine
	node, addons string   // what kubectl prints
	observed     string   // what observeScript prints
	members      string   // what etcdctl member list prints
	noQuorum     bool     // etcd refuses to remove a member
	dead         bool     // the kubelet does not register
	ca           []byte   // what kubeadm creates
	others       []string // what otherFilesScript prints, and kubeadm reset deletes
	ran          []string
}

func (h *usedHost) RunUnit(ctx context.Context, _ string, c host.Command) (host.Output, error) {
	return h.Run(ctx, c)
}

func (h *usedHost) StopUnit(context.Context, string) error { return nil }

func (h *usedHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	text := strings.Join(c.Args, " ")
	if strings.Contains(text, "kubeadm reset") && !slices.Contains(c.Args, journal.File) {
		for _, f := range slices.Backward(h.others) {
			if err := h.Remove(ctx, f); err != nil {
				return host.Output{}, err
			}
		}
	}
	switch {
	case c.Args[0] == "sh" && c.Args[2] == otherFilesScript:
		return host.Output{Stdout: strings.Join(append(h.others, ""), "\x00")}, nil
	case strings.HasSuffix(text, "member list"):
		return host.Output{Stdout: h.members}, nil
	case strings.Contains(text, "member remove"):
		if h.noQuorum {
			return host.Output{}, &host.ExitError{Code: 1, Tail: []string{"etcdserver: unhealthy cluster"}}
		}
		h.ran = append(h.ran, "remove member "+c.Args[len(c.Args)-1])
	case c.Args[0] == "kubectl" && strings.Contains(text, "get node"):
		return host.Output{Stdout: h.node}, nil
	case c.Args[0] == "kubectl" && strings.Contains(text, "daemonset/kube-proxy"):
		return host.Output{Stdout: h.addons}, nil
	case c.Args[0] == "kubectl" && strings.Contains(text, "delete"):
		h.ran = append(h.ran, "delete node")
	case c.Args[0] == "kubeadm" || text == "systemctl restart kubelet.service":
		h.ran = append(h.ran, strings.Join(c.Args[:3], " "))
		if !h.dead {
			h.node = markedNode
		}
		if strings.HasPrefix(text, "kubeadm init --config") {
			h.Put(kube.AdminConf, "", 0o600, 0, 0)
		}
		if _, err := h.Stat(ctx, ownership.CAFile); err != nil && strings.HasPrefix(text, "kubeadm init phase certs ca") {
			h.Put(ownership.CAFile, string(h.ca), 0o644, 0, 0)
		}
	case strings.HasPrefix(text, "systemctl is-active --quiet kubeinit-"):
		return host.Output{}, &host.ExitError{Code: 3}
	case c.Args[0] == "sh" && c.Args[2] == observeScript:
		return host.Output{Stdout: h.observed}, nil
	case c.Args[0] == "sh" && strings.Contains(c.Args[2], "kubeadm reset"):
		h.ran = append(h.ran, "rollback")
	case c.Args[0] != "kubectl" && !strings.Contains(text, "stop kubelet"):
		return h.Machine.Run(ctx, c)
	}
	return host.Output{}, nil
}

// newPlane returns the only control plane of a cluster, whose kubeadm step is in the given
// state. It has no journal if that is empty.
func newPlane(t *testing.T, state journal.Kind, claimed bool) *usedHost {
	t.Helper()
	h := newEmptyPlane(t, state, claimed)
	h.node, h.addons = markedNode, bothAddons
	for _, f := range []string{kube.AdminConf, ownership.KubeletConf, ownership.EtcdMember + "/snap/db", ownership.CAFile} {
		h.Put(f, string(h.ca), 0o600, 0, 0)
	}
	return h
}

// newEmptyPlane is like newPlane, but the host has no files of a cluster.
func newEmptyPlane(t *testing.T, state journal.Kind, claimed bool) *usedHost {
	t.Helper()
	h := &usedHost{Machine: actiontest.New("master01"), ca: kubetest.NewCA(t).PEM()}
	if state == "" {
		return h
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	log, err := journal.Open(t.Context(), h)
	check(err)
	intent, err := log.Begin(t.Context(), initStep, "kubeadm init", nil)
	check(err)
	check(intent.Keep(t.Context(), journal.Before{Type: journal.TypeCommand, Name: "kubeadm init", Commands: [][]string{{"sh", "-c", cleanScript("", true)}}}))
	if claimed {
		check(intent.Claim(t.Context(), journal.Owner{Cluster: "planet", CA: ownership.Hashes(h.ca)[0]}))
	}
	if state == journal.Done {
		check(intent.Done(t.Context()))
	}
	return h
}

// findStep returns one step of a cluster with one control plane, and the executor for that step.
func findStep(t *testing.T, id string, hosts ...*usedHost) (phase.Step, *phase.Executor) {
	t.Helper()
	in := newInput(t, func(i *inventory.Inventory) {
		i.Hosts = slices.DeleteFunc(i.Hosts, func(h inventory.Host) bool { return h.Name == "master02" || h.Name == "master03" })
	})
	for _, h := range hosts {
		in.Hosts[h.Name()] = h
	}
	all := mustAll(t, in)
	s := all[slices.IndexFunc(all, func(s phase.Step) bool { return s.ID == id })]
	s.Needs = nil
	return s, &phase.Executor{Hosts: in.Hosts}
}

// applyStep plans and applies the step of findStep, rollback included.
func applyStep(t *testing.T, id string, approve bool, hosts ...*usedHost) (phase.Plan, error) {
	t.Helper()
	s, e := findStep(t, id, hosts...)
	p, _ := e.Plan(t.Context(), []phase.Step{s}) // Apply finds the same error
	if approve {
		e.Approve(p)
	}
	_, err := e.Apply(t.Context(), []phase.Step{s})
	return p, err
}

func TestApplyNeverResetsTheOnlyControlPlane(t *testing.T) {
	testwait.Long(t)
	const restart = "systemctl restart kubelet.service"
	remove := func(file string) func(*usedHost) {
		return func(h *usedHost) { _ = h.Remove(context.Background(), file) }
	}
	for _, tt := range []struct {
		name        string
		change      func(*usedHost)
		runs, fails string
	}{
		{"untouched", func(*usedHost) {}, "", ""},
		{"DaemonSet kube-proxy deleted", func(h *usedHost) { h.addons = "deployment.apps/coredns\n" }, "", ""},
		{"CoreDNS deleted", func(h *usedHost) { h.addons = "daemonset.apps/kube-proxy\n" }, "", ""},
		{"label removed", func(h *usedHost) { h.node = `192.168.10.101 {"kubernetes.io/os":"linux"}` }, "", ""},
		{"Node deleted", func(h *usedHost) { h.node = "" }, restart, ""},
		{"Node deleted and kubelet broken", func(h *usedHost) { h.node, h.dead = "", true }, restart, "did not register"},
		{"kubelet.conf deleted", remove(ownership.KubeletConf), "", "kubelet.conf is missing"},
		{"admin.conf deleted", remove(kube.AdminConf), "", "admin.conf is missing"},
		{"a worker is made a control plane", func(h *usedHost) {
			for _, f := range []string{kube.AdminConf, ownership.EtcdMember + "/snap/db", ownership.EtcdMember + "/snap", ownership.EtcdMember} {
				remove(f)(h)
			}
		}, "", "joined as a worker"},
		{"journal deleted", remove(journal.File), "", "lost its journal"},
	} {
		for owner, claimed := range map[string]bool{"owner recorded": true, "owner not recorded": false} {
			t.Run(tt.name+"/"+owner, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					h := newPlane(t, journal.Done, claimed)
					tt.change(h)
					for range 2 { // a repair that failed is no interrupted kubeadm
						p, err := applyStep(t, initStep, true, h)
						if len(p.Destructive()) > 0 || (err == nil) != (tt.fails == "") || err != nil && !strings.Contains(err.Error(), tt.fails) {
							t.Errorf("plan %+v, error %v; want error %q", p, err, tt.fails)
						}
					}
					if got := strings.Join(slices.Compact(h.ran), "; "); got != tt.runs {
						t.Errorf("apply runs %q, want %q", got, tt.runs)
					}
					if s, _ := ownership.Read(t.Context(), h); tt.fails == "" && (s.Owner.Cluster != "planet" || s.Owner.CA != s.CAs[0]) {
						t.Errorf("the journal names %+v", s.Owner)
					}
				})
			})
		}
	}
}

func TestInterruptedKubeadmIsResetOnlyWithApproval(t *testing.T) {
	for _, tt := range []struct {
		name, addons string
		approve      bool
		runs         []string
	}{
		{"finished after all", bothAddons, true, nil},
		{"not approved", "", false, nil},
		{"approved", "", true, []string{"kubeadm reset --force", "kubeadm init phase", "kubeadm init --config"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newPlane(t, journal.Intended, true)
			h.addons = tt.addons
			p, err := applyStep(t, initStep, tt.approve, h)
			if (err == nil) != tt.approve || !slices.Equal(h.ran, tt.runs) {
				t.Errorf("apply runs %q, %v; want %q", h.ran, err, tt.runs)
			}
			if d := p.Destructive(); (len(d) == 1 && strings.Contains(d[0].Changes[0].Destroys, "etcd data")) != (tt.addons == "") {
				t.Errorf("destructive in the plan: %+v", d)
			}
		})
	}
}

// kubeinit creates the CA itself, and can be killed before it starts kubeadm. Other files can be added afterwards.
func TestOnlyAnUnusedCAResumesWithoutApproval(t *testing.T) {
	files := []string{kube.AdminConf, ownership.KubeletConf, ownership.EtcdMember}
	addedLater := []string{kube.Dir + "/manifests/kube-vip.yaml", kube.Dir + "/pki/oidc-ca.crt", kube.EtcdData + "/default", registryLogins}
	for _, ca := range []string{"with a CA", "with half a CA", "before the CA"} {
		for _, kept := range slices.Concat([]string{"nothing else"}, files, addedLater) {
			t.Run(ca+"/"+kept, func(t *testing.T) {
				h := newPlane(t, journal.Intended, true)
				removed := slices.Concat([]string{ownership.EtcdMember + "/snap/db", ownership.EtcdMember + "/snap"}, files)
				h.node, h.observed = "", "data "+ownership.CAFile+"\ndata "+kube.Dir+"/pki/ca.key\n"
				switch ca {
				case "with half a CA":
					h.observed = "data " + ownership.CAFile + "\n"
				case "before the CA":
					h.observed, removed = "", append(removed, ownership.CAFile)
				}
				if kept == registryLogins {
					h.others = []string{kept}
				} else if slices.Contains(addedLater, kept) {
					h.observed += "data " + kept + "\n"
				}
				for _, f := range removed {
					if !strings.HasPrefix(f, kept) {
						if err := h.Remove(t.Context(), f); err != nil {
							t.Fatal(err)
						}
					}
				}
				p, err := applyStep(t, initStep, false, h)
				var runs []string
				if kept == "nothing else" && ca != "with half a CA" {
					runs = []string{"kubeadm init phase", "kubeadm init --config"}
				}
				d := p.Destructive()
				if (len(d) == 0) != (runs != nil) || (err == nil) != (runs != nil) || !slices.Equal(h.ran, runs) {
					t.Fatalf("destructive in the plan: %+v; apply runs %q, %v", d, h.ran, err)
				}
				if slices.Contains(addedLater, kept) && !strings.Contains(d[0].Changes[0].Destroys, path.Base(kept)) {
					t.Errorf("the plan does not name %s: %s", kept, d[0].Changes[0].Destroys)
				}
			})
		}
	}
}

const (
	registryLogins = "/var/lib/kubelet/config.json"
	seccompDir     = "/var/lib/kubelet/seccomp"
)

// killedBesideOtherFiles returns a host with an administrator's files, on which apply was killed after kubeadm init.
func killedBesideOtherFiles(t *testing.T) *usedHost {
	t.Helper()
	h := newEmptyPlane(t, "", false)
	h.others = []string{registryLogins, seccompDir, seccompDir + "/audit.json"}
	h.Put(registryLogins, "secret", 0o600, 0, 0)
	h.Put(seccompDir+"/audit.json", "{}", 0o644, 0, 0)
	if _, err := h.Run(t.Context(), host.Command{Args: []string{"chmod", "--", "0700", seccompDir}}); err != nil {
		t.Fatal(err)
	}
	applyAndKill(t, h)
	return h
}

// applyAndKill applies initStep, leaves its transaction open, and returns the output.
func applyAndKill(t *testing.T, h *usedHost) (output string) {
	t.Helper()
	log, err := journal.Open(t.Context(), h)
	if err != nil {
		t.Fatal(err)
	}
	intent, err := log.Begin(t.Context(), initStep, "kubeadm init", nil)
	if err != nil {
		t.Fatal(err)
	}
	step, _ := findStep(t, initStep, h)
	if err := step.Action.Apply(journal.With(t.Context(), intent), h, func(line string) { output += line + "\n" }); err != nil {
		t.Fatal(err)
	}
	return output
}

// An administrator puts files into the kubelet's directory, which kubeadm reset empties.
func TestOtherFilesSurviveAReset(t *testing.T) {
	for name, reset := range map[string]func(*testing.T, *usedHost) error{
		"rollback": func(t *testing.T, h *usedHost) error {
			hosts := map[string]host.Host{"master01": h}
			e, steps := &phase.Executor{Hosts: hosts}, ResetSteps(newInput(t, nil).Inventory, nil)
			p, err := e.PlanUndo(t.Context(), steps, []string{"master01"})
			if d := p.Destructive(); err != nil || len(d) != 1 || !strings.Contains(d[0].Changes[0].Destroys, "/var/lib/kubelet") {
				t.Errorf("destructive in the plan: %+v, %v; want a warning about later files", d, err)
			}
			_, err = e.Undo(t.Context(), steps, []string{"master01"})
			return err
		},
		"second attempt": func(t *testing.T, h *usedHost) error {
			p, err := applyStep(t, initStep, true, h)
			if d := p.Destructive(); len(d) != 1 || strings.Contains(d[0].Changes[0].Destroys, "/var/lib/kubelet") {
				t.Errorf("destructive in the plan: %+v; want a reset that loses no saved file", d)
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := killedBesideOtherFiles(t)
			if err := reset(t, h); err != nil || !slices.Contains(h.ran, "rollback") && !slices.Contains(h.ran, "kubeadm reset --force") {
				t.Fatalf("runs %q, %v", h.ran, err)
			}
			for file, mode := range map[string]fs.FileMode{registryLogins: 0o600, seccompDir: fs.ModeDir | 0o700, seccompDir + "/audit.json": 0o644} {
				if info, err := h.Stat(t.Context(), file); err != nil || info.Mode != mode {
					t.Errorf("%s has mode %v, %v; want %v", file, info.Mode, err, mode)
				}
			}
			if text, _ := h.ReadFile(t.Context(), registryLogins); string(text) != "secret" {
				t.Errorf("%s has %q", registryLogins, text)
			}
		})
	}
}

func TestPlanNamesASavedFileThatWasEdited(t *testing.T) {
	h := killedBesideOtherFiles(t)
	h.Put(registryLogins, strings.Repeat("x", host.MaxFileSize+1), 0o600, 0, 0) // too large for ReadFile
	p, _ := applyStep(t, initStep, false, h)
	if d := p.Destructive(); len(d) != 1 || !strings.HasSuffix(d[0].Changes[0].Destroys, "; "+registryLogins) {
		t.Errorf("destructive in the plan: %+v; want the loss of only %s", d, registryLogins)
	}
}

// The journal does not show whether an interrupted reset or the administrator has deleted the file.
func TestResumeReportsTheSavedFilesThatItRestores(t *testing.T) {
	h := killedBesideOtherFiles(t)
	h.observed, h.others = "", h.others[1:]
	for _, file := range []string{registryLogins, kube.AdminConf, ownership.CAFile} {
		if err := h.Remove(t.Context(), file); err != nil {
			t.Fatal(err)
		}
	}
	log := applyAndKill(t, h)
	if text, _ := h.ReadFile(t.Context(), registryLogins); string(text) != "secret" || !strings.Contains(log, registryLogins) || strings.Contains(log, seccompDir) {
		t.Errorf("%s has %q, and the log is %q", registryLogins, text, log)
	}
}

func TestKubeadmDoesNotStartBesideTooManyOtherFiles(t *testing.T) {
	h := &usedHost{Machine: actiontest.New("master01"), others: slices.Repeat([]string{registryLogins}, maxOtherFiles+1)}
	if _, err := applyStep(t, initStep, true, h); err == nil || !strings.Contains(err.Error(), "/var/lib/kubelet") || len(h.ran) > 0 {
		t.Errorf("apply runs %q, %v", h.ran, err)
	}
}

func TestApplyNeverResetsAHostOfAnotherCluster(t *testing.T) {
	for _, file := range []string{ownership.KubeletConf, kube.AdminConf, ownership.EtcdMember + "/snap/db", ownership.CAFile} {
		theirs := &usedHost{Machine: actiontest.New("node01")}
		theirs.Put(file, "of another cluster", 0o600, 0, 0)
		_, err := applyStep(t, "join/node01/kubeadm", true, newPlane(t, journal.Done, true), theirs)
		if err == nil || !strings.Contains(err.Error(), "another cluster") || len(theirs.ran) > 0 {
			t.Errorf("with %s: apply runs %q, %v", file, theirs.ran, err)
		}
	}
}

func TestJoinLeavesTheNodeOfAnotherMachineAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		plane, empty := newPlane(t, journal.Done, true), &usedHost{Machine: actiontest.New("node01")}
		plane.node = "True" // its condition Ready
		_, err := applyStep(t, "join/node01/kubeadm", true, plane, empty)
		if ran := append(plane.ran, empty.ran...); err == nil || !strings.Contains(err.Error(), "another machine") || len(ran) > 0 {
			t.Errorf("apply runs %q, %v", ran, err)
		}
	})
}

// kubeadm would refuse the directory, and the rollback would then empty it.
func TestKubeadmDoesNotStartBesideAnotherEtcd(t *testing.T) {
	h := &usedHost{Machine: actiontest.New("master01"), observed: "data /var/lib/etcd/default\n"}
	if _, err := applyStep(t, initStep, true, h); err == nil || !strings.Contains(err.Error(), "/var/lib/etcd/default") || len(h.ran) > 0 {
		t.Errorf("apply runs %q, %v", h.ran, err)
	}
}

func TestRollbackOfAWorkerLeavesEtcdAlone(t *testing.T) {
	script := cleanScript("", false)
	d := journal.Transaction{Before: []journal.Before{{Commands: [][]string{{"sh", "-c", script}}}}}
	if got := d.Deletes(); slices.Contains(got, etcdFiles) || !slices.Contains(got, kubeletFiles) || !strings.Contains(script, "--skip-phases=remove-etcd-member") {
		t.Errorf("it deletes %q:\n%s", got, script)
	}
}

func TestPlanOfAResetNamesTheLoss(t *testing.T) {
	in := newInput(t, nil)
	in.Hosts["master01"] = newPlane(t, journal.Done, false)
	p, err := (&phase.Executor{Hosts: in.Hosts}).PlanUndo(t.Context(), ResetSteps(in.Inventory, in.Hosts), []string{"master01", "node01"})
	if d := p.Destructive(); err != nil || len(d) != 1 || !strings.Contains(d[0].Changes[0].Destroys, "etcd data") {
		t.Errorf("plan %+v, %v", p, err)
	}
}

func TestControlPlaneKeepsItsDataUntilItHasLeftEtcd(t *testing.T) {
	const other = "2b, started, master02, https://192.168.10.102:2380, https://192.168.10.102:2379, false\n"
	for _, tt := range []struct {
		name, member string
		noQuorum     bool
		want         []string
	}{
		{"voter", "1a, started, master01, https://192.168.10.101:2380, https://192.168.10.101:2379, false\n", false, []string{"remove member 1a", "delete node", "rollback"}},
		{"learner that never started", "1a, unstarted, , https://192.168.10.101:2380, , true\n", false, []string{"remove member 1a", "delete node", "rollback"}},
		{"no member", "", false, []string{"delete node", "rollback"}},
		{"removal fails", "1a, started, master01, https://192.168.10.101:2380, https://192.168.10.101:2379, false\n", true, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			leaving := newPlane(t, journal.Done, true)
			staying := &usedHost{Machine: actiontest.New("master02"), members: tt.member + other, noQuorum: tt.noQuorum}
			staying.Put(kube.AdminConf, "x", 0o600, 0, 0)
			hosts := map[string]host.Host{"master01": leaving, "master02": staying}
			_, err := (&phase.Executor{Hosts: hosts}).Undo(t.Context(), ResetSteps(newInput(t, nil).Inventory, hosts), []string{"master01"})
			if ran := append(staying.ran, leaving.ran...); (err != nil) != tt.noQuorum || !slices.Equal(ran, tt.want) {
				t.Errorf("%s: reset runs %q, %v; want %q", tt.name, ran, err, tt.want)
			}
		})
	}
}

func TestResetNetworkRemovesOnlyItsOwnFile(t *testing.T) {
	for name, found := range map[string]string{"left by a killed reset": resetConflist, "written by someone else": "{}\n"} {
		for verb, run := range map[string]func(*testing.T, *usedHost) error{
			"interrupted reset": func(t *testing.T, h *usedHost) error {
				ctx, interrupt := context.WithCancel(t.Context())
				defer interrupt()
				resets := 0
				err := withResetNetwork(ctx, h, nil, func(context.Context) error { resets++; interrupt(); return nil })
				if resets != 1 {
					t.Errorf("%d resets, want 1", resets)
				}
				return err
			},
			"apply": func(t *testing.T, h *usedHost) error {
				_, err := applyStep(t, initStep, true, h)
				return err
			},
		} {
			t.Run(name+"/"+verb, func(t *testing.T) {
				h := newPlane(t, journal.Intended, true)
				h.addons = ""
				if err := h.WriteFile(t.Context(), resetConflistFile, []byte(found), 0o644); err != nil {
					t.Fatal(err)
				}
				if err := run(t, h); err != nil {
					t.Error(err)
				}
				left, err := h.ReadFile(t.Context(), resetConflistFile)
				if found == resetConflist && !errors.Is(err, fs.ErrNotExist) || found != resetConflist && string(left) != found {
					t.Errorf("afterwards the file has %q, %v", left, err)
				}
			})
		}
	}
}

// kubeadm reset frees the space of the pods' volumes.
func TestResetRunsOnAFullDisk(t *testing.T) {
	h := hosttest.NewFake("node01")
	if err := h.WriteFile(t.Context(), containerd.CNIConfigs+"/.keep", nil, 0o644); err != nil {
		t.Fatal(err)
	}
	h.Break(func(op, _ string) error { return map[string]error{"write": syscall.ENOSPC}[op] })
	resets, warning := 0, ""
	err := withResetNetwork(t.Context(), h, func(text string) { warning = text }, func(context.Context) error { resets++; return nil })
	if err != nil || resets != 1 || !strings.Contains(warning, "sandboxes") {
		t.Errorf("%d resets, warning %q, %v", resets, warning, err)
	}
}

// The executor repeats a rollback after a lost connection, but only if the rollback fails.
func TestResetWaitsForTheCNIConfigurationAfterALostConnection(t *testing.T) {
	h := hosttest.NewFake("node01")
	if err := h.WriteFile(t.Context(), containerd.CNIConfigs+"/.keep", nil, 0o644); err != nil {
		t.Fatal(err)
	}
	h.Break(func(op, _ string) error { return map[string]error{"write": host.ErrLost}[op] })
	resets := 0
	if err := withResetNetwork(t.Context(), h, nil, func(context.Context) error { resets++; return nil }); !errors.Is(err, host.ErrLost) || resets != 0 {
		t.Errorf("%d resets, %v", resets, err)
	}
}
