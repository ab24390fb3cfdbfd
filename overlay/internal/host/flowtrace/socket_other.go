//go:build !linux

package flowtrace

import (
	"errors"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

type capture struct{}

func openCapture(Config, bool) (*capture, error) { return nil, errors.ErrUnsupported }
func captureNeighbours() (*capture, error)       { return nil, errors.ErrUnsupported }
func captureUntaggedARP() (*capture, error)      { return nil, errors.ErrUnsupported }
func (*capture) frames(func(frame) bool)         {}
func (*capture) send(int, hostnet.MAC, []byte)   {}
func (*capture) close()                          {}

// NewSender returns errors.ErrUnsupported.
func NewSender(string, hostnet.MAC, netip.Addr) (Sender, error) { return nil, errors.ErrUnsupported }
