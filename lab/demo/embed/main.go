// Embed shows members of a mesh that have no privileges: a Go program, meshd with its proxies, and three members of a
// raft cluster. Only the gateway of zurich is a router.
//
//	zurich 10.0.1.9 ─ gw-zurich ─┬─ NAT ─ gw-app                         the program of -member
//	                             ├─ NAT ─ gw-laptop ─ laptop 10.0.3.9    meshd, device: netstack
//	                             └─ gw-r1, gw-r2, gw-r3                  the program of -member, with raft
//
// It needs root, or an ordinary user where user namespaces are allowed. This is make demo-embed.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

var sites = []meshlab.Site{{Name: "zurich"}, {Name: "app", NATs: meshlab.Home}, {Name: "laptop", NATs: meshlab.Home}, {Name: "r1"}, {Name: "r2"}, {Name: "r3"}}

// address is the IPv4 address that a site without a router is granted.
var address = map[string]string{"app": "10.99.0.2", "laptop": "10.99.0.3", "r1": "10.99.0.4", "r2": "10.99.0.5", "r3": "10.99.0.6"}

func main() {
	member := flag.String("member", "", "the program built from lab/embedtest/demomember")
	meshlab.Main("demo-embed", func(ctx context.Context, meshd string, out io.Writer) error { return run(ctx, meshd, *member, out) })
}

type demo struct {
	*meshlab.Internet
	out           io.Writer
	meshd, member string
	processes     map[string]*netlab.Process // by site
	servers       []io.Closer
	passed, tried int
	longest       time.Duration // of the checks
}

