package command

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// newCertificate is meshd certificate. Its subcommands pass a signing request (core.Paper) from a gateway to the offline
// root CA and back. A request with a Key certifies that key as an issuing key. A request without a Key revokes an organisation.
func newCertificate() *cobra.Command {
	cmd := &cobra.Command{
		Use: "certificate", Short: "Have an offline root CA sign for an issuer or an organisation",
		Long: `Carry a signing request to the offline root CA (the authority) and back. The file contains no secret.

  gateway$  meshd certificate request > stick/request
  offline$  meshd certificate sign stick/request --authority acme.age
  gateway$  meshd certificate install stick/request`,
	}
	cmd.AddCommand(newRequest(), newSign(), newInstall(), withJSON(&cobra.Command{
		Use: "show FILE", Short: "Show a signing request and its signatures", Args: cobra.ExactArgs(1),
		Example: "  meshd certificate show request",
		RunE: func(cmd *cobra.Command, args []string) error {
			_, err := showRequest(cmd, args[0])
			return err
		},
	}))
	return cmd
}

func newRequest() *cobra.Command {
	var (
		p      paths
		req    core.PaperRequest
		ranges []string
	)
	cmd := &cobra.Command{
		Use: "request", Short: "Print a signing request: to become an issuer, or to add or revoke an organisation", Args: cobra.NoArgs,
		Example: `  meshd certificate request
  meshd certificate request --org kyoto-u --site-prefix kyoto- --prefix 10.20.0.0/16 --for KEY
  meshd certificate request --org kyoto-u --remove`,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if req.Organisation.Ranges, err = parsePrefixes(ranges); err != nil {
				return err
			}
			request, err := ctl.Request.Do(cmd.Context(), p.client(), req)
			if err == nil {
				fmt.Fprint(cmd.OutOrStdout(), request.Text)
				fmt.Fprintln(cmd.ErrOrStderr(), "next, at the authority: meshd certificate sign FILE --authority KEYFILE")
			}
			return explain(err, &p)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&req.Organisation.Name, "org", "", "`NAME` of another organisation")
	flags.StringVar(&req.Organisation.SitePrefix, "site-prefix", "", sitePrefixHelp)
	flags.StringArrayVar(&ranges, "prefix", nil, "`CIDR` of its address range; without --org, an additional range for this organisation; may be repeated")
	flags.BoolVar(&req.Organisation.Relay, "relay", false, "allow its gateways to be relays")
	flags.StringVar(&req.For, "for", "", "`KEY` that meshd key prints on its first machine")
	flags.BoolVar(&req.Remove, "remove", false, "revoke the organisation")
	cmd.MarkFlagsRequiredTogether("site-prefix", "for")
	cmd.MarkFlagsMutuallyExclusive("remove", "prefix")
	p.addRun(cmd)
	return cmd
}

const sitePrefixHelp = "`TEXT` with which all site names of the organisation begin"

func newSign() *cobra.Command {
	var keyFile string
	cmd := &cobra.Command{
		Use: "sign FILE --authority KEYFILE", Short: "Sign a request with a root CA key; needs no running gateway", Args: cobra.ExactArgs(1),
		Long: `Sign shows a signing request, asks for confirmation and for the passphrase of KEYFILE, and adds the
signature to FILE. With "-" as FILE it prints the signed request, and everything else on standard
error.`,
		Example: "  meshd certificate sign request --authority /media/stick/root.age",
		RunE: func(cmd *cobra.Command, args []string) error {
			out := cmd.OutOrStdout()
			if args[0] == stdio && keyFile == stdio {
				return cli.Usage(errors.New("only one of FILE and KEYFILE can be standard input"))
			}
			if args[0] == stdio { // standard output is reserved for the signed request
				cmd.SetOut(cmd.ErrOrStderr())
			}
			c, err := checkSign(cmd, args[0], keyFile, out)
			if err != nil {
				return err
			}
			return c.run(cmd)
		},
	}
	cmd.Flags().StringVar(&keyFile, "authority", "", "`KEYFILE` written by meshd authority export or meshd authority new")
	cmd.Flags().Bool("yes", false, "do not ask for confirmation")
	require(cmd, "authority")
	return cmd
}

