package kube

import (
	"context"
	"errors"
	"io/fs"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

func TestAPIThatDoesNotAnswerJustNowIsAskedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := hosttest.NewFake("master01")
		if err := h.WriteFile(t.Context(), AdminConf, []byte("a"), 0o600); err != nil {
			t.Fatal(err)
		}
		stderr := "The connection to the server api.planet:6443 was refused - did you specify the right host or port?"
		asked, fail := 0, 2
		h.On("kubectl *", func(_ context.Context, c hosttest.Call) hosttest.Result {
			if slices.Contains(c.Args, "--raw") {
				return hosttest.Result{}
			}
			if asked++; asked <= fail {
				return hosttest.Result{Code: 1, Stderr: stderr}
			}
			return hosttest.Result{Stdout: "yes"}
		})
		a := NewClient(kubetest.Planes(h))
		if got, err := a.Kubectl(t.Context(), "get", "node"); err != nil || got != "yes" || asked != 3 {
			t.Errorf("got %q, %v after %d questions", got, err, asked)
		}
		asked, stderr = 0, `error: error validating "STDIN": error validating data: failed to download openapi: connect: connection refused`
		if err := a.Apply(t.Context(), nil); err != nil || asked != 3 {
			t.Errorf("apply while the API proxy restarts: %v after %d questions", err, asked)
		}
		asked, stderr = 0, `Error from server (Forbidden): nodes is forbidden`
		if _, err := a.Kubectl(t.Context(), "get", "node"); err == nil || asked != 1 {
			t.Errorf("a refusal: %v after %d questions", err, asked)
		}
		asked, fail, stderr = 0, 100, "Unable to connect to the server: EOF"
		if _, err := a.Kubectl(t.Context(), "get", "node"); err == nil || asked != planeTries {
			t.Errorf("an API that is away: %v after %d questions", err, asked)
		}
	})
}

// A control plane that comes back with the data of a cluster that went on without it reaches the API by the endpoint, and so
// does one whose member of etcd is ill. Neither can be asked for etcd.
func TestPlaneWithoutAnAPIServerOfItsOwnIsTheLastChoice(t *testing.T) {
	master01, master02 := kubetest.NewPlane(t, "master01"), kubetest.NewPlane(t, "master02")
	for _, h := range []*hosttest.Fake{master01, master02} {
		h.OnOutput("kubectl *", h.Name())
	}
	master01.On("kubectl * get --raw /readyz --server https://192.0.2.1:6443", kubetest.Exits(1, "[-]etcd failed"))
	a := NewClient(kubetest.Planes(master01, master02))
	if h, err := a.FindPlane(t.Context()); err != nil || h.Name() != "master02" {
		t.Errorf("got %v, %v; want master02", h, err)
	}
	master02.On("kubectl * get --raw /readyz --server https://192.0.2.2:6443", kubetest.Exits(1, "[-]etcd failed"))
	if h, err := a.FindPlane(t.Context()); err != nil || h.Name() != "master01" {
		t.Errorf("while none is well: got %v, %v; want master01", h, err)
	}
}

func TestEtcdIsAskedInAnotherPodWhereOneIsMissing(t *testing.T) {
	master01, master02 := kubetest.NewPlane(t, "master01"), kubetest.NewPlane(t, "master02")
	a := NewClient(kubetest.Planes(master01, master02))
	master02.On("kubectl * exec etcd-master02 *", kubetest.Exits(1, `Error from server (NotFound): pods "etcd-master02" not found`))
	master02.OnOutput("kubectl * exec etcd-master01 *", "members")
	if out, err := a.Etcdctl(t.Context(), master02, "member", "list"); err != nil || out.Stdout != "members" {
		t.Errorf("got %q, %v", out.Stdout, err)
	}
	master02.On("kubectl * exec etcd-master02 *", kubetest.Exits(1, "etcdserver: permission denied"))
	if _, err := a.Etcdctl(t.Context(), master02, "member", "list"); err == nil {
		t.Error("what etcd refuses is asked elsewhere")
	}
}

func TestPlaneThatAnsweredIsAskedAgainAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		master01, master02 := kubetest.NewPlane(t, "master01"), kubetest.NewPlane(t, "master02")
		for _, h := range []*hosttest.Fake{master01, master02} {
			h.OnOutput("kubectl *", h.Name())
		}
		a := NewClient(kubetest.Planes(master01, master02))
		expectPlane := func(want string) {
			t.Helper()
			if got, err := a.Kubectl(t.Context(), "get", "node"); err != nil || got != want {
				t.Errorf("got %q, %v; want an answer of %s", got, err, want)
			}
		}
		for range 5 {
			expectPlane("master01")
		}
		if n := kubetest.Calls(master01, "/readyz --server"); n != 1 {
			t.Errorf("%d looks whether the API answers, want 1", n)
		}
		time.Sleep(cacheTTL)
		expectPlane("master01")
		if n := kubetest.Calls(master01, "/readyz --server"); n != 2 {
			t.Errorf("%d looks after a while, want 2", n)
		}
		// Its API ends, or the whole host does, or it is taken out of the cluster.
		for _, fails := range []func(op, what string) error{
			func(op, _ string) error {
				return map[string]error{"run": &host.ExitError{Code: 1, Tail: []string{"Unable to connect to the server: EOF"}}}[op]
			},
			func(string, string) error { return host.ErrLost },
			func(op, what string) error {
				switch op {
				case "run":
					return &host.ExitError{Code: 1, Tail: []string{"error: stat " + AdminConf + ": no such file or directory"}}
				case "stat":
					return fs.ErrNotExist
				}
				return nil
			},
		} {
			master01.Break(fails)
			for range 3 {
				expectPlane("master02")
			}
			master01.Break(nil)
			master02.Break(func(string, string) error { return host.ErrLost })
			expectPlane("master01")
			master02.Break(nil)
		}
	})
}

func TestNoClusterIsSaidOfAPlaneThatWasReset(t *testing.T) {
	h := kubetest.NewPlane(t, "master01")
	h.OnOutput("kubectl *", "")
	a := NewClient(kubetest.Planes(h))
	if _, err := a.Kubectl(t.Context(), "get", "node"); err != nil {
		t.Fatal(err)
	}
	if err := h.Remove(t.Context(), AdminConf); err != nil {
		t.Fatal(err)
	}
	h.On("kubectl *", func(context.Context, hosttest.Call) hosttest.Result { return hosttest.Result{Code: 1} })
	if _, err := a.Kubectl(t.Context(), "delete", "node"); !errors.Is(err, ErrNoCluster) {
		t.Errorf("got %v, want %v", err, ErrNoCluster)
	}
}
