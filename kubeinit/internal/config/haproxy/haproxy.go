// Package haproxy writes haproxy.cfg for a load-balancer host in front of the
// API servers. It runs nothing and opens nothing.
package haproxy

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
)

// File is where HAProxy reads its configuration on a host.
const File = "/etc/haproxy/haproxy.cfg"

// Validate returns a command that validates the configuration on its standard input. cat turns the input
// into a pipe, because a socket cannot be opened as /dev/stdin.
func Validate() []string { return []string{"sh", "-c", "cat | haproxy -c -f /dev/stdin"} }

// DefaultPort is the port of the API, in front of HAProxy and behind it.
const DefaultPort = 6443

// Config is what goes into haproxy.cfg.
type Config struct {
	// Listen are addresses of this host.
	Listen []netip.Addr
	Port   uint16 // 0: DefaultPort
	// Servers are the control planes, in the order in which they take turns.
	Servers []Server
}

// Server is a control plane.
type Server struct {
	Name    string
	Address netip.Addr
	Port    uint16 // 0: DefaultPort
}

var nameForm = regexp.MustCompile(`^[A-Za-z0-9_.:-]{1,64}$`)

// Render returns the file. The error names every fault.
//
// The health check asks for /readyz over TLS and wants status 200, so an API server
// that starts or stops gets no connections. The certificate is not looked at,
// because nothing secret is sent; clients verify it end to end.
//
// Watches of the API are silent for as long as nothing happens. The API server
// ends them after at most ten minutes and HTTP/2 clients ping every 30 s, so the
// idle limits of 15 minutes catch only the dead; TCP keepalives find those
// behind a broken path sooner. When a server goes down its connections are
// closed, so that clients come back through another one.
//
// A server that does not answer at all is down after 3.2 s: a check begins within
// a second, waits a second for a connection, and so does the next one 200 ms
// later. Until then connections that are led there go to another after a second.
func Render(c Config) ([]byte, error) {
	if c.Port == 0 {
		c.Port = DefaultPort
	}
	if err := c.check(); err != nil {
		return nil, err
	}
	var b strings.Builder
	b.WriteString(`# written by kubeinit; changes are overwritten
global
	log /dev/log local0 notice
	user haproxy
	group haproxy
	maxconn 4000

defaults
	mode tcp
	log global
	option dontlognull
	option clitcpka
	option srvtcpka
	option redispatch 1
	retries 2
	timeout connect 1s
	timeout client 15m
	timeout server 15m
	timeout client-fin 30s
	timeout tunnel 15m
	timeout check 2s

frontend kube-api
`)
	for _, a := range c.Listen {
		fmt.Fprintf(&b, "\tbind %s\n", netip.AddrPortFrom(a, c.Port))
	}
	b.WriteString(`	default_backend kube-api

backend kube-api
	balance roundrobin
	option httpchk GET /readyz
	http-check expect status 200
	default-server check check-ssl verify none inter 1s fastinter 200ms fall 2 rise 1 on-marked-down shutdown-sessions
`)
	for _, s := range c.Servers {
		fmt.Fprintf(&b, "\tserver %s %s\n", s.Name, s.addrPort())
	}
	return []byte(b.String()), nil
}

func (s Server) addrPort() netip.AddrPort {
	if s.Port == 0 {
		s.Port = DefaultPort
	}
	return netip.AddrPortFrom(s.Address, s.Port)
}

func (c Config) check() error {
	var errs []error
	add := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	add(len(c.Servers) > 0, "no control plane to balance over")
	for _, a := range c.Listen {
		add(a.IsValid() && a.Zone() == "", "listen address %s: want an address without a zone", a)
	}
	names, addrs := map[string]bool{}, map[netip.AddrPort]bool{}
	for _, s := range c.Servers {
		add(nameForm.MatchString(s.Name), "server name %q: want letters, digits, . _ : -", s.Name)
		add(s.Address.IsValid() && !s.Address.IsUnspecified() && s.Address.Zone() == "", "server %q: address %s: want one to connect to", s.Name, s.Address)
		add(!names[s.Name], "server %q: appears twice", s.Name)
		add(!addrs[s.addrPort()], "server %q: another one has %s", s.Name, s.addrPort())
		names[s.Name], addrs[s.addrPort()] = true, true
		// Otherwise HAProxy would connect to itself.
		for _, a := range c.Listen {
			add(s.addrPort() != netip.AddrPortFrom(a, c.Port), "server %q: %s is where HAProxy itself listens", s.Name, s.addrPort())
		}
	}
	return errors.Join(errs...)
}