// checkSign prepares meshd certificate sign. The change replaces file by the signed request, unless file has changed since
// the user saw it. If file is standard input, the signed request is written to out.
func checkSign(cmd *cobra.Command, file, keyFile string, out io.Writer) (change, error) {
	request, err := showRequest(cmd, file)
	if err != nil {
		return change{}, err
	}
	if request.Missing == 0 {
		fmt.Fprint(out, when(file == stdio, request.Text()))
		return change{unchanged: "the request has all its signatures already"}, nil
	}
	signed := request // act replaces it
	// shown is the content that the user has reviewed. It is unused for standard input. After any other error, the
	// comparison in act fails.
	shown, _ := os.ReadFile(file)
	encrypted, err := readPEM(cmd, keyFile, maxTicket)
	return change{
		effects: []string{"\nThis request is not authenticated: verify it with its sender. A signature cannot be withdrawn."},
		act: func() error {
			key, err := decryptRootKey(cmd, inputName(keyFile), encrypted)
			if err != nil {
				return err
			}
			if signed, err = request.Sign(key); err != nil {
				return fmt.Errorf("%s with %s: %w", inputName(file), inputName(keyFile), err)
			}
			if file == stdio {
				_, err := io.WriteString(out, signed.Text())
				return err
			}
			return outfile.Replace(file, []byte(signed.Text()), 0o600, func(old io.Reader) error {
				current, err := io.ReadAll(io.LimitReader(old, int64(len(shown))+1))
				if err != nil || !bytes.Equal(current, shown) {
					return errors.New("has changed since its request was shown")
				}
				return nil
			})
		},
		verify: func() (string, error) {
			if signed.Missing == request.Missing { // the number of missing signatures has not fallen
				return "this key had signed already; nothing was changed; " + signatureSummary(signed), nil
			}
			return "signed; " + signatureSummary(signed), nil
		},
	}, err
}

func newInstall() *cobra.Command {
	var (
		p     paths
		first firstFlags
	)
	cmd := withConfirmation(&p, &cobra.Command{
		Use: "install FILE", Short: "Install a signed request; with --site, on the first gateway of a new organisation", Args: cobra.ExactArgs(1),
		Example: "  meshd certificate install request",
		RunE: func(cmd *cobra.Command, args []string) error {
			request, err := showRequest(cmd, args[0])
			if err := errors.Join(err, first.parse()); err != nil {
				return err
			}
			c, err := checkInstall(cmd, &p, request, first.FirstGateway)
			if err == nil {
				err = c.run(cmd)
			}
			return explain(err, &p)
		},
	})
	first.add(cmd)
	p.addState(cmd)
	return cmd
}

// checkInstall prepares meshd certificate install. With --site, this machine becomes the first gateway of a new organisation.
// Otherwise the running gateway becomes an issuer, or distributes the revocation of another organisation.
func checkInstall(cmd *cobra.Command, p *paths, request *core.Paper, first core.FirstGateway) (change, error) {
	if request.Missing > 0 {
		return change{}, cli.Hint(fmt.Errorf("signatures are missing: %d", request.Missing), "at the authority: meshd certificate sign FILE --authority KEYFILE")
	}
	if first.Site != "" {
		return checkJoinSigned(cmd, p, request, first)
	}
	t, err := newTarget(cmd, p)
	if errors.Is(err, ctl.ErrNotRunning) {
		return change{}, cli.Hint(err, "for a new organisation, add --site SITE --prefix CIDR; otherwise start the daemon")
	}
	if err != nil {
		return change{}, err
	}
	if err := t.CheckMember(); err != nil {
		return change{}, err
	}
	name := request.Organisation.Name
	isRevocation := request.Key == ""
	switch {
	case request.MeshID.String() != t.Mesh.ID:
		return change{}, fmt.Errorf("the request is for mesh %s, and this gateway belongs to another one (%.16s)", request.Mesh, t.Mesh.ID)
	case isRevocation && isRevokedOrganisation(t.Status, name):
		return change{unchanged: "organisation " + name + " was removed already"}, nil
	case isRevocation && name == t.Self.Organisation:
		return change{}, errors.New("this gateway cannot distribute its own removal; install it at another organisation")
	case !isRevocation && t.RootCA != nil && request.Key != t.RootCA.PendingKey: // PendingKey is the key in this gateway's own request
		return change{}, cli.Hint(errors.New("the request is for a key that was not made here, or is installed already"),
			"install it on the gateway that ran meshd certificate request; meshd issuer list shows the issuers")
	}
	return change{
		effects: []string{when(!isRevocation, "\nThis gateway becomes an issuer with these constraints.")},
		act: func() error {
			_, err := ctl.Install.Do(cmd.Context(), t.client, ctl.Text{Text: request.Text()})
			return err
		},
		// A revocation is in effect when the organisation's gateways are revoked. Any other request has no peer to wait for.
		verify: t.revocationOf(func(p core.PeerStatus) bool {
			return isRevocation && p.Organisation == name
		}, "it is in effect"),
	}, nil
}

