package meshdb_test

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/meshdb"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

// onRemoval is a listener that calls a function for each removed gateway.
type onRemoval struct {
	meshdb.Listener
	do func()
}

func (onRemoval) RecordAccepted(*record.Record, peers.Source) {}
func (onRemoval) SignersChanged()                             {}
func (onRemoval) RevocationsAdded([][]byte)                   {}
func (o onRemoval) GatewayRemoved(trust.GatewayID)            { o.do() }

func TestRevocationIsOnDiskBeforeItIsEnforced(t *testing.T) {
	l := peerstest.New()
	two := l.CA.Gateway("gw-two", "two")
	db := statetest.Must(meshdb.Open(l.Self, l.Report, nil, onRemoval{do: func() {
		l.Calls.Add(fmt.Sprint(len(statetest.Must(state.LoadList(l.Store, "revocations"))), " on disk"))
	}}))
	statetest.Must(db.Registry.Offer(two.Record(), peers.FromGossip))
	if err := db.Revocations.Merge([][]byte{l.CA.Revoke(two, time.Now().AddDate(0, 1, 5))}); err != nil {
		t.Fatal(err)
	}
	l.Calls.Want(t, "revocation", "1 on disk")
	if _, ok := db.Registry.OverlayAddr(two.ID); ok {
		t.Error("a revoked gateway has an address for memberlist")
	}
}

func TestRevocationAndEpochAreWrittenOnceTheDiskHasRoom(t *testing.T) {
	l := peerstest.New()
	two := l.CA.Gateway("gw-two", "two")
	l.Store.Full.Store(true)
	err := l.Revocations.Merge([][]byte{l.CA.Rotate(), l.CA.Revoke(two, time.Now().AddDate(0, 1, 5))})
	if !errors.Is(err, syscall.ENOSPC) || !l.Revocations.Revoked(two.Chain) {
		t.Errorf("full disk: error %v, revoked %v", err, l.Revocations.Revoked(two.Chain))
	}
	l.Calls.Want(t, "full disk", "revocations")
	l.Store.Full.Store(false)
	if err := l.Registry.Save(); err != nil {
		t.Fatal(err)
	}
	if l.Restart(); !l.Revocations.Revoked(two.Chain) || l.Self.Root.Epoch() != 1 {
		t.Errorf("after a restart: revoked %v, epoch %d", l.Revocations.Revoked(two.Chain), l.Self.Root.Epoch())
	}
}

func TestExpiredRevocationIsTakenNeitherFromPeersNorFromDisk(t *testing.T) {
	l := peerstest.New()
	expired := [][]byte{l.CA.Revoke(l.CA.Gateway("gw-two", "two"), time.Now().Add(-time.Minute))}
	statetest.Must(0, state.SaveList(l.Store, "revocations", expired))
	l.Restart()
	if err := l.Revocations.Merge(expired); err != nil || len(l.Revocations.All()) != 0 {
		t.Errorf("%d revocations, error %v; want none", len(l.Revocations.All()), err)
	}
}