func run(ctx context.Context, meshd, member string, out io.Writer) error {
	if member == "" {
		return errors.New("want -member PROGRAM; make demo-embed builds it")
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	w, err := meshlab.StartInternet(ctx, meshd, sites...)
	if err != nil {
		return err
	}
	d := demo{Internet: w, out: out, meshd: meshd, member: member, processes: make(map[string]*netlab.Process)}
	leftovers, err := w.Tidily(ctx, func() (err error) {
		defer func() {
			for _, server := range d.servers {
				_ = server.Close()
			}
		}()
		err = harness.Steps(ctx, d.found, d.program, d.proxy, d.raft, d.stop)
		if err != nil || d.passed < d.tried {
			for site, p := range d.processes {
				fmt.Fprintln(os.Stderr, meshlab.LogEnd(site, p))
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	err = errors.Join(harness.Budget(out, "longest check", d.longest, 30*time.Second),
		harness.Conclude(out, fmt.Sprintf("demo-embed: checks %d/%d,", d.passed, d.tried), leftovers))
	if d.passed < d.tried {
		return errors.Join(err, errors.New("a check failed"))
	}
	return err
}

// check repeats try until it succeeds, and counts the result.
func (d *demo) check(ctx context.Context, what string, try func(context.Context) error) {
	ctx, cancel := context.WithTimeout(ctx, testwait.Deadline)
	defer cancel()
	began := time.Now()
	defer func() { d.longest = max(d.longest, time.Since(began)) }()
	d.tried++
	if err := meshlab.Await(ctx, func() error { return try(ctx) }); err != nil {
		fmt.Fprintf(d.out, "FAILED  %s: %v\n", what, err)
		return
	}
	d.passed++
	fmt.Fprintf(d.out, "ok      %s\n", what)
}

// curl checks that the answer to curl on a host has some text.
func (d *demo) curl(ctx context.Context, host, args, want string) {
	d.check(ctx, fmt.Sprintf("%s$ curl %s\n          %s", host, args, want), func(ctx context.Context) error {
		got, err := d.get(ctx, host, args)
		if !strings.Contains(got, want) {
			return errors.Join(fmt.Errorf("got %q", got), err)
		}
		return nil
	})
}

// get runs curl without the proxies and the configuration of the user.
func (d *demo) get(ctx context.Context, host, args string) (string, error) {
	cmd := d.World().Host(host).Command(ctx, "curl", strings.Fields("--disable --silent --show-error --max-time 15 "+args)...)
	cmd.Env = []string{}
	text, err := cmd.Output()
	return string(text), err
}

// serve answers HTTP on a host with its name and the client's address.
func (d *demo) serve(ctx context.Context, host, at string) error {
	l, err := d.World().Host(host).Listen(ctx, "tcp", at)
	if err != nil {
		return err
	}
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		client, _, _ := net.SplitHostPort(r.RemoteAddr)
		fmt.Fprintf(w, "page of %s for %s\n", host, client)
	})}
	d.servers = append(d.servers, server)
	go func() { _ = server.Serve(l) }() // ends when run closes it
	return nil
}

// ticket returns one for a site's address and more prefixes.
func (d *demo) ticket(ctx context.Context, site string, more ...netip.Prefix) (string, error) {
	return d.Ticket(ctx, "gw-zurich", meshlab.Gateway{Site: site, Prefixes: append(more, netip.MustParsePrefix(address[site]+"/32"))})
}

// install copies a program to a site's machine, where the unprivileged user can run it and write beside it.
func (d *demo) install(ctx context.Context, site, program string) error {
	content, err := os.ReadFile(program)
	if err != nil {
		return err
	}
	return errors.Join(d.World().Host("gw-"+site).WriteFile("program", content, 0o755), d.Shell(ctx, "gw-"+site, "chmod 1777 ."))
}

// unprivileged prepares the installed program without capabilities, as the user 65534. A user namespace that maps one
// user has no other to become.
func (d *demo) unprivileged(ctx context.Context, site, stdin string, args ...string) *netlab.Cmd {
	drop := []string{"--bounding-set=-all", "--inh-caps=-all", "--no-new-privs"}
	if users, _ := os.ReadFile("/proc/self/uid_map"); !strings.HasSuffix(string(users), " 1\n") {
		drop = append(drop, "--reuid=65534", "--regid=65534", "--clear-groups")
	}
	cmd := d.World().Host("gw-"+site).Command(ctx, "setpriv", append(append(drop, "./program"), args...)...)
	cmd.Stdin = strings.NewReader(stdin)
	return cmd
}

// start runs the installed program of a site, until its log has some text.
func (d *demo) start(ctx context.Context, site, stdin, ready string, args ...string) error {
	p, err := d.World().Host("gw-" + site).StartCommand(d.unprivileged(ctx, site, stdin, args...))
	if err != nil {
		return err
	}
	d.processes[site] = p
	return p.WaitLog(ctx, ready)
}

func (d *demo) checkUnprivileged(ctx context.Context, site string) {
	d.check(ctx, "the process on gw-"+site+" has no capabilities", func(context.Context) error {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", d.processes[site].Pid()))
		if !strings.Contains(string(status), "CapPrm:\t0000000000000000") {
			return errors.Join(errors.New("it has some"), err)
		}
		return nil
	})
}

func (d *demo) found(ctx context.Context) error {
	meshlab.Section(d.out, "zurich founds a mesh; its LAN has a web server at 10.0.1.9")
	d.Sites = sites[:1]
	return errors.Join(d.Found(ctx), d.serve(ctx, "zurich", "10.0.1.9:80"))
}

// join starts the Go program at a site for the first time.
func (d *demo) join(ctx context.Context, site string, args ...string) error {
	ticket, err := d.ticket(ctx, site)
	if err := errors.Join(err, d.install(ctx, site, d.member)); err != nil {
		return err
	}
	return d.start(ctx, site, ticket, "started", args...)
}

func (d *demo) program(ctx context.Context) error {
	meshlab.Section(d.out, "A Go program behind a NAT joins with a ticket for %s", address["app"])
	if err := d.join(ctx, "app", "-fetch", "http://10.0.1.9/"); err != nil {
		return err
	}
	d.checkUnprivileged(ctx, "app")
	const page = "page of zurich for 10.99.0.2"
	d.check(ctx, "it fetches http://10.0.1.9/\n          "+page, func(ctx context.Context) error { return d.processes["app"].WaitLog(ctx, page) })
	d.curl(ctx, "zurich", "http://10.99.0.2/", "hello, 10.0.1.9: gateway gw-zurich, site zurich, organisation acme, LAN true")
	return nil
}

const laptopConfig = `device: netstack
proxy: 1080
forward: [{listen: 8080, to: "10.0.1.9:80"}]
expose: [{port: 80, to: "127.0.0.1:8888"}]
proxyLAN: [10.0.3.0/24]
`

func (d *demo) proxy(ctx context.Context) error {
	meshlab.Section(d.out, "A laptop behind a NAT runs meshd without root")
	fmt.Fprint(d.out, laptopConfig+"\n")
	ticket, err := d.ticket(ctx, "laptop", netip.MustParsePrefix("10.0.3.0/24"))
	err = errors.Join(err, d.install(ctx, "laptop", d.meshd), d.World().Host("gw-laptop").WriteFile("meshd.yaml", []byte(laptopConfig), 0o644),
		d.serve(ctx, "gw-laptop", "127.0.0.1:8888"), d.serve(ctx, "laptop", "10.0.3.9:80"))
	if err != nil {
		return err
	}
	if text, err := d.unprivileged(ctx, "laptop", ticket+"\n", "join", "--config=meshd.yaml", "--state=state", "-").CombinedOutput(); err != nil {
		return fmt.Errorf("join: %w: %s", err, text)
	}
	if err := d.start(ctx, "laptop", "", "gateway started", "run", "--config=meshd.yaml", "--state=state", "--run=run"); err != nil {
		return err
	}
	d.checkUnprivileged(ctx, "laptop")
	d.curl(ctx, "gw-laptop", "--proxy socks5h://127.0.0.1:1080 http://10.0.1.9/", "page of zurich for 10.99.0.3")
	d.curl(ctx, "gw-laptop", "--proxy socks5h://127.0.0.1:1080 http://app/", "gateway gw-laptop, site laptop, organisation acme, LAN false")
	d.curl(ctx, "gw-laptop", "--proxy http://127.0.0.1:1080 http://10.0.1.9/", "page of zurich for 10.99.0.3")
	d.curl(ctx, "gw-laptop", "--proxy http://127.0.0.1:1080 http://127.0.0.1:8888/", "no gateway of the mesh announces this address")
	d.curl(ctx, "gw-laptop", "http://127.0.0.1:8080/", "page of zurich for 10.99.0.3")
	d.curl(ctx, "zurich", "http://10.99.0.3/", "page of gw-laptop for 127.0.0.1")
	d.curl(ctx, "zurich", "http://10.0.3.9/", "page of laptop for 10.0.3.1")
	return nil
}

// stop ends every member with SIGTERM.
func (d *demo) stop(ctx context.Context) error {
	var errs []error
	for site, p := range d.processes {
		if err := p.Stop(ctx); err != nil {
			errs = append(errs, fmt.Errorf("stop the member on gw-%s: %w", site, err))
		}
	}
	return errors.Join(errs...)
}
