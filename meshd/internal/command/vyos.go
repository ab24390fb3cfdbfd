package command

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/vyos"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

func newVyOS() *cobra.Command {
	v := new(vyosCommand)
	cmd := &cobra.Command{
		Use:   "vyos NAME [NAME] | list | --import FILE | --container",
		Short: "Print or import the configuration of a VyOS router",
		Long: `Vyos prints the commands for the router's end of the attachment NAME ("openvpn:" in the
configuration). With two attachments of one router, each on its own gateway, it also schedules a
failover script that moves the router's routes to the working tunnel; --check-script prints that
script. The first NAME is the preferred tunnel. Keys are printed only with --show-key.
"list" prints the configured attachments.

With --container it prints the commands that run meshd on VyOS 1.4 or 1.5 itself, as a gateway.

With --import it reads a router's configuration ("-" is standard input): the output of "show
configuration commands", a copy of config.boot, or any point-to-point .ovpn file. It writes the
matching meshd configuration and reports each line that it cannot import or that will cause trouble.
If such a line may affect the tunnel protocol, it writes nothing.`,
		Example: `  meshd vyos r30a --vyos-version 1.4
  meshd vyos r30a r30b --second-config gw30b/meshd.yaml --vyos-version 1.4 --check-script > meshd-check
  meshd vyos --import router.txt -o meshd.yaml`,
		Args: cobra.MaximumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if v.container {
				return v.printContainer(cmd, args)
			}
			if done, err := v.list(cmd, args); done {
				return err
			}
			if err := v.usage(cmd, args); err != nil {
				return cli.Hint(err, "meshd vyos --help")
			}
			if v.importFile != "" {
				return v.importRouter(cmd)
			}
			return v.printRouter(cmd, args)
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&v.version, "vyos-version", "", "`VERSION` of the router: 1.2, 1.3, 1.4 or 1.5")
	flags.StringVar(&v.paths.config, "config", "", configUsage)
	flags.StringVar(&v.second, "second-config", "", "configuration `FILE` of the second gateway, copied from there")
	flags.StringArrayVar(&v.gateways, "gateway", nil, "`ADDRESS` at which the router reaches the gateway; once for each NAME, in their order")
	flags.StringArrayVar(&v.interfaces, "interface", nil, "`vtunN` on the router; once for each NAME (default vtun1 and vtun2); with --import, the one to import")
	flags.StringArrayVar(&v.prefixWords, "prefix", nil, "`CIDR` of the mesh (default: the routes of the running daemon); with --import, a prefix behind the router; may be repeated")
	flags.BoolVar(&v.showKey, "show-key", false, "include the shared keys, which are secret")
	flags.BoolVar(&v.checkScript, "check-script", false, "print only the failover script for a router with two tunnels")
	flags.BoolVar(&v.container, "container", false, "print the commands that run meshd in the router's container service")
	flags.BoolVar(&v.bfd, "bfd", false, "fail over with BFD instead of the script (1.4, 1.5); the gateways need their own BFD daemon")
	flags.StringVar(&v.importFile, "import", "", "read the router's configuration from `FILE`")
	flags.StringVarP(&v.output, "output", "o", "", "write the imported configuration to `FILE`, and its key files beside it; nothing is overwritten")
	flags.StringVar(&v.router, "router", "", "`ADDRESS` of the imported router, as the gateway reaches it")
	v.paths.addRun(cmd)
	withJSON(cmd).Flag("json").Usage += ", with list"
	return cmd
}

// vyosCommand holds the flags of meshd vyos, and the values that are parsed from them.
//
// A VyOS router attaches to a gateway through a point-to-point OpenVPN tunnel, and both ends must have matching settings.
// The command derives one end from the other: it prints the router's commands from an entry in meshd.yaml, or with
// --import writes that entry from the router's configuration. A router may have a second tunnel to a standby gateway.
type vyosCommand struct {
	paths       paths
	version     string
	second      string // the file of --second-config
	gateways    []string
	interfaces  []string
	prefixWords []string
	showKey     bool
	checkScript bool
	bfd         bool
	container   bool
	importFile  string
	output      string
	router      string

	config   *conf.Config   // the configuration that the method tunnel has read last
	release  vyos.Version   // parsed from version
	prefixes []netip.Prefix // parsed from prefixWords
}

// usage parses the flags and reports all mistakes in them.
func (v *vyosCommand) usage(cmd *cobra.Command, args []string) error {
	var errs usageErrors
	v.refuseFlags(cmd, &errs, "needs list", "json")
	if v.importFile != "" {
		v.refuseFlags(cmd, &errs, "cannot be used with --import", "second-config", "gateway", "show-key", "check-script", "bfd", "config", "run")
		if len(args) > 0 {
			errs.add("--import reads the names from the router; want no NAME")
		}
		if len(v.interfaces) > 1 {
			errs.add("--import handles one tunnel; want one --interface")
		}
		if v.output == "-" {
			errs.add("-o - is standard output, which is used without -o")
		}
	} else {
		v.refuseFlags(cmd, &errs, "needs --import", "output", "router")
		if len(args) == 0 {
			errs.add("want the NAME of an attachment, or --import FILE")
		}
		if len(args) == 1 && v.second != "" {
			errs.add("--second-config needs the second NAME")
		}
		if most := max(len(args), 1); len(v.gateways) > most || len(v.interfaces) > most {
			errs.add("want --gateway and --interface at most once for each NAME")
		}
		if v.version == "" && !v.checkScript {
			errs.add("want --vyos-version 1.2, 1.3, 1.4 or 1.5 (show version on the router)")
		}
	}
	if v.version != "" {
		release, err := vyos.ParseVersion(v.version)
		if err != nil {
			errs.add("--vyos-version: %v", err)
		}
		v.release = release
	}
	v.checkHosts(&errs)
	v.prefixes = readPrefixes(&errs, "--prefix ", v.prefixWords)
	return errs.usage()
}

// refuseFlags adds an error with the reason why for each of the named flags that the user has given.
func (v *vyosCommand) refuseFlags(cmd *cobra.Command, errs *usageErrors, why string, names ...string) {
	for _, name := range names {
		if cmd.Flags().Changed(name) {
			errs.add("--%s %s", name, why)
		}
	}
}

// checkHosts refuses a value of --gateway or --router that is neither a unicast address nor a host name.
// The values go into a configuration unchanged.
func (v *vyosCommand) checkHosts(errs *usageErrors) {
	check := func(flag, host string) {
		if !isAddressOrHostName(host) {
			errs.add("--%s %q: want an address or a name without port", flag, host)
		}
	}
	for _, host := range v.gateways {
		check("gateway", host)
	}
	if v.router != "" {
		check("router", v.router)
	}
}

// isAddressOrHostName reports whether host is the address of one host without a zone, or consists of the characters of a host name.
func isAddressOrHostName(host string) bool {
	if addr, err := netip.ParseAddr(host); err == nil {
		return !addr.IsUnspecified() && !addr.IsMulticast() && addr.Zone() == ""
	}
	for _, r := range host {
		isDigit := '0' <= r && r <= '9'
		isLetter := ('A' <= r && r <= 'Z') || ('a' <= r && r <= 'z')
		if !isDigit && !isLetter && !strings.ContainsRune(".-_", r) {
			return false
		}
	}
	return host != ""
}

