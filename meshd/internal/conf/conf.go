// Package conf reads meshd.yaml, the configuration of a gateway, and checks it
// as a whole: all errors are reported at once, and each names its line.
//
// docs/reference/configuration.md is the reference of the format.
package conf

import (
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"runtime"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

// Default paths.
const (
	DefaultFile  = "/etc/meshd/meshd.yaml"
	DefaultState = "/var/lib/meshd"
)

// MaxSize is the size of the largest configuration file in bytes. A file with
// every list full has a few kilobytes.
const MaxSize = 256 << 10

// Relay is a value of the key relay.
type Relay string

// The values.
const (
	RelayAuto Relay = "auto" // where the certificate allows it
	RelayOff  Relay = "off"
)

// Config is a checked configuration file. Default makes one; the zero value
// has no state directory.
type Config struct {
	File                     string             // where it was read from; empty means that there was no file
	State                    string             // state directory, absolute
	Device                   overlay.DeviceKind // kind of network device
	Datapath                 overlay.Datapath   // WireGuard implementation of a TUN device
	Interface                string             // name of the TUN device
	Port                     uint16             // UDP port; 0 means the default of the device
	MTU                      int                // largest inner packet in bytes
	Endpoints                []netip.AddrPort   // where this gateway is reached from outside
	Seeds                    []netip.AddrPort   // other gateways to introduce ourselves to
	EndpointNames, SeedNames []string           // host names with a port, for the same
	Announce                 []overlay.Route    // nil means all that is granted, empty means nothing
	Accept                   []overlay.Import   // nil means all that is authorised
	Map                      overlay.PrefixMap  // LANs that have other prefixes in the mesh
	Routing                  overlay.Routing    // exchange of routes with a routing daemon
	OpenVPN                  []OpenVPN          // routers attached to this gateway
	WireGuard                []WireGuard        // plain WireGuard peers
	Proxies                  Proxies            // for device netstack
	KeepHost                 bool               // leave sysctls and nftables of the host alone
	Metrics                  Metrics            // listener for Prometheus and the status page
	DNS                      DNS                // names and the DNS server
	Log                      Log

	// ACL has the local rules, which precede the signed ACL.
	ACL []string
	// SNAT, OfferExit and ExitNode are those of overlay.Config.
	SNAT      []netip.Prefix
	OfferExit bool
	ExitNode  string
	// Strict is overlay.Config.Strict.
	Strict bool
	// TrustEphemeral lists the sites whose ephemeral members have the rights of permanent members.
	TrustEphemeral []string
	// PolicySigners lists the issuers whose ACLs this gateway accepts.
	PolicySigners []overlay.GatewayID
	// Acknowledged lists the findings that count as notes.
	Acknowledged []string
	// Offload has the switches of GSO and GRO.
	Offload overlay.Offload
	// CopyDSCP copies the DSCP of packets to the outer header.
	CopyDSCP bool
	// Metered says that the uplink is paid by volume.
	Metered bool
	// PortMapping says whether the router is asked to forward Port.
	PortMapping overlay.PortMapping
	// Shaping limits the rate at which this gateway sends.
	Shaping overlay.Shaping
	// Relay says whether this gateway relays for others, if its certificate allows it.
	Relay Relay
	// RelayTLS is the TCP port for gateways whose UDP is blocked; 0: none.
	RelayTLS uint16
	// RelayRate is what this gateway relays for each sender, in bits a second; 0: the default.
	RelayRate int64
	// Paths pin or forbid direct and relayed paths.
	Paths []overlay.PathRule
	// ImpairAllow are the organisations that may impair what this gateway sends.
	ImpairAllow []string
	// CertificateLifetime is that of certificates that are issued here; 0: 30 days.
	CertificateLifetime time.Duration
}

// Log says what is logged and how.
type Log struct {
	Level  slog.Level
	Format LogFormat
}

// LogFormat is the form of log lines.
type LogFormat string

// The forms of log lines.
const (
	LogText LogFormat = "text" // key=value, for people
	LogJSON LogFormat = "json" // one object a line, for programs
)

// Default is the configuration without any file.
func Default() *Config {
	device := overlay.DeviceTUN
	if runtime.GOOS != "linux" {
		device = overlay.DeviceNetstack
	}
	return &Config{
		State:     DefaultState,
		Device:    device,
		Datapath:  overlay.DatapathUserspace,
		Interface: overlay.DefaultInterface,
		MTU:       overlay.DefaultMTU,
		Log:       Log{Level: slog.LevelInfo, Format: LogText},

		PortMapping: overlay.PortMappingAuto,
		Relay:       RelayAuto,
	}
}

// Load reads the file at path, and the key files that it names. The error is a
// Faults if the file could be read but says something wrong.
func Load(path string) (*Config, error) { return LoadWithState(path, DefaultState) }

// LoadWithState is Load with another default for the key state.
func LoadWithState(path, state string) (*Config, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, MaxSize+1))
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	return parse(path, b, state, true)
}

// Read is Load for a text that is in no file. Relative paths of key files start at the working directory.
func Read(name string, text []byte) (*Config, error) { return parse(name, text, DefaultState, true) }

// Overlay is the part of c that package overlay knows, without a store, a
// logger and the name of the software.
func (c *Config) Overlay() overlay.Config {
	return overlay.Config{
		Device:        c.Device,
		Datapath:      c.Datapath,
		Offload:       c.Offload,
		CopyDSCP:      c.CopyDSCP,
		Metered:       c.Metered,
		Interface:     c.Interface,
		MTU:           c.MTU,
		Port:          c.Port,
		Endpoints:     c.Endpoints,
		Seeds:         c.Seeds,
		EndpointNames: c.EndpointNames,
		SeedNames:     c.SeedNames,
		Routes:        c.Announce,
		Imports:       c.Accept,
		Map:           c.Map,
		SNAT:          c.SNAT,
		OfferExit:     c.OfferExit,
		ExitNode:      c.ExitNode,
		Routing:       c.Routing,
		KeepHost:      c.KeepHost,
		PortMapping:   c.PortMapping,
		Paths:         c.Paths,
		ImpairAllow:   c.ImpairAllow,
		Shaping:       c.Shaping,
		Relaying:      overlay.Relaying{Off: c.Relay == RelayOff, TLS: c.RelayTLS, Rate: c.RelayRate / 8},

		CertificateLifetime: c.CertificateLifetime,
		ACL:                 c.ACL,
		Strict:              c.Strict,
		TrustEphemeral:      c.TrustEphemeral,
		PolicySigners:       c.PolicySigners,
	}
}
