//go:build linux

package podshaper

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const (
	tableName  = "planetmesh"
	tableOwner = 2    // NFT_TABLE_F_OWNER of linux/netfilter/nf_tables.h, since Linux 5.12
	loopback   = 1    // LOOPBACK_IFINDEX of include/net/flow.h
	setChunk   = 1024 // elements that fit the 64 KiB of a netlink attribute
)

// family is IPv4 or IPv6.
type family struct {
	id      nftables.TableFamily
	address nftables.SetDatatype
	source  uint32 // offset in the IP header; the destination follows
}

func familyOf(address netip.Addr) family {
	if address.Is4() {
		return family{nftables.TableFamilyIPv4, nftables.TypeIPAddr, sourceOffset4}
	}
	return family{nftables.TableFamilyIPv6, nftables.TypeIP6Addr, sourceOffset6}
}

// The address sets of a table.
const (
	peerSet   = iota // sources whose packets are held
	wholeSet         // the members of peerSet whose GSO packets are queued without segmentation
	uploadSet        // destinations whose packets count towards the upload rate
	natSet           // addresses beyond the NAT of the pod
	setCount
)

// addressSets has the content of each set. An address is a member only if its value is true.
type addressSets [setCount]map[netip.Addr]bool

// table is an nftables table in a pod's namespace that sends the packets from and to some addresses to the queues.
// The kernel deletes it when its socket is closed, so an agent that is killed leaves nothing behind.
type table struct {
	family
	conn    *nftables.Conn
	sets    [setCount]*nftables.Set
	content addressSets // what the method set has last written to the sets
}

// nftQueue returns the statement that spreads packets over count queues. Packets pass if no socket is bound to their queue.
func nftQueue(first, count uint16) expr.Any {
	return &expr.Queue{Num: first, Total: count, Flag: expr.QueueFlagBypass}
}

// xtQueue does the same as nftQueue with the NFQUEUE target of iptables, which a kernel without nft_queue may have.
func xtQueue(first, count uint16) expr.Any {
	// This is struct xt_NFQ_info_v2 of linux/netfilter/xt_NFQUEUE.h: number, count and bypass, padded to 8 bytes.
	info, _ := binary.Append(nil, binary.NativeEndian, [4]uint16{first, count, 1})
	return &expr.Target{Name: "NFQUEUE", Rev: 2, Info: new(xt.Unknown(info))}
}

// openTable creates the table in the namespace of the calling thread. It tries nftQueue first, and then xtQueue.
func openTable(f family) (*table, error) {
	var failure error
	for _, queue := range []func(first, count uint16) expr.Any{nftQueue, xtQueue} {
		conn, err := nftables.New(nftables.AsLasting(), nftables.WithSockOptions(f.createOwned))
		if err != nil {
			return nil, fmt.Errorf("create the nftables table %s (needs Linux 5.12): %w", tableName, err)
		}
		t := &table{family: f, conn: conn}
		if err = t.fill(queue); err == nil {
			return t, nil
		}
		failure = errors.Join(err, t.close())
	}
	return nil, fmt.Errorf("add nftables rules (needs the kernel modules nft_queue and nft_dup_ipv4 or nft_dup_ipv6): %w", failure)
}

