package isolation

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/planetmesh/planetmesh/internal/system/atomicfile"
)

// Kernel is the network of the node.
type Kernel interface {
	// Load applies the input of nft -f, as a whole or not at all.
	Load(ctx context.Context, rules string) error
	// Filters reports whether both tables have rules for pods.
	Filters(ctx context.Context) bool
	// Links returns the prefixes of the node's interfaces.
	Links() ([]netip.Prefix, error)
}

// Table is the state of a node, in a directory that plug-in and daemon share, and the rules that follow from it.
type Table struct {
	config Config
	dir    string
	kernel Kernel
}

// NewTable returns the table whose state is in dir.
func NewTable(c Config, dir string, k Kernel) *Table { return &Table{config: c, dir: dir, kernel: k} }

type state struct {
	Pods   map[string]Pod `json:"pods"` // by the ID of the sandbox
	Remote Members        `json:"remote"`
	Loaded string         `json:"loaded"` // digest of the rules in the kernel
}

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

// update changes the state and brings the kernel up to date, under a lock. It returns the pods of this node.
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
		s.Loaded = "" // if this process is killed, the next one loads again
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

// socket is where the daemon learns that the pods of this node have changed.
func (t *Table) socket() string { return filepath.Join(t.dir, "changed") }

// NFT is the Kernel of this process, through the program nft.
type NFT struct{}

// Load implements Kernel.
func (NFT) Load(ctx context.Context, rules string) error {
	cmd := exec.CommandContext(ctx, "nft", "-f", "-")
	cmd.Stdin = strings.NewReader(rules)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("load the nftables tables %s: %w: %.500s", tableName, err, out)
	}
	return nil
}

// Filters implements Kernel.
func (NFT) Filters(ctx context.Context) bool {
	for family, chain := range map[string]string{"inet": "forward", "bridge": "prerouting"} {
		out, err := exec.CommandContext(ctx, "nft", "list", "chain", family, tableName, chain).Output()
		if err != nil || !strings.Contains(string(out), " goto ") {
			return false
		}
	}
	return true
}

// Links implements Kernel.
func (NFT) Links() ([]netip.Prefix, error) {
	all, err := net.InterfaceAddrs()
	var links []netip.Prefix
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
			links = append(links, p)
		}
	}
	return links, err
}
