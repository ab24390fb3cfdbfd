package command

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/checkscript"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/wgpeer"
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
//
// A plain WireGuard peer is a phone, laptop or router without meshd, which has an entry under "wireguard:" in meshd.yaml.
// By default the command prints the configuration for that peer's end of the tunnel, the remote end. The flags --import,
// --check-script, --retired, --new-key and --restore-key each select another mode.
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

// usage parses the flags, and reports all mistakes in them. Each mode refuses the flags of the other modes.
func (w *wireguardCommand) usage(cmd *cobra.Command, args []string) error {
	var errs usageErrors
	// refuse reports each of the named flags that the user has given, with the reason why.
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
