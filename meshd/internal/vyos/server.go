package vyos

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"unicode"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/meshd/internal/imported"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/meshd/internal/tunnelconf"
)

// ImportedServers is the result of ImportServers. meshd can replace an OpenVPN server, and for that it reads the server's
// configuration files. A router generates those files from its settings, so the import generates them too.
// Files has a server.conf for each server, and a file for each client with its own settings. Config is empty.
type ImportedServers struct {
	Imported
	Servers []ImportedServer
	// Refusals are the reasons for the error serverconf.ErrRefused.
	Refusals inputerr.List
}

// ImportedServer names the server.conf of an interface.
type ImportedServer struct {
	Name, File string
	Version    serverconf.Version
}

// IsRouter reports whether a text is the configuration of a router, and not an OpenVPN file.
func IsRouter(text string) bool {
	r := newReader(text)
	r.read()
	return r.commands > 0
}

// ImportServers converts the interfaces of a VyOS configuration that are in mode server into the files of OpenVPN. It uses
// only o.Version and o.Interface. The error is serverconf.ErrNoServer or serverconf.ErrRefused, and the result then
// has only warnings and refusals.
func ImportServers(text string, o ImportOptions) (*ImportedServers, error) {
	out := new(ImportedServers)
	im := &importer{out: &out.Imported, options: o, reader: newReader(text)}
	im.read()
	im.detectVersion()
	out.Warnings = nil // the warnings of detectVersion matter only to point-to-point tunnels
	servers := im.vyosServers()
	for _, s := range servers {
		out.Refusals = append(out.Refusals, s.refusals...)
		out.Servers = append(out.Servers, ImportedServer{Name: s.name, File: s.name + ".conf", Version: s.version()})
	}
	slices.SortStableFunc(out.Warnings, func(a, b inputerr.Error) int { return a.Line - b.Line })
	switch {
	case len(servers) == 0:
		return out, serverconf.ErrNoServer
	case len(out.Refusals) > 0:
		out.Files = nil
		out.Servers = nil
		return out, serverconf.ErrRefused
	}
	return out, nil
}

// server collects the OpenVPN options of one server of a router. server_nodes.go supplies the options, and finish checks
// them and writes the files.
type server struct {
	im       *importer
	name     string // the name of the interface
	refusals inputerr.List
	options  []serverconf.Option            // the lines of server.conf
	clients  map[string][]tunnelconf.Option // the lines of each file of the client-config-dir, by common name
}

// version returns the version of OpenVPN in the router's release of VyOS. VyOS 1.2 to 1.4 map to OpenVPN 2.4 to 2.6.
// For VyOS 1.5, version assumes 2.6.
func (s *server) version() serverconf.Version {
	return min(serverconf.V24+serverconf.Version(s.im.out.Version-V12), serverconf.V26)
}

// message returns a message about the setting from which an option comes.
func message(o tunnelconf.Option, problem, fix string) inputerr.Error {
	return inputerr.At(o.Line, imported.Quote(o.Source)+": "+problem, fix)
}

func serverOption(o tunnelconf.Option) serverconf.Option {
	option := serverconf.Option{Name: o.Name, Args: o.Args}
	if o.Inline != "" {
		option = serverconf.InlineOption(o.Name, o.Inline)
	}
	option.Line = o.Line
	return option
}

func (s *server) warn(o tunnelconf.Option, problem, fix string) {
	s.im.out.Warnings = append(s.im.out.Warnings, message(o, problem, fix))
}

func (s *server) refuse(o tunnelconf.Option, problem, fix string) {
	s.refusals = append(s.refusals, message(o, problem, fix))
}

// check refuses o if err is not nil. It reports whether err is nil.
func (s *server) check(o tunnelconf.Option, err error) bool {
	if err != nil {
		s.refuse(o, err.Error(), "")
	}
	return err == nil
}

func (s *server) pass(o tunnelconf.Option) { s.im.out.Pass(o.Line, o.Source) }

// localSuffix lists the options that name a file which the operator must copy from the router. The name of the copy is the
// name of the interface plus the suffix, such as vtun1-ca.crt.
var localSuffix = map[string]string{
	"ca": "-ca.crt", "cert": ".crt", "extra-certs": "-chain.crt", "key": ".key", "crl-verify": "-crl.pem",
	"tls-auth": "-auth.key", "tls-crypt": "-crypt.key", "tls-crypt-v2": "-crypt-v2.key", "ifconfig-pool-persist": "-ipp.txt",
}

