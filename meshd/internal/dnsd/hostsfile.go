package dnsd

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

const (
	// maxHostsFile is the size limit of a hosts file in bytes.
	maxHostsFile = 1 << 20
	// maxProblems is how many bad lines of a hosts file get a warning.
	maxProblems = 5
)

// hostsFile is the last usable content of a hosts file.
type hostsFile struct {
	path     string
	read     fs.FileInfo // the state of the file when it was read; nil forces the next update to read the file
	hosts    []core.HostName
	problems []string // a message for each bad line
}

// names returns the names to publish, from c and from the hosts file, and the warnings about that file.
// While the file is unreadable or too long, its last usable names stay.
func (f *hostsFile) names(c conf.DNS) (names core.Names, found []core.Finding) {
	room := core.MaxNames - len(c.Hosts)
	if f.path != c.HostsFile || len(f.hosts) > room {
		*f = hostsFile{path: c.HostsFile} // the old content is of another file, or does not fit beside c.Hosts
	}
	if err := f.update(room); err != nil {
		found = append(found,
			core.Finding{Check: check.HostsFile, Cause: "the hosts file is not read: " + err.Error(), Fix: "correct the file, or dns.hostsFile"})
	}
	for _, problem := range f.problems {
		found = append(found, core.Finding{Check: check.HostsFile, Cause: problem + "; it is not published", Fix: "correct or remove that line"})
	}
	// Gateway also publishes this gateway's own LAN addresses under its name. It is set if the configuration has the key dns.
	names = core.Names{Hosts: slices.Concat(c.Hosts, f.hosts), Gateway: c.Auto || c.Explicit, Domains: c.Domains, Upstream: c.Upstream}
	if len(c.Servers) > 0 {
		names.Server = c.Servers[0]
		names.BackupServers = c.Servers[1:]
	}
	return names, found
}

// CheckHostsFile returns an error if a gateway would publish no name of the hosts file of c. A missing file is no error,
// because a DHCP server may write it later, and neither is a file that only the gateway's user may read.
func CheckHostsFile(c conf.DNS) error {
	f := hostsFile{path: c.HostsFile}
	err := f.update(core.MaxNames - len(c.Hosts))
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) {
		return nil
	}
	return fmt.Errorf("dns.hostsFile: %w", err)
}

// update reads the file if it has changed. room is the most names that the file may have. After an error, f is unchanged.
func (f *hostsFile) update(room int) error {
	if f.path == "" {
		return nil
	}
	info, err := os.Stat(f.path)
	switch {
	case err != nil:
		return err
	case !info.Mode().IsRegular() || info.Size() > maxHostsFile:
		return fmt.Errorf("%s: want a regular file of at most %d bytes", f.path, maxHostsFile)
	case f.read != nil && os.SameFile(f.read, info) && info.ModTime().Equal(f.read.ModTime()) && info.Size() == f.read.Size():
		return nil // the file has not changed
	}
	text, err := plaintext.ReadFile(f.path, maxHostsFile)
	if _, namesFile := errors.AsType[*fs.PathError](err); namesFile {
		return err
	} else if err != nil {
		return fmt.Errorf("%s: %w", f.path, err)
	}
	hosts, problems := parseHosts(f.path, string(text))
	if len(hosts) > room {
		return fmt.Errorf("%s has %d names, and %d of the limit of %d are free; dns.server has no limit", f.path, len(hosts), room, core.MaxNames)
	}
	f.read, f.hosts, f.problems = info, hosts, problems
	return nil
}

// parseHosts reads the format of hosts(5). It skips the loopback, link-local and multicast addresses that every such
// file has.
func parseHosts(file, text string) (hosts []core.HostName, problems []string) {
	lineNumber := 0
	problem := func(err error) {
		if len(problems) < maxProblems {
			problems = append(problems, fmt.Sprintf("%s:%d: %v", file, lineNumber, err))
		}
	}
	for line := range strings.Lines(text) {
		lineNumber++
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(strings.ToLower(line))
		if len(words) == 0 {
			continue
		}
		addr, err := netip.ParseAddr(words[0])
		if err != nil || len(words) == 1 {
			problem(errors.New("want an address and its names"))
			continue
		}
		if !addr.IsGlobalUnicast() || words[1] == "ip6-localnet" { // fe00::0 in Debian's file
			continue
		}
		for _, name := range words[1:] {
			h := core.HostName{Name: strings.TrimSuffix(name, "."), Addr: addr.Unmap()}
			if err := h.Validate(); err != nil {
				problem(err)
			} else {
				hosts = append(hosts, h)
			}
		}
	}
	return hosts, problems
}
