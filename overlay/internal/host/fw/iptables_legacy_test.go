//go:build linux

package fw

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// oldRule is an entry of a table as the kernel gives it out.
type oldRule struct {
	in, out string
	target  string // "" for a verdict
	data    []byte
}

func verdict(v int32) []byte { return binary.NativeEndian.AppendUint32(nil, uint32(v)) }

// encode returns the table and where each entry begins.
func (l legacy) encode(rules []oldRule) (table []byte, at []uint32) {
	for _, r := range rules {
		e := make([]byte, l.headerSize+extHeader)
		for i, name := range []string{r.in, r.out} {
			copy(e[l.addressesSize+i*unix.IFNAMSIZ:], name)
			if name != "" {
				copy(e[l.addressesSize+(2+i)*unix.IFNAMSIZ:], slices.Repeat([]byte{0xff}, len(name)+1))
			}
		}
		copy(e[l.headerSize+2:], r.target)
		e = append(e, r.data...)
		e = append(e, make([]byte, -len(e)&7)...)
		binary.NativeEndian.PutUint16(e[l.offsetsAt:], uint16(l.headerSize))
		binary.NativeEndian.PutUint16(e[l.offsetsAt+2:], uint16(len(e)))
		at = append(at, uint32(len(table)))
		table = append(table, e...)
	}
	return table, at
}

// oldTable has a rule for the interface lan0 and the policy drop.
func (l legacy) oldTable() (table []byte, entry, underflow uint32) {
	const drop = -1 - 0 // NF_DROP
	table, at := l.encode([]oldRule{
		{in: "lan0", data: verdict(-1 - 1)},
		{data: verdict(drop)},
		{target: "ERROR", data: make([]byte, 30)},
	})
	return table, at[0], at[1]
}

func TestOldTableIsRead(t *testing.T) {
	for _, l := range []legacy{legacy4, legacy6} {
		table, entry, underflow := l.oldTable()
		rs, base, err := l.decode(legacyForward, table, entry, underflow)
		if err != nil {
			t.Fatalf("%s: %v", l.command, err)
		}
		if o := rs.evaluate(base, packet{in: "pm0"}); !o.drop || o.mayAccept || o.why != "its policy" {
			t.Errorf("%s: from pm0: %+v", l.command, o)
		}
		if o := rs.evaluate(base, packet{in: "lan0"}); !o.accept {
			t.Errorf("%s: from lan0: %+v", l.command, o)
		}
		for n := 1; n < len(table); n += 8 {
			if _, _, err := l.decode(legacyForward, table[:n], entry, underflow); err == nil && n < int(underflow) {
				t.Errorf("%s: %d of %d bytes are taken for a table", l.command, n, len(table))
			}
		}
	}
}

func FuzzOldTable(f *testing.F) {
	for _, l := range []legacy{legacy4, legacy6} {
		table, entry, underflow := l.oldTable()
		f.Add(l.family == nftables.TableFamilyIPv6, table, entry, underflow)
	}
	f.Fuzz(func(t *testing.T, v6 bool, table []byte, entry, underflow uint32) {
		l := legacy4
		if v6 {
			l = legacy6
		}
		rs, base, err := l.decode(legacyForward, table, entry, underflow)
		if err != nil {
			return
		}
		if o := rs.evaluate(base, packet{in: "pm0"}); o.accept && o.drop {
			t.Errorf("%+v", o)
		}
	})
}
