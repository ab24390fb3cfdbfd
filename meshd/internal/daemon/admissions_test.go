package daemon

import (
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

func TestPhoneIsRefusedAfterARestoreAndAfterItsEndDate(t *testing.T) {
	g, _ := newGateway(t)
	trust := g.mesh.Trust()
	now := time.Now()
	phone := conf.WireGuard{Name: "anna", PublicKey: wireguard.NewPrivateKey().Public(), Until: now.Add(time.Hour)}
	start := func(store core.Store, event string, peers ...conf.WireGuard) *attach.Admissions {
		t.Helper()
		a, err := attach.LoadAdmissions(store, trust, func() time.Time { return now })
		if err != nil {
			t.Fatal(err)
		}
		a.Update(&conf.Config{WireGuard: peers})
		last := ""
		for _, e := range trust.Events(time.Time{}) {
			if e.Kind == core.EventAttached {
				last = e.Text
			}
		}
		if !strings.HasPrefix(last, event) || a.Stale() {
			t.Fatalf("event %q, want %q; stale: %v", last, event, a.Stale())
		}
		return a
	}
	store := new(core.MemStore)
	start(store, "added", phone)
	backup := store.Clone()
	start(store, "removed")
	for _, restored := range []core.Store{backup, new(core.MemStore)} { // a backup of 0.4.0 has no admissions
		if a := start(restored, "refused, because its key", phone); a.Refusal(phone) == nil || len(a.Warnings()) != 1 {
			t.Errorf("after a restore: %v, %q", a.Refusal(phone), a.Warnings())
		}
	}
	a := start(store, "added", phone)
	now = phone.Until
	if !a.Stale() {
		t.Error("the end date goes unnoticed")
	}
	start(store, "refused, because its access ended", phone)
}
