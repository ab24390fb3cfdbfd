package steps

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// The files that options name exist on every control plane before its API server starts.
func TestFilesOfOptionsLieOnControlPlanes(t *testing.T) {
	file := filepath.Join(t.TempDir(), "policy.yaml")
	if err := os.WriteFile(file, []byte("kind: Policy"), 0o600); err != nil {
		t.Fatal(err)
	}
	in := newInput(t, func(i *inventory.Inventory) { i.Cluster.APIServer = inventory.Options{"audit-policy-file": file} })
	b, err := NewBuilder(in)
	if err != nil {
		t.Fatal(err)
	}
	b.decide()
	var hosts []string
	for _, s := range b.steps {
		if strings.Contains(s.ID, "/audit-policy-file-") {
			hosts = append(hosts, s.Host)
		}
	}
	if got := strings.Join(hosts, " "); got != "master01 master02 master03" {
		t.Errorf("the policy lies on %q", got)
	}
	text, err := b.initialise().config(b.node(in.Inventory.Host("master01")))
	if err != nil || !strings.Contains(string(text), "value: "+kubeadm.OptionDir+"/audit-policy-file-") {
		t.Errorf("%v, init gets\n%s", err, text)
	}
	in.Inventory.Cluster.APIServer = inventory.Options{"audit-policy-file": file + "x"}
	if _, err := All(in); err == nil || !strings.Contains(err.Error(), "cluster.apiServer.audit-policy-file") {
		t.Errorf("without the file: %v", err)
	}
}

const podOfAPI = "spec:\n  containers:\n  - command:\n    - kube-apiserver\n    - --secure-port=6443\n"

// apiOptions are those of an API server of which some run.
func apiOptions(t *testing.T, runs string) (*hosttest.Fake, *podOptions) {
	t.Helper()
	f := kubetest.NewPlane(t, "master01")
	if err := f.WriteFile(t.Context(), "/etc/kubernetes/manifests/kube-apiserver.yaml", []byte(podOfAPI), 0o600); err != nil {
		t.Fatal(err)
	}
	f.OnOutput("kubectl *", "")
	f.On("mv -f *", func(ctx context.Context, c hosttest.Call) hosttest.Result {
		text, err := c.Host.ReadFile(ctx, c.Args[2])
		if err == nil {
			err = c.Host.WriteFile(ctx, c.Args[3], text, 0o600)
		}
		return hosttest.Result{Err: err}
	})
	f.On("sh -c * kubeinit-runs-as", func(_ context.Context, c hosttest.Call) hosttest.Result {
		if strings.Contains(c.Stdin, runs) {
			return hosttest.Result{}
		}
		return hosttest.Result{Code: 1}
	})
	f.OnOutput("sh -c * kubeinit-logs *", "old/0.log\nold/1.log\nold/2.log\n")
	f.OnOutput("sh -c * kubeinit-last-words *", `Error: invalid argument "x" for "--event-ttl" flag`)
	a := kube.NewClient(kubetest.Planes(f))
	return f, &podOptions{api: a, cluster: kubeadm.Cluster{APIServer: []kubeadm.Flag{{Name: "event-ttl", Value: "2h"}}}, of: kubetest.Inventory(t).Host("master01"), component: kubeadm.APIServer}
}

func TestAPIServerThatDoesNotStartGetsItsOldFlags(t *testing.T) {
	for runs, want := range map[string]string{"--event-ttl=2h": "", "nothing": `invalid argument "x"`} {
		synctest.Test(t, func(t *testing.T) {
			f, o := apiOptions(t, runs)
			changes, err := o.Observe(t.Context(), f)
			if err != nil || len(changes) != 2 || changes[0] != (phase.Change{What: "kube-apiserver event-ttl", To: "2h"}) {
				t.Errorf("%v, %v", changes, err)
			}
			err = o.Apply(kubetest.WithIntent(t), f, func(string) {})
			if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
				t.Errorf("%q runs: %v", runs, err)
			}
			text, err := f.ReadFile(t.Context(), o.manifest())
			if err != nil || strings.Contains(string(text), "event-ttl") != (want == "") {
				t.Errorf("%q runs: %v\n%s", runs, err, text)
			}
		})
	}
}

func TestAPIServerInACrashLoopIsRolledBackAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, o := apiOptions(t, "nothing")
		began, restarts := time.Now(), 0
		f.On("sh -c * kubeinit-logs *", func(context.Context, hosttest.Call) hosttest.Result {
			restarts++
			return hosttest.Result{Stdout: fmt.Sprintf("new/%d.log\n", restarts)}
		})
		err := o.Apply(kubetest.WithIntent(t), f, func(string) {})
		if err == nil || !strings.Contains(err.Error(), "which were rolled back") || time.Since(began) > optionWait/4 {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestKubeletThatDoesNotStartGetsItsOldConfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const old = "kind: KubeletConfiguration\nmaxPods: 110\n"
		turn := newQueue()
		for _, name := range []string{"node01", "node02"} {
			f := hosttest.NewFake(name)
			if err := f.WriteFile(t.Context(), kubeletConfig, []byte(old), 0o644); err != nil {
				t.Fatal(err)
			}
			f.OnOutput("systemctl restart kubelet.service", "")
			f.OnOutput("journalctl *", "E1220 run.go:72] \"command failed\" err=\"maxPods is odd\"\n")
			f.On("sh -c * kubeinit-listen 10248", func(ctx context.Context, c hosttest.Call) hosttest.Result {
				if text, err := c.Host.ReadFile(ctx, kubeletConfig); err != nil || string(text) != old {
					return hosttest.Result{Code: 1}
				}
				return hosttest.Result{}
			})
			k := &kubeletOptions{cluster: kubeadm.Cluster{Kubelet: inventory.Options{"maxPods": 111}}, queue: turn}
			err := k.Apply(kubetest.WithIntent(t), f, func(string) {})
			if want := map[string]string{"node01": "maxPods is odd", "node02": "because node01"}[name]; err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: %v, want %q", name, err, want)
			}
			if text, err := f.ReadFile(t.Context(), kubeletConfig); err != nil || string(text) != old {
				t.Errorf("%s: %v\n%s", name, err, text)
			}
		}
	})
}

func TestNewClusterAndClusterWithKeysEncryptSecrets(t *testing.T) {
	for _, tt := range []struct{ isNew, declines, hasKeys, want bool }{
		{isNew: true, want: true}, {isNew: true, declines: true}, {}, {hasKeys: true, want: true},
	} {
		h := hosttest.NewFake("master01")
		if tt.hasKeys {
			if err := h.WriteFile(t.Context(), encryption.File, nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		inv := newInput(t, func(i *inventory.Inventory) { i.Cluster.PlainSecrets = tt.declines }).Inventory
		if got, err := EncryptsByDefault(t.Context(), inv, map[string]host.Host{h.Name(): h}, tt.isNew); got != tt.want || err != nil {
			t.Errorf("%+v: got %v, %v", tt, got, err)
		}
	}
}
