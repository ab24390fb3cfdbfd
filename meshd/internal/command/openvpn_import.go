package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/system/meshunit"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/imported"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/meshd/internal/vyos"
)

// serverImport is the state of meshd openvpn --import, which lets meshd take the place of an OpenVPN server,
// or of one end of a tunnel.
// The import does not translate a server.conf. It checks that meshd supports the options, and writes an entry for
// meshd.yaml that names the file. meshd then reads that file in place. Only a VyOS configuration and standard input have
// no such file, so the import creates one.
//
// The command calls read for each file, and then keepAnnounced, write and conclude.
type serverImport struct {
	cmd    *cobra.Command
	notes  io.Writer          // gets warnings and notes
	router vyos.ImportOptions // the values of --interface and --vyos-version

	existing []conf.OpenVPN  // the entries in the file of --add-to
	entries  []serverEntry   // the servers that were imported so far
	result   imported.Result // the configuration and the files to write
}

// serverEntry is an entry of meshd.yaml that names a server.conf.
type serverEntry struct {
	conf.OpenVPN
	device string // the value of the key "device"; set if the server's options let the kernel name the interface
}

// read imports one file, which is a VyOS configuration or an OpenVPN file.
func (im *serverImport) read(file string) error {
	text, err := readInput(im.cmd, file, imported.MaxSize)
	switch {
	case err == nil && vyos.IsRouter(string(text)):
		return im.readRouter(file, string(text))
	case err == nil && file == stdio:
		return im.readCopy(text)
	case file == stdio, errors.Is(err, os.ErrNotExist), errors.Is(err, os.ErrPermission):
		return fmt.Errorf("read the server's configuration: %w", err)
	}
	// Other errors of readInput do not count here, because OpenVPN accepts comments in any encoding.
	return im.readInPlace(file)
}

// readRouter imports the ends of a router's tunnels. Their files are written later, beside the configuration.
func (im *serverImport) readRouter(file, text string) error {
	ends, messages, err := vyos.ImportEnds(text, im.router)
	printImportMessages(im.notes, "warning", file, messages.Warnings)
	if err != nil {
		return cli.Hint(fmt.Errorf("%s: %w", file, err), "see the warnings; --interface vtunN imports one tunnel")
	}
	printIgnored(im.notes, file, messages)
	for _, end := range ends {
		source := serverconf.Source{File: file, Version: end.Version, Tunnel: true}
		if err := im.add(end.Interface, serverconf.Instance{Source: source}, serverconf.Interpret(source, end.Options)); err != nil {
			return err
		}
		im.storeFile(end.Interface+".conf", end.File())
	}
	return nil
}

// storeFile gives the last entry a new file beside the configuration.
func (im *serverImport) storeFile(name string, text []byte) {
	im.entries[len(im.entries)-1].Original().Source.File = name
	im.result.Files = append(im.result.Files, imported.File{Name: name, Data: text})
}

// readCopy imports standard input, whose text becomes a file beside the configuration.
func (im *serverImport) readCopy(text []byte) error {
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	// The copy is stored in another directory. The option cd keeps its relative paths pointing into the current directory.
	cd := serverconf.Option{Name: "cd", Args: []string{dir}}
	source := serverconf.Source{File: inputName(stdio), Before: []string{cd.String()}, Version: serverconf.DefaultVersion}
	source.Tunnel = !serverconf.Parse(source, text).IsServer
	if err := im.add("server", serverconf.Instance{Source: source}, serverconf.Parse(source, text)); err != nil {
		return err
	}
	im.storeFile("server.conf", text)
	return nil
}

var notInName = regexp.MustCompile(`[^\w.-]`)

