package oracle

import (
	"errors"
	"net/netip"
	"testing"
	"time"
)

// mesh is three gateways a, b and c whose views the test writes; a is the issuer. All is well at first.
type mesh struct {
	*Oracle
	now   time.Time
	views []View
}

func prefix(n int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(n), 0, 0}), 16)
}

func (m *mesh) identity(name string, n int) Identity {
	return Identity{ID: name, Name: name, Site: name, Prefixes: []netip.Prefix{prefix(n)}, NotAfter: m.now.Add(lifetime)}
}

func (m *mesh) ticket(number int, name string, n int) {
	m.TicketMade(0, number, TicketRequest{Site: name, Prefixes: []netip.Prefix{prefix(n)}}, m.now.Add(day))
}

func newMesh() *mesh {
	m := &mesh{now: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)}
	for i, name := range []string{"a", "b", "c"} {
		id := m.identity(name, i)
		if i == 0 {
			m.Oracle = New(id)
		} else {
			m.ticket(i, name, i)
			m.Joined(m.now, i, 0, i, id)
		}
		m.views = append(m.views, View{Machine: i, Status: Status{
			ID: name, Issuer: i == 0, NotAfter: id.NotAfter, Granted: id.Prefixes,
			Peers:  map[string]string{"a": up, "b": up, "c": up},
			Routes: map[netip.Prefix]string{prefix(0): "a", prefix(1): "b", prefix(2): "c"},
		}})
		m.Observe(m.now, m.views)
	}
	m.converge()
	return m
}

func (m *mesh) converge() {
	m.Observe(m.now, m.views)
	if v := m.Pending(m.now); v != nil {
		m.Fail(v)
	}
	m.Converged(m.now)
}

// removeC removes c, and has the gateways at enforce that.
func (m *mesh) removeC(at ...int) {
	m.Removed(m.now, 0, 2, []string{"c"}, true)
	for _, i := range at {
		m.views[i].Peers["c"] = revoked
		delete(m.views[i].Routes, prefix(2))
	}
}

func (m *mesh) restore(machine int, b Backup) {
	m.Stopped(m.now, machine)
	m.Restored(machine, b)
}

// crashAfterFailedWrite has b hear of a removal while a write fails, crash after d, and start without the removal.
func (m *mesh) crashAfterFailedWrite(d time.Duration) {
	m.removeC(0, 1)
	m.views[1].WriteFailed = m.now
	m.converge()
	m.now = m.now.Add(d)
	m.Crashed(m.now, 1)
	m.views[1].Part, m.views[1].Peers["c"] = 1, up
}

// recoverWithoutRemoval has b run a recovery that keeps c, whose removal only a knows. a then accepts c again.
func (m *mesh) recoverWithoutRemoval(stolen bool) {
	m.removeC(0)
	m.Recovered(m.now, 1, Recovery{Kept: []string{"a", "b", "c"}}, nil, stolen)
	m.views[0].Peers["c"], m.views[0].Routes[prefix(2)] = up, "c"
	m.views[0].Issuer, m.views[1].Issuer = false, true
}

// setBackClock has b meet a after a removal that is d old, and then accept c by a clock that is far behind.
func (m *mesh) setBackClock(d time.Duration) {
	m.removeC(0)
	m.views[1].Peers["c"], m.now = "", m.now.Add(d)
	m.views[0].NotAfter, m.views[1].NotAfter = m.now.Add(lifetime), m.now.Add(lifetime)
	m.converge()
	m.views[1].Clock, m.views[1].Peers["c"] = -lifetime-10*day, up
}

