package action

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Block is a group of lines between two marker lines, in a file that other programs may also edit. Neither the
// action nor its rollback changes the rest of the file.
type Block struct {
	Path string
	// Mark names the block. A file has at most one block of each name.
	Mark string
	// Text has the lines of the block. If Text is empty, the action removes the block.
	Text string
}

// markedText returns Text between its marker lines, or "" if Text is empty.
func (b Block) markedText() string {
	if b.Text == "" {
		return ""
	}
	return journal.Block(b.Mark, b.Text)
}

// String names the block.
func (b Block) String() string { return fmt.Sprintf("block %q of %s", b.Mark, b.Path) }

// Observe compares the block.
func (b Block) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	text, absent, err := b.read(ctx, h)
	if err != nil {
		return nil, err
	}
	old := journal.FindBlock(text, b.Mark)
	if old == b.markedText() {
		return nil, nil
	}
	return []phase.Change{{What: b.String(), To: diff([]byte(old), []byte(b.markedText())), Edits: !absent}}, nil
}

// hasValidMark reports whether the marker lines can delimit the block. Mark must be one line without surrounding space,
// and Text must not contain the end marker.
func (b Block) hasValidMark() bool {
	if b.Mark == "" || strings.TrimSpace(b.Mark) != b.Mark || strings.ContainsAny(b.Mark, "\n\r") {
		return false
	}
	// An end marker within Text would make FindBlock return less than the whole block.
	return b.Text == "" || journal.FindBlock(b.markedText(), b.Mark) == b.markedText()
}

// read returns the content of the whole file, which may be absent. It fails if the mark is invalid or the file is not
// a regular file.
func (b Block) read(ctx context.Context, h host.Host) (text string, absent bool, err error) {
	if !b.hasValidMark() {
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
	updated, addedNewline := journal.PutBlock(text, b.Mark, b.markedText())
	// Save what a rollback needs to restore the file byte for byte: the former block and its position, a final newline
	// that PutBlock has added (Glued), and the parent directories that the write will create (Made).
	before := journal.Before{
		Type: journal.TypeBlock, Name: b.Path, Mark: b.Mark, Absent: absent, Glued: addedNewline, Text: journal.FindBlock(text, b.Mark),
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
		return h.WriteFile(ctx, b.Path, []byte(updated), 0o644)
	}
	return journal.Rewrite(ctx, h, b.Path, []byte(updated)) // keeps the file's mode and owner
}

// Verify inspects the host again.
func (b Block) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, b) }

// Undo restores the block that was there, or its absence.
func (b Block) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }
