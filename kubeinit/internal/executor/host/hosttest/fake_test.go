package hosttest

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"sync"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

func TestFakeBreaksOnDemand(t *testing.T) {
	f := NewFake("h")
	f.Break(func(op, what string) error {
		if op == "read" && what == "/etc/x" {
			return host.ErrLost
		}
		return nil
	})
	if _, err := f.ReadFile(t.Context(), "/etc/x"); !errors.Is(err, host.ErrLost) {
		t.Errorf("error %v, want ErrLost", err)
	}
	if _, err := f.ReadFile(t.Context(), "/etc/y"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("error %v, want fs.ErrNotExist", err)
	}
	f.Break(nil)
	if _, err := f.ReadFile(t.Context(), "/etc/x"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("error %v, want fs.ErrNotExist", err)
	}
}

func TestFakePatterns(t *testing.T) {
	for _, tt := range []struct {
		pattern, text string
		want          bool
	}{
		{"a b", "a b", true}, {"a b", "a b c", false}, {"a *", "a b c", true}, {"*c", "a b c", true}, {"a*b*c", "a b c", true}, {"a*d*c", "a b c", false}, {"ab*ba", "aba", false}, {"*", "", true},
	} {
		if got := matches(tt.pattern, tt.text); got != tt.want {
			t.Errorf("matches(%q, %q) = %v", tt.pattern, tt.text, got)
		}
	}
}

func TestFakeRunsUnits(t *testing.T) {
	f := NewFake("h")
	began, gate := make(chan struct{}), make(chan struct{})
	f.On("kubeadm init", func(ctx context.Context, c Call) Result {
		close(began)
		select {
		case <-gate:
		case <-ctx.Done():
			return Result{Code: 143}
		}
		return Result{Stdout: "in " + c.Stdin, Stderr: "warning\n"}
	})
	f.On("kubeadm join", func(context.Context, Call) Result { return Result{Stdout: "no\n", Code: 1} })
	c := host.Command{Args: []string{"kubeadm", "init"}, Stdin: strings.NewReader("token\n")}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := host.RunUnit(ctx, f, "init", c); !errors.Is(err, context.Canceled) {
		t.Fatalf("error %v, want context.Canceled", err)
	}
	ctx, cancel = context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, err := host.RunUnit(ctx, f, "init", c); !errors.Is(err, context.Canceled) {
			t.Errorf("error %v, want context.Canceled", err)
		}
	})
	<-began
	cancel()
	wg.Wait()
	if _, err := host.RunUnit(t.Context(), f, "init", host.Command{Args: []string{"other"}}); !errors.Is(err, host.ErrUnitBusy) {
		t.Errorf("error %v, want ErrUnitBusy", err)
	}
	close(gate)
	out, err := host.RunUnit(t.Context(), f, "init", c)
	if err != nil || out.Stdout != "in token\nwarning\n" {
		t.Errorf("output %q, %v", out.Stdout, err)
	}
	if calls := f.Calls(); len(calls) != 1 {
		t.Errorf("calls %q, want the one that was followed again", calls)
	}
	_, err = host.RunUnit(t.Context(), f, "join", host.Command{Args: []string{"kubeadm", "join"}})
	if exit, ok := errors.AsType[*host.ExitError](err); !ok || exit.Code != 1 {
		t.Errorf("error %v, want exit status 1", err)
	}
	if err := host.StopUnit(t.Context(), f, "none"); err != nil {
		t.Error(err)
	}
}
