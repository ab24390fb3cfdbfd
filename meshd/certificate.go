package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/plaintext"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

func newCertificate() *cobra.Command {
	cmd := &cobra.Command{
		Use: "certificate", Short: "Have an issuer or an organisation signed by authorities that are off-line",
		Long: `A file travels to the authority and back. Nothing in it is secret.

  gateway$  meshd certificate request > stick/request
  off-line$ meshd certificate sign stick/request --authority planet.age
  gateway$  meshd certificate install stick/request`,
	}
	cmd.AddCommand(newRequest(), newSign(), newInstall(), &cobra.Command{
		Use: "show FILE", Short: "Say what a file asks for, and who has signed", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			_, err := showPaper(cmd, args[0])
			return err
		},
	})
	return cmd
}

func newRequest() *cobra.Command {
	var (
		p      places
		req    overlay.PaperRequest
		ranges []string
	)
	cmd := &cobra.Command{
		Use: "request", Short: "Print a request: to make this gateway an issuer, or to add or remove an organisation", Args: cobra.NoArgs,
		Example: `  meshd certificate request
  meshd certificate request --org kyoto-u --site-prefix kyoto- --prefix 10.20.0.0/16 --for KEY
  meshd certificate request --org kyoto-u --remove`,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if req.Organisation.Ranges, err = parsePrefixes(ranges); err != nil {
				return err
			}
			paper, err := ctl.Request.Ask(cmd.Context(), p.client(), req)
			if err == nil {
				fmt.Fprint(cmd.OutOrStdout(), paper.Text)
				fmt.Fprintln(cmd.ErrOrStderr(), "next, at the authority: meshd certificate sign FILE --authority KEYFILE")
			}
			return explain(err, &p)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&req.Organisation.Name, "org", "", "`NAME` of another organisation")
	flags.StringVar(&req.Organisation.SitePrefix, "site-prefix", "", sitePrefixHelp)
	flags.StringArrayVar(&ranges, "prefix", nil, "`CIDR` of its range; without --org a further one for the own; may be repeated")
	flags.BoolVar(&req.Organisation.Relay, "relay", false, "its gateways may be let relay")
	flags.StringVar(&req.For, "for", "", "`KEY` that meshd key prints on its first machine")
	flags.BoolVar(&req.Remove, "remove", false, "throw it out")
	cmd.MarkFlagsRequiredTogether("site-prefix", "for")
	cmd.MarkFlagsMutuallyExclusive("remove", "prefix")
	p.addRun(cmd)
	return cmd
}

const sitePrefixHelp = "`TEXT` that the names of the organisation's sites begin with"

func newSign() *cobra.Command {
	var keyFile string
	cmd := &cobra.Command{
		Use: "sign FILE --authority KEYFILE", Short: "Add the signature of an authority to the file; needs no mesh", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			paper, err := showPaper(cmd, args[0])
			if err != nil {
				return err
			}
			fmt.Fprintln(cmd.OutOrStdout(), "\nAnybody can write such a file: ask its sender. A signature cannot be taken back.")
			if err := confirm(cmd); err != nil {
				return err
			}
			key, err := unlockAuthority(cmd, keyFile)
			if err != nil {
				return err
			}
			if paper, err = paper.Sign(key); err != nil {
				return fmt.Errorf("%s with %s: %w", args[0], keyFile, err)
			}
			next := fmt.Sprint(args[0], ".", os.Getpid())
			if err := createDurably(next, []byte(paper.Text())); err != nil {
				return err
			}
			if err = os.Rename(next, args[0]); err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), "signed;", signatures(paper))
			}
			return err
		},
	}
	cmd.Flags().StringVar(&keyFile, "authority", "", "`KEYFILE` of meshd authority export or new")
	cmd.Flags().Bool("yes", false, "do not ask")
	require(cmd, "authority")
	return cmd
}

func newInstall() *cobra.Command {
	var (
		p     places
		first firstFlags
	)
	cmd := consenting(&p, &cobra.Command{
		Use: "install FILE", Short: "Put a signed file into effect; with --site on the first machine of a new organisation", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			paper, err := showPaper(cmd, args[0])
			if err := errors.Join(err, first.parse()); err != nil {
				return err
			}
			if err := confirm(cmd); err != nil {
				return err
			}
			if first.Site != "" {
				return explain(joinSigned(cmd, &p, paper, first.FirstGateway), &p)
			}
			if _, err = ctl.Install.Ask(cmd.Context(), p.client(), ctl.Text{Text: paper.Text()}); errors.Is(err, ctl.ErrNotRunning) {
				return cli.Hint(err, "start it; or, for a new organisation, add --site SITE --prefix CIDR")
			} else if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), "it is in effect")
			}
			return explain(err, &p)
		},
	})
	first.add(cmd)
	p.addState(cmd)
	return cmd
}

func joinSigned(cmd *cobra.Command, p *places, paper *overlay.Paper, first overlay.FirstGateway) error {
	c, err := p.load()
	if err != nil {
		return err
	}
	result, err := overlay.JoinSigned(overlay.OpenDir(c.State), paper, first)
	if err == nil {
		printJoined(cmd, p, c, result)
	}
	return err
}

func showPaper(cmd *cobra.Command, file string) (*overlay.Paper, error) {
	b, err := plaintext.ReadFile(file, overlay.MaxPaper)
	if err != nil {
		return nil, err
	}
	p, err := overlay.ParsePaper(string(b))
	if err != nil {
		return nil, cli.Hint(fmt.Errorf("%s: %w", file, err), "copy it again, or make a new one: meshd certificate request")
	}
	printPaper(cmd.OutOrStdout(), p)
	return p, nil
}

func printPaper(w io.Writer, p *overlay.Paper) {
	field := func(name string, words ...any) { fmt.Fprintf(w, "%-11s%s", name, fmt.Sprintln(words...)) }
	field("mesh", p.Mesh, p.MeshID)
	if p.Founder.Name != "" {
		field("founder", bounds(p.Founder))
	}
	if p.Key == "" {
		field("removes", "organisation", p.Organisation.Name, "with all its gateways; it cannot be undone")
	} else {
		field("lets key", p.Key)
		field("issue for", bounds(p.Organisation))
	}
	field("until", p.Until.Local().Format(cli.TimeLayout))
	for _, key := range p.Authorities {
		field("authority", key, map[bool]string{true: "has signed", false: "has not signed"}[slices.Contains(p.Signers, key)])
	}
	field("state", signatures(p))
}

func signatures(p *overlay.Paper) string {
	if p.Missing == 0 {
		return "it is complete, for meshd certificate install"
	}
	return fmt.Sprintf("%d more must sign", p.Missing)
}

func bounds(o overlay.Organisation) string {
	text := fmt.Sprintf("%s: sites %s*, in %s", cmp.Or(o.Name, "THE WHOLE MESH"), o.SitePrefix, joinPrefixes(o.Ranges))
	if o.Relay {
		text += ", with relays"
	}
	return text
}
