package cluster

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/ui"
)

// mark is an action that makes a file.
type mark struct{}

func (mark) String() string { return "mark" }

func (mark) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	if _, err := h.Stat(ctx, "/mark"); err == nil {
		return nil, nil
	}
	return []phase.Change{{What: "mark"}}, nil
}

func (mark) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	return h.WriteFile(ctx, "/mark", []byte("x"), 0o600)
}

func (mark) Verify(context.Context, host.Host) error { return nil }

func (mark) Undo(ctx context.Context, h host.Host) error { return h.Remove(ctx, "/mark") }

func TestHostsAreChangedOnlyAfterConfirmation(t *testing.T) {
	for _, answer := range []error{errors.New("no"), nil} {
		on := newSite(t, "1.36")
		s := &session{inv: on.inv, hosts: on.hosts, console: on.console(io.Discard), view: ui.New(io.Discard, ui.Options{}), watch: newStopwatch()}
		defer s.view.Close()
		steps := []phase.Step{{ID: "prepare/m1/mark", Phase: phase.Prepare, Host: "m1", Action: mark{}}}
		on.fakes["m1"].OnOutput("*", "") // of the journal
		asked := 0
		r, began, err := s.planAndApply(t.Context(), &phase.Executor{Hosts: s.hosts}, steps, func(p phase.Plan) error {
			asked = p.Changes()
			return answer
		})
		_, made := on.fakes["m1"].Files()["/mark"]
		if agreed := answer == nil; asked != 1 || !errors.Is(err, answer) || began != agreed || made != agreed || r.Began.IsZero() == agreed {
			t.Errorf("answer %v: asked about %d changes, began %t, made %t, %v", answer, asked, began, made, err)
		}
	}
}

func TestWarningsOfTheInventoryAreShown(t *testing.T) {
	on := newSite(t, "1.36")
	text, err := os.ReadFile(on.file)
	if err := errors.Join(err, os.WriteFile(on.file, bytes.Replace(text, []byte("control-plane"), []byte("worker"), 1), 0o600)); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	o := sessionConfig{file: on.file, selectHosts: func(context.Context, *session) error { return nil }}
	nothing := func(context.Context, *session) error { return nil }
	if err := o.withSession(t.Context(), on.console(&out), nothing); err != nil || !strings.Contains(out.String(), "2 control planes") {
		t.Errorf("%v, and the output %q", err, &out)
	}
}

func TestNewAddressOfTheOnlyControlPlaneIsNamed(t *testing.T) {
	const manifest = kube.Dir + "/manifests/kube-apiserver.yaml"
	on := newSite(t, "1.36")
	s, _ := on.session(Consent{})
	on.write(manifest, "    - --advertise-address=192.168.10.99\n", "m1")
	var out strings.Builder
	cli.Print(&out, s.checkAddresses(t.Context()))
	for _, want := range []string{"192.168.10.99", "192.168.10.1", "kubeinit backup", "m1 --yes", "kubeinit restore"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in %s", want, &out)
		}
	}
	on.write(manifest, "    - --advertise-address=192.168.10.2\n", "m2")
	if err := s.checkAddresses(t.Context()); err != nil {
		t.Errorf("with another control plane at its address: %v", err)
	}
}