func TestOracleFindsEachViolationAndExcusesOnlyWhatNoGatewayCouldKnow(t *testing.T) {
	for _, c := range []struct {
		name string
		run  func(*mesh)
		want Invariant // empty: none breaks
	}{
		{"nothing happens", func(*mesh) {}, ""},
		{"a removal is enforced", func(m *mesh) { m.removeC(0, 1) }, ""},
		{"a removal does not spread", func(m *mesh) { m.removeC(0) }, Removal},
		{"a removal does not cross a partition", func(m *mesh) { m.views[1].Part, m.views[2].Part = 1, 1; m.removeC(0) }, ""},
		{"a removal is undone", func(m *mesh) {
			m.removeC(0, 1)
			m.converge()
			m.views[1].Part, m.views[1].Peers["c"] = 1, up
		}, Removal},
		{"a crash precedes the retry of a write", func(m *mesh) { m.crashAfterFailedWrite(4 * time.Second) }, ""},
		{"a write is not retried", func(m *mesh) { m.crashAfterFailedWrite(6 * time.Second) }, Removal},
		{"a recovery loses a removal", func(m *mesh) { m.recoverWithoutRemoval(false) }, Removal},
		{"a recovery from theft ignores a removal", func(m *mesh) { m.recoverWithoutRemoval(true) }, ""},
		{"the former issuer is still behind a partition", func(m *mesh) { m.recoverWithoutRemoval(false); m.views[1].Part = 1 }, ""},
		{"an issuer that has missed a recovery removes a member", func(m *mesh) {
			m.Recovered(m.now, 1, Recovery{Kept: []string{"a", "b", "c"}}, nil, false)
			m.views[0].Issuer, m.views[1].Issuer = false, true
			m.removeC()
		}, Removal},
		{"a tombstone that was handed over is lost", func(m *mesh) {
			m.recoverWithoutRemoval(false)
			m.views[0].Peers["c"], m.views[1].Peers["c"] = revoked, revoked
			m.converge()
			m.views[1].Part, m.views[1].Peers["c"] = 1, up
		}, Removal},
		{"a gateway that missed a removal gets the certificate that followed a recovery from theft", func(m *mesh) {
			m.Recovered(m.now, 0, Recovery{Kept: []string{"a", "b", "c"}}, nil, true)
			m.views[1].Part, m.views[1].Peers["c"] = 1, revoked // its certificate of the stolen CA
			m.views[2].NotAfter = m.now.Add(lifetime + day)
			m.Observe(m.now, m.views)
			m.removeC(0)
			m.Observe(m.now, m.views)
			m.views[1].Peers["c"] = "known"
		}, ""},
		{"a clock that is set back undoes a revocation", func(m *mesh) { m.setBackClock(0) }, Removal},
		{"a clock is set back at a gateway that never had the revocation", func(m *mesh) { m.setBackClock(lifetime + 5*day) }, ""},
		{"only a lost disk knew of a removal", func(m *mesh) {
			b := m.Backup(0)
			m.removeC()
			m.restore(0, b)
		}, ""},
		{"a restored issuer ignores a removal that a peer knows", func(m *mesh) {
			b := m.Backup(0)
			m.removeC(0, 1)
			m.converge()
			m.restore(0, b)
			m.views[0].Peers["c"] = up
		}, Removal},
		{"a gateway is restored before it has run with its new keys", func(m *mesh) {
			b := m.Backup(1)
			m.Rotated(1)
			m.restore(1, b)
			m.views[0].Peers["b"] = ""
		}, ""},
		{"a gateway is not accepted after a restore", func(m *mesh) { m.Rotated(1); m.restore(1, m.Backup(1)); m.views[0].Peers["b"] = "" }, Renewal},
		{"a ticket is used twice", func(m *mesh) { m.Joined(m.now, 3, 0, 2, m.identity("c", 2)) }, TicketUse},
		{"a cancelled ticket is used", func(m *mesh) {
			m.ticket(3, "d", 3)
			m.Cancelled(0, 3, true)
			m.Joined(m.now, 3, 0, 3, m.identity("d", 3))
		}, TicketUse},
		{"a ticket gives another prefix", func(m *mesh) { m.ticket(3, "d", 3); m.Joined(m.now, 3, 0, 3, m.identity("d", 4)) }, TicketUse},
		{"a prefix is granted twice", func(m *mesh) { m.Widened(m.now, 0, 1, prefix(2), true) }, Ownership},
		{"a released prefix is still routed", func(m *mesh) { m.Narrowed(0, 2, prefix(2), true) }, Ownership},
		{"a route leads to another member", func(m *mesh) { m.views[0].Routes[prefix(2)] = "b" }, Ownership},
		{"a route is missing", func(m *mesh) { delete(m.views[0].Routes, prefix(2)) }, Renewal},
		{"no certificate is renewed", func(m *mesh) { m.now = m.now.Add(17 * day) }, Renewal},
		{"no issuer runs", func(m *mesh) { m.now, m.views = m.now.Add(17*day), m.views[1:]; m.Stopped(m.now, 0) }, ""},
		{"a member does not start", func(m *mesh) { m.StartFailed(m.now.Add(300*day), View{Machine: 1}, errors.New("expired")) }, Renewal},
		{"a member was away for three years", func(m *mesh) { m.StartFailed(m.now.Add(1095*day), View{Machine: 1}, errors.New("expired")) }, ""},
		{"the state has grown", func(m *mesh) { m.views[0].Files = map[string][]byte{"ledger": make([]byte, 1<<16)} }, Bounded},
	} {
		m := newMesh()
		c.run(m)
		m.converge()
		if got := m.Violation(); (got == nil) != (c.want == "") || got != nil && got.Invariant != c.want {
			t.Errorf("%s: got %v, want %q", c.name, got, c.want)
		}
	}
}

func TestOnlyABackupFromBeforeAStolenRecoveryIsExcluded(t *testing.T) {
	for _, stolen := range []bool{false, true} {
		m := newMesh()
		before := m.Backup(1)
		m.Recovered(m.now, 0, Recovery{Kept: []string{"b", "c"}}, nil, stolen)
		after := m.Backup(1)
		m.restore(1, before)
		m.StartFailed(m.now, View{Machine: 1}, errors.New("revoked"))
		if (m.Violation() == nil) != stolen || (m.Excluded[StolenBackup] == 1) != stolen {
			t.Errorf("stolen %v: violation %v, exclusions %v", stolen, m.Violation(), m.Excluded)
		}
		if m.restore(1, after); !m.InGoodStanding(m.now, 1) {
			t.Errorf("stolen %v: a backup from after the recovery is excluded", stolen)
		}
	}
}
