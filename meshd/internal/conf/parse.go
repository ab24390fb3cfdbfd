package conf

import (
	"fmt"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// Fault is one thing that is wrong in a configuration.
type Fault = yamldoc.Fault

// Faults is everything that is wrong in a configuration, by line.
type Faults = yamldoc.Faults

// fileScope says which of the files that a configuration names are read.
type fileScope int

const (
	noFiles  fileScope = iota // only the text of the configuration is checked
	keyFiles                  // keys, certificates, the file of proxyAuth, and each server.conf
	allFiles                  // also the CRLs and leases, which a running OpenVPN server reads itself
)

// parser reads the YAML nodes of one file. The embedded Reader collects the faults and warnings.
type parser struct {
	yamldoc.Reader
	files       fileScope
	attachments []*attachment    // the entries of openvpn
	peers       []*wireguardPeer // the entries of wireguard
}

// Parse reads a configuration from b; name is what faults call the file, and
// relative paths begin in its directory. The error is always a Faults. Key
// files are not read.
func Parse(name string, b []byte) (*Config, error) {
	return parse(name, b, DefaultState, noFiles)
}

// parse implements Parse, Load and their variants. state is the default of the key state.
func parse(name string, b []byte, state string, files fileScope) (*Config, error) {
	p := &parser{Reader: yamldoc.Reader{Report: yamldoc.Report{File: name}, Meant: synonyms}, files: files}
	c := Default()
	c.File = name
	c.State = state
	if len(b) > MaxSize {
		p.Fault("", fmt.Sprintf("larger than %d bytes", MaxSize), "a configuration of a few kilobytes")
	} else if root := p.Document(b, "lines such as \"port: 17946\""); root != nil {
		p.config(c, root)
	}
	if err := p.Err(); err != nil {
		return nil, err
	}
	c.Tolerated = p.Warnings()
	return c, nil
}

// synonyms maps keys that users know from other programs to the keys of meshd.yaml.
var synonyms = map[string]string{
	"socks":       "proxy",
	"socks5":      "proxy",
	"httpproxy":   "proxy",
	"routes":      "announce",
	"prefixes":    "announce",
	"prefix":      "announce",
	"advertise":   "announce",
	"listen":      "port",
	"listenport":  "port",
	"statedir":    "state",
	"dev":         "device",
	"iface":       "interface",
	"ifname":      "interface",
	"endpoint":    "endpoints",
	"peers":       "seeds",
	"loglevel":    "log",
	"logging":     "log",
	"metric":      "priority",
	"attachments": "openvpn",
	"proto":       "transport",
	"protocol":    "transport",
	"secret":      "key",
	"ifconfig":    "tunnel",
	"compress":    "compression",
	"complzo":     "compression",
	"keepalive":   "ping",
	"renegsec":    "renegotiate",
	"digest":      "auth",
	"hash":        "auth",
}
