package fw

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const (
	// tableOwner is NFT_TABLE_F_OWNER of linux/netfilter/nf_tables.h: the table goes with the
	// socket that made it, and `nft flush ruleset` leaves it alone.
	tableOwner = 2
	// cameBack marks packets between the two interfaces. WireGuard resets the mark (send4 in
	// drivers/net/wireguard/socket.c).
	cameBack = 0x706d696d
	// mostDiverted is how many prefixes have a rule each; with more, all packets are diverted.
	mostDiverted = 64
)

// Diversion leads packets that are about to enter one interface into another one, and what
// comes out of that into the first. Routes and firewalls have had their say by then. It speaks
// netlink itself: the library knows neither fwd nor tables with an owner.
type Diversion struct {
	conn   *netlink.Conn
	beside *net.Interface
	err    error // of encoding
}

// NewDiversion makes one that diverts nothing yet.
func NewDiversion(main, beside *net.Interface) (*Diversion, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return nil, kernelError(err)
	}
	d := &Diversion{conn: conn, beside: beside}
	err = d.commit(
		d.message(unix.NFT_MSG_NEWTABLE, netlink.Create|netlink.Excl, func(a *netlink.AttributeEncoder) { a.Uint32(unix.NFTA_TABLE_FLAGS, tableOwner) }),
		d.chain("out", unix.NF_NETDEV_EGRESS, main), d.chain("back", unix.NF_NETDEV_INGRESS, beside),
		d.forward("back", main, &expr.Immediate{Register: 1, Data: binary.NativeEndian.AppendUint32(nil, cameBack)},
			&expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1}))
	if err != nil {
		return nil, errors.Join(fmt.Errorf("nftables: %w; want Linux 5.16 or newer with nft_fwd_netdev, or datapath: userspace", err), conn.Close())
	}
	return d, nil
}

// Close takes the table away.
func (d *Diversion) Close() error { return d.conn.Close() }

// Set replaces the destinations, in one step.
func (d *Diversion) Set(to []netip.Prefix) error {
	fresh := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, cameBack)},
	}
	batch := []netlink.Message{d.message(unix.NFT_MSG_DELRULE, 0, func(a *netlink.AttributeEncoder) { a.String(unix.NFTA_RULE_CHAIN, "out") })}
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
	return d.commit(batch...)
}

func (d *Diversion) chain(name string, hook uint32, at *net.Interface) netlink.Message {
	return d.message(unix.NFT_MSG_NEWCHAIN, netlink.Create, func(a *netlink.AttributeEncoder) {
		a.String(unix.NFTA_CHAIN_NAME, name)
		a.String(unix.NFTA_CHAIN_TYPE, "filter")
		a.Nested(unix.NFTA_CHAIN_HOOK, func(a *netlink.AttributeEncoder) error {
			a.Uint32(unix.NFTA_HOOK_HOOKNUM, hook)
			a.Uint32(unix.NFTA_HOOK_PRIORITY, 0)
			a.String(unix.NFTA_HOOK_DEV, at.Name)
			return nil
		})
	})
}

// forward is a rule that ends in "fwd to" an interface.
func (d *Diversion) forward(chain string, to *net.Interface, first ...expr.Any) netlink.Message {
	first = append(slices.Clip(first), &expr.Immediate{Register: 1, Data: binary.NativeEndian.AppendUint32(nil, uint32(to.Index))})
	return d.message(unix.NFT_MSG_NEWRULE, netlink.Create|netlink.Append, func(a *netlink.AttributeEncoder) {
		a.String(unix.NFTA_RULE_CHAIN, chain)
		a.Nested(unix.NFTA_RULE_EXPRESSIONS, func(a *netlink.AttributeEncoder) error {
			for _, e := range first {
				a.Do(netlink.Nested|unix.NFTA_LIST_ELEM, func() ([]byte, error) { return expr.Marshal(unix.NFPROTO_NETDEV, e) })
			}
			a.Nested(unix.NFTA_LIST_ELEM, fwdToRegister)
			return nil
		})
	})
}

func fwdToRegister(a *netlink.AttributeEncoder) error {
	a.String(unix.NFTA_EXPR_NAME, "fwd")
	a.Nested(unix.NFTA_EXPR_DATA, func(a *netlink.AttributeEncoder) error {
		a.Uint32(unix.NFTA_FWD_SREG_DEV, 1)
		return nil
	})
	return nil
}

// message is about our table, whose name is attribute 1 of tables, chains and rules.
func (d *Diversion) message(kind uint16, flags netlink.HeaderFlags, fill func(*netlink.AttributeEncoder)) netlink.Message {
	a := netlink.NewAttributeEncoder()
	a.ByteOrder = binary.BigEndian
	a.String(unix.NFTA_TABLE_NAME, "planetmesh-"+d.beside.Name)
	fill(a)
	data, err := a.Encode()
	d.err = errors.Join(d.err, err)
	return netlink.Message{
		Header: netlink.Header{Type: nftablesMessage(kind), Flags: netlink.Request | netlink.Acknowledge | flags},
		Data:   append([]byte{unix.NFPROTO_NETDEV, 0, 0, 0}, data...),
	}
}

// commit makes all changes or none, and reads the answer to each.
func (d *Diversion) commit(batch ...netlink.Message) (first error) {
	edge := func(kind netlink.HeaderType) []netlink.Message {
		return []netlink.Message{{Header: netlink.Header{Type: kind, Flags: netlink.Request}, Data: []byte{0, 0, 0, unix.NFNL_SUBSYS_NFTABLES}}}
	}
	if d.err != nil {
		return d.err
	}
	if _, err := d.conn.SendMessages(slices.Concat(edge(unix.NFNL_MSG_BATCH_BEGIN), batch, edge(unix.NFNL_MSG_BATCH_END))); err != nil {
		return err
	}
	// The answers are there already; a batch that is refused as a whole has only one.
	first = d.conn.SetReadDeadline(time.Now().Add(2 * time.Second))
	for range batch {
		if _, err := d.conn.Receive(); first == nil {
			first = err
		}
	}
	return first
}
