package overview

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/check/checktest"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

func TestFindingsOfAPeerAreBoundedPrintableAndHaveNoCommand(t *testing.T) {
	notes := slices.Repeat([]finding.Finding{{Note: true}}, 2*maxFindings)
	got := bounded(append(notes,
		finding.Finding{Check: checktest.Named("a\x1b[2J"), Cause: strings.Repeat("x", 2*maxText), Fix: "b\nc", Command: "reboot", Host: "gw-1"}))
	if want := (finding.Finding{Check: checktest.Named("a?[2J"), Cause: strings.Repeat("x", maxText), Fix: "b?c"}); len(got) != maxFindings ||
		got[0] != want {
		t.Errorf("got %d findings, first %+v", len(got), got[0])
	}
}

func TestFindingsAreRefusedOutsideTheOrganisation(t *testing.T) {
	l := peerstest.New()
	s := New(Config{Self: l.Self.ID, Report: l.Report, Registry: l.Registry})
	colleague := l.Add(l.CA.Gateway("gw-two", "two").Record())
	l.CA.Organisation("kyoto-u")
	outsider := l.Add(l.CA.Gateway("gw-kyoto", "kyoto").Record())
	for id, answers := range map[trust.GatewayID]bool{colleague.ID: true, outsider.ID: false, {1}: false} {
		var resp peerapi.Response
		if err := s.HandleFindings(t.Context(), id, peerapi.Request{}, &resp); (err == nil) != answers || (resp.Object != nil) != answers {
			t.Errorf("%s: got %q, %v", l.Registry.NameOf(id), resp.Object, err)
		}
	}
}

func TestIdleGatewaySamplesRarelyUntilAComponentWarns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := peerstest.New()
		large := loop.NewActivity(nil, func() int { return 200 })
		s := New(Config{Report: l.Report, Activity: large, Registry: l.Registry, Changed: func() {}})
		var samples atomic.Int64
		s.SetSource(func() []finding.Finding {
			samples.Add(1)
			return l.Report.Findings()
		})
		go func() { _ = s.Run(t.Context()) }()
		time.Sleep(loop.IdleAfter + time.Second) // virtual
		samples.Store(0)
		time.Sleep(10 * time.Minute)
		if got := samples.Load(); got != 10 {
			t.Errorf("%d samples, want 10", got)
		}
		l.Report.Warn(check.Overloaded, "this gateway waits for the CPU")
		time.Sleep(3 * samplePause)
		if s.HasWarnings() {
			t.Error("an overload causes a new record")
		}
		l.Report.Warn(check.Disk, "the disk is full")
		time.Sleep(2 * samplePause)
		if !s.HasWarnings() {
			t.Error("the warning is not shared after two samples")
		}
	})
}
