package command

import (
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// target is the running gateway that a command changes, with its status before the change. The embedded status is never
// refreshed. A command that waits for an effect gets each later status from await.
type target struct {
	ctl.Status
	cmd    *cobra.Command
	client *ctl.Client
}

// newTarget fetches the status of the running gateway.
func newTarget(cmd *cobra.Command, p *paths) (t *target, err error) {
	t = &target{cmd: cmd, client: p.client()}
	t.Status, err = t.client.Status(cmd.Context())
	return t, err
}

// onIssuer makes cmd a command that needs a running issuer.
func onIssuer(cmd *cobra.Command, run func(t *target, args []string) error) *cobra.Command {
	p := new(paths)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		t, err := newTarget(cmd, p)
		if err == nil {
			err = t.CheckIssuer()
		}
		if err == nil {
			err = run(t, args)
		}
		return explain(err, p)
	}
	p.addRun(cmd)
	return cmd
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

// checkPermanent returns an error if this gateway is an ephemeral member.
func (t *target) checkPermanent() error {
	if t.Self.Ephemeral {
		return cli.Hint(fmt.Errorf("%s is an ephemeral member, and has no lasting identity", t.Self.Gateway), "to leave the mesh, stop meshd")
	}
	return nil
}

// checkOtherIssuer returns an error unless an issuer other than this gateway answers within peerWait. A gateway needs
// such an issuer to leave, or to get a certificate for new keys. The check passes if no issuer is known at all.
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

// mayHaveRootKeyElsewhere reports whether another issuer of this organisation may have the root CA key. That is so if
// this is the founder's organisation, and the key is not on this gateway.
func (t *target) mayHaveRootKeyElsewhere() bool { return t.Self.Organisation == "" && !t.hasRootKey() }
