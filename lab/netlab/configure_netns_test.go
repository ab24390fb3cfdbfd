//go:build integration

package netlab

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
)

// The kernel marks a dump as interrupted if an address changes between two of its messages (NLM_F_DUMP_INTR).
func TestLinkIsReadyWhileAddressesChange(t *testing.T) {
	t.Parallel()
	h := mustStart(t, Reference()).Host("gw10")
	address := func(i int) *netlink.Addr {
		a := netip.AddrFrom16([16]byte{0: 0xfd, 14: byte(i >> 8), 15: byte(i)})
		return &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(a, 128))}
	}
	lo := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 1}}
	const addresses = 1000 // a dump of several messages
	if err := h.Do(func() (err error) {
		for i := 1; i <= addresses && err == nil; i++ {
			err = netlink.AddrAdd(lo, address(i))
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	changed := make(chan error, 1)
	go func() {
		changed <- h.Do(func() (err error) {
			for i := 0; i < 500 && err == nil; i++ {
				err = errors.Join(netlink.AddrDel(lo, address(1)), netlink.AddrAdd(lo, address(1)))
			}
			return err
		})
	}()
	for len(changed) == 0 {
		if err := h.onHost(func() error { return awaitLinks(t.Context(), h.Spec().Interfaces) }); err != nil {
			t.Error(err)
			break
		}
	}
	if err := <-changed; err != nil {
		t.Error(err)
	}
}
