package fw

import (
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// The kill switch protects the hosts that reach the internet through an exit node (KillSwitch.Senders). Without the route
// into the overlay, their packets would follow the default route of this host. The kill switch rejects these packets.
// It has a table of its own, which stays in force when this process ends.

// SetKillSwitch installs the table of a kill switch, or deletes that table for the zero value. It needs neither a
// Firewall nor the overlay interface. It returns the same errors as Open.
func SetKillSwitch(link string, s KillSwitch) error {
	if err := checkLink(link); err != nil {
		return err
	}
	_, err := kernel{}.setKillSwitch(link, s)
	return err
}

// killSwitchName is the name of the table. No process owns the table, so it outlasts a crash.
func killSwitchName(link string) string { return TableName(link) + "/exit" }

// updateKillSwitch calls setKillSwitch, unless the snapshot shows that the table is as s describes it.
func (f *Firewall) updateKillSwitch(s KillSwitch) error {
	known := &f.snapshot
	wanted := fmt.Sprint(s)
	if known.killSwitchSet == wanted || !known.killSwitch && len(s.Senders) == 0 {
		return nil
	}
	installed, err := f.setKillSwitch(f.link, s)
	if installed != nil {
		known.committed(killSwitchName(f.link), installed)
		known.killSwitch = true
	}
	if err == nil {
		known.killSwitchSet = wanted
	}
	return err
}

// setKillSwitch makes the table of the kill switch as s describes it, unless the table is already so. If it has
// installed a new table, it returns the chains of that table.
func (k kernel) setKillSwitch(link string, s KillSwitch) (installed []chainRules, _ error) {
	table := &Firewall{table: killSwitchName(link), link: link, kernel: k} // only for its methods that read and write a table
	if len(s.Senders) == 0 {
		return nil, table.remove()
	}
	var have []string
	err := k.readConsistently(func() (err error) {
		have, err = table.ownComments()
		return err
	})
	if err != nil {
		return nil, err
	}
	for _, withICMP := range []bool{true, false} { // the kernel may lack nft_reject_inet
		chains := withFirstRules(link, s.chains(link, *nftables.ChainPriorityMangle, withICMP))
		want := contentOf(Desired{}, chains)
		if slices.Equal(have, want.comments()) {
			return nil, nil
		}
		if err = table.replaceTable(chains, want); err == nil {
			return chains, nil
		}
		if !errors.Is(err, errors.ErrUnsupported) {
			break
		}
	}
	return nil, err
}

// chains returns the chains of the kill switch. With withICMP, the sender of a rejected packet gets an ICMP error.
//
// The base chain lets the packets from and to the overlay pass. It also passes the packets with hostnet.ReplyMark, which
// belong to connections that came in by an uplink. It sends the other packets of s.Senders to "kill-switch-destinations".
// That chain rejects the packets for other sites (s.Mesh) on an uplink. It then rejects the packets for the internet
// (site.Global), unless s.Except covers them.
func (s KillSwitch) chains(link string, priority nftables.ChainPriority, withICMP bool) []chainRules {
	if len(s.Senders) == 0 {
		return nil
	}
	accept := withVerdict(expr.VerdictAccept)
	reject := rejectSource(withICMP)
	reject.chain.Name = "kill-switch-reject"

	mesh := chainRules{chain: &nftables.Chain{Name: "kill-switch-mesh"}}
	for _, p := range s.Mesh {
		mesh.rules = append(mesh.rules, slices.Concat(matchAddress(p, destination), goTo(reject.chain.Name)))
	}

	destinations := chainRules{chain: &nftables.Chain{Name: "kill-switch-destinations"}}
	for _, uplink := range s.Uplinks {
		destinations.rules = append(destinations.rules, slices.Concat(matchOutput(uplink), jumpTo(mesh.chain.Name)))
	}
	for _, p := range s.Except {
		destinations.rules = append(destinations.rules, slices.Concat(matchAddress(p, destination), accept))
	}
	for _, p := range site.Global {
		destinations.rules = append(destinations.rules, slices.Concat(matchAddress(p, destination), goTo(reject.chain.Name)))
	}

	forward := chainRules{chain: baseChain("kill-switch", nftables.ChainHookForward, priority), rules: [][]expr.Any{
		slices.Concat(matchOutput(link), accept),
		slices.Concat(matchInput(link), accept),
		slices.Concat(matchPacketMark(hostnet.ReplyMark), accept),
	}}
	for _, sender := range s.Senders {
		match := selector{link: sender.Link, from: sender.From}.match()
		forward.rules = append(forward.rules, slices.Concat(match, goTo(destinations.chain.Name)))
	}
	return []chainRules{forward, destinations, mesh, reject}
}