// createOwned creates an empty table that belongs to the socket. The library cannot set the flags of a table.
func (f family) createOwned(conn *netlink.Conn) error {
	attributes := netlink.NewAttributeEncoder()
	attributes.ByteOrder = binary.BigEndian
	attributes.String(unix.NFTA_TABLE_NAME, tableName)
	attributes.Uint32(unix.NFTA_TABLE_FLAGS, tableOwner)
	data, err := attributes.Encode()
	// nftables takes changes only between BATCH_BEGIN and BATCH_END. Their payload is a struct nfgenmsg with the subsystem.
	batch := []byte{0, 0, 0, unix.NFNL_SUBSYS_NFTABLES}
	if err == nil {
		_, err = conn.SendMessages([]netlink.Message{
			{Header: netlink.Header{Type: unix.NFNL_MSG_BATCH_BEGIN, Flags: netlink.Request}, Data: batch},
			{
				Header: netlink.Header{Type: unix.NFNL_SUBSYS_NFTABLES<<8 | unix.NFT_MSG_NEWTABLE, Flags: netlink.Request | netlink.Create | netlink.Excl | netlink.Acknowledge},
				Data:   append([]byte{byte(f.id), 0, 0, 0}, data...),
			},
			{Header: netlink.Header{Type: unix.NFNL_MSG_BATCH_END, Flags: netlink.Request}, Data: batch},
		})
	}
	if err == nil {
		_, err = conn.Receive() // the acknowledgement
	}
	if err != nil {
		return errors.Join(err, conn.Close())
	}
	return nil
}

// fill adds three chains at the prerouting hook, where fragments are still apart, and two at the postrouting hook.
// A packet that leaves a queue goes on with the next chain.
//
//	hold:    iif != lo ip saddr @whole queue to wholeQueues
//	         iif != lo ip saddr @peers queue to segmentQueues
//	nat-in:  iif != lo ip saddr @outside queue to natInQueue
//	restamp: iif != lo ip saddr @peers meta l4proto != tcp meta pkttype host dup to ip daddr drop
//	upload:  mark != translatedMark ip daddr @upload queue to uploadQueue
//	nat-out: mark != translatedMark ip daddr @outside queue to natOutQueue
//
// The chain restamp exists for ping, which computes the RTT from the receive timestamp. The kernel has taken that
// timestamp before the queue, so the RTT would lack the delay. The chain replaces the packet by a copy that passes the
// loopback interface, where the copy gets a new timestamp (loopback_xmit in drivers/net/loopback.c). TCP does not need that.
//
// Neighbor discovery passes all chains, as ARP does. The argument queue is nftQueue or xtQueue.
func (t *table) fill(queue func(first, count uint16) expr.Any) error {
	own := &nftables.Table{Family: t.id, Name: tableName}
	for i, name := range [setCount]string{peerSet: "peers", wholeSet: "whole", uploadSet: "upload", natSet: "outside"} {
		// Without an ID, the library takes the next value of a global counter that has no lock (AddSet in nftables v0.3.0).
		t.sets[i] = &nftables.Set{Table: own, ID: uint32(i + 1), Name: name, KeyType: t.address}
		if err := t.conn.AddSet(t.sets[i], nil); err != nil {
			return err
		}
	}
	// The following functions build the parts of the rules. All expressions pass their values in register 1.
	meta := func(key expr.MetaKey, op expr.CmpOp, value ...byte) []expr.Any {
		return []expr.Any{&expr.Meta{Key: key, Register: 1}, &expr.Cmp{Op: op, Register: 1, Data: value}}
	}
	address := func(offset uint32) expr.Any {
		return &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: offset, Len: t.address.Bytes}
	}
	lookup := func(set int) expr.Any {
		return &expr.Lookup{SourceRegister: 1, SetName: t.sets[set].Name, SetID: t.sets[set].ID}
	}
	// from builds "iif != lo ip saddr @set", followed by the statements.
	from := func(set int, then ...expr.Any) []expr.Any {
		notLoopback := meta(expr.MetaKeyIIF, expr.CmpOpNeq, binary.NativeEndian.AppendUint32(nil, loopback)...)
		return slices.Concat(notLoopback, []expr.Any{address(t.source), lookup(set)}, then)
	}
	destination := address(t.source + t.address.Bytes)
	// to builds "mark != translatedMark ip daddr @set", followed by the statement.
	to := func(set int, then expr.Any) []expr.Any {
		notTranslated := meta(expr.MetaKeyMARK, expr.CmpOpNeq, binary.NativeEndian.AppendUint32(nil, translatedMark)...)
		return append(notTranslated, destination, lookup(set), then)
	}
	// This rule accepts the ICMPv6 types 133 to 137 (RFC 4861).
	neighborDiscovery := slices.Concat(meta(expr.MetaKeyL4PROTO, expr.CmpOpEq, unix.IPPROTO_ICMPV6), []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Len: 1},
		&expr.Range{Op: expr.CmpOpEq, Register: 1, FromData: []byte{133}, ToData: []byte{137}},
		&expr.Verdict{Kind: expr.VerdictAccept},
	})
	for i, c := range []struct {
		name  string
		hook  *nftables.ChainHook
		rules [][]expr.Any
	}{
		{"hold", nftables.ChainHookPrerouting, [][]expr.Any{from(wholeSet, queue(wholeQueues, spread)), from(peerSet, queue(segmentQueues, spread))}},
		{"nat-in", nftables.ChainHookPrerouting, [][]expr.Any{from(natSet, queue(natInQueue, 1))}},
		{"restamp", nftables.ChainHookPrerouting, [][]expr.Any{slices.Concat(from(peerSet),
			meta(expr.MetaKeyL4PROTO, expr.CmpOpNeq, unix.IPPROTO_TCP), meta(expr.MetaKeyPKTTYPE, expr.CmpOpEq, unix.PACKET_HOST),
			[]expr.Any{destination, &expr.Dup{RegAddr: 1}, &expr.Verdict{Kind: expr.VerdictDrop}})}},
		{"upload", nftables.ChainHookPostrouting, [][]expr.Any{to(uploadSet, queue(uploadQueue, 1))}},
		{"nat-out", nftables.ChainHookPostrouting, [][]expr.Any{to(natSet, queue(natOutQueue, 1))}},
	} {
		priority := new(*nftables.ChainPriorityRaw + nftables.ChainPriority(i)) // the chains run in the order of this list
		chain := t.conn.AddChain(&nftables.Chain{Table: own, Name: c.name, Type: nftables.ChainTypeFilter, Hooknum: c.hook, Priority: priority})
		if t.id == nftables.TableFamilyIPv6 {
			t.conn.AddRule(&nftables.Rule{Table: own, Chain: chain, Exprs: neighborDiscovery})
		}
		for _, rule := range c.rules {
			t.conn.AddRule(&nftables.Rule{Table: own, Chain: chain, Exprs: rule})
		}
	}
	return t.conn.Flush()
}

