//go:build linux

package podshaper

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/sys/unix"
)

// Namespaces finds the network namespaces of pods by their addresses, so it needs no access to the container runtime.
type Namespaces struct {
	dir string

	mu    sync.Mutex
	known map[netip.Addr]string // the file of each address at the last scan
}

// NewNamespaces looks for the bind mounts of network namespaces in dir.
func NewNamespaces(dir string) *Namespaces { return &Namespaces{dir: dir} }

// Attach returns a running Shaper, without rules, for the pod that has these addresses, one of each family.
func (n *Namespaces) Attach(addresses []netip.Addr) (*Shaper, error) {
	file, err := n.find(addresses[0])
	if err != nil {
		return nil, err
	}
	return attach(file, addresses)
}

// ErrNoNamespace means that the pod has ended, or that the runtime keeps its namespace elsewhere.
var ErrNoNamespace = errors.New("no network namespace has its address")

// find returns the file of the namespace that has the address. It checks the result of the last scan first, and scans
// the directory again if that result is missing or out of date.
func (n *Namespaces) find(address netip.Addr) (string, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if file := n.known[address]; file != "" {
		if addresses, _ := addressesIn(file); slices.Contains(addresses, address) { // an error leads to a new scan
			return file, nil
		}
	}
	entries, err := os.ReadDir(n.dir)
	if err != nil {
		return "", err
	}
	n.known = make(map[netip.Addr]string)
	var denied error
	for _, entry := range entries {
		file := filepath.Join(n.dir, entry.Name())
		addresses, err := addressesIn(file) // most errors are harmless, because namespaces come and go during the scan
		if errors.Is(err, os.ErrPermission) {
			denied = err
		}
		for _, a := range addresses {
			n.known[a] = file
		}
	}
	if file := n.known[address]; file != "" {
		return file, nil
	} else if denied != nil {
		return "", denied
	}
	return "", fmt.Errorf("%w in %s", ErrNoNamespace, n.dir)
}

// addressesIn returns the addresses of all interfaces in the network namespace that is mounted at file.
func addressesIn(file string) (addresses []netip.Addr, _ error) {
	err := inNamespace(file, func() error {
		all, err := net.InterfaceAddrs()
		for _, a := range all {
			if prefix, err := netip.ParsePrefix(a.String()); err == nil {
				addresses = append(addresses, prefix.Addr())
			}
		}
		return err
	})
	return addresses, err
}

// inNamespace calls f on a thread in a network namespace. Sockets that f opens stay in that namespace.
func inNamespace(file string, f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		own, err := os.Open("/proc/thread-self/ns/net")
		if err != nil {
			result <- err
			return
		}
		defer own.Close()
		other, err := os.Open(file)
		if err == nil {
			err = errors.Join(os.NewSyscallError("setns "+file, unix.Setns(int(other.Fd()), unix.CLONE_NEWNET)), other.Close())
		}
		if err == nil {
			err = f()
		}
		// A thread that cannot return to its own namespace stays locked, so that Go ends the thread with the goroutine.
		if unix.Setns(int(own.Fd()), unix.CLONE_NEWNET) == nil {
			runtime.UnlockOSThread()
		}
		result <- err
	}()
	return <-result
}
