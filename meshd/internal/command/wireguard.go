package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/mdp/qrterminal/v3"
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/checkscript"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/wgpeer"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

func newWireGuard() *cobra.Command {
	w := new(wireguardCommand)
	var formats []string
	for _, f := range wgpeer.Formats {
		formats = append(formats, string(f))
	}
	cmd := &cobra.Command{
		Use:   "wireguard NAME | list | --check-script | --import FILE",
		Short: "Print or import the configuration of a plain WireGuard peer",
		Long: `Wireguard prints the configuration for the remote end of the peer NAME ("wireguard:" in the
configuration): a file for wg-quick and the mobile apps, commands for VyOS and RouterOS, or the form
fields of OPNsense. Keys are printed only with --show-key or --qr. "list" prints the configured peers.

The file of a phone or laptop covers the private address ranges, so it stays valid when a site joins,
and names this gateway as DNS server if "dns:" is configured. With --exit it sends all traffic.

For a router with tunnels to two gateways, run it with --pair on each gateway. If the router cannot
fail over by itself, install the script that --check-script prints.

A key that meshd has generated is retired when its entry leaves the configuration. --restore-key undoes
that within 7 days; --new-key replaces the key of an entry. Both take several names.

With --import it converts this machine's existing wg-quick file to a meshd configuration.`,
		Example: `  meshd wireguard phone-anna --add --address 10.66.10.7 --qr
  meshd wireguard r30 --for vyos-1.4 --pair preferred
  meshd wireguard --check-script --tunnel wg1=10.90.0.1 --tunnel wg2=10.91.0.1 > meshd-check
  meshd wireguard --import /etc/wireguard/wg0.conf -o wg0/meshd.yaml`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if done, err := w.list(cmd, args); done {
				return err
			}
			if err := w.usage(cmd, args); err != nil {
				return cli.Hint(err, "meshd wireguard --help")
			}
			switch {
			case w.importFile != "":
				return w.importQuick(cmd)
			case w.add: // continues below, and prints the configuration of the new peer
				if err := w.addPeer(cmd, args[0]); err != nil {
					return explain(err, &w.paths)
				}
			case w.checkScript:
				return w.printScript(cmd)
			case w.retired:
				return explain(w.listRetired(cmd), &w.paths)
			case w.newKey || w.restoreKey:
				return explain(w.replaceKeys(cmd, args), &w.paths)
			}
			return w.printRemote(cmd, args[0])
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&w.format, "for", string(wgpeer.Quick), "`SOFTWARE` of the peer: "+strings.Join(formats, ", "))
	flags.BoolVar(&w.qr, "qr", false, "print the file as a QR code for a phone, including its private key")
	flags.BoolVar(&w.showKey, "show-key", false, "include the keys stored on this gateway, which are secret")
	flags.BoolVar(&w.exit, "exit", false, "send all traffic of the phone through the tunnel, and to the internet through this site's exit")
	flags.StringVar(&w.dns, "dns", "", "`ADDRESS` of the phone's DNS server, or none (default: this gateway)")
	flags.StringVar(&w.gateway, "gateway", "", "`ADDRESS` or host name at which the peer reaches this gateway")
	flags.StringVar(&w.device, "interface", "", "`NAME` of the interface on the peer")
	flags.StringVar(&w.pair, "pair", "", "role of this tunnel on a router with two: preferred or standby")
	flags.BoolVar(&w.checkScript, "check-script", false, "print only the failover script for a Linux router with two tunnels")
	flags.StringArrayVar(&w.tunnels, "tunnel", nil, "with --check-script: `INTERFACE=ADDRESS`, the router's interface and the gateway's tunnel address; twice, the preferred one first")
	flags.StringArrayVar(&w.prefixWords, "prefix", nil, "`CIDR` of the mesh (default: the routes of the running daemon); with --import, a prefix behind the peer; may be repeated")
	flags.StringVar(&w.importFile, "import", "", "read the wg-quick `FILE` of this machine (\"-\" is standard input)")
	flags.StringVarP(&w.output, "output", "o", "", "write the imported configuration to `FILE`, and its key files beside it; nothing is overwritten")
	flags.BoolVar(&w.newKey, "new-key", false, "replace the generated key of the peer, as after the loss of a phone")
	flags.BoolVar(&w.restoreKey, "restore-key", false, "give the peer the key back that was retired when its entry was removed")
	flags.BoolVar(&w.retired, "retired", false, "list the peers whose keys were retired and can be restored")
	flags.BoolVar(&w.add, "add", false, "first add the phone or laptop to the configuration of the running daemon")
	flags.StringVar(&w.address, "address", "", "with --add: its `ADDRESS` (default: the next one in the subnet of the other phones)")
	flags.StringVar(&w.until, "until", "", "with --add: the last `DAY` of its access, such as 2030-06-30")
	cmd.MarkFlagsMutuallyExclusive("new-key", "restore-key", "retired")
	w.paths.addState(cmd)
	withJSON(cmd).Flag("json").Usage += ", with list or --retired"
	return withConfirmation(&w.paths, cmd)
}