// printRouter prints the VyOS commands for the attachments that args name, or with --check-script the failover script.
func (v *vyosCommand) printRouter(cmd *cobra.Command, args []string) error {
	r := &vyos.Router{Version: v.release, BFD: v.bfd}
	notes := cmd.ErrOrStderr()
	for i, name := range args {
		t, err := v.tunnel(cmd, r, i, name)
		if err != nil {
			return err
		}
		r.Tunnels = append(r.Tunnels, t)
	}
	var err error
	if r.Prefixes, err = v.meshPrefixes(cmd.Context(), r); err != nil {
		return err
	}
	printer := r.Commands
	if v.checkScript {
		printer = r.CheckScript
	}
	out, err := printer()
	if err != nil {
		return explainRefusals(err)
	}
	if !v.checkScript { // the user has seen the warnings in the run that printed the commands
		for _, w := range r.Warnings() {
			fmt.Fprintln(notes, "warning:", w)
		}
	}
	fmt.Fprint(cmd.OutOrStdout(), out)
	return nil
}

// explainRefusals handles an inputerr.List, which has the reasons why the router's commands cannot be printed.
// It turns each reason into an error whose hint is the fix. It returns any other error unchanged.
func explainRefusals(err error) error {
	found, ok := errors.AsType[inputerr.List](err)
	if !ok {
		return err
	}
	var all []error
	for _, r := range found {
		all = append(all, cli.Hint(r, r.Fix))
	}
	return errors.Join(all...)
}

// tunnel returns the router's tunnel for the attachment name, with the gateway's address, certificates and keys.
// i is 0 for the preferred tunnel, and 1 for the second tunnel, whose attachment may be in the file of --second-config.
func (v *vyosCommand) tunnel(cmd *cobra.Command, r *vyos.Router, i int, name string) (vyos.Tunnel, error) {
	file := v.paths.config
	if i == 1 && v.second != "" {
		file = v.second
	}
	var err error
	if i == 0 || file != v.paths.config { // standard input can be read only once
		if v.config, err = parseConfig(cmd, file); err != nil {
			return vyos.Tunnel{}, explain(err, &paths{config: file})
		}
	}
	c := v.config
	k := slices.IndexFunc(c.OpenVPN, func(o conf.OpenVPN) bool { return o.Name == name })
	if k < 0 {
		return vyos.Tunnel{}, unknownAttachment(c, name, i == 1 && v.second == "")
	}
	if c.OpenVPN[k].Server != nil {
		return vyos.Tunnel{}, cli.Hint(fmt.Errorf("%s is a server, and no point-to-point tunnel", name), "give the router a client certificate and mode client; it pulls its addresses and routes")
	}
	if end := c.OpenVPN[k].End; end != nil {
		err := fmt.Errorf("%s replaces the end of a tunnel with %s", name, end.Source.File)
		return vyos.Tunnel{}, cli.Hint(err, "the router keeps its configuration, and needs no commands")
	}
	t := vyos.Tunnel{OpenVPN: c.OpenVPN[k], Interface: fmt.Sprintf("vtun%d", i+1)}
	if i < len(v.interfaces) {
		t.Interface = v.interfaces[i]
	}
	// The router connects to the address of --gateway, or else to the tunnel's listen address, or else to the first endpoint.
	switch listen := t.Listen.Addr(); {
	case i < len(v.gateways):
		t.Gateway = v.gateways[i]
	case t.Transport == openvpn.TCPConnect: // the gateway connects to the router, so the router needs no address of the gateway
	case listen.IsValid() && !listen.IsUnspecified():
		t.Gateway = listen.String()
	case len(c.Endpoints) > 0:
		t.Gateway = c.Endpoints[0].Addr().String()
	}
	if t.TLS != nil {
		v.readCertificates(cmd.ErrOrStderr(), r, &t)
	}
	if v.showKey {
		if t.Secrets, err = readSecrets(&t); err != nil {
			return vyos.Tunnel{}, cli.Hint(fmt.Errorf("--show-key: %w", err), "the key file must exist and be readable; without --show-key no key is needed")
		}
	}
	return t, nil
}