// addOption adds an option to server.conf. It replaces the path of a file on the router by a local name, and records the
// file as missing. It drops the options that concern only the router's process, and refuses those that name further
// configuration on the router.
func (s *server) addOption(o tunnelconf.Option) {
	if o.Name == "setenv" && len(o.Args) > 1 && o.Args[0] == "opt" { // "setenv opt NAME" means NAME if OpenVPN knows that option
		o.Name = o.Args[1]
		o.Args = o.Args[2:]
	}
	if !s.checkPrintable(o) {
		return
	}
	isCRLDir := o.Name == "crl-verify" && len(o.Args) > 1
	switch suffix := localSuffix[o.Name]; {
	case o.Name == "config" || o.Name == "client-config-dir" || isCRLDir:
		s.refuse(o, "the files are on the router and may restrict clients",
			"copy them together with the generated server.conf, and import that file")
		return
	case slices.Contains([]string{"cd", "chroot", "user", "group", "dh", "status", "status-version"}, o.Name):
		s.pass(o)
		return
	case suffix != "" && o.Inline == "" && len(o.Args) > 0:
		s.im.out.Missing = append(s.im.out.Missing, imported.Missing{Name: s.name + suffix, From: o.Args[0] + " of the router"})
		o.Args = append([]string{s.name + suffix}, o.Args[1:]...)
	}
	s.options = append(s.options, serverOption(o))
}

// checkPrintable refuses an option with a control character, which could break its line in the file.
// It reports whether the option is acceptable.
func (s *server) checkPrintable(o tunnelconf.Option) bool {
	printable := !strings.ContainsFunc(o.Name+strings.Join(o.Args, ""), unicode.IsControl)
	if !printable {
		s.refuse(o, "a value has a control character", pasteAgain)
	}
	return printable
}

// finish has package serverconf interpret the options, and adds server.conf and the clients' files to the result.
// It returns nil if serverconf refuses the options of the server.
func (s *server) finish() *serverconf.Server {
	dir := s.name + "-ccd" // the client-config-dir, with one file for each client
	exclusive := slices.ContainsFunc(s.options, func(o serverconf.Option) bool { return o.Name == "ccd-exclusive" })
	if exclusive && len(s.clients) == 0 {
		s.clients["DEFAULT"] = nil // ccd-exclusive needs the directory, and this empty file creates it without admitting a client
	}
	if len(s.clients) > 0 {
		s.options = append(s.options, serverconf.Option{Name: "client-config-dir", Args: []string{dir}})
	}
	report := serverconf.Interpret(s.options, s.version())
	out := s.im.out
	s.refusals = append(s.refusals, report.Refusals...)
	out.Warnings = append(out.Warnings, report.Warnings...)
	for _, o := range report.Ignored {
		out.Pass(o.Line, o.Name)
	}
	if report.Server == nil {
		return nil
	}
	out.Files = append(out.Files, imported.File{Name: s.name + ".conf", Data: fileOf(s.options)})
	for _, name := range slices.Sorted(maps.Keys(s.clients)) {
		var options []serverconf.Option
		for _, o := range s.clients[name] {
			if s.checkPrintable(o) {
				options = append(options, withRemote(serverOption(o), report.Server))
			}
		}
		// serverconf only warns of a line that OpenVPN would skip. Here such a line is a lost setting, so it is a refusal too.
		refusals, skipped := report.Server.CheckClient(options)
		s.refusals = slices.Concat(s.refusals, refusals, skipped)
		if name == "" || name == "." || name == ".." {
			s.refuse(tunnelconf.Option{Source: "server client " + name}, "no file can have that name", "")
		}
		out.Files = append(out.Files, imported.File{Name: path.Join(dir, serverconf.FileName(name)), Data: fileOf(options)})
	}
	return report.Server
}

// withRemote completes "ifconfig-push ADDRESS" by the netmask or remote address that the server's topology needs.
// For an IPv6 address, it returns ifconfig-ipv6-push. Other options stay unchanged.
func withRemote(o serverconf.Option, server *serverconf.Server) serverconf.Option {
	if o.Name != "ifconfig-push" || len(o.Args) != 1 {
		return o
	}
	o.Name, o.Args = server.AddressOption(o.Args[0])
	return o
}

func fileOf(options []serverconf.Option) (text []byte) {
	for _, o := range options {
		text = fmt.Appendln(text, o)
	}
	return text
}
