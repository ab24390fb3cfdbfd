package wireguard

import (
	"sync/atomic"
	"testing"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// fullPort has room for one message of each batch.
type fullPort struct{ conn.Bind }

func (fullPort) Write([][]byte, conn.Endpoint, udp.Options) (udp.Result, error) {
	return udp.Result{Taken: 1}, nil
}

func TestDropsAtAFullSendBufferAreCounted(t *testing.T) {
	var full atomic.Uint64
	message := make([]byte, 32)
	err := countingBind{fullPort{}, &full, new(sources)}.Send([][]byte{message, message, message}, nil)
	if err != nil || full.Load() != 2 {
		t.Errorf("%d drops and error %v, want 2 and none", full.Load(), err)
	}
}
