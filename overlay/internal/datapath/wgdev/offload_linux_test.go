package wgdev

import (
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
)

// batchTUN notes the sizes of the batches that are written.
type batchTUN struct {
	tun.Device
	refuses bool // all but single packets
	batches []int
}

func (b *batchTUN) Write(bufs [][]byte, _ int) (int, error) {
	b.batches = append(b.batches, len(bufs))
	if b.refuses && len(bufs) > 1 {
		return 0, &os.PathError{Op: "write", Err: unix.EINVAL}
	}
	return len(bufs), nil
}

func TestWireGuardGoCoalescesOnlyWhatItMay(t *testing.T) {
	tcp, udp4, udp6 := []byte{0: 0x45, 9: unix.IPPROTO_TCP}, []byte{0: 0x45, 9: unix.IPPROTO_UDP}, []byte{0: 0x60, 6: unix.IPPROTO_UDP, 9: 0}
	for name, row := range map[string]struct {
		disabled offload.Disabled
		refuses  bool
		want     []int
	}{
		"on":      {want: []int{4, 4}},
		"off":     {disabled: offload.Disabled{TUNGRO: true}, want: []int{1, 1, 1, 1, 1, 1, 1, 1}},
		"not UDP": {disabled: offload.Disabled{TUNGROForUDP: true}, want: []int{2, 1, 1, 2, 1, 1}},
		"refused": {refuses: true, want: []int{4, 1, 1, 1, 1}},
	} {
		kernel := &batchTUN{refuses: row.refuses}
		d, err := withOffloads(kernel, row.disabled)
		if err != nil {
			t.Fatal(err)
		}
		for range 2 {
			_, _ = d.Write([][]byte{tcp, udp4, udp6, tcp}, 0)
		}
		if !slices.Equal(kernel.batches, row.want) {
			t.Errorf("%s: batches %v, want %v", name, kernel.batches, row.want)
		}
	}
}
