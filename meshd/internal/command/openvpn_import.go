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

// serverImport is the state of meshd openvpn --import.
type serverImport struct {
	cmd   *cobra.Command
	notes io.Writer
	iface string

	existing []conf.OpenVPN // in the file of --add-to
	entries  []serverEntry
	result   imported.Result
}

// serverEntry is an entry of meshd.yaml that names a server.conf.
type serverEntry struct {
	conf.OpenVPN        // only with the name and Server.Source if the files are not written yet
	device       string // the key, if the options leave the name to the kernel
}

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
	return im.readInPlace(file) // OpenVPN takes comments in any encoding
}

func explainImport(file string, err error) error {
	if errors.Is(err, serverconf.ErrNoServer) {
		return cli.Hint(fmt.Errorf("%s: %w", file, err),
			"for a point-to-point tunnel, give the router's configuration to meshd vyos --import")
	}
	return cli.Hint(fmt.Errorf("%s: %w", file, err), "see the errors above, or "+serverconf.RunBeside)
}

func (im *serverImport) readRouter(file, text string) error {
	router, err := vyos.ImportServers(text, vyos.ImportOptions{Interface: im.iface})
	printImportMessages(im.notes, "warning", file, router.Warnings)
	printImportMessages(im.notes, "error", file, router.Refusals)
	if err != nil {
		return explainImport(file, err)
	}
	printPassed(im.notes, file, &router.Result)
	fmt.Fprintf(im.notes, "warning: %s: this host must forward and translate the packets of the clients as the router did\n", file)
	im.result.Files = append(im.result.Files, router.Files...)
	im.result.Missing = append(im.result.Missing, router.Missing...)
	for _, s := range router.Servers {
		source := serverconf.Source{File: s.File, Version: s.Version}
		im.entries = append(im.entries, serverEntry{OpenVPN: conf.OpenVPN{Name: s.Name, Server: &conf.Server{Source: source}}})
	}
	return nil
}

// readCopy imports standard input, whose text becomes a file beside the configuration.
func (im *serverImport) readCopy(text []byte) error {
	const copyName = "server.conf"
	dir, err := os.Getwd()
	if err != nil {
		return err
	}
	cd := serverconf.Option{Name: "cd", Args: []string{dir}}
	source := serverconf.Source{File: inputName(stdio), Before: []string{cd.String()}, Version: serverconf.DefaultVersion}
	if err := im.add("server", serverconf.Instance{Source: source}, serverconf.Parse(source, text)); err != nil {
		return err
	}
	im.entries[len(im.entries)-1].Server.Source.File = copyName
	im.result.Files = append(im.result.Files, imported.File{Name: copyName, Data: text})
	return nil
}

