package command

import (
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

// change is what an irreversible command will do. The command makes all of its checks and returns a change; run
// takes the other steps: preview, ask, act, verify.
type change struct {
	// unchanged, if set, says why there is nothing to do. The other fields are then unused, and the exit code is 0.
	unchanged string
	// effects is the preview: one sentence for each effect and each loss. Empty ones are left out.
	effects []string
	// act makes the change, after the user has confirmed it.
	act func() error
	// verify returns the text to print after act, or an error if the change has not taken effect.
	verify func() (string, error)
}

func (c change) run(cmd *cobra.Command) error {
	out := cmd.OutOrStdout()
	if c.unchanged != "" {
		fmt.Fprintln(out, c.unchanged+"; nothing was changed")
		return nil
	}
	printEffects(out, c.effects)
	if err := confirm(cmd); err != nil {
		return err
	}
	if err := c.act(); err != nil {
		return err
	}
	report, err := c.verify()
	if err == nil && report != "" {
		fmt.Fprintln(out, report)
	}
	return err
}

// printEffects prints each text that is not empty on a line of its own.
func printEffects(w io.Writer, effects []string) {
	for _, effect := range effects {
		if effect != "" {
			fmt.Fprintln(w, effect)
		}
	}
}

// acknowledged returns a change.verify that only returns report. It suits a change that is complete when act succeeds.
func acknowledged(report string) func() (string, error) {
	return func() (string, error) { return report, nil }
}

// when returns effect if condition holds, and "" otherwise. Callers use it for any optional part of a message.
func when(condition bool, effect string) string {
	if condition {
		return effect
	}
	return ""
}

// target is the running gateway that a command changes, with its status before the change.
type target struct {
	ctl.Status
	cmd    *cobra.Command
	client *ctl.Client
}

// changing makes cmd an irreversible command of the running gateway, and adds --yes and --run.
// check tests the preconditions and returns the change. check itself must change nothing.
func changing(p *paths, cmd *cobra.Command, check func(t *target, args []string) (change, error)) *cobra.Command {
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		t, err := newTarget(cmd, p)
		if err != nil {
			return explain(err, p)
		}
		c, err := check(t, args)
		if err == nil {
			err = c.run(cmd)
		}
		return explain(err, p)
	}
	return withConfirmation(p, cmd)
}

// newTarget fetches the status of the running gateway.
func newTarget(cmd *cobra.Command, p *paths) (t *target, err error) {
	t = &target{cmd: cmd, client: p.client()}
	t.Status, err = t.client.Status(cmd.Context())
	return t, err
}

const (
	statusPoll = 50 * time.Millisecond
	// verifyWait covers the restart of a gateway after a key rotation.
	verifyWait = 30 * time.Second
	// peerWait is how long a peer may take to answer a gateway that has just started.
	peerWait = 3 * time.Second
)

// await polls the status until check returns nil. After limit, or after an interrupt, it returns the last error.
func (t *target) await(limit time.Duration, check func(ctl.Status) error) error {
	ctx := t.cmd.Context()
	for end := time.Now().Add(limit); ; <-time.After(statusPoll) {
		s, err := t.client.Status(ctx)
		if err == nil {
			err = check(s)
		}
		if err == nil || ctx.Err() != nil || time.Now().After(end) {
			return err
		}
	}
}

// shownBy returns a change.verify that polls the status for up to verifyWait.
// effect returns the report if a status shows the change, and an error otherwise.
func (t *target) shownBy(effect func(ctl.Status) (string, error)) func() (string, error) {
	return func() (report string, err error) {
		err = t.await(verifyWait, func(s ctl.Status) (err error) {
			report, err = effect(s)
			return err
		})
		return report, cli.Hint(err, "meshd status and the log of meshd show the present state")
	}
}

// ticketsEnd is the effect on tickets when the keys that made them are replaced.
const ticketsEnd = "open tickets become invalid, reusable ones too, and the ephemeral members that joined with them stop."

// checkPermanent returns an error if this gateway is an ephemeral member.
func (t *target) checkPermanent() error {
	if t.Self.Ephemeral {
		return cli.Hint(fmt.Errorf("%s is an ephemeral member, and has no lasting identity", t.Self.Gateway), "to leave the mesh, stop meshd")
	}
	return nil
}

// checkOtherIssuer returns an error unless an issuer other than this gateway answers within peerWait.
// The check passes if no issuer is known at all.
func (t *target) checkOtherIssuer() error {
	others := t.otherIssuers()
	switch {
	case len(t.Self.Issuers) == 0: // the founder may run a release that does not announce the issuer role
		return nil
	case len(others) == 0:
		return cli.Hint(fmt.Errorf("no other issuer is known: only %s renews certificates", t.Self.Gateway), "add one first: "+addIssuerCommand(t.Status))
	}
	return t.await(peerWait, func(s ctl.Status) error {
		if slices.ContainsFunc(others, func(name string) bool { return isUp(s, name) }) {
			return nil
		}
		return cli.Hint(fmt.Errorf("no other issuer answers: %s", abbreviate(others)), "start one of them, and try again when meshd issuer list shows it")
	})
}

func (t *target) otherIssuers() []string {
	return slices.DeleteFunc(slices.Clone(t.Self.Issuers), func(name string) bool { return name == t.Self.Gateway })
}

func (t *target) hasRootKey() bool { return t.RootCA != nil && t.RootCA.KeyHere }

// filterPeers returns the peers for which match is true.
func filterPeers(s ctl.Status, match func(overlay.PeerStatus) bool) []overlay.PeerStatus {
	return slices.DeleteFunc(slices.Clone(s.Peers), func(p overlay.PeerStatus) bool { return !match(p) })
}

func gatewayNames(list []overlay.PeerStatus) (names []string) {
	for _, p := range list {
		names = append(names, p.Gateway)
	}
	return names
}
