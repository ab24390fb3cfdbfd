package journal

import (
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// Before is the saved state of one resource. Type determines which fields apply.
type Before struct {
	Type Type `json:"type"`
	// Name is the path for TypeFile and TypeBlock, the unit's name for TypeUnit and TypeStop, and a description for
	// TypeCommand. Type, Name and Mark together identify the resource.
	Name string `json:"name"`
	// Mark distinguishes several blocks in one file, or several sets of commands with the same Name.
	Mark string `json:"mark,omitempty"`

	// Absent means that the file did not exist.
	Absent bool `json:"absent,omitempty"`
	// Made lists the parent directories that did not exist, the outermost first.
	Made []string    `json:"made,omitempty"`
	Mode fs.FileMode `json:"mode,omitempty"` // of a file or directory
	UID  int         `json:"uid,omitempty"`
	GID  int         `json:"gid,omitempty"`
	Link string      `json:"link,omitempty"` // the target of a symbolic link
	// Copy is the name of the file under BeforeDir that has the former content.
	Copy string `json:"copy,omitempty"`

	// Text is the former block, with its marker lines; empty if there was none.
	Text string `json:"text,omitempty"`
	// At is where the former block began, in bytes.
	At int `json:"at,omitempty"`
	// Glued means that the file lacked its final newline, which PutBlock added in front of the block.
	Glued bool `json:"glued,omitempty"`

	// Enabled is the output of systemctl is-enabled for a unit, and Active says whether the unit ran.
	Enabled string `json:"enabled,omitempty"`
	Active  bool   `json:"active,omitempty"`

	// Commands roll a change back, in order. If Tolerant is set, they may fail.
	Commands [][]string `json:"commands,omitempty"`
	Tolerant bool       `json:"tolerant,omitempty"`
}

// Type is the kind of a saved state, which determines how the state is restored.
type Type string

// These are the types of saved state. States are restored in the reverse order of saving.
const (
	// TypeFile is a file, symbolic link or directory as a whole.
	TypeFile Type = "file"
	// TypeBlock is a block: the lines between two marker lines, in a file that other programs may also edit.
	TypeBlock Type = "block"
	// TypeUnit is the state of a systemd unit. It is saved before the unit's files, and so restored after them.
	TypeUnit Type = "unit"
	// TypeStop makes a rollback stop a unit, and disable the unit if it was not enabled before. It is saved after the
	// unit's files, so the unit stops before its files are restored.
	TypeStop Type = "stop"
	// TypeCommand is any other state. Before.Commands restore it.
	TypeCommand Type = "command"
)

// check refuses a saved state that would be unsafe to restore. A rollback passes the names to commands that run as root,
// so a unit's name must not look like an option, a path must be clean and absolute, and Copy must stay inside BeforeDir.
func (b *Before) check() error {
	paths := slices.Clone(b.Made)
	switch b.Type {
	case TypeFile, TypeBlock:
		paths = append(paths, b.Name)
	case TypeUnit, TypeStop:
		if b.Name == "" || strings.HasPrefix(b.Name, "-") || strings.Contains(b.Name, "/") {
			return fmt.Errorf("%q is not a unit name", b.Name)
		}
	case TypeCommand:
		for _, c := range b.Commands {
			if len(c) == 0 || c[0] == "" {
				return fmt.Errorf("%s has an empty command", b.Name)
			}
		}
	default:
		return fmt.Errorf("unknown type %q of saved state", b.Type)
	}
	for _, p := range paths {
		if !path.IsAbs(p) || path.Clean(p) != p || p == "/" {
			return fmt.Errorf("%q is not a clean absolute path", p)
		}
	}
	if strings.ContainsAny(b.Copy, "/\x00") || b.Copy == "." || b.Copy == ".." {
		return fmt.Errorf("%q is not the name of a saved file", b.Copy)
	}
	return nil
}
