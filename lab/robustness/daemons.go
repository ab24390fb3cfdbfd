//go:build linux

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// stateDir is the state directory that meshlab gives each daemon, and configFile lies beside it.
const (
	stateDir   = "/run/netlab/state"
	configFile = "/run/netlab/meshd.yaml"
)

// daemon is a gateway or a member. Its name is that of its host too.
type daemon struct {
	name, siteName string
	site           scenario.Site
	program        string
	ticket         string
	grant          []netip.Prefix
	pool           []string // the flags of a ticket with a pool
	announce       string   // the line of meshd.yaml, or empty for the default
	config         []string // the other lines that never change
	withdrawn      bool
	localRules     []string
	accept         []scenario.Import
	phone          *phone
	openVPN        []string // the entries of that key
	clientCA       *clientCA
	client         *netlab.Process
}

func (d *daemon) isGateway() bool { return slices.Contains(d.site.Gateways(), d.name) }

func (d *daemon) set(format string, args ...any) {
	d.config = append(d.config, fmt.Sprintf(format, args...))
}

// list formats each item, and returns a YAML sequence.
func list[T any](format string, items []T) string {
	var texts []string
	for _, item := range items {
		texts = append(texts, fmt.Sprintf(format, item))
	}
	return "[" + strings.Join(texts, ", ") + "]"
}

// lanPrefixes returns the granted part of the LAN that has the addresses.
func lanPrefixes(s scenario.Site, addrs scenario.Addrs) []netip.Prefix {
	if s.Has(scenario.PartOfLAN) {
		return subnets(addrs, 28)
	}
	return subnets(addrs, 24)
}

func meshLAN(s scenario.Site) []netip.Prefix {
	return lanPrefixes(s, s.Addrs(scenario.LANSubnet, scenario.LANHost))
}

// hostName is the name under which a site publishes one address of an endpoint.
func hostName(e scenario.Endpoint, family int) string {
	return fmt.Sprintf("%s-v%d", e.Name, 4+2*family)
}

// plan configures all daemons. An issuer comes before the other daemons of its organisation.
func (r *run) plan() {
	endpoints := r.scenario.Endpoints()
	for _, s := range r.scenario.AllSites() {
		var hosts []string
		grant := meshLAN(s)
		for _, e := range endpoints {
			if e.Site.N == s.N && (e.Attached() || e.Is(scenario.Summary)) {
				grant = append(grant, subnets(e.Mesh, 24)...)
			}
			for family, addr := range valid(e.Local) {
				if e.Site.N == s.N && (e.Attached() || e.Is(scenario.Host)) {
					hosts = append(hosts, fmt.Sprintf("%s: '%v'", hostName(e, family), addr))
				}
			}
		}
		for i, name := range s.Gateways() {
			d := r.addDaemon(name, s.Name(), s, grant)
			d.set("port: %d\ndns: {listen: auto, hosts: {%s}%s}", meshPort+i, strings.Join(hosts, ", "), dnsSettings(s))
			if s.N == scenario.Hub.N {
				d.set("relayTLS: 443")
			}
			if s.Has(scenario.Pair) {
				d.announce = "announce: " + list(fmt.Sprintf("{prefix: '%%v', priority: %d}", 10+10*i), meshLAN(s))
			}
			if s.Has(scenario.SNAT) {
				d.set("snat: true")
			}
			r.chooseExit(d)
			if s.Has(scenario.Beside) {
				d.set("endpoints: ['%v:%d']", underlay(publicHost(s, i), false)[0], meshPort+i)
			}
			if s.Has(scenario.Mapped) {
				d.set("map:")
				for family, lan := range lanPrefixes(s, s.LAN(scenario.LANHost)) {
					d.set("  '%v': '%v'", lan, meshLAN(s)[family])
				}
			}
		}
	}
	for _, e := range endpoints {
		if configure := configurations[e.Kind]; configure != nil {
			configure(r, e)
		}
	}
}

func (r *run) addDaemon(name, siteName string, s scenario.Site, grant []netip.Prefix) *daemon {
	d := &daemon{name: name, siteName: siteName, site: s, program: r.meshd, grant: grant, config: []string{"portMapping: off"}}
	if s.Has(scenario.Released) {
		d.program = r.released
	}
	if s.Has(scenario.ChaCha20) {
		d.set("cipher: chacha20-poly1305")
	}
	if s.Has(scenario.WireGuardGo) {
		d.set("datapath: wireguard-go")
	}
	if s.Has(scenario.Strict) && s.Hardened(name) {
		d.set("strict: true")
	}
	r.daemons = append(r.daemons, d)
	return d
}

func (r *run) chooseExit(d *daemon) {
	if d.site.Has(scenario.ViaExit) {
		d.set("exitNode: %s/%s", scenario.MeshName, scenario.Hub.Name())
	}
}

func (r *run) daemon(name string) *daemon {
	return r.daemons[slices.IndexFunc(r.daemons, func(d *daemon) bool { return d.name == name })]
}

