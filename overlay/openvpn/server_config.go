package openvpn

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// Limits of ServerConfig.MaxClients.
const (
	DefaultMaxClients = 1024 // as in OpenVPN
	MaxClients        = 4096
)

// ServerConfig describes a Server. Only Settings can change later.
type ServerConfig struct {
	// Transport is UDP (zero) or TCPListen.
	Transport Transport
	// Local is the address and port to listen on. An invalid address means every address, and port 0 means 1194.
	Local netip.AddrPort
	// TLS authenticates both sides. Its Role is ignored, and its CRLs belong in Settings.
	TLS TLS
	// CryptV2Key enables tls-crypt-v2. Clients without such a key are accepted only if TLS.Wrap is set too.
	CryptV2Key CryptV2Key

	// Digest, Framing, Fragment and MTU are as in Config, and apply to all clients.
	Digest   Digest
	Framing  Framing
	Fragment int
	MTU      int
	// Ping and PingRestart are pushed to the clients (--keepalive), and the server waits twice PingRestart for a silent
	// client. Zero means 10 s and 60 s.
	Ping, PingRestart time.Duration

	// Pool has the inner addresses. Required.
	Pool Pool
	// Leases are the addresses that clients had before, by name: see Server.Leases. Addresses outside the pool are skipped.
	Leases map[string]netip.Addr
	// DuplicateCN lets several clients with one common name connect at once. Without it, the newer connection replaces the
	// older connection. A name that has an address or prefixes in Settings.Clients always has only one connection.
	DuplicateCN bool
	// MaxClients limits the connected clients. Zero means DefaultMaxClients.
	MaxClients int
	// Settings are in effect until Server.Update.
	Settings Settings
	// Replacement makes the server imitate the OpenVPN process whose place it takes. It may be nil.
	Replacement *Replacement

	// Device is where the inner packets of all clients come from and go to. Required.
	Device Device
	// Events, if not nil, is called for each event, by several goroutines. It must not call Server.Close.
	Events func(Event)
	// Admit, if not nil, is called when a client has got its addresses, and is in ServerStatus.Connecting. No packet from or
	// to the client passes before Admit returns, and an error refuses the client. Admit must return when ctx ends.
	Admit func(ctx context.Context) error
	// Now is the wall clock for certificates. nil means time.Now.
	Now func() time.Time

	// transport replaces the sockets in tests.
	transport func(context.Context, *Config) (transport, error)
}

// Settings are the part of a server's configuration that can change. The server keeps the slices and the map, so the
// caller must not modify them.
type Settings struct {
	// CRLs are as in TLS.
	CRLs []*x509.RevocationList
	// Clients has the settings of single clients (--client-config-dir). The key is the common name of the certificate,
	// with "_" in place of "/" and of control characters.
	Clients map[string]ClientConfig
	// Others applies to all other names. It has no addresses and no prefixes. Others.Disabled is --ccd-exclusive.
	Others ClientConfig
	// Push are options for all clients, such as "redirect-gateway def1". See CheckPush.
	Push []string
	// Routes are pushed with a high metric, so that the client's own LAN wins over an equal prefix.
	Routes []netip.Prefix
	// ClientToClient lets clients send to each other. Those packets pass through the Device too.
	ClientToClient bool
}

// ClientConfig has the settings of one client. The zero value gives the client an address of the pool.
type ClientConfig struct {
	// Address and Address6 are fixed addresses (--ifconfig-push, --ifconfig-ipv6-push). As in OpenVPN, a client with only
	// Address gets no IPv6 address.
	Address, Address6 netip.Addr
	// Remote, Bits6 and Remote6 complete the options "ifconfig ADDRESS Remote" and "ifconfig-ipv6 ADDRESS/Bits6 Remote6",
	// for fixed and for dynamic addresses. Only a Replacement uses them. Remote is a netmask, or the address of the
	// tunnel's other end. With Pool.Net30, a zero Remote means the other host of the client's /30.
	Remote, Remote6 netip.Addr
	Bits6           int
	// Prefixes are behind the client (--iroute). Routes within them are not pushed to this client.
	Prefixes []netip.Prefix
	// Push are further options.
	Push []string
	// PushRemove withholds the options of Settings.Push and Settings.Routes that begin with one of these texts.
	PushRemove []string
	// Disabled refuses the client.
	Disabled bool
}