// readInPlace imports a server.conf that stays where it is. It adds an entry for each instance, which is a running server
// or a systemd unit that uses the file. The entry has the options of that instance's command line.
func (im *serverImport) readInPlace(file string) error {
	path, err := filepath.Abs(file)
	if err != nil {
		return err
	}
	instances, err := serverconf.Find("/", path)
	if err != nil {
		return cli.Hint(fmt.Errorf("%s: %w", file, err), "import as root where the server runs, or "+serverconf.RunBeside)
	}
	stem := notInName.ReplaceAllString(strings.TrimSuffix(filepath.Base(path), filepath.Ext(path)), "_")
	for _, instance := range instances {
		versionKnown := instance.Source.Version != 0
		instance.Source.Version = cmp.Or(instance.Source.Version, serverconf.DefaultVersion)
		instance.Source.Tunnel = !serverconf.Read(instance.Source).IsServer
		if err := im.add(im.freeName(stem, path), instance, serverconf.Read(instance.Source)); err != nil {
			return err
		}
		if instance.Origin == "" {
			fmt.Fprintf(im.notes, "warning: %s: no running server and no systemd unit uses this file, so the import knows no command line "+
				"(add options such as --crl-verify to \"optionsAfter\")\n", file)
		} else {
			fmt.Fprintf(im.notes, "note: %s: the entry has the command line of %s\n", file, instance.Origin)
		}
		if !versionKnown {
			fmt.Fprintf(im.notes, "warning: %s: OpenVPN is not installed, so the defaults of %v apply (correct \"version\")\n",
				file, instance.Source.Version)
		}
	}
	return nil
}

// readExisting reads the entries of the configuration that gets the servers.
func (im *serverImport) readExisting(config string) {
	text, _ := os.ReadFile(config) // addImported reports the errors
	if c, err := conf.Read(config, text); err == nil {
		im.existing = c.OpenVPN
	}
}

// freeName returns a valid name, made from stem, that no other server has. A file that was imported before gets its
// previous name again, so that the second import is refused as a duplicate.
func (im *serverImport) freeName(stem, file string) string {
	isTaken := func(name string) bool {
		ofOtherFile := func(o conf.OpenVPN) bool {
			return o.Name == name && o.Original() != nil && o.Original().Source.File != file
		}
		isImported := func(e serverEntry) bool { return e.Name == name }
		return slices.ContainsFunc(im.existing, ofOtherFile) || slices.ContainsFunc(im.entries, isImported)
	}
	const maxName = 15
	stem = cmp.Or(strings.Trim(stem, "."), "server")
	name := stem[:min(len(stem), maxName)]
	for n := 2; isTaken(name); n++ {
		suffix := "-" + strconv.Itoa(n)
		name = stem[:min(len(stem), maxName-len(suffix))] + suffix
	}
	return name
}

// add appends an entry for one server, after it has checked everything that the server reads at its start or later.
// report is the parsed server.conf. add prints the warnings and the refusals, which are the reasons why meshd cannot run
// the server. It returns an error if there is a refusal.
func (im *serverImport) add(name string, instance serverconf.Instance, report serverconf.Report) error {
	file := instance.Source.File
	original := conf.Original{Source: instance.Source}
	e := serverEntry{OpenVPN: conf.OpenVPN{Name: name, End: &original}}
	if !instance.Source.Tunnel {
		e.OpenVPN = conf.OpenVPN{Name: name, Mode: conf.ModeServer, Server: &conf.Server{Original: original}}
	}
	refusals := e.TakeServerFile(report)
	warnings := report.Warnings
	if len(refusals) == 0 {
		// If the options let the kernel name the interface, the entry keeps the name that the instance has.
		if e.Device == serverconf.DynamicDevice {
			e.device = instance.Device
		}
		var skipped inputerr.List
		refusals, skipped = e.CheckServerFiles()
		refusals = append(refusals, e.Original().File.CheckHost(cmp.Or(e.device, e.Device))...)
		warnings = slices.Concat(warnings, skipped, keyWarnings(&e.OpenVPN, report.Keys))
	}
	switch {
	case len(refusals) > 0:
	case e.End != nil:
		own := interfaceAddresses()
		refusals = slices.Concat(refuseFarEnd(e.End.File, own), refuseBothEnds(e.End.File, im.ends()))
		if len(refusals) == 0 {
			warnings = append(warnings, warnOfUnseenEnd(e.End.File, own)...)
		}
	default:
		// OpenVPN admits some kinds of clients that meshd does not. No file shows whether such a client exists, so this only warns.
		for _, client := range e.Server.File.UnstatedLimits() {
			warnings = append(warnings, inputerr.Error{Problem: "meshd cannot admit " + client, Fix: "check the files of the clients"})
		}
	}
	printImportMessages(im.notes, "warning", file, warnings)
	printImportMessages(im.notes, "error", file, refusals)
	if len(refusals) > 0 {
		return cli.Hint(fmt.Errorf("%s: %w", file, serverconf.ErrRefused), "see the errors above, or "+serverconf.RunBeside)
	}
	// Name the options of this file that need no counterpart in meshd.
	var ignored imported.Result
	for _, o := range report.Ignored {
		if o.File == file && o.Line > 0 {
			ignored.Pass(o.Line, cmp.Or(o.Source, o.Name))
		}
	}
	printIgnored(im.notes, file, &ignored)
	im.entries = append(im.entries, e)
	return nil
}

