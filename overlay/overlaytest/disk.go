package overlaytest

import (
	"sync/atomic"
	"syscall"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// disk is the persistent state of a gateway, which survives a stop or a crash.
type disk struct {
	store *core.MemStore
	full  atomic.Bool
}

// fillable is a store that takes no file while full is set.
type fillable struct {
	*core.MemStore
	full *atomic.Bool
}

// Save implements core.Store.
func (s fillable) Save(name string, b []byte) error {
	if s.full.Load() {
		return syscall.ENOSPC
	}
	return s.MemStore.Save(name, b)
}

// open returns the store on the disk, and creates an empty store if there is none.
func (d *disk) open() *core.MemStore {
	if d.store == nil {
		d.store = new(core.MemStore)
	}
	return d.store
}

// crash replaces the store by a copy, so that later writes of the crashed mesh do not reach the disk.
func (d *disk) crash() { d.replace(d.open()) }

// replace makes the disk a copy of a store; nil empties it.
func (d *disk) replace(with *core.MemStore) {
	d.store = nil
	if with != nil {
		d.store = with.Clone()
	}
}
