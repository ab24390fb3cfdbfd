package serverconf

import (
	"cmp"
	"math"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// Tunnel has the settings that only the end of a point-to-point tunnel has. The other settings are in Server.
type Tunnel struct {
	Remote     string // HOST:PORT, or empty if this end waits for the peer
	Float      bool
	ExitNotify bool

	Static    bool // the ends share a key, and Server.Fallback is the cipher
	Direction openvpn.Direction

	Role         openvpn.Role
	Fingerprints []openvpn.Fingerprint
	Push         []string
	Pull         bool // this end applies the routes that the peer pushes

	// Delayed says that OpenVPN opens the interface only once it is connected, as with pull or up-delay. Unless Persistent,
	// it closes the interface with the connection.
	Delayed, Persistent bool

	routeDefaults []Option // route-gateway and route-metric, which also apply to pulled routes
}

// readTunnel is the part of finish for the end of a tunnel.
func (r *reader) readTunnel() {
	r.allowOnly("mode", "p2p")
	r.readTunnelRole()
	r.readTunnelSocket()
	r.readDevice()
	r.readTunnelAddresses()
	r.readPackets()
	r.readTunnelTimers()
	r.warnOfUser()
	if r.server.Tunnel.Static {
		r.readStaticKey()
		return
	}
	r.readCiphers()
	r.readTLS()
	r.readFingerprints()
	r.readKeys()
	r.readPeerChecks()
	r.readTunnelPush()
}

// readTunnelRole reads how the ends authenticate each other. The option "client" stands for tls-client and pull.
func (r *reader) readTunnelRole() {
	t := r.server.Tunnel
	t.Static = r.has("secret")
	isClient := r.has("tls-client") || r.has("client")
	isServer := r.has("tls-server")
	hasBothRoles := isClient && isServer
	hasKeyAndTLS := t.Static && (isClient || isServer)
	switch role := r.last("secret", "tls-client", "client", "tls-server"); {
	case !role.isSet():
		r.refuse(Option{Name: "secret"}, "the file has none of server, secret, tls-server and tls-client", "")
	case hasBothRoles, hasKeyAndTLS:
		r.refuse(role, "secret, tls-server and tls-client exclude each other", "keep one of them")
	case isServer:
		t.Role = openvpn.TLSServer
	}
	asksForOptions := isClient && (r.has("client") || r.has("pull"))
	t.Pull = asksForOptions && !r.has("route-nopull")
	t.Delayed = asksForOptions || r.has("up-delay")
	t.Persistent = r.has("persist-tun")
}

var tunnelProtocol = regexp.MustCompile(`^(udp|tcp)([46]?)(-server|-client)?$`)

// readTunnelSocket reads the transport, and the addresses and ports of both ends.
func (r *reader) readTunnelSocket() {
	s, t := r.server, r.server.Tunnel
	r.allowOnly("bind")
	t.Float = r.has("float")
	remote := r.last("remote") // remote HOST [PORT [PROTO]]
	if len(r.all("remote")) > 1 {
		r.refuse(remote, "meshd contacts only one address of the peer", "keep one line")
	}
	proto := r.last("proto")
	if len(remote.Args) > 2 {
		proto = remote
		proto.Args = remote.Args[2:]
	}
	family := ""
	m := tunnelProtocol.FindStringSubmatch(cmp.Or(proto.arg(0), "udp"))
	isBareTCP := m != nil && m[1] == "tcp" && m[3] == ""
	lacksTCPRole := isBareTCP && !r.has("client") // the option client implies tcp-client
	if m == nil || lacksTCPRole {
		r.refuseValue(proto, proto.arg(0))
	} else {
		family = m[2]
		if m[3] == "-server" {
			s.Transport = openvpn.TCPListen
		} else if m[1] == "tcp" {
			s.Transport = openvpn.TCPConnect
		}
	}
	if remote.isSet() {
		port := r.number(r.last("port", "rport"), 0, defaultPort, 1, math.MaxUint16)
		t.Remote = net.JoinHostPort(remote.Args[0], strconv.Itoa(r.number(remote, 1, port, 1, math.MaxUint16)))
	}
	port := r.number(r.last("port", "lport"), 0, defaultPort, 0, math.MaxUint16)
	connectsUnbound := s.Transport == openvpn.TCPConnect && !r.has("lport") && !r.has("bind")
	if r.has("nobind") || connectsUnbound {
		port = 0
	}
	canBeContacted := port != 0 && s.Transport != openvpn.TCPConnect
	if !remote.isSet() && !canBeContacted {
		r.refuse(Option{Name: "remote"}, "the option is missing, and the peer cannot reach this end", "add that line")
	}
	r.readListen(family, port)
	if peer, _ := netip.ParseAddr(remote.arg(0)); peer.IsValid() {
		s.IPv4Only = peer.Is4()
	}
}

// readTunnelAddresses reads the addresses of the interface, and the routes through it.
func (r *reader) readTunnelAddresses() {
	r.allowOnly("topology", topologySubnet, topologyNet30, topologyP2P)
	refusals := len(r.Refusals)
	if o := r.last("ifconfig"); o.isSet() {
		r.readIfconfig(o)
	} else if !r.has("ifconfig-ipv6") {
		r.refuse(Option{Name: "ifconfig"}, "the option is missing; meshd replaces the end of a tunnel, but not the client of a server", "")
	}
	r.readAddresses6()
	if len(r.Refusals) == refusals {
		r.readRoutes()
	}
	for _, o := range r.all("route-gateway", "route-metric") {
		r.server.Tunnel.routeDefaults = append(r.server.Tunnel.routeDefaults, Option{Name: o.Name, Args: o.Args})
	}
}

// readTunnelTimers reads the timers. In a tunnel, the option keepalive neither doubles the timeout nor pushes anything.
func (r *reader) readTunnelTimers() {
	s := r.server
	s.Ping = r.seconds(r.last("ping"), 0, 0)
	s.PingRestart = r.seconds(r.last("ping-restart", "ping-exit"), 0, 0)
	if o := r.last("keepalive"); o.isSet() {
		s.Ping = r.seconds(o, 0, 0)
		s.PingRestart = r.seconds(o, 1, 0)
	}
	hasTimeout := r.last("keepalive", "ping-restart", "ping-exit").isSet()
	pullsOverUDP := s.Tunnel.Pull && s.Transport == openvpn.UDP
	if pullsOverUDP && !hasTimeout {
		s.PingRestart = 2 * time.Minute // PRE_PULL_INITIAL_PING_RESTART
	}
	notify := r.last("explicit-exit-notify")
	wantsNotify := notify.isSet() && notify.arg(0) != "0"
	s.Tunnel.ExitNotify = wantsNotify && s.Transport == openvpn.UDP
}

// readStaticKey reads "secret FILE [DIRECTION]", and the cipher and the digest that go with the key.
func (r *reader) readStaticKey() {
	s := r.server
	key := r.last("secret")
	key.Args = []string{r.path(key)}
	r.Keys = map[string]Option{"secret": key}
	s.Tunnel.Direction = r.direction("secret")
	o := r.last("cipher", "data-ciphers-fallback")
	refusals := len(r.Refusals)
	s.Fallback = r.cipher(o, cmp.Or(o.arg(0), string(openvpn.CipherBlowfishCBC)))
	isSupported := len(r.Refusals) == refusals
	if isSupported && !isCBC(s.Fallback) {
		r.refuse(o, "a static key needs a CBC cipher", "correct the line")
	}
	if s.Fallback == openvpn.CipherBlowfishCBC {
		r.allowOnly("keysize", "128")
	}
	r.readDigest()
}

// readFingerprints reads peer-fingerprint, which has one fingerprint, or inline one in each line.
func (r *reader) readFingerprints() {
	for _, o := range r.all("peer-fingerprint") {
		found := 0
		for line := range strings.Lines(cmp.Or(o.Inline, o.Args[0])) {
			line = strings.TrimSpace(line)
			isComment := strings.HasPrefix(line, "#") || strings.HasPrefix(line, ";")
			if line == "" || isComment {
				continue
			}
			found++
			fingerprint, err := openvpn.ParseFingerprint(line)
			if r.check(o, err) {
				r.server.Tunnel.Fingerprints = append(r.server.Tunnel.Fingerprints, fingerprint)
			}
		}
		if found == 0 {
			r.refuse(o, "a value is missing", "complete the line")
		}
	}
}

func (r *reader) readTunnelPush() {
	t := r.server.Tunnel
	t.Push = r.pushed()
	if len(strings.Join(t.Push, ",")) >= openvpn.MaxPush {
		r.refuse(r.last("push"), "the pushed options do not fit into one message", "move routes to the file of the peer")
	}
}
