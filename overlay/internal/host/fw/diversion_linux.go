package fw

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const (
	// cameBack marks packets between the two interfaces. WireGuard resets the mark (send4 in
	// drivers/net/wireguard/socket.c).
	cameBack = 0x706d696d
	// mostDiverted is how many prefixes have a rule each; with more, all packets are diverted.
	mostDiverted = 64
)

// Diversion leads packets that are about to enter one interface into another one, and what
// comes out of that into the first. Routes and firewalls have had their say by then.
type Diversion struct {
	table  *ownedTable
	beside *net.Interface
}

// NewDiversion makes one that diverts nothing yet.
func NewDiversion(main, beside *net.Interface) (*Diversion, error) {
	const lacking = "nftables: %w; want Linux 5.16 or newer with nft_fwd_netdev, or datapath: userspace"
	t, err := kernel{}.openOwned(nftables.TableFamilyNetdev, TableName(beside.Name))
	if err != nil {
		return nil, fmt.Errorf(lacking, err)
	}
	d := &Diversion{table: t, beside: beside}
	err = t.commit(
		t.chain(&nftables.Chain{Name: "out", Hooknum: nftables.ChainHookEgress, Priority: nftables.ChainPriorityFilter, Device: main.Name}),
		t.chain(&nftables.Chain{Name: "back", Hooknum: nftables.ChainHookIngress, Priority: nftables.ChainPriorityFilter, Device: beside.Name}),
		d.forward("back", main, &expr.Immediate{Register: 1, Data: binary.NativeEndian.AppendUint32(nil, cameBack)},
			&expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1}))
	if err != nil {
		return nil, errors.Join(fmt.Errorf(lacking, err), t.close())
	}
	return d, nil
}

// Close takes the table away.
func (d *Diversion) Close() error { return d.table.close() }

// Set replaces the destinations, in one step.
func (d *Diversion) Set(to []netip.Prefix) error {
	fresh := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, cameBack)},
	}
	batch := []netlink.Message{d.table.message(unix.NFT_MSG_DELRULE, 0, func(a *netlink.AttributeEncoder) { a.String(unix.NFTA_RULE_CHAIN, "out") })}
	if len(to) > mostDiverted {
		batch, to = append(batch, d.forward("out", d.beside, fresh...)), nil
	}
	for _, p := range to {
		protocol, offset, size := uint16(unix.ETH_P_IP), uint32(16), uint32(4)
		if p.Addr().Is6() {
			protocol, offset, size = unix.ETH_P_IPV6, 24, 16
		}
		batch = append(batch, d.forward("out", d.beside, slices.Concat(fresh, []expr.Any{
			&expr.Meta{Key: expr.MetaKeyPROTOCOL, Register: 1},
			&expr.Cmp{Register: 1, Data: binary.BigEndian.AppendUint16(nil, protocol)},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: size},
			&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: size, Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen()), Xor: make([]byte, size)},
			&expr.Cmp{Register: 1, Data: p.Addr().AsSlice()},
		})...))
	}
	return d.table.commit(batch...)
}

// forward is a rule that ends in "fwd to" an interface.
func (d *Diversion) forward(chain string, to *net.Interface, first ...expr.Any) netlink.Message {
	first = append(slices.Clip(first), &expr.Immediate{Register: 1, Data: binary.NativeEndian.AppendUint32(nil, uint32(to.Index))})
	return d.table.rule(chain, first, fwdToRegister)
}

func fwdToRegister(a *netlink.AttributeEncoder) error {
	a.String(unix.NFTA_EXPR_NAME, "fwd")
	a.Nested(unix.NFTA_EXPR_DATA, func(a *netlink.AttributeEncoder) error {
		a.Uint32(unix.NFTA_FWD_SREG_DEV, 1)
		return nil
	})
	return nil
}
