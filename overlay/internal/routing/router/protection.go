package router

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// The protection of a gateway keeps the packets of the mesh off the uplinks, whether or not the gateway runs. It has three
// parts: the unreachable routes, the rule for uplinks, and the kill switch. The gateway stores them for the next boot.

const (
	// protectionFile, in the state directory, has the unreachable routes and the rule for uplinks of the last run.
	protectionFile = "hostnet.protection"
	// protectionVersion is the format of protectionFile. A field that earlier releases may ignore needs no new version.
	protectionVersion = 1
)

// protection is the content of protectionFile.
type protection struct {
	Version     int            `json:"version"`
	Interface   string         `json:"interface"`
	Unreachable []netip.Prefix `json:"unreachable"`
	Egress      fw.Egress      `json:"egress"`
}

// RestoreProtection installs the protection of the last run, and reports whether that run has stored any.
// It changes nothing while the gateway's interface exists, because the rules then belong to a gateway that forwards.
func RestoreProtection(dir string, log *slog.Logger) (stored bool, _ error) {
	return restoreAs(dir, "", log)
}

// restoreAs is RestoreProtection for the interface link, or for the stored interface if link is empty.
// It installs as many parts as it can.
func restoreAs(dir, link string, log *slog.Logger) (stored bool, _ error) {
	p, protectionErr := readProtection(dir)
	killSwitch, killSwitchErr := readKillSwitch(dir)
	errs := []error{protectionErr, killSwitchErr}
	last := cmp.Or(p.Interface, killSwitch.Interface)
	if last == "" {
		return false, errors.Join(errs...)
	}
	link = cmp.Or(link, last)
	if _, err := net.InterfaceByName(link); err == nil {
		return true, errors.Join(errs...)
	}
	if p.Interface != "" {
		errs = append(errs, fw.SetEgress(link, p.Egress), hostnet.NewGuard(link, log).Add(p.Unreachable))
	}
	if killSwitchErr == nil { // without a stored kill switch, this deletes a table that a saved ruleset has brought back
		errs = append(errs, fw.SetKillSwitch(link, killSwitch.KillSwitch))
	}
	// The policy routing outlasts a flush of the ruleset.
	var exit hostnet.Exit
	if killSwitch.Interface != "" {
		exit = hostnet.Exit{Senders: killSwitch.Senders, Unreachable: site.Global, Except: killSwitch.Except}
	}
	errs = append(errs, hostnet.RestorePolicyRouting(link, exit, uplinkGuard(p.Egress), log))
	// Record the interface, so that a start with another interface finds the rules and removes them.
	return true, errors.Join(append(errs, thisRun(link).save(dir))...)
}

// readProtection reads protectionFile. It returns the zero value if there is no file.
func readProtection(dir string) (protection, error) {
	name := filepath.Join(dir, protectionFile)
	data, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return protection{}, nil
	}
	if err != nil {
		return protection{}, err
	}
	var p protection
	if err = json.Unmarshal(data, &p); err == nil {
		err = p.validate()
	}
	if err != nil {
		return protection{}, fmt.Errorf("%s: %w; the next start of the gateway writes the file again", name, err)
	}
	return p, nil
}

func (p protection) validate() error {
	if p.Version != protectionVersion {
		return fmt.Errorf("format version %d, want %d", p.Version, protectionVersion)
	}
	e := p.Egress
	links := slices.Concat([]string{p.Interface}, e.Uplinks, e.Inner, e.Bridges, e.IntoSite)
	prefixes := slices.Concat(p.Unreachable, e.Mesh, e.Own, e.Unencrypted, e.Addresses)
	for _, s := range slices.Concat(e.OnUplink, e.Shared, e.Routed) {
		links = append(links, s.Link)
		prefixes = append(prefixes, s.Prefix)
	}
	if slices.ContainsFunc(links, func(name string) bool { return name == "" || len(name) > maxLinkName }) {
		return errors.New("an interface name is missing or too long")
	}
	if slices.Contains(prefixes, netip.Prefix{}) {
		return errors.New("a prefix is missing")
	}
	return nil
}

// storeProtection writes protectionFile if its content differs.
func storeProtection(dir string, p protection) error {
	p.Version = protectionVersion
	data, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return updateFile(dir, protectionFile, data)
}

// removeStoredProtection deletes the files that describe the protection, once the host has none.
func removeStoredProtection(dir string) error {
	return errors.Join(removeFile(dir, protectionFile), removeFile(dir, killSwitchFile), removeFile(dir, lastRunFile))
}

// updateFile writes a file of the state directory only if it differs, which spares the flash of a router.
func updateFile(dir, name string, data []byte) error {
	path := filepath.Join(dir, name)
	if have, err := os.ReadFile(path); err == nil && bytes.Equal(have, data) {
		return nil
	}
	return atomicfile.WriteSole(path, data, 0o600)
}

// removeFile deletes a file of the state directory. A file on a read-only disk stays, so that the gateway can still stop.
func removeFile(dir, name string) error {
	if err := os.Remove(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.EROFS) {
		return err
	}
	return nil
}