var notInName = regexp.MustCompile(`[^\w.-]`)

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
		known := instance.Source.Version != 0
		instance.Source.Version = cmp.Or(instance.Source.Version, serverconf.DefaultVersion)
		if err := im.add(im.freeName(stem, path), instance, serverconf.Read(instance.Source)); err != nil {
			return err
		}
		if instance.Origin == "" {
			fmt.Fprintf(im.notes, "warning: %s: no running server and no systemd unit uses this file, so the import knows no command line "+
				"(add options such as --crl-verify to \"optionsAfter\")\n", file)
		} else {
			fmt.Fprintf(im.notes, "note: %s: the entry has the command line of %s\n", file, instance.Origin)
		}
		if !known {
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

// freeName returns a valid name that no other server has. A second import of a file gets the same name, and is refused.
func (im *serverImport) freeName(stem, file string) string {
	isTaken := func(name string) bool {
		ofOtherFile := func(o conf.OpenVPN) bool { return o.Name == name && o.InPlace() && o.Server.Source.File != file }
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

// add checks everything that the server reads at its start or later.
func (im *serverImport) add(name string, instance serverconf.Instance, report serverconf.Report) error {
	file := instance.Source.File
	if !report.IsServer {
		return explainImport(file, serverconf.ErrNoServer)
	}
	e := serverEntry{OpenVPN: conf.OpenVPN{Name: name, Mode: conf.ModeServer, Server: &conf.Server{Source: instance.Source}}}
	refusals := e.TakeServerFile(report)
	warnings := report.Warnings
	if len(refusals) == 0 {
		if e.Device == serverconf.DynamicDevice {
			e.device = instance.Device
		}
		var skipped inputerr.List
		refusals, skipped = e.CheckServerFiles()
		refusals = append(refusals, e.Server.File.CheckHost(cmp.Or(e.device, e.Device))...)
		warnings = slices.Concat(warnings, skipped, keyWarnings(&e.OpenVPN, report.Keys))
		for _, client := range e.Server.File.UnstatedLimits() {
			warnings = append(warnings, inputerr.Error{Problem: "meshd cannot admit " + client, Fix: "check the files of the clients"})
		}
	}
	printImportMessages(im.notes, "warning", file, warnings)
	printImportMessages(im.notes, "error", file, refusals)
	if len(refusals) > 0 {
		return explainImport(file, serverconf.ErrRefused)
	}
	var ignored imported.Result
	for _, o := range report.Ignored {
		if o.File == file {
			ignored.Pass(o.Line, o.Name)
		}
	}
	printPassed(im.notes, file, &ignored)
	im.entries = append(im.entries, e)
	return nil
}

// keyWarnings names the expired certificates, and the secret files that other users can read.
func keyWarnings(o *conf.OpenVPN, keys map[string]serverconf.Option) (warnings inputerr.List) {
	for _, line := range certificateWarnings(o) {
		warnings = append(warnings, inputerr.Error{Problem: line, Fix: "renew it"})
	}
	for _, name := range []string{"key", "tls-auth", "tls-crypt", "tls-crypt-v2"} {
		key, found := keys[name]
		if !found {
			continue
		}
		path := key.Args[0]
		if key.Inline != "" {
			path = key.File
		}
		if info, err := os.Stat(path); err == nil && info.Mode().Perm()&0o077 != 0 {
			warnings = append(warnings, key.Message("other users can read "+path, "chmod 600"))
		}
	}
	return warnings
}

// keepAnnounced keeps those prefixes of the servers announced that a gateway beside them announces now.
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
				switch {
				case !r.Prefix.Overlaps(routed):
				case r.Prefix.Bits() > routed.Bits():
					kept = append(kept, r.Prefix)
				default:
					kept = append(kept, routed)
				}
			}
		}
		e.Prefixes = conf.Outermost(kept)
	}
}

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
	line("    mode: server")
	if e.device != "" {
		line("    device: %q", e.device)
	}
	if len(e.Prefixes) > 0 {
		line(`    prefixes: ["%s"]`, strings.ReplaceAll(joinPrefixes(e.Prefixes), ", ", `", "`))
	}
	source := e.Server.Source
	line("    server:")
	line("      config: %q", source.File)
	line("      version: %v", source.Version)
	list("optionsBefore", source.Before)
	list("optionsAfter", source.After)
	return b.String()
}

func (im *serverImport) write(output, addTo string) error {
	im.result.Config = []byte("openvpn:\n")
	for _, e := range im.entries {
		im.result.Config = append(im.result.Config, e.yaml()...)
	}
	read := conf.Read // it also finds two servers with one port or interface
	if len(im.result.Files) > 0 {
		read = conf.Parse
	}
	if _, err := read("imported configuration", im.result.Config); err != nil {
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

// conclude lets the unit write the files of the servers, and names the next step. config is the file that was written.
func (im *serverImport) conclude(config string) error {
	path, _ := filepath.Abs(config)
	for _, e := range im.entries {
		if len(e.Prefixes) > 0 {
			fmt.Fprintf(im.notes, "note: %s: the running gateway announces %s, and the key \"prefixes\" keeps that\n",
				e.Name, joinPrefixes(e.Prefixes))
		}
		var dirs []string
		if e.Server.File != nil {
			for _, file := range e.Server.File.Written() {
				dirs = append(dirs, filepath.Dir(file))
			}
		}
		if len(dirs) > 0 && usesSystemd(os.DirFS("/")) {
			if err := im.allowWrites(e.Name, slices.Compact(dirs), path == conf.DefaultFile); err != nil {
				return err
			}
		}
	}
	fmt.Fprintln(im.notes, `note: the clients keep their routes; "meshRoutes: true" below "server:" joins them to the mesh`)
	return nil
}

// allowWrites writes a drop-in if the unit reads the configuration, and prints it otherwise.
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

// dropInFor returns the drop-in of a server that has a text, or else a free name. systemd adds up the paths of all drop-ins.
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
