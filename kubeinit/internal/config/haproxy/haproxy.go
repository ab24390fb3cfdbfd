// Package haproxy writes haproxy.cfg for a load-balancer host in front of the
// API servers. It runs no program and opens no file.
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

// DefaultPort is the default for the port on which HAProxy listens, and for the port of the API servers.
const DefaultPort = 6443

// Config is what goes into haproxy.cfg.
type Config struct {
	// Listen are the addresses on which HAProxy listens.
	Listen []netip.Addr
	Port   uint16 // 0: DefaultPort
	// Servers are the control planes, in round-robin order.
	Servers []Server
}

// Server is a control plane.
type Server struct {
	Name    string
	Address netip.Addr
	Port    uint16 // 0: DefaultPort
}

var nameForm = regexp.MustCompile(`^[A-Za-z0-9_.:-]{1,64}$`)

// Render returns the content of haproxy.cfg. The error names every invalid field.
//
// The health check requests /readyz over TLS and expects status 200, so an API server that is starting or stopping
// gets no connections. The check does not verify the certificate, because it sends nothing secret. Clients verify the
// certificate end to end.
//
// A watch of the API sends no data while nothing changes. The API server ends a watch after at most ten minutes, and
// HTTP/2 clients ping every 30 s. The idle timeouts of 15 minutes therefore close only dead connections. TCP keepalives
// detect a broken path sooner. When a server goes down, HAProxy closes its connections, so that the clients reconnect
// through another server.
//
// HAProxy marks a server that does not answer at all as down after 3.2 s. The first check begins within a second and
// waits a second for a connection. The second check begins 200 ms later and also waits a second. Until then, HAProxy
// redispatches each new connection for that server to another server after a second.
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
	require := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	require(len(c.Servers) > 0, "no control plane to balance over")
	for _, a := range c.Listen {
		require(a.IsValid() && a.Zone() == "", "listen address %s: want an address without a zone", a)
	}
	names, addrs := map[string]bool{}, map[netip.AddrPort]bool{}
	for _, s := range c.Servers {
		require(nameForm.MatchString(s.Name), "server name %q: want letters, digits, . _ : -", s.Name)
		connectable := s.Address.IsValid() && !s.Address.IsUnspecified() && s.Address.Zone() == ""
		require(connectable, "server %q: address %s: want one to connect to", s.Name, s.Address)
		require(!names[s.Name], "server %q: appears twice", s.Name)
		require(!addrs[s.addrPort()], "server %q: another one has %s", s.Name, s.addrPort())
		names[s.Name] = true
		addrs[s.addrPort()] = true
		// HAProxy must not connect to itself.
		for _, a := range c.Listen {
			require(s.addrPort() != netip.AddrPortFrom(a, c.Port), "server %q: %s is where HAProxy itself listens", s.Name, s.addrPort())
		}
	}
	return errors.Join(errs...)
}
