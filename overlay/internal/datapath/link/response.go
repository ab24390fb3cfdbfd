package link

import (
	"bytes"

	"golang.zx2c4.com/wireguard/device"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// keepResponse reports whether bufs is a handshake response, and if so keeps the response until the peer has a path.
// After a restart, the peer may validate its path and initiate before this side has validated its own path. If the
// response were dropped, the peer would wait a second or more. Initiations are not kept, because a late initiation would
// cross the peer's initiation.
func (e *Endpoint) keepResponse(bufs [][]byte) bool {
	if len(bufs) != 1 || len(bufs[0]) != device.MessageResponseSize || bufs[0][0] != device.MessageResponseType {
		return false
	}
	replaced := e.response.Swap(new(bytes.Clone(bufs[0]))) // the peer accepts only the latest response
	if replaced != nil {
		e.port.counters.noPath.Add(1)
	}
	e.sendResponse() // SetPath may have set a path since the caller looked
	return true
}

// sendResponse sends the kept response if there is a path.
func (e *Endpoint) sendResponse() {
	if e.path.Load() == nil {
		return
	}
	if b := e.response.Swap(nil); b != nil {
		bufs := [][]byte{*b}
		_, _ = e.port.bind.write(bufs, e, udp.Options{Class: udp.ClassOf(bufs)}) // the peer repeats a handshake that is lost
	}
}