// configurations have what each kind of endpoint needs in meshd.yaml.
var configurations = map[scenario.Value]func(*run, scenario.Endpoint){
	scenario.Phone: func(r *run, e scenario.Endpoint) {
		r.daemon(e.Daemon).set("wireguard: [{name: %s, prefixes: %s}]", phoneName, list("'%v'", prefixes(e.Mesh, 32, 128)))
	},
	scenario.Router: func(r *run, e scenario.Endpoint) {
		local, peer := e.Site.Addrs(scenario.TunnelSubnet, 1), e.Site.Addrs(scenario.TunnelSubnet, 2)
		tunnel := fmt.Sprintf("local: %v, peer: %v", local[0], peer[0])
		if local[1].IsValid() {
			tunnel += fmt.Sprintf(", local6: '%v', peer6: '%v'", local[1], peer[1])
		}
		d := r.daemon(e.Daemon)
		d.openVPN = append(d.openVPN, fmt.Sprintf("{name: branch, mode: static, listen: ':%d', tunnel: {%s}, key: branch.key, cipher: AES-256-CBC, auth: SHA256, prefixes: %s}",
			openVPNPort, tunnel, list("'%v'", subnets(e.Mesh, 24))))
	},
	scenario.Internet: func(r *run, e scenario.Endpoint) { r.daemon(e.Daemon).set("offerExit: true") },
	scenario.Client:   (*run).configureServer,
	scenario.Rootless: (*run).configureRootless,
	scenario.Office:   (*run).configureRootless,
	scenario.Leaf: func(r *run, e scenario.Endpoint) {
		r.configureRootless(e)
		r.daemon(e.Name).pool = []string{"--leaf", "--pool", subnets(e.Mesh, 24)[0].String()}
	},
	scenario.PoolLaptop: func(r *run, e scenario.Endpoint) {
		r.configureRootless(e)
		r.daemon(e.Name).pool = []string{"--pool", subnets(e.Mesh, 32)[0].String()}
	},
	scenario.Ephemeral: func(r *run, e scenario.Endpoint) {
		r.addDaemon(e.Name, e.SiteName, e.Site, nil).pool = []string{"--ephemeral", "--pool", subnets(e.Mesh, 24)[0].String()}
	},
}

// configureRootless exposes the ports of a member, and forwards a local port for each of its flows.
func (r *run) configureRootless(e scenario.Endpoint) {
	d := r.addDaemon(e.Name, e.SiteName, e.Site, prefixes(e.Mesh, 32, 128))
	r.chooseExit(d)
	d.set("device: netstack\nexpose:")
	for s := range r.traffic.services(e) {
		d.set("  - {port: %d, protocol: %s}", s.port, s.protocol)
	}
	d.set("forward:")
	for _, p := range r.traffic.probes {
		f := p.Flow
		host := f.Destination().String()
		switch {
		case f.From.Name != e.Name, f.Established:
			continue
		case f.Overlay():
			host = f.To.SiteName
		case f.Query != "":
			host = domainName(f)
		}
		d.set("  - {listen: %d, protocol: %s, to: '%s'}", forwardedPorts+p.id, f.Protocol, net.JoinHostPort(host, fmt.Sprint(f.Port)))
	}
}

// command runs meshd on the host of a daemon, and returns its standard output.
func (r *run) command(ctx context.Context, d *daemon, input string, args ...string) (string, error) {
	cmd := r.lab.World().Host(d.name).Command(ctx, d.program, args...)
	var stderr bytes.Buffer
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s$ meshd %s: %w: %s%s", d.name, strings.Join(args, " "), err, out, bytes.TrimSpace(stderr.Bytes()))
	}
	return string(out), err
}

// insist repeats a command until it succeeds. On a busy machine a peer can look down for a moment.
func (r *run) insist(ctx context.Context, d *daemon, input string, args ...string) (out string, err error) {
	err = meshlab.Await(ctx, func() (err error) {
		out, err = r.command(ctx, d, input, args...)
		return err
	})
	return out, err
}

// dialControl connects to the control socket of the daemon whose process ID is the host of the address.
func dialControl(ctx context.Context, _, address string) (net.Conn, error) {
	pid, _, _ := strings.Cut(address, ":")
	return new(net.Dialer).DialContext(ctx, "unix", "/proc/"+pid+"/root/run/meshd/meshd.sock")
}

// query asks the control socket of a daemon. Starting meshd for each query would cost more CPU than the whole mesh.
func (r *run) query(ctx context.Context, d *daemon, path, body string, response any) error {
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(ctx, method, fmt.Sprintf("http://%d/v1/%s", r.lab.Process(d.name).Pid(), path), strings.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := r.control.RoundTrip(req)
	if err != nil {
		return fmt.Errorf("%s of %s: %w", path, d.name, err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		return errors.Join(fmt.Errorf("%s of %s: %s: %s", path, d.name, resp.Status, bytes.TrimSpace(text)), err)
	}
	return json.Unmarshal(text, response)
}

func (r *run) writeConfig(d *daemon) error {
	lines := append([]string{d.announce}, d.config...)
	if d.withdrawn {
		lines[0] = "announce: []"
	}
	if len(d.localRules) > 0 {
		lines = append(lines, "acl: "+list("%q", d.localRules))
	}
	if d.openVPN != nil {
		lines = append(lines, "openvpn: "+list("%s", d.openVPN))
	}
	if d.accept != nil {
		lines = append(lines, "accept: "+list("%v", d.accept))
	}
	return r.lab.World().Host(d.name).WriteFile(configFile, []byte(strings.Join(lines, "\n")+"\n"), 0o600)
}

func (r *run) start(ctx context.Context, d *daemon) error {
	return r.lab.RunProgram(ctx, d.name, d.program, "--config", configFile)
}
