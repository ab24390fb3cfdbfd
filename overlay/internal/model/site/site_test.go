package site

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

func TestLocate(t *testing.T) {
	addr := netip.MustParseAddr
	attachments := []Attachment{{Interface: "ov-r", Local: []netip.Addr{addr("10.90.0.1")}, Peers: []netip.Addr{addr("10.90.0.2")}, Prefixes: prefixes("10.30.0.0/24")}}
	m := &Model{
		Attachments: attachments,
		Self: Member{
			Name: "a", Overlay: addr("fd00::a"), Granted: prefixes("10.0.0.0/8"), Announced: prefixes("10.1.0.0/24"),
			Attached: AttachedOf(attachments, prefixes("10.1.0.7/32", "10.1.0.8/32")),
		},
		Others: []Member{{
			Name: "b", Overlay: addr("fd00::b"), Announced: prefixes("10.1.0.0/24", "10.2.0.0/24"),
			Attached: []record.Attached{{Prefix: netip.MustParsePrefix("10.1.0.7/32"), Connected: true}},
		}},
	}
	for _, tt := range []struct {
		addr        string
		kind        Kind
		owner, link string
	}{
		{"192.0.2.1", Elsewhere, "", ""},
		{"10.1.0.5", Network, "a", ""},
		{"10.2.0.5", Network, "b", ""},
		{"10.1.0.7", AttachedPeer, "b", ""},
		{"10.1.0.8", AttachedPeer, "a", ""},
		{"10.30.0.1", AttachedPeer, "a", "ov-r"},
		{"10.90.0.2", AttachedPeer, "a", "ov-r"},
		{"10.90.0.1", Gateway, "a", ""},
		{"fd00::b", Gateway, "b", ""},
	} {
		got, owner := m.Locate(addr(tt.addr)), ""
		if got.Member != nil {
			owner = got.Member.Name
		}
		if got.Kind != tt.kind || owner != tt.owner || got.Interface != tt.link {
			t.Errorf("%s: kind %d of %q on %q, want %+v", tt.addr, got.Kind, owner, got.Interface, tt)
		}
	}
}