// wireguardCommand holds the flags of meshd wireguard, and the values that are parsed from them.
type wireguardCommand struct {
	paths                paths
	format, pair         string // --for and --pair
	gateway, device      string // --gateway and --interface
	qr, showKey, exit    bool
	dns                  string
	checkScript          bool
	newKey, restoreKey   bool
	retired, add         bool
	address, until       string
	tunnels, prefixWords []string
	importFile, output   string

	prefixes      []netip.Prefix       // parsed from prefixWords
	parsedTunnels []checkscript.Tunnel // parsed from tunnels
}

// portableName matches the interface names that the software of every peer accepts.
var portableName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,14}$`)

// vyosName matches the names that VyOS accepts for a WireGuard interface.
var vyosName = regexp.MustCompile(`^wg[0-9]{1,5}$`)

// usage parses the flags, and reports all mistakes in them.
func (w *wireguardCommand) usage(cmd *cobra.Command, args []string) error {
	var errs usageErrors
	refuse := func(why string, names ...string) {
		for _, name := range names {
			if cmd.Flags().Changed(name) {
				errs.add("--%s %s", name, why)
			}
		}
	}
	printsQuickFile := len(args) == 1 && !w.newKey && !w.restoreKey && w.format == string(wgpeer.Quick)
	if !printsQuickFile || w.pair != "" {
		refuse("is only for the wg-quick file of a peer with one tunnel", "exit", "dns")
	}
	if w.exit {
		refuse("cannot be used with --exit", "prefix")
	}
	if _, err := netip.ParseAddr(w.dns); err != nil && w.dns != "" && w.dns != "none" {
		errs.add("--dns %q: want an address, or none", w.dns)
	}
	if w.add {
		refuse("cannot be used with --add", "import", "check-script", "new-key", "restore-key", "retired", "for", "pair")
	} else {
		refuse("needs --add", "address", "until")
	}
	if _, err := netip.ParseAddr(w.address); err != nil && w.address != "" {
		errs.add("--address %q: want an address, such as 10.66.10.7", w.address)
	}
	if end, _ := conf.ParseUntil(w.until); w.until != "" && end.Before(time.Now()) { // an invalid date gives the zero time
		errs.add("--until %q: want a date in the future: %s", w.until, conf.WantUntil)
	}
	if !w.retired {
		refuse("needs --retired or list", "json")
	}
	switch {
	case w.importFile != "":
		refuse("cannot be used with --import", "for", "qr", "show-key", "gateway", "interface", "pair", "check-script", "tunnel", "config", "state", "run", "new-key", "restore-key", "retired")
	case w.checkScript:
		refuse("cannot be used with --check-script", "for", "qr", "show-key", "gateway", "interface", "pair", "config", "state", "output", "new-key", "restore-key", "retired")
		w.parseTunnels(&errs)
	case w.newKey || w.restoreKey || w.retired:
		refuse("cannot be used with --new-key, --restore-key and --retired", "for", "qr", "show-key", "gateway", "interface", "pair", "tunnel", "prefix", "output")
		needsNames := !w.retired
		if hasNames := len(args) > 0; hasNames != needsNames {
			errs.add("want the NAME of a peer with --new-key and --restore-key, and none with --retired")
		}
	default:
		refuse("needs --import", "output")
		refuse("needs --check-script", "tunnel")
		if len(args) != 1 {
			errs.add("want the NAME of a peer, --check-script or --import FILE")
		}
	}
	if len(args) > 0 && (w.importFile != "" || w.checkScript) {
		errs.add("want no NAME with --import and --check-script")
	}
	w.checkValues(&errs)
	w.prefixes = readPrefixes(&errs, "--prefix ", w.prefixWords)
	return errs.usage()
}

// checkValues checks the values of --for, --qr, --pair, --interface, -o and --gateway.
func (w *wireguardCommand) checkValues(errs *usageErrors) {
	if !slices.Contains(wgpeer.Formats, wgpeer.Format(w.format)) {
		errs.add("--for %q; see --help for the list", w.format)
	}
	if w.qr && w.format != string(wgpeer.Quick) {
		errs.add("--qr needs --for %s", wgpeer.Quick)
	}
	if w.pair != "" && w.pair != "preferred" && w.pair != "standby" {
		errs.add("--pair %q: want preferred or standby", w.pair)
	}
	switch forVyOS := strings.HasPrefix(w.format, "vyos"); {
	case w.device == "": // interfaceName chooses a default
	case forVyOS && !vyosName.MatchString(w.device):
		errs.add("--interface %q: vyos wants wg and a number", w.device)
	case !portableName.MatchString(w.device):
		errs.add("--interface %q: want 1 to 15 letters, digits, \"_\" or \"-\"", w.device)
	}
	if w.output == "-" {
		errs.add("-o - is standard output, which is used without -o")
	}
	if w.gateway != "" {
		(&vyosCommand{gateways: []string{w.gateway}}).checkHosts(errs) // --gateway has the same syntax as in meshd vyos
	}
}

// parseTunnels parses the two values of --tunnel into w.parsedTunnels.
func (w *wireguardCommand) parseTunnels(errs *usageErrors) {
	for _, text := range w.tunnels {
		device, far, ok := strings.Cut(text, "=")
		addr, err := netip.ParseAddr(far)
		if !ok || err != nil || addr.Zone() != "" || !portableName.MatchString(device) {
			errs.add("--tunnel %q: want INTERFACE=ADDRESS, such as wg1=10.90.0.1", text)
			continue
		}
		w.parsedTunnels = append(w.parsedTunnels, checkscript.Tunnel{Interface: device, PeerAddress: addr})
	}
	if len(w.tunnels) != 2 {
		errs.add("--check-script needs --tunnel twice, the preferred one first")
	}
}

// printRemote prints the configuration for the remote end of the peer name, as text or as a QR code.
func (w *wireguardCommand) printRemote(cmd *cobra.Command, name string) error {
	c, err := w.paths.load()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(c.WireGuard, func(p conf.WireGuard) bool { return p.Name == name })
	if i < 0 {
		return unknownPeer(c, name)
	}
	o, err := w.remote(cmd.Context(), c, &c.WireGuard[i])
	if err != nil {
		return err
	}
	if w.qr && o.Key.IsZero() {
		return cli.Hint(fmt.Errorf("the private key of %s is not stored on this gateway", name), "remove \"publicKey:\" from its entry, so that meshd generates a key pair; or enter the key on the phone")
	}
	text, err := o.Print(wgpeer.Format(w.format))
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if w.qr {
		return drawQR(cmd.OutOrStdout(), text)
	}
	fmt.Fprint(cmd.OutOrStdout(), text)
	return nil
}

func unknownPeer(c *conf.Config, name string) error {
	err := fmt.Errorf("%s has no peer %s in \"wireguard:\"", configName(c), name)
	if len(c.WireGuard) == 0 {
		return cli.Hint(err, "docs/wireguard.md says how to attach one; meshd wireguard --import FILE converts an existing wg-quick file")
	}
	names := make([]string, len(c.WireGuard))
	for i, p := range c.WireGuard {
		names[i] = p.Name
	}
	return cli.Hint(err, "it has "+strings.Join(names, ", "))
}

// remote gathers the settings for the remote end of the peer p: addresses, keys, the gateway's endpoint, routes and DNS server.
func (w *wireguardCommand) remote(ctx context.Context, c *conf.Config, p *conf.WireGuard) (*wgpeer.Remote, error) {
	o := &wgpeer.Remote{
		Name: p.Name, Interface: w.interfaceName(), HasPSK: !p.Keys.Preshared.IsZero(), MTU: p.Tunnel.MTU, Port: p.Port,
		Addresses: p.Tunnel.PeerAddrs(), GatewayAddresses: p.Tunnel.LocalAddrs(), Prefixes: w.prefixes,
	}
	if len(o.Addresses) == 0 {
		o.Addresses = p.Hosts()
	}
	if len(o.Addresses) == 0 {
		return nil, cli.Hint(fmt.Errorf("%s has no address inside the tunnel", p.Name), "add \"tunnel: {local: 10.90.0.1, peer: 10.90.0.2}\" to its entry, with unused addresses")
	}
	switch w.pair {
	case "preferred":
		o.Rank = wgpeer.Preferred
	case "standby":
		o.Rank = wgpeer.Standby
	}
	if p.Endpoint != "" { // the gateway connects to the peer, so the peer must listen on that port
		if _, port, err := overlay.ParseHostPort(p.Endpoint); err == nil {
			o.Listen = port
		} else if addr, err := netip.ParseAddrPort(p.Endpoint); err == nil {
			o.Listen = addr.Port()
		}
	}
	if err := w.fillKeys(ctx, c, p, o); err != nil {
		return nil, err
	}
	o.Gateway = w.gatewayAddress(ctx, c)
	if o.Gateway == "" && o.Listen == 0 { // neither end could connect to the other
		return nil, cli.Hint(errors.New("the address at which the peer reaches this gateway is unknown"), "--gateway ADDRESS, or \"endpoints:\" in the configuration")
	}
	if o.Prefixes == nil && !w.exit {
		var err error
		o.Prefixes, err = prefixesFor(ctx, &w.paths, configuredPeers(c), func(prefix netip.Prefix) bool {
			return slices.ContainsFunc(p.Prefixes, func(own netip.Prefix) bool { return overlay.TakesFrom(own, prefix) })
		})
		if err != nil {
			return nil, err
		}
	}
	return o, w.completeDevice(ctx, c, p, o)
}

// interfaceName returns the name of the interface on the peer: the value of --interface, or a default for the peer's software.
func (w *wireguardCommand) interfaceName() string {
	name := "planetmesh"
	switch {
	case strings.HasPrefix(w.format, "vyos") && w.pair == "standby":
		name = "wg2"
	case strings.HasPrefix(w.format, "vyos"):
		name = "wg1"
	case w.pair == "standby":
		name = "planetmesh2"
	}
	return cmp.Or(w.device, name)
}

// fillKeys stores the gateway's public key in o. With --show-key or --qr, it also stores the preshared key, and the
// peer's private key if meshd generates that key.
func (w *wireguardCommand) fillKeys(ctx context.Context, c *conf.Config, p *conf.WireGuard, o *wgpeer.Remote) error {
	store, release, err := w.openStore(ctx, c)
	if err != nil {
		return err
	}
	defer release()
	own := p.Keys.Private
	if own.IsZero() {
		if own, err = awaitKey(ctx, &w.paths, func() (wireguard.Secret, error) { return attach.PortKey(store, p.Port) }); err != nil {
			return explain(err, &w.paths)
		}
	}
	o.PublicKey = own.Public()
	if !w.showKey && !w.qr {
		return nil
	}
	o.Preshared = p.Keys.Preshared
	if p.PublicKey.IsZero() {
		if o.Key, err = awaitKey(ctx, &w.paths, func() (wireguard.Secret, error) { return attach.PeerKey(store, p.Name) }); err != nil {
			return explain(err, &w.paths)
		}
	}
	return nil
}

// openStore opens the gateway's state directory, and refuses any other directory: keys generated there would never be used.
// The store is read-only if a daemon has locked it. Otherwise openStore locks the store until the caller calls release.
func (w *wireguardCommand) openStore(ctx context.Context, c *conf.Config) (store overlay.Store, release func(), err error) {
	dir := c.State
	if w.paths.state == "" {
		if about, err := w.paths.client().About(ctx); err == nil {
			dir = about.State // the running daemon may have been started with --state
		}
	}
	store = overlay.OpenDir(dir)
	if _, err := store.Load("identity.key"); errors.Is(err, fs.ErrNotExist) {
		return nil, nil, cli.Hint(fmt.Errorf("%s is not the state directory of a gateway, which holds the keys", dir), "give the --state DIR that meshd run uses, or run meshd init or meshd join first")
	} else if err != nil {
		return nil, nil, explain(err, &w.paths)
	}
	unlock, err := store.Lock()
	if errors.Is(err, overlay.ErrStateInUse) {
		return readOnlyStore{store}, func() {}, nil
	}
	if err != nil {
		return nil, nil, explain(err, &w.paths)
	}
	return store, func() { _ = unlock() }, nil // after an error, the end of the process releases the lock
}

// readOnlyStore is the state of a running daemon. Only the daemon generates keys there, when
// it loads the configuration: two processes would generate different ones.
type readOnlyStore struct{ overlay.Store }

var errNoKey = errors.New("the daemon has no key for this peer yet")

func (readOnlyStore) Save(string, []byte) error { return errNoKey }

// keyWait is how long a daemon may take to read the configuration again.
const keyWait = 3 * time.Second

// awaitKey calls get until it returns a key, or another error than errNoKey. A running daemon has keyWait to generate the key.
func awaitKey(ctx context.Context, p *paths, get func() (wireguard.Secret, error)) (wireguard.Secret, error) {
	for end := time.Now().Add(keyWait); ; {
		key, err := get()
		if !errors.Is(err, errNoKey) {
			return key, err
		}
		if time.Now().After(end) || ctx.Err() != nil {
			return wireguard.Secret{}, cli.Hint(err, "reload the configuration: meshd reload"+runFlag(p))
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// gatewayAddress returns this gateway's address: from the flag, the configuration, or the endpoints
// that the daemon discovered, public ones first.
func (w *wireguardCommand) gatewayAddress(ctx context.Context, c *conf.Config) string {
	switch {
	case w.gateway != "":
		return w.gateway
	case len(c.Endpoints) > 0:
		return c.Endpoints[0].Addr().String()
	case len(c.EndpointNames) > 0:
		host, _, _ := strings.Cut(c.EndpointNames[0], ":")
		return host
	}
	status, err := w.paths.client().Status(ctx)
	if err != nil || len(status.Self.Endpoints) == 0 {
		return ""
	}
	i := slices.IndexFunc(status.Self.Endpoints, func(a netip.AddrPort) bool { return !a.Addr().IsPrivate() && a.Addr().IsGlobalUnicast() })
	return status.Self.Endpoints[max(i, 0)].Addr().String()
}

// maxQR is how many bytes a QR code of version 25 has room for at level L
// (ISO/IEC 18004, table 7). It is 125 columns wide, as much as terminals have.
const maxQR = 1273

// drawQR draws a file without its comments, which would make the code larger.
func drawQR(out io.Writer, text string) error {
	var b strings.Builder
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(line, "#") {
			b.WriteString(line)
		}
	}
	if b.Len() > maxQR {
		return cli.Hint(fmt.Errorf("%d bytes are too many for a QR code that a phone can read", b.Len()), "--prefix CIDR with a few summary prefixes, or copy the file to the phone")
	}
	qrterminal.GenerateHalfBlock(b.String(), qrterminal.L, out)
	return nil
}

// printScript prints the failover script for a router with two tunnels.
func (w *wireguardCommand) printScript(cmd *cobra.Command) error {
	prefixes := w.prefixes
	if prefixes == nil {
		var err error
		nothingBehindRouter := func(netip.Prefix) bool { return false }
		if prefixes, err = prefixesFor(cmd.Context(), &w.paths, nil, nothingBehindRouter); err != nil {
			return err
		}
	}
	fmt.Fprint(cmd.OutOrStdout(), checkscript.Text("meshd wireguard --check-script", w.parsedTunnels, prefixes))
	return nil
}

// maxImportErrors bounds the output for a file of another kind, in which every line is an error.
const maxImportErrors = 20

// withoutLines returns the errors of a generated configuration without their line numbers, which the user cannot look up.
func withoutLines(err error) string {
	return regexp.MustCompile(`(?m)^generated configuration(:\d+)?: `).ReplaceAllString(err.Error(), "")
}

// importQuick converts a wg-quick file to a configuration.
func (w *wireguardCommand) importQuick(cmd *cobra.Command) error {
	text, err := readInput(cmd, w.importFile, wgpeer.MaxSize)
	if err != nil {
		return fmt.Errorf("read the wg-quick file: %w", err)
	}
	im, err := wgpeer.Import(string(text), wgpeer.Options{File: w.importFile, Prefixes: w.prefixes})
	notes := cmd.ErrOrStderr()
	if errs, ok := errors.AsType[inputerr.List](err); ok {
		var all []error
		for _, f := range errs[:min(len(errs), maxImportErrors)] {
			all = append(all, cli.Hint(fmt.Errorf("%s: %w", f.Place(w.importFile), f), f.Fix))
		}
		if more := len(errs) - maxImportErrors; more > 0 {
			all = append(all, fmt.Errorf("%s has %d more errors; is it a wg-quick file?", w.importFile, more))
		}
		return errors.Join(all...)
	}
	if err != nil {
		return err
	}
	if _, err := conf.Parse("generated configuration", im.Config); err != nil {
		return cli.Hint(fmt.Errorf("%s gives an invalid configuration; nothing was written:\n%s", w.importFile, withoutLines(err)), "change these peers in "+w.importFile)
	}
	for _, f := range im.Notes {
		fmt.Fprintf(notes, "note: %s: %s: %s\n", f.Place(w.importFile), oneLine(f.Problem), oneLine(f.Fix))
	}
	if w.output == "" {
		fmt.Fprintf(cmd.OutOrStdout(), "%s%s", yamldoc.Modeline("meshd"), im.Config)
		for _, k := range im.Keys {
			fmt.Fprintf(notes, "note: the key %s is in the file; -o FILE writes it beside FILE\n", k.Name)
		}
		return nil
	}
	keys := make([]newFile, len(im.Keys))
	for i, k := range im.Keys {
		keys[i] = newFile{k.Name, k.Data()}
	}
	return writeConfig(notes, w.output, im.Config, keys)
}
