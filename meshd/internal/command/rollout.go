package command

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

// rolloutWait is how long a running gateway may take to show a change in its record.
const rolloutWait = 15 * time.Second

// What the operator does if a strict gateway refuses the signature of this issuer.
const (
	repeatOnOldestIssuer = "repeat this command on the oldest issuer"
	applyOnOldestIssuer  = "run meshd export here, and apply that file on the oldest issuer"
)

// awaitPolicy waits until every running gateway of the organisation has the policy and the signer list of this gateway.
// It returns the gateways that lack them and are down.
func (t *target) awaitPolicy(strictFix string) (down []string, _ error) {
	return t.awaitRollout(strictFix, func(_ ctl.Status, p overlay.Policy) []string { return runningWithout(p) })
}

// awaitSignature is awaitPolicy after this gateway has signed a policy. It also waits for the gateways that have the
// same rules under an earlier signature, or have not installed the rules yet.
func (t *target) awaitSignature() (down []string, _ error) {
	return t.awaitRollout(repeatOnOldestIssuer, func(s ctl.Status, p overlay.Policy) []string {
		behind := peers(s, func(peer overlay.PeerStatus) bool {
			answers := peer.State == overlay.PeerUp || peer.Blocked
			return answers && peer.Organisation == s.Self.Organisation && slices.Contains(p.Behind, peer.Gateway)
		})
		names := append(gatewayNames(behind), runningWithout(p)...)
		if p.Pending {
			names = append(names, s.Self.Gateway)
		}
		slices.Sort(names)
		return slices.Compact(names)
	})
}

// awaitRollout waits until pending returns no gateway.
func (t *target) awaitRollout(strictFix string, pending func(ctl.Status, overlay.Policy) []string) (down []string, _ error) {
	err := t.await(rolloutWait, func(s ctl.Status) error {
		p, err := ctl.Policy.Do(t.cmd.Context(), t.client, ctl.None{})
		down = p.Down
		running := pending(s, p)
		if err != nil || len(running) == 0 {
			return err
		}
		return cli.Hint(fmt.Errorf("the change is signed, but these running gateways have not accepted it: %s", strings.Join(running, ", ")),
			"meshd doctor --all shows why; for a strict gateway, "+strictFix+"; if that issuer is lost or revoked, and after a takeover, set on each of these gateways: policySigners: ["+t.Self.ID+"]")
	})
	return down, err
}

// runningWithout returns the running gateways that lack a policy or its signer list.
func runningWithout(p overlay.Policy) []string {
	return slices.DeleteFunc(slices.Clone(p.Differing), func(name string) bool { return slices.Contains(p.Down, name) })
}

func downReport(down []string) string {
	return when(len(down) > 0, "these gateways do not answer, and get the change when they reconnect: "+strings.Join(down, ", "))
}
