package doctor

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// StoredStatus returns the status that the gateway of a state directory would have at its start.
// It opens the gateway without a device and a network, and writes nothing to the directory. So it meets the errors
// that a start would.
func StoredStatus(ctx context.Context, dir string) (core.Status, error) {
	store := &copyOnWrite{disk: core.OpenDir(dir), changed: make(map[string]bool)}
	mesh, err := core.Open(ctx, core.Config{Store: store, Device: core.DeviceNone, ListenPacket: listenUnplugged})
	if err != nil {
		return core.Status{}, err
	}
	s := mesh.Status()
	_ = mesh.Close() // nothing of this run is kept
	return s, nil
}

// copyOnWrite is a store that reads from a directory and writes to memory.
type copyOnWrite struct {
	core.MemStore
	disk core.Store

	mu      sync.Mutex      // guards all below
	changed map[string]bool // the names that were saved or deleted; Load takes them from memory
}

func (s *copyOnWrite) Load(name string) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.changed[name] {
		return s.MemStore.Load(name)
	}
	return s.disk.Load(name)
}

func (s *copyOnWrite) Save(name string, b []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.changed[name] = true
	return s.MemStore.Save(name, b)
}

func (s *copyOnWrite) Delete(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.changed[name] = true
	return s.MemStore.Delete(name)
}

// unplugged is a socket that discards what is sent and receives nothing. Conn is one end of a pipe that is never written
// to, so a read blocks until its deadline or until Close.
type unplugged struct{ net.Conn }

func listenUnplugged(context.Context, uint16) (net.PacketConn, error) {
	end, _ := net.Pipe()
	return unplugged{end}, nil
}

func (u unplugged) ReadFrom(b []byte) (int, net.Addr, error) {
	if _, err := u.Read(b); errors.Is(err, os.ErrDeadlineExceeded) {
		return 0, nil, err
	}
	return 0, nil, net.ErrClosed
}

func (unplugged) WriteTo(b []byte, _ net.Addr) (int, error) { return len(b), nil }
func (unplugged) LocalAddr() net.Addr                       { return &net.UDPAddr{Port: core.DefaultPort} }
