package overlaytest

import "github.com/planetmesh/planetmesh/overlay"

// disk is what of a gateway survives its process.
type disk struct{ store *overlay.MemStore }

// open returns the disk for a process.
func (d *disk) open() *overlay.MemStore {
	if d.store == nil {
		d.store = new(overlay.MemStore)
	}
	return d.store
}

// crash leaves the disk as it is, whatever the process still does.
func (d *disk) crash() { d.replace(d.open()) }

// replace makes the disk a copy of a store; nil empties it.
func (d *disk) replace(with *overlay.MemStore) {
	d.store = nil
	if with != nil {
		d.store = with.Clone()
	}
}
