package core_test

import (
	"errors"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func (w *world) rotate(i int) {
	w.t.Helper()
	w.must(w.meshes[i].Trust().Rotate(w.t.Context()))
	if err := w.meshes[i].Wait(); !errors.Is(err, core.ErrRotated) {
		w.t.Fatal(err)
	}
	w.start(i)
}

func TestEveryGatewayGetsNewKeys(t *testing.T) {
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		for _, i := range []int{2, 0, 1, 2} {
			old := newAttacker(t, w.stores[i])
			w.rotate(i)
			if now := newAttacker(t, w.stores[i]); now.id == old.id || now.link.Equal(old.link) || now.wg.Equal(old.wg) {
				t.Errorf("gateway %d has kept a key", i)
			}
			w.startAll()
		}
		time.Sleep(2 * time.Minute) // virtual
		for i, m := range w.meshes {
			if s := m.Status(); len(s.Warnings) > 0 || len(s.Self.Issuers) != 2 || w.audited(i, core.EventConflict, "") ||
				w.audited(i, core.EventReplaced, "") {
				t.Errorf("gateway %d: %q, issuers %v, %+v", i, s.Warnings, s.Self.Issuers, m.Trust().Events(time.Time{}))
			}
		}
		if pending := w.mustWiden("gw-site2", "10.9.0.0/16").Pending; pending != nil || len(w.issuer(1).Members()) != 4 {
			t.Errorf("%v; members %+v", pending, w.issuer(1).Members())
		}
	})
}

func TestRotationThatWasCutOffCanBeRepeated(t *testing.T) {
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		w.lose(2)
		cfg := w.config(2)
		cfg.Store = withoutFile{w.stores[2], "pending.key"}
		var err error
		w.meshes[2], err = core.Open(t.Context(), cfg)
		w.must(err)
		if w.startAll(); w.meshes[2].Trust().Rotate(t.Context()) == nil {
			t.Fatal("keys that are on no disk")
		}
		w.restart(2)
		w.startAll()
		w.rotate(2)
		w.startAll()
	})
}

func TestThiefCannotHideThatHeHasAnIssuer(t *testing.T) {
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		w.rotate(1)
		w.startAll()
		w.must(w.stores[1].Delete("issuer.key"))
		w.restart(1)
		w.startAll()
		if r, err := w.issuer(0).Removal("gw-site1"); err != nil || !r.Members[0].Issuer {
			t.Errorf("%+v, %v", r, err)
		}
	})
}
