package command

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/orgfile"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func newExport() *cobra.Command {
	var closed bool
	cmd := onIssuer(&cobra.Command{
		Use: "export", Short: "Print this organisation as a file for plan and apply", Args: cobra.NoArgs,
		Long: `Export prints the issuers, default verdict, imports, ACL, sites, gateways and pools of this
organisation. Comments show what no file sets: phones, OpenVPN clients and routers, local rules
and bindings. The file has no secrets. Run it on an issuer.`,
		Example: "  meshd export > organisation.yaml",
	}, func(t *target, _ []string) error {
		file, err := ctl.ExportFile.Do(t.cmd.Context(), t.client, ctl.None{})
		if err != nil {
			return err
		}
		members, err := ctl.ListGrants.Do(t.cmd.Context(), t.client, ctl.None{})
		if err != nil {
			return err
		}
		if closed {
			file.DefaultDeny = true
		}
		fmt.Fprint(t.cmd.OutOrStdout(), orgfile.Format(file.OrganisationFile, file.Outside))
		for _, note := range omissions(file.OrganisationFile, members.Members) {
			fmt.Fprintln(t.cmd.ErrOrStderr(), "warning:", note)
		}
		return nil
	})
	cmd.Flags().BoolVar(&closed, "closed", false, "print the file with \"default: deny\"")
	return cmd
}

// omissions returns warnings about two things that an exported file leaves out:
//   - An issuer that is not a signer, because the file's list "issuers" has only the signers.
//   - The pool of a site whose ticket this issuer does not know. The file then lists the pool's members as single gateways.
func omissions(file core.OrganisationFile, members []core.Member) (notes []string) {
	for _, m := range members {
		if m.Issuer && !slices.ContainsFunc(file.Issuers, func(i core.Signer) bool { return i.Gateway == m.Gateway }) {
			notes = append(notes, m.Gateway+` is an issuer, but may not sign this file; to allow that, add the gateway to "issuers" and apply the file`)
		}
	}
	for _, s := range file.Sites {
		// A member of a pool is named SITE-NUMBER, and has a single address.
		looksPooled := func(g core.DeclaredGateway) bool {
			number, named := strings.CutPrefix(g.Name, s.Name+"-")
			return named && strings.Trim(number, "0123456789") == "" && slices.ContainsFunc(g.Prefixes, netip.Prefix.IsSingleIP)
		}
		if len(s.Pools) == 0 && slices.ContainsFunc(s.Gateways, looksPooled) {
			notes = append(notes, "this issuer knows no open ticket of site "+s.Name+"; if the site is a pool, replace its gateways with an entry in pools")
		}
	}
	return slices.Compact(notes)
}
