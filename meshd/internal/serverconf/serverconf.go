// Package serverconf lets meshd replace an OpenVPN server without any change at the server's clients. It reads the files
// of the server as OpenVPN 2.4 to 2.7 does, and writes the files that the server writes. It refuses each option whose
// effect meshd cannot reproduce. With [Source.Tunnel], it does the same for one end of a point-to-point tunnel.
//
// [Read] reads the options, [Server.Client] reads a file of the client-config-dir, and [Find] finds the command line.
// [ParseText] and [ParseArguments] are the only readers of the syntax, and table.go is the only list of all options.
// The comments name the functions of OpenVPN that a rule comes from.
//
// Terms:
//
//   - A refusal is a message that says why meshd cannot replace the server. A warning describes a tolerable difference.
//     Both have a problem and a fix, which tells the operator what to do.
//   - The client-config-dir has a file of options for each client, named after the common name in the client's certificate.
//   - A pushed option is an option that the server sends to a client when the client connects.
//   - The pool is the range from which the server assigns dynamic addresses to clients.
//   - The topology says how the tunnel is addressed. With "subnet", the server and all clients share one subnet.
//     With "net30", each client gets its own /30. With "p2p", each client gets one address, with the server as its peer.
//
// The read methods of the type reader look options up: r.last(name) returns the option in effect, or else the zero Option,
// and o.arg(i) returns an argument, or else "". r.allowOnly(name, values...) refuses any other first argument.
// r.refuse records a refusal and returns, so that one run finds many problems.
package serverconf

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// Version is a release line of OpenVPN 2, by its minor number. The lines differ in defaults and in the pushed text.
type Version int

// The release lines.
const (
	V24 Version = iota + 4
	V25
	V26
	V27
)

// ErrRefused is the error of an import whose Report has refusals.
var ErrRefused = errors.New("meshd cannot replace this OpenVPN process")

// DefaultVersion applies where the version is unknown.
const DefaultVersion = V26

// String returns a number such as 2.6.
func (v Version) String() string { return fmt.Sprintf("2.%d", int(v)) }

// Source says where the options of a server are.
type Source struct {
	// File is the absolute path of server.conf. Relative paths begin in its directory, unless an option is "cd".
	File string
	// Before and After are the options of the command line around --config, each in the syntax of a line of the file.
	Before, After []string
	Version       Version
	// Tunnel says that the options are those of one end of a point-to-point tunnel.
	Tunnel bool
}

// Server is the configuration that results from the options. It has no secrets and no line numbers, so two equal values
// describe servers that behave alike.
type Server struct {
	Tunnel    *Tunnel // nil for a server with many clients
	Version   Version
	Transport openvpn.Transport
	Listen    netip.AddrPort // an invalid address means every address
	IPv4Only  bool

	Device    string // DynamicDevice, or a name
	MTU       int
	Interface core.HostTunnel
	MSSFix    openvpn.MSSFix
	Framing   openvpn.Framing // the packet header that comp-lzo or compress adds
	Fragment  int             // the size of the option fragment in bytes; 0 means no fragmentation

	Pool           openvpn.Pool
	Leases         LeaseFile
	Status         StatusFile
	ClientToClient bool
	DuplicateCN    bool
	MaxClients     int

	Ciphers          []openvpn.Cipher // the ciphers that the server negotiates
	Fallback         openvpn.Cipher   // the cipher for clients that do not negotiate; empty refuses such clients
	NoCipherPush     bool             // the server does not push the cipher, like OpenVPN 2.4 with ncp-disable
	Digest           openvpn.Digest
	MinTLS, MaxTLS   uint16
	TLSLimits        openvpn.TLSLimits
	Wrap             openvpn.Wrap      // the protection of the control channel: tls-auth, tls-crypt or none
	WrapDirection    openvpn.Direction // the key direction of tls-auth
	RemoteCertTLS    bool
	CRL              string // a path, or empty
	InlineCRL        string
	Renegotiate      time.Duration // 0 means never
	HandshakeTimeout time.Duration
	Ping             time.Duration // 0 means never
	PingRestart      time.Duration // 0 means never

	dir       string               // the working directory
	defaults  openvpn.ClientConfig // the settings of every client, before its file in the client-config-dir applies
	noPool    bool                 // the server assigns no dynamic addresses, so each client needs ifconfig-push
	clientDir clientDir
	peers     peerChecks // the demands on the certificates of clients
}

