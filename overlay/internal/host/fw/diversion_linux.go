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
	// reinjectedMark marks the packets that the auxiliary interface has returned, so that they are not diverted again.
	// WireGuard resets the mark (send4 in drivers/net/wireguard/socket.c).
	reinjectedMark = 0x706d696d
	// maxDiverted limits the prefixes that get a rule each. With more prefixes, all packets are diverted.
	maxDiverted = 64
)

// Diversion lets this process handle some packets before the kernel's WireGuard encrypts them. The main interface is the
// WireGuard interface, and the auxiliary interface is a TUN interface that the process reads and writes.
//
// Chain "out" redirects packets from the egress hook of the main interface to the auxiliary interface. Routing and
// filtering are complete at that hook. Chain "back" reinjects the packets that the auxiliary interface returns.
type Diversion struct {
	table     *ownedTable
	auxiliary *net.Interface
}

// NewDiversion returns a Diversion that diverts no packet yet.
func NewDiversion(main, auxiliary *net.Interface) (*Diversion, error) {
	const unsupportedFormat = "nftables: %w; want Linux 5.16 or newer with nft_fwd_netdev, or datapath: userspace"
	t, err := kernel{}.openOwned(nftables.TableFamilyNetdev, TableName(auxiliary.Name))
	if err != nil {
		return nil, fmt.Errorf(unsupportedFormat, err)
	}
	d := &Diversion{table: t, auxiliary: auxiliary}
	err = t.commit(
		t.chainMessage(&nftables.Chain{
			Name: "out", Hooknum: nftables.ChainHookEgress, Priority: nftables.ChainPriorityFilter, Device: main.Name,
		}),
		t.chainMessage(&nftables.Chain{
			Name: "back", Hooknum: nftables.ChainHookIngress, Priority: nftables.ChainPriorityFilter, Device: auxiliary.Name,
		}),
		d.forward("back", main, setMeta(expr.MetaKeyMARK, hostOrder(reinjectedMark))...))
	if err != nil {
		return nil, errors.Join(fmt.Errorf(unsupportedFormat, err), t.close())
	}
	return d, nil
}

// Close deletes the table.
func (d *Diversion) Close() error { return d.table.close() }

// Set replaces the destinations whose packets are diverted, in one transaction.
func (d *Diversion) Set(to []netip.Prefix) error {
	notReinjected := compareMeta(expr.MetaKeyMARK, expr.CmpOpNeq, hostOrder(reinjectedMark))
	flush := d.table.message(unix.NFT_MSG_DELRULE, 0, func(a *netlink.AttributeEncoder) {
		a.String(unix.NFTA_RULE_CHAIN, "out")
	})
	batch := []netlink.Message{flush}
	if len(to) > maxDiverted {
		batch = append(batch, d.forward("out", d.auxiliary, notReinjected...))
		to = nil
	}
	for _, p := range to {
		etherType := uint16(unix.ETH_P_IP)
		if p.Addr().Is6() {
			etherType = unix.ETH_P_IPV6
		}
		match := slices.Concat(
			notReinjected,
			compareMeta(expr.MetaKeyPROTOCOL, expr.CmpOpEq, binary.BigEndian.AppendUint16(nil, etherType)),
			[]expr.Any{loadAddress(familyOf(p), destination)},
			matchPrefix(p),
		)
		batch = append(batch, d.forward("out", d.auxiliary, match...))
	}
	return d.table.commit(batch...)
}

// forward returns the message that appends a rule to a chain. The rule has the expressions in first, and then "fwd to"
// the interface.
func (d *Diversion) forward(chain string, to *net.Interface, first ...expr.Any) netlink.Message {
	first = append(slices.Clip(first), &expr.Immediate{Register: 1, Data: hostOrder(uint32(to.Index))})
	return d.table.ruleMessage(chain, first, fwdToRegister)
}

// fwdToRegister encodes the expression "fwd", which sends the packet through the interface whose index is in register 1.
func fwdToRegister(a *netlink.AttributeEncoder) error {
	a.String(unix.NFTA_EXPR_NAME, "fwd")
	a.Nested(unix.NFTA_EXPR_DATA, func(a *netlink.AttributeEncoder) error {
		a.Uint32(unix.NFTA_FWD_SREG_DEV, 1)
		return nil
	})
	return nil
}
