//go:build integration

package mesh

import (
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// The control plane is a. The worker b becomes an issuer in both ways, and the worker c is down during a restore.
func TestRealWorkerLosesTheKeysOfAnIssuer(t *testing.T) {
	c, ctx := newCloud(t), t.Context()
	first := c.moveInto(c.startUnderlay())
	e := &phase.Executor{Hosts: c.hosts}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	apply := func(steps phase.List) {
		t.Helper()
		_, err := e.Apply(ctx, steps.Without(func(s phase.Step) bool { return c.hosts[s.Host] == nil }))
		check(err)
		check(Await(ctx, c.inv, c.hosts))
	}
	find := func() *Config {
		m := mustFind(t, c)
		m.Program = first.Program
		return m
	}
	inspect := func() State { return Inspect(ctx, c.inv, c.hosts).ForRestore() }
	recoverOn := func(name string) {
		t.Helper()
		testwait.True(t, "the new root CA goes to "+name, func() bool { return inspect().NewRootHost() == name })
		s := inspect()
		check(s.Recover(ctx, name, []string{c.recovery[s.Name()]}))
		check(s.CollectSecrets(ctx, first.Recovery))
	}
	dismiss := func() {
		t.Helper()
		recoverOn("a")
		check(inspect().DeleteWorkerKeys(ctx))
		c.on("b", "systemctl", "restart", "meshd.service")
		c.on("b", "sh", "-c", "! ls "+meshState+" | grep -E '^(authority|issuer|pending).key'")
		c.on("b", "ping", "-n", "-c", "1", "-w", deadline, "-I", "10.77.0.2", "10.77.0.1")
		if s := inspect(); !slices.Equal(s.Issuers(), []string{"a"}) || s.NewRootReason() != "" {
			t.Fatalf("the issuers are %q: %s", s.Issuers(), s.NewRootReason())
		}
	}

	apply(Join(c.inv, c.hosts, first))
	earlierRelease := find()
	earlierRelease.SecondIssuer = "b"
	apply(Steps(c.inv, c.hosts, earlierRelease))
	dismiss()

	c.on("c", "systemctl", "stop", "meshd.service")
	down := c.hosts["c"]
	delete(c.hosts, "c")
	_, err := e.Undo(ctx, nil, []string{"a"})
	check(err)
	recoverOn("b")
	apply(Join(c.inv, c.hosts, find()))
	dismiss()

	// The worker that has missed two root CAs is still a member.
	c.hosts["c"] = down
	c.on("c", "systemctl", "start", "meshd.service")
	c.on("c", "ping", "-n", "-c", "1", "-w", deadline, "-I", "10.77.0.3", "10.77.0.1")
	c.on("a", "timeout", deadline, "sh", "-c", "until meshd issuer add --yes c; do sleep 0.2; done")

	// An administrator's choice holds.
	c.on("a", "meshd", "issuer", "add", "--yes", "b")
	check(inspect().DeleteWorkerKeys(ctx))
	if s := inspect(); len(s.Issuers()) != 3 || s.NewRootReason() != "" {
		t.Errorf("the issuers are %q: %s", s.Issuers(), s.NewRootReason())
	}
}
