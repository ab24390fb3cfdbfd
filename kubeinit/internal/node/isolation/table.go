package isolation

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
)

// Kernel gives access to the nftables rules and the interfaces of the node.
type Kernel interface {
	// Load applies the input of nft -f, as a whole or not at all.
	Load(ctx context.Context, rules string) error
	// Filters reports whether both tables have rules for pods.
	Filters(ctx context.Context) bool
	// Links returns the prefixes of the node's interfaces.
	Links() ([]netip.Prefix, error)
}

// Table keeps the state of a node in a directory that the plug-in and the daemon share. It loads the nftables rules that follow
// from that state.
type Table struct {
	config Config
	dir    string
	kernel Kernel
}

// NewTable returns the table whose state is in dir.
func NewTable(c Config, dir string, k Kernel) *Table { return &Table{config: c, dir: dir, kernel: k} }

// state is the content of state.json in the table's directory.
type state struct {
	Pods   map[string]Pod `json:"pods"`   // the tenants' pods on this node, by the ID of the sandbox
	Remote Members        `json:"remote"` // the tenants' pods on other nodes
	Loaded string         `json:"loaded"` // the digest of the rules in the kernel; empty makes update load the rules
}

// read returns the stored state, or an empty state if the file does not exist.
func (t *Table) read() (*state, error) {
	s := &state{Pods: map[string]Pod{}}
	file := filepath.Join(t.dir, "state.json")
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err == nil {
		err = json.Unmarshal(text, s)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", file, err)
	}
	return s, nil
}

func (t *Table) write(s *state) error {
	text, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return atomicfile.WriteSole(filepath.Join(t.dir, "state.json"), text, 0o600)
}

// update applies change to the stored state, and loads the rules if they differ from the loaded rules. A lock on the directory
// serialises the plug-in's processes and the daemon. update returns the tenants' pods on this node.
func (t *Table) update(ctx context.Context, change func(*state)) (Members, error) {
	if err := os.MkdirAll(t.dir, 0o700); err != nil {
		return nil, err
	}
	lock, err := os.Open(t.dir)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return nil, fmt.Errorf("lock %s: %w", t.dir, err)
	}
	s, err := t.read()
	if err != nil {
		return nil, err
	}
	change(s)
	links, err := t.kernel.Links()
	if err != nil {
		return nil, err
	}
	pods := slices.Collect(maps.Values(s.Pods))
	rules := render(t.config, pods, s.Remote, links)
	if digest := fmt.Sprintf("%x", sha256.Sum256([]byte(rules))); digest != s.Loaded {
		s.Loaded = "" // stored before the load, so that the next process loads the rules again if this process is killed
		if err := t.write(s); err != nil {
			return nil, err
		}
		if err := t.kernel.Load(ctx, rules); err != nil {
			return nil, err
		}
		s.Loaded = digest
	}
	return membersOf(pods), t.write(s)
}

// socket returns the path of the Unix socket on which the plug-in tells the daemon that the pods of this node have changed.
func (t *Table) socket() string { return filepath.Join(t.dir, "changed") }
