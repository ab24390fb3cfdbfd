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

// Block is a group of lines between two marker lines, in a file that other programs may also edit. Neither the
// action nor its rollback changes the rest of the file.
type Block struct {
	Path string
	// Mark names the block; there is one of each name in a file.
	Mark string
	// Text are the lines; without any, the block shall not be there.
	Text string
}

// block is the text with its marks.
func (b Block) block() string {
	if b.Text == "" {
		return ""
	}
	return journal.Block(b.Mark, b.Text)
}

// String names the block.
func (b Block) String() string { return fmt.Sprintf("block %q of %s", b.Mark, b.Path) }

// Observe compares the block.
func (b Block) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	text, _, err := b.read(ctx, h)
	if err != nil {
		return nil, err
	}
	old := journal.FindBlock(text, b.Mark)
	if old == b.block() {
		return nil, nil
	}
	return []phase.Change{{What: b.String(), To: diff([]byte(old), []byte(b.block()))}}, nil
}

// read returns the file, which may be absent, and checks that the block can be in
// it.
func (b Block) read(ctx context.Context, h host.Host) (text string, absent bool, err error) {
	if strings.TrimSpace(b.Mark) != b.Mark || b.Mark == "" || strings.ContainsAny(b.Mark, "\n\r") || b.Text != "" && journal.FindBlock(b.block(), b.Mark) != b.block() {
		return "", false, fmt.Errorf("%q is not a valid marker for this block", b.Mark)
	}
	info, err := h.Stat(ctx, b.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return "", true, nil
	case err != nil:
		return "", false, err
	case !info.Mode.IsRegular():
		return "", false, fmt.Errorf("%s: %s exists and is not a regular file (%v)", h.Name(), b.Path, info.Mode)
	}
	data, err := h.ReadFile(ctx, b.Path)
	return string(data), false, err
}

// Apply puts the block into the file.
func (b Block) Apply(ctx context.Context, h host.Host, _ func(string)) error {
	text, absent, err := b.read(ctx, h)
	if err != nil {
		return err
	}
	fresh, glued := journal.PutBlock(text, b.Mark, b.block())
	before := journal.Before{
		Type: journal.TypeBlock, Name: b.Path, Mark: b.Mark, Absent: absent, Glued: glued, Text: journal.FindBlock(text, b.Mark),
	}
	if before.Text != "" {
		before.At = journal.BlockAt(text, b.Mark)
	}
	if absent {
		if before.Made, err = journal.Missing(ctx, h, b.Path); err != nil {
			return err
		}
	}
	if err := keep(ctx, before); err != nil {
		return err
	}
	if absent {
		return h.WriteFile(ctx, b.Path, []byte(fresh), 0o644)
	}
	return journal.Rewrite(ctx, h, b.Path, []byte(fresh))
}

// Verify inspects the host again.
func (b Block) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, b) }

// Undo restores the block that was there, or its absence.
func (b Block) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }

// hostsFile is where glibc looks for names first.
const hostsFile = "/etc/hosts"

// HostsEntry is an address with its names.
type HostsEntry struct {
	Addr  netip.Addr
	Names []string
}

// Hosts are names in /etc/hosts, and in the template from which cloud-init rewrites it.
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

// cloudInitTemplates are the files from which cloud-init writes /etc/hosts at each boot if
// manage_etc_hosts is true. Their header, and so that of /etc/hosts, names this setting
// (cloud-init, config/cc_update_etc_hosts.py and templates/).
var cloudInitTemplates = []string{"/etc/cloud/templates/hosts.debian.tmpl", "/etc/cloud/templates/hosts.redhat.tmpl"}

// blocks are the block of /etc/hosts, whose content is text, and those of its templates.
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

// RestoreScript is a shell script that appends the block if the file has lost it.
func (e Hosts) RestoreScript() string {
	block := e.block().block()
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
	foreign, _ := journal.PutBlock(text, b.Mark, "")
	if err := e.contradicted(h.Name(), foreign); err != nil {
		return nil, err
	}
	blocks, err := e.blocks(ctx, h, text)
	var changes []phase.Change
	for _, b := range blocks {
		c, err := b.Observe(ctx, h)
		if err != nil {
			return nil, err
		}
		changes = append(changes, c...)
	}
	return changes, err
}

// contradicted finds lines of others that give a name another address of the same
// family.
func (e Hosts) contradicted(name, text string) error {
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
			for _, n := range entry.Names {
				if entry.Addr != addr && entry.Addr.Is4() == addr.Is4() && slices.Contains(fields[1:], n) {
					return cli.Hint(fmt.Errorf("%s: %s gives %s the address %v instead of %v", name, hostsFile, n, addr, entry.Addr),
						fmt.Sprintf("remove the line %q from %s of %s", strings.TrimSpace(line), hostsFile, name))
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
	for _, b := range blocks {
		if err := b.Apply(ctx, h, log); err != nil {
			return err
		}
	}
	return err
}

// Verify inspects the host again.
func (e Hosts) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, e) }

// Undo restores the block that was there, or its absence.
func (e Hosts) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }
