package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// Another boot ID of a peer means either that the peer has restarted, or that a second machine has its identity, as after
// a virtual machine was cloned. The selected path tells the cases apart: the machine at its end keeps the identity for as
// long as it answers. Meanwhile the replies and introductions of the other machine count for nothing.

const (
	// rivalWait is how long, plus two round trips, the selected path has to answer after another boot ID was seen.
	rivalWait = 250 * time.Millisecond
	// rivalInterval is the probe interval of the second machine, whose replies keep up the warning about it.
	rivalInterval = 5 * time.Second
	// reclaimFor is how long the first machine may be off, as for a reboot, and still get its paths back from the second.
	reclaimFor = 10 * time.Minute
)

// rivalry is the state of the contest between two machines with the identity of a peer. Prober.mu guards all fields.
type rivalry struct {
	boot      trust.BootID // the latest boot ID that has challenged the peer's
	since     time.Time    // when it did so
	home      via.Path     // where the first machine answers
	homeUntil time.Time    // until this time, a machine at home wins
}

// bootVerdict says what another boot ID means.
type bootVerdict int

const (
	bootAccepted bootVerdict = iota
	bootUndecided
	bootRefused
)

// judgeBoot decides whether the machine that has shown a boot ID on a path holds the identity of the peer.
func (pe *peer) judgeBoot(boot trust.BootID, on via.Path, now time.Time) bootVerdict {
	r := &pe.rivalry
	current := pe.path
	hasHome := now.Before(r.homeUntil)
	switch {
	case boot == pe.boot, current == nil, !current.alive(), on == current.via, hasHome && on == r.home:
		return bootAccepted
	case boot == pe.previousBoot && !hasHome: // The first machine was never gone, and has lost the contest by a lost packet.
		r.home = on
		r.homeUntil = now.Add(reclaimFor)
		return bootAccepted
	case boot != r.boot, now.Sub(r.since) > duplicateFor,
		pe.bootProbeSent.Before(r.since) && !current.lastReply.Before(r.since): // The reply to an older probe has ended the burst.
		r.boot = boot
		r.since = now
		current.due = now
		current.burstLeft = max(current.burstLeft, 2)
		return bootUndecided
	case !pe.bootProbeSent.Before(r.since):
		pe.watch.duplicateSeen(now)
		if !hasHome || r.home == current.via {
			r.home = current.via
			r.homeUntil = now.Add(reclaimFor)
		}
		return bootRefused
	case now.Before(pe.rivalDeadline()):
		return bootUndecided
	}
	return bootAccepted
}

func (pe *peer) rivalDeadline() time.Time { return pe.rivalry.since.Add(rivalWait + 2*pe.path.rtt) }

// ignoresReply reports whether a reply is from a machine that does not hold the identity of the peer, or not yet.
// It then schedules the next probe of that machine.
func (pe *peer) ignoresReply(probe *pendingProbe, boot trust.BootID, now time.Time) bool {
	if probe.sent.Before(pe.bootProbeSent) && boot == pe.previousBoot { // This is the last reply before a restart.
		return false
	}
	verdict := pe.judgeBoot(boot, probe.to.via, now)
	if verdict == bootAccepted {
		return false
	}
	probe.to.due = now.Add(rivalInterval)
	if verdict == bootUndecided {
		probe.to.due = pe.rivalDeadline()
	}
	return true
}

// HoldsIdentity reports whether the machine that introduces itself on a path with a boot ID may act as the peer.
// If another machine has answered for the peer so far, HoldsIdentity waits briefly for that machine.
func (p *Prober) HoldsIdentity(id trust.GatewayID, boot trust.BootID, from via.Path) bool {
	const poll = rivalWait / 25
	for {
		verdict := bootAccepted
		p.mu.Lock()
		if pe := p.peers[id]; pe != nil && boot != pe.boot {
			now := time.Now()
			verdict = pe.judgeBoot(boot, from, now)
			p.update(pe, now)
		}
		p.mu.Unlock()
		if verdict != bootUndecided {
			return verdict == bootAccepted
		}
		time.Sleep(poll)
	}
}
