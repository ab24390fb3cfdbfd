package core_test

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func (w *world) warns(i int, words ...string) {
	w.t.Helper()
	w.until(5*time.Minute, "a warning with "+strings.Join(words, ", "), func() bool {
		return slices.ContainsFunc(w.meshes[i].Status().Warnings, func(s string) bool {
			return !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(s, word) })
		})
	})
}

func TestFailedRenewalNamesItsCause(t *testing.T) {
	t.Parallel()
	for cause, happen := range map[string]func(w *world, clock *atomic.Int64){
		"issuer gw-site0: it does not answer": func(w *world, clock *atomic.Int64) {
			w.lose(0)
			clock.Store(int64(16 * day))
		},
		"expired by the clock here": func(_ *world, clock *atomic.Int64) { clock.Store(int64(406 * day)) },
		"enrolled again": func(w *world, clock *atomic.Int64) {
			_, err := w.join(2, new(core.MemStore), w.mustTicket(core.TicketRequest{Site: "site1", Gateway: "gw-site1"}))
			w.must(err)
			clock.Store(int64(16 * day))
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}})
			defer w.stop()
			var ahead atomic.Int64
			cfg := w.config(1)
			cfg.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
			m, err := core.Open(t.Context(), cfg)
			w.must(err)
			w.meshes[1] = m
			w.mustConverge(2, time.Minute)
			happen(w, &ahead)
			w.warns(1, "could not be renewed", cause)
		})
	}
}

func TestReplacedGatewayShowsNoRoutes(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	withTwoIssuers(t, func(t *testing.T, w *world) {
		w.letIn(0, "site2", "gw-site2", "10.2.0.0/16")
		w.warns(2, "replaced by")
		if routes := w.meshes[2].Status().Self.Routes; len(routes) > 0 {
			t.Errorf("it announces %v", routes)
		}
	})
}
