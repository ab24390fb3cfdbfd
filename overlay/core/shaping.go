package core

import (
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/fq"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/planet"
)

// Bounds of Shaping.Upload.
const (
	MinUpload int64 = 64_000
	MaxUpload int64 = 1_000_000_000_000
)

// checkShaping returns an error if s is invalid, or if the device or the data path does not support s.
func checkShaping(s Shaping, device DeviceKind, datapath Datapath) error {
	switch {
	case s == Shaping{}:
		return nil
	case s.Auto && s.Upload != 0:
		return errors.New("shaping: want a rate or auto, not both")
	case s.Minimum != 0 && (!s.Auto || s.Minimum < MinUpload || s.Minimum > MaxUpload):
		return fmt.Errorf("shaping: minimum of %d bit/s: want auto, and %s to %s",
			s.Minimum, planet.FormatRate(MinUpload), planet.FormatRate(MaxUpload))
	case !s.Auto && (s.Upload < MinUpload || s.Upload > MaxUpload):
		return fmt.Errorf("shaping: upload of %d bit/s: want %s to %s", s.Upload, planet.FormatRate(MinUpload), planet.FormatRate(MaxUpload))
	case device == DeviceNone && s.Auto:
		return inputerr.Shaping.Errorf("shaping: %w: auto needs packets of this gateway, and device none has none; set a rate", ErrUnsupported)
	case datapath == DatapathKernel, datapath == DatapathWireGuardGo:
		return inputerr.Shaping.Errorf(
			"shaping: %w: data path %s cannot shape; start the gateway with datapath userspace", ErrUnsupported, datapath)
	}
	return nil
}

// ReadFunc reads IP packets from an interface, as Read of wireguard-go's tun.Device does.
type ReadFunc = func(bufs [][]byte, sizes []int, offset int) (n int, err error)

// Shape puts the packets of another tunnel on the same uplink under Shaping.Upload. The returned function yields the
// packets of read after they have passed the gateway's flow queues, and only one goroutine may call it. The tunnel gets
// the share of one peer. Close the tunnel before the Mesh.
func (m *Mesh) Shape(read ReadFunc) ReadFunc { return m.egress.Shape(read) }

// QueueStatus describes the send queue for one peer, or all of them together.
type QueueStatus struct {
	// Rate is the limit in bits a second; missing without a limit. For all peers together it is Shaping.Upload. For one
	// peer it is the limit that Shaping.Auto has found.
	Rate int64 `json:"rateBitsPerSecond,omitempty"`
	// Bottleneck says that the limit which Shaping.Auto found for a peer has held packets back within the last second.
	Bottleneck bool `json:"bottleneck,omitempty"`
	// Delay is a moving average of the time that packets wait, 0 when idle. For all peers it is the longest.
	Delay time.Duration `json:"delayNanos"`
	// Bytes is the backlog.
	Bytes int `json:"bytes"`
	// Drops and Marks count packets that were dropped, and marked with ECN instead. Status.Counters has the reasons.
	Drops uint64 `json:"drops"`
	Marks uint64 `json:"marks"`
}

func queueStatus(s fq.Stats) *QueueStatus {
	return &QueueStatus{Rate: s.Rate, Delay: s.Delay, Bytes: s.Bytes, Drops: s.Drops, Marks: s.Marks}
}

// addQueues fills in the send queues and their counters. These are normally the device's queues, one for each peer.
// If the device has no queues, addQueues reports the queues of m.egress, which relayed packets and the users of Shape
// pass. It reports these only if shaping is on, or if they have dropped or marked a packet.
func (m *Mesh) addQueues(s *Status) {
	var state wgdev.QueueState
	setting := m.shaping.Setting()
	if queues := wgdev.QueuesOf(m.device); queues != nil {
		state = queues.State()
	} else {
		state.Counters, state.Drops, state.Marks = m.egress.Counters()
		if state.Drops+state.Marks == 0 && setting == (Shaping{}) {
			return
		}
	}
	all := &QueueStatus{Rate: setting.Upload, Drops: state.Drops, Marks: state.Marks}
	// The device knows a peer by its WireGuard key, and the status by its ID. The records connect the two.
	byID := make(map[string]*QueueStatus, len(state.Peers))
	for _, r := range m.registry.All() {
		if stats, ok := state.Peers[r.WireGuard]; ok {
			queue := queueStatus(stats)
			queue.Bottleneck = m.shaping.IsBottleneck(r.ID)
			byID[r.ID.String()] = queue
			all.Delay = max(all.Delay, stats.Delay)
			all.Bytes += stats.Bytes
		}
	}
	for i := range s.Peers {
		s.Peers[i].Queue = byID[s.Peers[i].ID]
	}
	s.Self.Queue = all
	if setting != (Shaping{}) {
		s.Self.Shaping = setting.String()
	}
	for name, n := range state.Counters {
		s.Counters["queue."+name] = n
	}
}