// ends returns the ends of tunnels that the configuration has so far.
func (im *serverImport) ends() (ends []*serverconf.Server) {
	all := slices.Clone(im.existing)
	for _, e := range im.entries {
		all = append(all, e.OpenVPN)
	}
	for _, o := range all {
		if o.End != nil && o.End.File != nil {
			ends = append(ends, o.End.File)
		}
	}
	return ends
}

// keyWarnings names the expired certificates, and the secret files that other users can read.
func keyWarnings(o *conf.OpenVPN, keys map[string]serverconf.Option) (warnings inputerr.List) {
	for _, line := range certificateWarnings(o) {
		warnings = append(warnings, inputerr.Error{Problem: line, Fix: "renew it"})
	}
	for _, name := range []string{"key", "secret", "tls-auth", "tls-crypt", "tls-crypt-v2"} {
		key, found := keys[name]
		if !found {
			continue
		}
		path := key.Args[0]
		if key.Inline != "" { // the key is embedded in a configuration file, so that file is the secret
			path = key.File
		}
		const groupAndOthers = 0o077
		if info, err := os.Stat(path); err == nil && info.Mode().Perm()&groupAndOthers != 0 {
			warnings = append(warnings, key.Message("other users can read "+path, "chmod 600"))
		}
	}
	return warnings
}

// keepAnnounced sets the prefixes of each entry, so that the import does not withdraw a route. These prefixes are the
// intersection of what the host routes to the server and what the running gateway announces.
func (im *serverImport) keepAnnounced(client *ctl.Client) {
	ctx, cancel := context.WithTimeout(im.cmd.Context(), 5*time.Second)
	defer cancel()
	s, err := client.Status(ctx)
	if err != nil { // no gateway runs
		return
	}
	for i := range im.entries {
		e := &im.entries[i]
		var kept []netip.Prefix
		for _, routed := range e.Routed() {
			for _, r := range s.Self.Routes {
				if !r.Prefix.Overlaps(routed) {
					continue
				}
				// Of two overlapping prefixes, the longer prefix is the intersection.
				narrower := routed
				if r.Prefix.Bits() > routed.Bits() {
					narrower = r.Prefix
				}
				kept = append(kept, narrower)
			}
		}
		e.Prefixes = conf.Outermost(kept) // drops the prefixes that another prefix covers
	}
}

// yaml returns the entry as an item of the list "openvpn" in meshd.yaml.
func (e serverEntry) yaml() string {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	list := func(key string, items []string) {
		if len(items) > 0 {
			line("      %s:", key)
		}
		for _, item := range items {
			line("        - %q", item)
		}
	}
	line("  - name: %q", e.Name)
	mode := "server"
	if e.End != nil {
		mode = "tunnel"
	}
	line("    mode: %s", mode)
	if e.device != "" {
		line("    device: %q", e.device)
	}
	if len(e.Prefixes) > 0 {
		line(`    prefixes: ["%s"]`, strings.ReplaceAll(joinPrefixes(e.Prefixes), ", ", `", "`))
	}
	source := e.Original().Source
	line("    %s:", mode)
	line("      config: %q", source.File)
	line("      version: %v", source.Version)
	list("optionsBefore", source.Before)
	list("optionsAfter", source.After)
	return b.String()
}

