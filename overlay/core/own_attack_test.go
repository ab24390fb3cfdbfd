package core_test

import (
	"testing"
	"testing/synctest"
	"time"
)

// A gateway that stands by announces its own addresses by themselves. Who does so with
// the address of another site gets nothing, and is sent nothing.
func TestSingleAddressIsBelievedOnlyFromWhoHoldsItsGrant(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, m := newSiege(t, 4)
		defer w.end(m)
		w.mustAdmit(m)
		r := m.draft(1000)
		r.Routes = append(routes("10.1.0.252/32"), r.Routes...)
		w.mustRefuse(m, "address of a gateway of another site", m.sign(r))

		r = m.draft(1001)
		r.Routes = append(r.Routes, routes("10.3.0.252/32")...)
		m.mustIntroduce(endpoint(0), m.sign(r))
		w.until(30*time.Second, "own address carried", func() bool { return carrier(w.meshes[2], "10.3.0.252/32") == "gw-site3" })
	})
}
