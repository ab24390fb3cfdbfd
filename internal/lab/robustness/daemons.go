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

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/robustness/scenario"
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
	pool           string   // if the grant is a pool: the flag of its ticket
	announce       string   // the line of meshd.yaml, or empty for the default
	config         []string // the other lines
}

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
	switch {
	case s.Has(scenario.PartOfLAN) && s.Has(scenario.Released): // 0.3.0 takes the first address, so no host may have that address
		return subnets(addrs, 25)
	case s.Has(scenario.PartOfLAN):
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
			if e.Site.N == s.N && e.Attached() {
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
			d.set("port: %d\ndns: {listen: auto, hosts: {%s}%s}", meshPort+i, strings.Join(hosts, ", "), domainSettings(s))
			if s.N == scenario.Hub.N {
				d.set("relayTLS: 443")
			}
			if s.Has(scenario.Pair) {
				d.announce = "announce: " + list(fmt.Sprintf("{prefix: '%%v', priority: %d}", 10+10*i), meshLAN(s))
			}
			if s.Has(scenario.SNAT) && !r.lacksStrict {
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
	if s.Has(scenario.Strict) && !r.lacksStrict {
		d.set("strict: true")
	}
	r.daemons = append(r.daemons, d)
	return d
}

func (r *run) chooseExit(d *daemon) {
	if d.site.Has(scenario.ViaExit) && !r.lacksStrict {
		d.set("exitNode: %s/%s", scenario.MeshName, scenario.Hub.Name())
	}
}

func (r *run) daemon(name string) *daemon {
	return r.daemons[slices.IndexFunc(r.daemons, func(d *daemon) bool { return d.name == name })]
}

// configurations have what each kind of endpoint needs in meshd.yaml.
var configurations = map[scenario.Value]func(*run, scenario.Endpoint){
	scenario.Phone: func(r *run, e scenario.Endpoint) {
		r.daemon(e.Daemon).set("wireguard: [{name: phone, prefixes: %s}]", list("'%v'", prefixes(e.Mesh, 32, 128)))
	},
	scenario.Router: func(r *run, e scenario.Endpoint) {
		local, peer := e.Site.Addrs(scenario.TunnelSubnet, 1), e.Site.Addrs(scenario.TunnelSubnet, 2)
		tunnel := fmt.Sprintf("local: %v, peer: %v", local[0], peer[0])
		if local[1].IsValid() {
			tunnel += fmt.Sprintf(", local6: '%v', peer6: '%v'", local[1], peer[1])
		}
		r.daemon(e.Daemon).set("openvpn: [{name: branch, mode: static, listen: ':%d', tunnel: {%s}, key: branch.key, cipher: AES-256-CBC, auth: SHA256, prefixes: %s}]",
			openVPNPort, tunnel, list("'%v'", subnets(e.Mesh, 24)))
	},
	scenario.Internet: func(r *run, e scenario.Endpoint) { r.daemon(e.Daemon).set("offerExit: true") },
	scenario.Rootless: (*run).configureRootless,
	scenario.Office:   (*run).configureRootless,
	scenario.Leaf: func(r *run, e scenario.Endpoint) {
		r.configureRootless(e)
		d := r.daemon(e.Name)
		d.grant, d.pool = subnets(e.Mesh, 24), "--leaf"
	},
	scenario.Ephemeral: func(r *run, e scenario.Endpoint) {
		r.addDaemon(e.Name, e.SiteName, e.Site, subnets(e.Mesh, 24)).pool = "--ephemeral"
	},
}

// configureRootless exposes the ports of a member, and forwards a local port for each of its flows.
func (r *run) configureRootless(e scenario.Endpoint) {
	d := r.addDaemon(e.Name, e.SiteName, e.Site, prefixes(e.Mesh, 32, 128))
	r.chooseExit(d)
	d.set("device: netstack\nexpose:")
	for _, port := range scenario.Ports {
		d.set("  - {port: %d, protocol: tcp}\n  - {port: %[1]d, protocol: udp}", port)
	}
	d.set("forward:")
	for i, f := range r.scenario.Flows() {
		host := f.Destination().String()
		switch {
		case f.From.Name != e.Name:
			continue
		case f.Overlay():
			host = f.To.SiteName
		case f.ByName:
			host = domainName(f)
		}
		d.set("  - {listen: %d, protocol: %s, to: '%s'}", forwardedPorts+i, f.Protocol, net.JoinHostPort(host, fmt.Sprint(f.Port)))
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

// query asks the control socket of a daemon. Starting meshd for each query would cost more CPU than the whole mesh.
func (r *run) query(ctx context.Context, d *daemon, path, body string, response any) error {
	socket := fmt.Sprintf("/proc/%d/root/run/meshd/meshd.sock", r.lab.Process(d.name).Pid())
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://meshd/v1/"+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := transport.RoundTrip(req)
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

func (r *run) writeConfig(d *daemon, announce string) error {
	return r.lab.World().Host(d.name).WriteFile(configFile, []byte(announce+"\n"+strings.Join(d.config, "\n")+"\n"), 0o600)
}

func (r *run) start(ctx context.Context, d *daemon) error {
	return r.lab.RunProgram(ctx, d.name, d.program, "--config", configFile)
}

// startMesh founds the mesh, and has the daemons of each site join one after the other.
func (r *run) startMesh(ctx context.Context) error {
	if err := r.join(ctx, r.daemons[0]); err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	for _, s := range r.scenario.Sites {
		g.Go(func() error {
			for _, d := range r.daemons {
				if d.site.N != s.N {
					continue
				}
				if err := r.join(ctx, d); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return g.Wait()
}

// join enrols a daemon at its issuer, and starts that daemon.
func (r *run) join(ctx context.Context, d *daemon) (err error) {
	if err := r.writeConfig(d, d.announce); err != nil {
		return err
	}
	identity := []string{"--site", d.siteName, "--gateway", d.name}
	for _, p := range d.grant {
		identity = append(identity, "--prefix", p.String())
	}
	issuer, join := r.daemon(d.site.Issuer()), []string{"join", "-"}
	switch {
	case d == r.daemons[0]:
		issuer, join = nil, append([]string{"init", "--mesh", scenario.MeshName}, identity...)
	case d == issuer:
		issuer, join = r.daemons[0], append(join, identity...)
		identity = []string{"--org", d.site.Org(), "--site-prefix", d.site.Label(""), "--prefix", fmt.Sprintf("10.%d.0.0/16", d.site.N), "--prefix", fmt.Sprintf("fd00:%d::/32", d.site.N)}
	case d.pool != "":
		identity = []string{"--site", d.siteName, "--uses", "2", d.pool, "--pool", d.grant[0].String()}
	}
	if first := d.siteName + "-1"; d.pool != "" && d.name != first {
		d.ticket = r.daemon(first).ticket
	} else if issuer != nil {
		if d.ticket, err = r.insist(ctx, issuer, "", append([]string{"ticket", "--state", stateDir}, identity...)...); err != nil {
			return err
		}
	}
	if _, err := r.insist(ctx, d, d.ticket, append(join, "--state", stateDir, "--config", configFile)...); err != nil {
		return err
	}
	return r.start(ctx, d)
}
