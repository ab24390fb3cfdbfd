package overlaytest

import "github.com/planetmesh/planetmesh/overlay"

// disk is the persistent state of a gateway, which survives a stop or a crash.
type disk struct{ store *overlay.MemStore }

// open returns the store on the disk, and creates an empty store if there is none.
func (d *disk) open() *overlay.MemStore {
	if d.store == nil {
		d.store = new(overlay.MemStore)
	}
	return d.store
}

// crash replaces the store by a copy, so that later writes of the crashed mesh do not reach the disk.
func (d *disk) crash() { d.replace(d.open()) }

// replace makes the disk a copy of a store; nil empties it.
func (d *disk) replace(with *overlay.MemStore) {
	d.store = nil
	if with != nil {
		d.store = with.Clone()
	}
}
