package enrol

import "github.com/planetmesh/planetmesh/overlay/internal/model/record"

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	Issuers() []*record.Record
}
