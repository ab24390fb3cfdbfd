package peers_test

import (
	"errors"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

func TestRegistryReportsEachNewRecordOnce(t *testing.T) {
	l := peerstest.New()
	two := l.CA.Gateway("gw-two", "two", "10.2.0.0/16")
	first, second := two.Record(), two.Record()
	for _, step := range []struct {
		name string
		raw  []byte
		want []string
	}{
		{"first record", first, []string{"accepted two"}},
		{"duplicate", first, nil},
		{"newer record", second, []string{"accepted two"}},
		{"older record", first, nil},
	} {
		statetest.Must(l.Registry.Offer(step.raw, peers.FromGossip))
		l.Calls.Want(t, step.name, step.want...)
	}
	if _, err := l.Registry.Offer(statetest.NewCA().Gateway("gw-two", "two").Record(), peers.FromGossip); err == nil {
		t.Error("record of another mesh was accepted")
	}
	l.Calls.Want(t, "record of another mesh")

	if err := l.Registry.Save(); err != nil {
		t.Fatal(err)
	}
	l.Restart()
	l.Registry.Restore()
	l.Calls.Want(t, "after a restart", "accepted two")
	if r, ok := l.Registry.Get(two.ID); !ok || r.Sequence != two.Sequence {
		t.Errorf("after a restart: %v, want sequence %d", r, two.Sequence)
	}
}

func TestRegistryReportsARecordOfAClone(t *testing.T) {
	l := peerstest.New()
	_, _ = l.Registry.Offer(l.Gateway.Record(), peers.FromGossip)
	l.Calls.Want(t, "record that this run has not signed", "own record")
}

func TestResolveFindsGatewaysSitesAndIDs(t *testing.T) {
	l := peerstest.New()
	two := l.Add(l.CA.Gateway("gw-two", "two").Record())
	l.Add(l.CA.Gateway("gw-three", "three").Record(func(r *record.Record) { r.Left, r.Endpoints = true, nil }))
	for _, name := range []string{"gw-two", "two", two.ID.String()} {
		if ids, err := l.Registry.Resolve(name); err != nil || len(ids) != 1 || ids[0] != two.ID {
			t.Errorf("%s: %v, %v, want %v", name, ids, err, two.ID)
		}
	}
	if _, err := l.Registry.Resolve("gw-three"); !errors.Is(err, peers.ErrUnknownGateway) {
		t.Errorf("gateway that left: got %v, want ErrUnknownGateway", err)
	}
}
