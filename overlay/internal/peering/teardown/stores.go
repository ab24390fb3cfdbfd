package teardown

import (
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Registry is the part of peers.Registry that this package uses.
type Registry interface {
	peers.Reader
	Directory() *record.Book
}