// write validates the entries together. It then adds them to the file addTo, or writes them to the new file output, or
// prints them if both names are empty.
func (im *serverImport) write(output, addTo string) error {
	im.result.Config = []byte("openvpn:\n")
	for _, e := range im.entries {
		im.result.Config = append(im.result.Config, e.yaml()...)
	}
	validate := conf.Read // also finds two servers with one port or interface
	if len(im.result.Files) > 0 {
		validate = conf.Parse // reads no files, which are not written yet
	}
	if _, err := validate("generated configuration", im.result.Config); err != nil {
		return fmt.Errorf("the servers cannot run together; nothing was written:\n%s", withoutLines(err))
	}
	switch {
	case addTo != "":
		return addImported(im.notes, addTo, &im.result)
	case output == "" && len(im.result.Files) > 0:
		return cli.Hint(fmt.Errorf("the configuration needs the new files %s", textfmt.List(im.result.Files, len(im.result.Files))),
			"--add-to FILE or -o FILE writes them beside FILE")
	}
	err := emitImported(im.cmd, output, &im.result)
	if _, statErr := os.Stat(output); errors.Is(err, errFileExists) && statErr == nil {
		return cli.Hint(fmt.Errorf("%s %w; nothing was written", output, errFileExists),
			"to add the servers to that file, replace -o by --add-to")
	}
	return err
}

// conclude prints the closing notes. Under systemd, it also lets the unit write the status and pool files of the servers.
// config is the configuration file that was written.
func (im *serverImport) conclude(config string) error {
	path, _ := filepath.Abs(config) // after an error, the file does not count as the unit's configuration
	for _, e := range im.entries {
		if len(e.Prefixes) > 0 {
			fmt.Fprintf(im.notes, "note: %s: the running gateway announces %s, and the key \"prefixes\" keeps that\n",
				e.Name, joinPrefixes(e.Prefixes))
		}
		if e.End != nil {
			device := cmp.Or(e.device, e.Device)
			if device == serverconf.DynamicDevice {
				device = "the first free tunN"
			}
			fmt.Fprintf(im.notes, "note: %s: meshd becomes the end of the tunnel that has %v on %s; the host keeps routing and filtering\n",
				e.Name, e.End.File.Local()[0], device)
			continue
		}
		var dirs []string
		for _, file := range e.Server.File.WrittenFiles() {
			dirs = append(dirs, filepath.Dir(file))
		}
		if len(dirs) > 0 && usesSystemd(os.DirFS("/")) {
			if err := im.allowWrites(e.Name, slices.Compact(dirs), path == conf.DefaultFile); err != nil {
				return err
			}
		}
	}
	if slices.ContainsFunc(im.entries, func(e serverEntry) bool { return e.End == nil }) {
		fmt.Fprintln(im.notes, `note: the clients keep their routes; "meshRoutes: true" below "server:" joins them to the mesh`)
	}
	return nil
}

// allowWrites provides the systemd drop-in that makes dirs writable, because the unit makes the file system read-only.
// isOfUnit says that the unit reads the imported configuration. allowWrites then writes the drop-in, and otherwise only prints it.
func (im *serverImport) allowWrites(server string, dirs []string, isOfUnit bool) error {
	text := meshunit.WritableDropIn(dirs)
	name, exists := dropInFor(filepath.Join("/etc/systemd/system", meshunit.Name+".d"), server, text)
	if exists {
		return nil
	}
	if !isOfUnit {
		fmt.Fprintf(im.notes, "note: to write the status and the pool file, %s needs %s with:\n%s", meshunit.Name, name, text)
		return nil
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), outfile.Create(name, []byte(text), 0o644)); err != nil {
		return cli.Hint(fmt.Errorf("the configuration is written, but not the drop-in: %w", err), "put these lines into "+name+":\n"+text)
	}
	fmt.Fprintf(im.notes, "wrote %s\n", name)
	return nil
}

// dropInFor returns the file name for a drop-in of a server. exists says that the file has this text already; otherwise
// the name is free. A drop-in with another text can stay, because systemd adds up the paths of all drop-ins.
func dropInFor(dir, server, text string) (name string, exists bool) {
	name = filepath.Join(dir, "openvpn-"+server+".conf")
	for n := 2; ; n++ {
		existing, err := os.ReadFile(name)
		if err != nil || string(existing) == text {
			return name, err == nil
		}
		name = filepath.Join(dir, fmt.Sprintf("openvpn-%s.%d.conf", server, n))
	}
}
