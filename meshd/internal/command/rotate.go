package command

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func newRotate() *cobra.Command {
	var p paths
	cmd := &cobra.Command{Use: "rotate", Short: "Rotate keys while the mesh runs; for stolen keys use remove or recover"}
	cmd.AddCommand(changing(&p, &cobra.Command{
		Use: "gateway", Short: "Rotate the identity, link and WireGuard keys of this gateway", Args: cobra.NoArgs,
		Example: "  meshd rotate gateway",
	}, checkRotateGateway), changing(&p, &cobra.Command{
		Use: "authority", Short: "Rotate the keys of the root CA and of all issuers; reads the recovery secret", Args: cobra.NoArgs,
		Example: "  meshd rotate authority",
	}, func(t *target, _ []string) (change, error) {
		return checkRecover(t, ctl.RecoverRequest{KeepIssuers: true})
	}))
	return cmd
}

// checkRotateGateway prepares meshd rotate gateway. The new keys need a certificate, so an issuer must be reachable.
func checkRotateGateway(t *target, _ []string) (change, error) {
	about, err := t.client.About(t.cmd.Context())
	err = cmp.Or(t.CheckMember(), t.checkPermanent(), err)
	if err == nil && !t.Self.Issuer {
		err = t.checkOtherIssuer()
	}
	return change{
		effects: []string{
			t.Self.Gateway + " gets new keys, and with them another ID and overlay address. It cannot be undone.",
			when(!about.Embedded, "Its traffic pauses for a few round trips, and attached routers reconnect."),
			when(about.Embedded, "WARNING: it is a Go program, which is out of the mesh until the program restarts or calls meshnet.Start again."),
			when(t.Self.Issuer, "Its "+ticketsEnd),
			"Its impairments end, and earlier backups of its state directory no longer work.",
			when(t.Self.Issuer, "Its issuing key stays valid, also in those backups. To revoke that key and this gateway with it, run on another issuer: meshd remove --stolen "+t.Self.Gateway),
		},
		act: func() error {
			_, err := ctl.Rotate.Do(t.cmd.Context(), t.client, ctl.None{})
			if refusal, ok := errors.AsType[*ctl.Error](err); ok && refusal.Status < http.StatusInternalServerError {
				return err // the daemon has changed nothing
			}
			return cli.Hint(err, "meshd status shows which ID is in use; if it is the old one, repeat the command")
		},
		verify: t.shownBy(func(s ctl.Status) (string, error) {
			if s.Self.ID == t.Self.ID {
				return "", errors.New("the new keys are stored, but the gateway has not restarted with them")
			}
			return fmt.Sprintf("it runs as %s at %s\nnext: back up its state directory", s.Self.ID, s.Self.Overlay), nil
		}),
	}, err
}