// DynamicDevice lets the kernel choose the first free name, as "dev tun" does.
const DynamicDevice = "tun%d"

// Report is the result of reading. Server is nil if there are refusals.
type Report struct {
	Server *Server
	// Keys are the options that name a file with certificates or a key, by option name. The only argument is an absolute path.
	Keys map[string]Option
	// Included are the files that the option "config" has included.
	Included []string
	// IsServer says that an option selects the server mode.
	IsServer bool
	// Refusals are the options that keep meshd from behaving like OpenVPN.
	Refusals inputerr.List
	// Warnings describe differences from OpenVPN that affect only the administrator, or clients with unusual settings.
	Warnings inputerr.List
	// Ignored are the options without effect.
	Ignored []Option
}

// Files returns the files and directories that the options name, except the status file.
func (r Report) Files() []string {
	paths := slices.Clone(r.Included)
	for _, o := range r.Keys {
		paths = append(paths, o.arg(0))
	}
	if s := r.Server; s != nil {
		paths = append(paths, s.CRL, s.Leases.Path, s.clientDir.path)
	}
	return slices.DeleteFunc(paths, func(path string) bool { return !filepath.IsAbs(path) }) // the others are missing or inline
}

// Read reads the options of a server. It opens no key file and no file of a client.
func Read(source Source) Report {
	text, err := ReadFile(source.File)
	if err != nil {
		return Report{Refusals: inputerr.List{{Problem: err.Error()}}, IsServer: true}
	}
	return Parse(source, text)
}

// Parse is Read with the text of source.File.
func Parse(source Source, text []byte) Report {
	r := newReader(source)
	r.addLines(source.Before)
	r.addText(source.File, string(text))
	r.addLines(source.After)
	report := r.finish()
	if report.Server == nil || report.Server.clientDir.path == "" {
		return report
	}
	// Server.Client admits no client while the client-config-dir is missing, so refuse such a server at once.
	if _, err := os.Stat(report.Server.clientDir.path); err != nil {
		report.Refusals = append(report.Refusals, r.last("client-config-dir").Message(err.Error(), "create the directory"))
		report.Server = nil
	}
	return report
}

// Interpret is like Read, for the options that the settings in source.File stand for, such as those of a router.
// The only files that it opens are the files that an option "config" includes.
func Interpret(source Source, options []Option) Report {
	r := newReader(source)
	for _, o := range options {
		o.File = source.File
		r.add(o)
	}
	return r.finish()
}

// maxFile limits the size of a file. The largest file is a CRL, in which a revoked certificate takes about 50 bytes.
const maxFile = 8 << 20

var errNotRegular = fmt.Errorf("not a regular file of at most %d bytes", maxFile)

// ReadFile reads a file that a server's options name. The file must be a regular file of at most maxFile bytes.
func ReadFile(path string) ([]byte, error) {
	if info, err := os.Stat(path); err == nil && (!info.Mode().IsRegular() || info.Size() > maxFile) {
		return nil, &fs.PathError{Op: "read", Path: path, Err: errNotRegular}
	}
	return os.ReadFile(path)
}

// overwrite writes a file in place as OpenVPN does, so that the file keeps its owner and mode (status.c).
func overwrite(path string, text []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|noBlock, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	// Cut off the rest of a longer old content. Only a regular file can be truncated.
	if info, statErr := f.Stat(); err == nil && statErr == nil && info.Mode().IsRegular() {
		err = f.Truncate(int64(len(text)))
	}
	return errors.Join(err, f.Close())
}

// WrittenFiles returns the files that the server writes.
func (s *Server) WrittenFiles() (paths []string) {
	if s.Status.Path != "" {
		paths = append(paths, s.Status.Path)
	}
	if s.Leases.written {
		paths = append(paths, s.Leases.Path)
	}
	return paths
}

// Local returns the server's own addresses in the tunnel.
func (s *Server) Local() (addrs []netip.Addr) {
	for _, p := range s.Interface.Addresses {
		addrs = append(addrs, p.Addr())
	}
	return addrs
}

// Prefixes returns the prefixes that the host routes to the server's interface. They may overlap.
func (s *Server) Prefixes() (prefixes []netip.Prefix) {
	for _, p := range s.Interface.Addresses {
		prefixes = append(prefixes, p.Masked())
	}
	for _, r := range s.Interface.Routes {
		prefixes = append(prefixes, r.Prefix)
	}
	return prefixes
}