// unknownAttachment returns the error for a name that c lacks. second says that the name is the second NAME, and that
// --second-config is missing.
func unknownAttachment(c *conf.Config, name string, second bool) error {
	err := fmt.Errorf("%s has no attachment %s", configName(c), name)
	var names []string
	for _, o := range c.OpenVPN {
		names = append(names, o.Name)
	}
	switch {
	case second:
		return cli.Hint(err, "--second-config FILE, a copy of the configuration of the gateway that has it")
	case len(names) > 0:
		return cli.Hint(err, "it has "+strings.Join(names, ", "))
	}
	return cli.Hint(err, "docs/openvpn.md says how to attach a router; meshd vyos --import FILE converts the router's existing configuration")
}

// maxKeyFile bounds key files and certificates, in bytes.
const maxKeyFile = 64 << 10

// readCertificates stores in t what the router needs to verify the gateway: the CA certificate, or without a CA the
// fingerprint of the gateway's certificate. If a file cannot be read, a note says so, and the printed commands name the gap.
func (v *vyosCommand) readCertificates(notes io.Writer, r *vyos.Router, t *vyos.Tunnel) {
	for _, other := range r.Tunnels {
		// The second configuration is a copy from another gateway. If both configurations name one path, the file on this
		// host is the certificate of the first gateway only, and must not be used for the second tunnel.
		if other.TLS != nil && v.second != "" && other.TLS.Cert == t.TLS.Cert {
			fmt.Fprintf(notes, "note: %s and %s name one certificate, %s; keep the copy of the second configuration in a directory of its own, with its certificates\n", other.Name, t.Name, t.TLS.Cert)
			return
		}
	}
	if t.TLS.CA != "" {
		var err error
		if t.CA, err = readBounded(t.TLS.CA, maxKeyFile); err != nil {
			fmt.Fprintf(notes, "note: %s: CA certificate not read: %v\n", t.Name, err)
		}
		return
	}
	text, err := readBounded(t.TLS.Cert, maxKeyFile)
	if err == nil {
		t.Fingerprint, err = fingerprint(text)
	}
	if err != nil {
		fmt.Fprintf(notes, "note: %s: certificate not read: %v\n", t.Name, err)
	}
}

func fingerprint(text []byte) (string, error) {
	block, _ := pem.Decode(text)
	if block == nil || block.Type != "CERTIFICATE" {
		return "", errors.New("no certificate in PEM form")
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return "", err
	}
	return openvpn.Fingerprint(sha256.Sum256(cert.Raw)).String(), nil
}

// readSecrets reads the keys that both ends share: the static key, or the key that protects the TLS control channel.
func readSecrets(t *vyos.Tunnel) (*vyos.Secrets, error) {
	var err error
	s := new(vyos.Secrets)
	if t.Mode == conf.ModeStatic {
		if s.Static, err = readStaticKey(t.Key); err != nil {
			return nil, err
		}
	}
	if t.TLS != nil && t.TLS.WrapKey != "" {
		if s.Wrap, err = readStaticKey(t.TLS.WrapKey); err != nil {
			return nil, err
		}
	}
	return s, nil
}

func readStaticKey(name string) (openvpn.StaticKey, error) {
	text, err := readBounded(name, maxKeyFile)
	if err != nil {
		return openvpn.StaticKey{}, err
	}
	key, err := openvpn.ParseStaticKey(text)
	if err != nil {
		return key, fmt.Errorf("%s: %w", name, err)
	}
	return key, nil
}

// meshPrefixes returns the prefixes that the router sends to the mesh. These are the values of --prefix, or else the
// daemon's routes, except for the routes that overlap the router's own networks.
func (v *vyosCommand) meshPrefixes(ctx context.Context, r *vyos.Router) ([]netip.Prefix, error) {
	if len(v.prefixes) > 0 {
		return v.prefixes, nil
	}
	return prefixesFor(ctx, &v.paths, configuredPeers(v.config), func(prefix netip.Prefix) bool {
		return slices.ContainsFunc(r.Tunnels, func(t vyos.Tunnel) bool { return slices.ContainsFunc(t.Prefixes, prefix.Overlaps) })
	})
}