// Fixed returns the prefixes and the fixed addresses of the client.
func (c ClientConfig) Fixed() []netip.Prefix {
	return append(hostPrefixes(c.Address, c.Address6), c.Prefixes...)
}

// client returns the settings for a name: its entry in Clients, or else Others.
func (s *Settings) client(name string) ClientConfig {
	if c, found := s.Clients[name]; found {
		return c
	}
	return s.Others
}

// connection returns the configuration of the connection to one client.
func (c ServerConfig) connection() Config {
	c.TLS.Role = TLSServer
	c.TLS.silent = true // a server sends no peer info, because it pushes the cipher and the formats as options
	pingRestart := 2 * c.PingRestart
	if r := c.Replacement; r != nil {
		c.Ping = zeroAsNever(r.Ping)
		pingRestart = zeroAsNever(r.PingRestart)
	}
	return Config{
		Transport: c.Transport, Local: c.Local, TLS: &c.TLS, Digest: c.Digest, Framing: c.Framing, Fragment: c.Fragment, MTU: c.MTU,
		Ping: c.Ping, PingRestart: pingRestart, Device: c.Device, Now: c.Now, transport: c.transport,
	}.withDefaults()
}

func (c ServerConfig) withDefaults() ServerConfig {
	setDefault(&c.Ping, defaultPing)
	setDefault(&c.PingRestart, defaultPingRestart)
	setDefault(&c.MaxClients, DefaultMaxClients)
	return c
}

// Validate returns all configuration errors, joined.
func (c ServerConfig) Validate() error {
	c = c.withDefaults()
	errs := []error{c.connection().Validate(), c.Settings.Validate(c.Pool)}
	if c.Transport == TCPConnect {
		errs = append(errs, errors.New("a server needs udp or tcp-listen"))
	}
	if c.Replacement != nil && c.Replacement.Client == nil {
		errs = append(errs, errors.New("a replacement needs the function Client"))
	}
	if len(c.TLS.CRLs) > 0 {
		errs = append(errs, errors.New("the CRLs of a server belong in its settings"))
	}
	if min(c.Ping, c.PingRestart) < time.Second {
		errs = append(errs, errors.New("ping and ping restart must be at least 1 s"))
	}
	if c.MaxClients < 0 || c.MaxClients > MaxClients {
		errs = append(errs, fmt.Errorf("limit of %d clients: want at most %d", c.MaxClients, MaxClients))
	}
	return errors.Join(errs...)
}

// Validate returns the error of the pool, or else all errors of the settings, joined.
func (s *Settings) Validate(pool Pool) error {
	if err := pool.Validate(); err != nil {
		return err
	}
	var errs []error
	if len(s.Others.Fixed()) > 0 {
		errs = append(errs, errors.New("only a named client can have addresses or prefixes"))
	}
	options := slices.Concat(s.Push, s.Others.Push)
	// No two enabled clients may have overlapping addresses or prefixes.
	type owned struct {
		prefix netip.Prefix
		client string
	}
	var fixed []owned
	for _, name := range slices.Sorted(maps.Keys(s.Clients)) {
		c := s.Clients[name]
		options = append(options, c.Push...)
		if err := pool.CheckClient(c); err != nil {
			errs = append(errs, fmt.Errorf("client %s: %w", name, err))
		}
		if !c.Disabled {
			for _, p := range c.Fixed() {
				fixed = append(fixed, owned{p, name})
			}
		}
	}
	// If any prefixes overlap, two neighbours in the sorted list overlap.
	slices.SortStableFunc(fixed, func(a, b owned) int { return a.prefix.Compare(b.prefix) })
	for i := 1; i < len(fixed); i++ {
		if a, b := fixed[i-1], fixed[i]; a.prefix.Overlaps(b.prefix) {
			errs = append(errs, fmt.Errorf("%v of client %q overlaps %v of client %q", a.prefix, a.client, b.prefix, b.client))
		}
	}
	for _, option := range options {
		errs = append(errs, CheckPush(option))
	}
	for _, p := range s.Routes {
		if !p.IsValid() || p != p.Masked() {
			errs = append(errs, fmt.Errorf("route %v: want a prefix without host bits", p))
		}
	}
	return errors.Join(errs...)
}

// zeroAsNever converts a timer of a Replacement, where zero means never, to a timer of a Config, where negative means never.
func zeroAsNever(d time.Duration) time.Duration {
	if d == 0 {
		return -1
	}
	return d
}