// checkJoinSigned prepares the join of a new organisation's first gateway with a signed request. It needs no daemon.
func checkJoinSigned(cmd *cobra.Command, p *paths, request *core.Paper, first core.FirstGateway) (change, error) {
	c, err := p.load()
	if err != nil {
		return change{}, err
	}
	store := core.OpenDir(c.State)
	if _, err := store.Load("certificate"); err == nil {
		return change{}, fmt.Errorf("%s: %w", c.State, core.ErrStateExists)
	}
	return change{
		act: func() error {
			result, err := core.JoinSigned(store, request, first)
			if err == nil {
				const already, pooled = false, false // the gateway is new, and its prefixes are LANs
				printJoined(cmd, p, c, result, already, pooled)
			}
			return err
		},
		verify: acknowledged(""),
	}, nil
}

// showRequest reads a signing request from a file, prints the request, and returns it.
func showRequest(cmd *cobra.Command, file string) (*core.Paper, error) {
	b, err := readPEM(cmd, file, core.MaxPaper)
	if err != nil {
		return nil, err
	}
	p, err := core.ParsePaper(string(b))
	if err != nil {
		return nil, cli.Hint(fmt.Errorf("%s: %w", inputName(file), err), "copy the file again, or create a new request: meshd certificate request")
	}
	return p, printResult(cmd, signingRequest{
		Version: ctl.Version, Mesh: p.Mesh, MeshID: p.MeshID.String(), Key: p.Key, Remove: p.Key == "", Organisation: p.Organisation,
		Founder: p.Founder, Until: p.Until, Missing: p.Missing, Authorities: p.Authorities, Signers: p.Signers,
	}, func(w io.Writer, _ signingRequest, _ bool) { printRequest(w, p) })
}

// signingRequest is the JSON form of an core.Paper.
type signingRequest struct {
	Version      int               `json:"version"`
	Mesh         string            `json:"mesh"`
	MeshID       string            `json:"meshId"`
	Key          string            `json:"key,omitempty"`
	Remove       bool              `json:"remove,omitempty"`
	Organisation core.Organisation `json:"organisation"`
	Founder      core.Organisation `json:"founder,omitzero"`
	Until        time.Time         `json:"until"`
	Missing      int               `json:"missing"`
	Authorities  []string          `json:"authorities,omitempty"`
	Signers      []string          `json:"signers,omitempty"`
}

func printRequest(w io.Writer, p *core.Paper) {
	field := func(name string, words ...any) { fmt.Fprintf(w, "%-11s%s", name, fmt.Sprintln(words...)) }
	field("mesh", p.Mesh, p.MeshID)
	if p.Founder.Name != "" {
		field("founder", organisationSummary(p.Founder))
	}
	if p.Key == "" {
		field("removes", "organisation", p.Organisation.Name, "with all its gateways; it cannot be undone")
	} else {
		field("lets key", p.Key)
		field("issue for", organisationSummary(p.Organisation))
	}
	field("until", p.Until.Local().Format(cli.TimeLayout))
	for _, key := range p.Authorities {
		field("authority", key, map[bool]string{true: "has signed", false: "has not signed"}[slices.Contains(p.Signers, key)])
	}
	field("state", signatureSummary(p))
}

// signatureSummary says whether a request is complete, or how many signatures it still needs.
func signatureSummary(p *core.Paper) string {
	if p.Missing == 0 {
		return "it is complete, for meshd certificate install"
	}
	return fmt.Sprintf("%d more must sign", p.Missing)
}

// organisationSummary describes an organisation and its constraints: site names, address ranges and relays.
func organisationSummary(o core.Organisation) string {
	text := fmt.Sprintf("%s: sites %s*, in %s", cmp.Or(o.Name, "THE WHOLE MESH"), o.SitePrefix, joinPrefixes(o.Ranges))
	if o.Relay {
		text += ", with relays"
	}
	return text
}