// set replaces the content of the sets, by adding the new addresses and deleting the obsolete addresses.
// After an error the table is of no use.
func (t *table) set(content addressSets) (err error) {
	for i, set := range t.sets {
		addErr := t.change(t.conn.SetAddElements, set, content[i], t.content[i])
		deleteErr := t.change(t.conn.SetDeleteElements, set, t.content[i], content[i])
		err = errors.Join(err, addErr, deleteErr)
	}
	t.content = content
	return err
}

// change applies an operation to the addresses of the table's family that are in a and not in b.
func (t *table) change(operation func(*nftables.Set, []nftables.SetElement) error, set *nftables.Set, a, b map[netip.Addr]bool) error {
	var elements []nftables.SetElement
	for address, member := range a {
		if member && !b[address] && familyOf(address).id == t.id {
			elements = append(elements, nftables.SetElement{Key: address.AsSlice()})
		}
	}
	for chunk := range slices.Chunk(elements, setChunk) {
		if err := errors.Join(operation(set, chunk), t.conn.Flush()); err != nil {
			return fmt.Errorf("update the nftables set: %w", err)
		}
	}
	return nil
}

// close deletes the table and closes the socket. Closing alone might leave the table in place, because a child process
// has a copy of the socket until its exec.
func (t *table) close() error {
	t.conn.DelTable(&nftables.Table{Family: t.id, Name: tableName})
	_ = t.conn.Flush() // after an error, the table ends with the socket
	return t.conn.CloseLasting()
}
