package action

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// hostsFile is where glibc looks for names first.
const hostsFile = "/etc/hosts"

// HostsEntry is an address with its names.
type HostsEntry struct {
	Addr  netip.Addr
	Names []string
}

// Hosts is a block of entries in /etc/hosts, and in the template from which cloud-init rewrites that file.
type Hosts struct {
	// Mark names the block; see Block.
	Mark    string
	Entries []HostsEntry
}

func (e Hosts) block() Block {
	var text strings.Builder
	for _, entry := range e.Entries {
		text.WriteString(entry.Addr.String() + " " + strings.Join(entry.Names, " ") + "\n")
	}
	return Block{Path: hostsFile, Mark: e.Mark, Text: text.String()}
}

// cloudInitTemplates are the files from which cloud-init rewrites /etc/hosts at each boot if manage_etc_hosts is true.
// A block that is only in /etc/hosts would then be lost. The header of each template mentions manage_etc_hosts, so that
// word identifies a generated /etc/hosts (cloud-init, config/cc_update_etc_hosts.py and templates/).
var cloudInitTemplates = []string{"/etc/cloud/templates/hosts.debian.tmpl", "/etc/cloud/templates/hosts.redhat.tmpl"}

// blocks returns the block for /etc/hosts. If text, the content of that file, shows that cloud-init manages the file,
// blocks also returns a block for each template that exists.
func (e Hosts) blocks(ctx context.Context, h host.Host, text string) ([]Block, error) {
	all := []Block{e.block()}
	if !strings.Contains(text, "manage_etc_hosts") {
		return all, nil
	}
	for _, template := range cloudInitTemplates {
		switch _, err := h.Stat(ctx, template); {
		case err == nil:
			all = append(all, Block{Path: template, Mark: e.Mark, Text: all[0].Text})
		case !errors.Is(err, fs.ErrNotExist):
			return nil, err
		}
	}
	return all, nil
}

// RestoreScript returns a shell script that appends the block to /etc/hosts if the file has lost the block.
func (e Hosts) RestoreScript() string {
	block := e.block().markedText()
	begin, _, _ := strings.Cut(block, "\n")
	return fmt.Sprintf(`# written by kubeinit; changes are overwritten
grep -qsxF %[2]s %[1]s && exit
[ -z "$(tail -c 1 %[1]s)" ] || echo >>%[1]s
printf %%s %[3]s >>%[1]s
`, hostsFile, host.Quote(begin), host.Quote(block))
}

// String names the block.
func (e Hosts) String() string { return e.block().String() }

// Observe compares the block. It fails if a line outside the block maps one of the names to another address, because
// that line would take precedence.
func (e Hosts) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	b := e.block()
	text, _, err := b.read(ctx, h)
	if err != nil {
		return nil, err
	}
	withoutBlock, _ := journal.PutBlock(text, b.Mark, "")
	if err := e.checkConflicts(h.Name(), withoutBlock); err != nil {
		return nil, err
	}
	blocks, err := e.blocks(ctx, h, text)
	if err != nil {
		return nil, err
	}
	var changes []phase.Change
	for _, b := range blocks {
		c, err := b.Observe(ctx, h)
		if err != nil {
			return nil, err
		}
		changes = append(changes, c...)
	}
	return changes, nil
}

// checkConflicts returns an error if a line of text maps a name of e to another address of the same family.
func (e Hosts) checkConflicts(hostName, text string) error {
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		fields := strings.Fields(line)
		if len(fields) < 2 {
			continue
		}
		addr, err := netip.ParseAddr(fields[0])
		if err != nil {
			continue // a malformed line that kubeinit did not write
		}
		for _, entry := range e.Entries {
			isOtherAddress := entry.Addr != addr && entry.Addr.Is4() == addr.Is4()
			for _, n := range entry.Names {
				if isOtherAddress && slices.Contains(fields[1:], n) {
					return cli.Hint(fmt.Errorf("%s: %s gives %s the address %v instead of %v", hostName, hostsFile, n, addr, entry.Addr),
						fmt.Sprintf("remove the line %q from %s of %s", strings.TrimSpace(line), hostsFile, hostName))
				}
			}
		}
	}
	return nil
}

// Apply writes the block.
func (e Hosts) Apply(ctx context.Context, h host.Host, log func(string)) error {
	text, _, err := e.block().read(ctx, h)
	if err != nil {
		return err
	}
	blocks, err := e.blocks(ctx, h, text)
	if err != nil {
		return err
	}
	for _, b := range blocks {
		if err := b.Apply(ctx, h, log); err != nil {
			return err
		}
	}
	return nil
}

// Verify inspects the host again.
func (e Hosts) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, e) }

// Undo restores the block that was there, or its absence.
func (e Hosts) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }
