package command

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// A signed policy spreads from the issuer to the other gateways by gossip. Each gateway first accepts the policy, and
// then installs its rules. It reports both steps in its record, the signed description of itself that it gossips.
// A command succeeds only when all running gateways of the organisation have followed. A gateway that is down is no
// error: the command names that gateway, which gets the policy when it reconnects.

const (
	// rolloutWait is how long a running gateway may take to show a change in its record.
	rolloutWait = 15 * time.Second
	// rolloutTrips is how many round trips are added to that. Behind a full uplink, a gateway needs a connection, the change
	// and its acknowledgement, and loses packets in each step.
	rolloutTrips = 40
	// installWait is how long a gateway that has accepted a policy may take to install the rules. A small router needs
	// many seconds for thousands of rules.
	installWait = 2 * time.Minute
)

// errDiscarded says that a concurrent version from another issuer has replaced the policy that this gateway signed.
var errDiscarded = errors.New("the change is not in force")

// awaitPolicy waits until every running gateway of the organisation has the policy and the signer list of this gateway.
// It returns the gateways that lack them and are down.
func (t *target) awaitPolicy() (down []string, _ error) {
	return t.awaitRollout(func(_ ctl.Status, p core.Policy) []string { return runningWithout(p) })
}

// awaitSignature is awaitPolicy after this gateway has signed a policy. It also waits for the gateways that have the
// same rules under an earlier signature, and then until all running gateways have installed the rules.
func (t *target) awaitSignature() (down []string, _ error) {
	down, err := t.awaitRollout(withoutSignature)
	if err != nil {
		return down, err
	}
	var current core.Policy
	err = t.await(installWait, func(s ctl.Status) error {
		p, err := ctl.Policy.Do(t.cmd.Context(), t.client, ctl.None{})
		current = p
		busy := stillInstalling(s, p)
		if err != nil || len(busy) == 0 {
			return err
		}
		return cli.Hint(fmt.Errorf("the change is signed, but these gateways have not installed its rules yet: %s", strings.Join(busy, ", ")),
			"meshd policy show names a gateway until it enforces the rules; meshd doctor --all shows what delays the gateway")
	})
	if current.Conflict != "" { // the gateways agree on the rules of another issuer
		return down, cli.Hint(fmt.Errorf("%w: %s", errDiscarded, current.Conflict), "merge both changes, and run this command again")
	}
	return down, err
}

// withoutSignature returns the running gateways that lack the policy, its signer list or its latest signature.
func withoutSignature(s ctl.Status, p core.Policy) []string {
	// Behind are the gateways that do not enforce this version yet. Those that are installing it have the signature already.
	names := slices.DeleteFunc(answering(s, p.Behind), func(name string) bool { return slices.Contains(p.Installing, name) })
	names = append(names, runningWithout(p)...)
	slices.Sort(names)
	return slices.Compact(names)
}

// stillInstalling returns the running gateways that have the policy and do not enforce it yet.
func stillInstalling(s ctl.Status, p core.Policy) []string {
	names := answering(s, p.Installing)
	if p.Pending { // this gateway is still installing the rules too
		names = append(names, s.Self.Gateway)
	}
	return names
}

// answering returns the gateways in names that belong to this organisation and are up, or answer probes although their
// tunnel is blocked.
func answering(s ctl.Status, names []string) []string {
	return gatewayNames(filterPeers(s, func(peer core.PeerStatus) bool {
		answers := peer.State == core.PeerUp || peer.Blocked
		return answers && peer.Organisation == s.Self.Organisation && slices.Contains(names, peer.Gateway)
	}))
}

// rolloutLimit returns how long the slowest running gateway may take to show a change.
func rolloutLimit(s ctl.Status) time.Duration {
	var slowest time.Duration
	for _, peer := range s.Peers {
		if peer.State == core.PeerUp && peer.Organisation == s.Self.Organisation {
			slowest = max(slowest, peer.RTT)
		}
	}
	return min(rolloutWait+rolloutTrips*slowest, installWait)
}

// awaitGateways is await for a change that other gateways must show. Its limit follows their RTTs.
func (t *target) awaitGateways(check func(ctl.Status) error) error {
	for began, limit := time.Now(), rolloutWait; ; {
		err := t.await(limit-time.Since(began), func(s ctl.Status) error {
			limit = rolloutLimit(s)
			return check(s)
		})
		if err == nil || t.cmd.Context().Err() != nil || time.Since(began) >= limit {
			return err
		}
	}
}

// awaitRollout polls the policy until pending returns no gateway. It returns the gateways that lack the policy and are down.
func (t *target) awaitRollout(pending func(ctl.Status, core.Policy) []string) (down []string, _ error) {
	err := t.awaitGateways(func(s ctl.Status) error {
		p, err := ctl.Policy.Do(t.cmd.Context(), t.client, ctl.None{})
		down = p.Down
		running := pending(s, p)
		if err != nil || len(running) == 0 {
			return err
		}
		return cli.Hint(fmt.Errorf("the change is signed, but these running gateways have not accepted it: %s", strings.Join(running, ", ")),
			"a gateway behind a full uplink may follow later, as meshd policy show tells; otherwise meshd doctor --all shows why. "+
				"Only if it refuses the signer, as after a takeover, set there: policySigners: ["+t.Self.ID+"]")
	})
	return down, err
}

// runningWithout returns the running gateways that lack a policy or its signer list.
// Differing are all gateways with other rules or signers than this gateway, and Down is the part that does not answer.
func runningWithout(p core.Policy) []string {
	return slices.DeleteFunc(slices.Clone(p.Differing), func(name string) bool { return slices.Contains(p.Down, name) })
}

// downReport names the gateways that get a change only when they reconnect. It returns "" if there are none.
func downReport(down []string) string {
	return when(len(down) > 0, "these gateways do not answer, and get the change when they reconnect: "+strings.Join(down, ", "))
}
