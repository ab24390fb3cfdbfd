package fw

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// tableOwner is NFT_TABLE_F_OWNER of linux/netfilter/nf_tables.h, since Linux 5.12.
const tableOwner = 2

// ownedTable is a table that belongs to one netlink socket: no other process can change it, `nft flush ruleset` skips
// it, and the kernel deletes it when the socket is closed. The library cannot set a table's flags, so this type encodes
// the messages itself.
type ownedTable struct {
	conn   *netlink.Conn
	family nftables.TableFamily
	name   string
	err    error // the errors of encoding messages, which commit returns
}

// openOwned opens a socket, and creates an empty table that this socket owns.
func (k kernel) openOwned(family nftables.TableFamily, name string) (*ownedTable, error) {
	conn, err := k.dial()
	if err != nil {
		return nil, err
	}
	t := &ownedTable{conn: conn, family: family, name: ownedName(name)}
	if err := errors.Join(growBuffers(conn), t.commit(t.createMessage())); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return t, nil
}

// close deletes the table and closes the socket. Closing alone may leave the table in force, because a child process has
// a copy of the socket until its exec.
func (t *ownedTable) close() error {
	_ = t.commit(t.deleteMessage()) // after an error, the table ends with the socket
	return t.conn.Close()
}

// replace sets the content of the table, in one transaction.
func (t *ownedTable) replace(chains []chainRules) error {
	batch := []netlink.Message{t.deleteMessage(), t.createMessage()}
	for _, c := range chains {
		batch = append(batch, t.chainMessage(c.chain))
	}
	for _, c := range chains {
		for _, exprs := range c.rules {
			batch = append(batch, t.ruleMessage(c.chain.Name, exprs))
		}
	}
	return t.commit(batch...)
}

// change makes a change that is not empty, in one transaction.
func (t *ownedTable) change(change tableChange) error {
	var batch []netlink.Message
	for _, c := range change.created {
		batch = append(batch, t.chainMessage(c))
	}
	for _, c := range change.flushed {
		batch = append(batch, t.message(unix.NFT_MSG_DELRULE, 0, func(a *netlink.AttributeEncoder) {
			a.String(unix.NFTA_RULE_CHAIN, c.Name)
		}))
	}
	for _, r := range change.rules {
		batch = append(batch, t.ruleMessage(r.chain.Name, r.exprs))
	}
	for _, c := range change.deleted {
		batch = append(batch, t.message(unix.NFT_MSG_DELCHAIN, 0, func(a *netlink.AttributeEncoder) {
			a.String(unix.NFTA_CHAIN_NAME, c.Name)
		}))
	}
	return t.commit(batch...)
}

func (t *ownedTable) createMessage() netlink.Message {
	return t.message(unix.NFT_MSG_NEWTABLE, netlink.Create|netlink.Excl, func(a *netlink.AttributeEncoder) {
		a.Uint32(unix.NFTA_TABLE_FLAGS, tableOwner)
	})
}

func (t *ownedTable) deleteMessage() netlink.Message {
	return t.message(unix.NFT_MSG_DELTABLE, 0, func(*netlink.AttributeEncoder) {})
}

// chainMessage returns the message that adds a chain. A base chain is of type filter, with the policy accept.
func (t *ownedTable) chainMessage(c *nftables.Chain) netlink.Message {
	return t.message(unix.NFT_MSG_NEWCHAIN, netlink.Create, func(a *netlink.AttributeEncoder) {
		a.String(unix.NFTA_CHAIN_NAME, c.Name)
		if c.Hooknum == nil {
			return
		}
		a.String(unix.NFTA_CHAIN_TYPE, string(nftables.ChainTypeFilter))
		a.Nested(unix.NFTA_CHAIN_HOOK, func(a *netlink.AttributeEncoder) error {
			a.Uint32(unix.NFTA_HOOK_HOOKNUM, uint32(*c.Hooknum))
			a.Int32(unix.NFTA_HOOK_PRIORITY, int32(*c.Priority))
			if c.Device != "" {
				a.String(unix.NFTA_HOOK_DEV, c.Device)
			}
			return nil
		})
	})
}

// ruleMessage returns the message that appends a rule to a chain. The functions in last encode further expressions, which
// the library does not know.
func (t *ownedTable) ruleMessage(
	chain string, exprs []expr.Any, last ...func(*netlink.AttributeEncoder) error,
) netlink.Message {
	return t.message(unix.NFT_MSG_NEWRULE, netlink.Create|netlink.Append, func(a *netlink.AttributeEncoder) {
		a.String(unix.NFTA_RULE_CHAIN, chain)
		a.Nested(unix.NFTA_RULE_EXPRESSIONS, func(a *netlink.AttributeEncoder) error {
			for _, e := range exprs {
				a.Do(netlink.Nested|unix.NFTA_LIST_ELEM, func() ([]byte, error) { return expr.Marshal(byte(t.family), e) })
			}
			for _, encode := range last {
				a.Nested(unix.NFTA_LIST_ELEM, encode)
			}
			return nil
		})
	})
}

// message builds a message for this table. The table's name is attribute 1 of tables, chains and rules.
func (t *ownedTable) message(kind uint16, flags netlink.HeaderFlags, fill func(*netlink.AttributeEncoder)) netlink.Message {
	a := netlink.NewAttributeEncoder()
	a.ByteOrder = binary.BigEndian
	a.String(unix.NFTA_TABLE_NAME, t.name)
	fill(a)
	data, err := a.Encode()
	t.err = errors.Join(t.err, err)
	return netlink.Message{
		Header: netlink.Header{Type: nftablesMessage(kind), Flags: netlink.Request | flags},
		Data:   append([]byte{byte(t.family), 0, 0, 0}, data...),
	}
}

// commit sends a batch as one transaction, which makes all changes or none. The kernel answers before the write returns:
// with an error for each message that fails, or else with the acknowledgement that commit requests for the last message.
func (t *ownedTable) commit(batch ...netlink.Message) error {
	delimiter := func(kind netlink.HeaderType) []netlink.Message {
		return []netlink.Message{{Header: netlink.Header{Type: kind, Flags: netlink.Request}, Data: []byte{0, 0, 0, unix.NFNL_SUBSYS_NFTABLES}}}
	}
	if t.err != nil {
		return t.err
	}
	batch[len(batch)-1].Header.Flags |= netlink.Acknowledge
	transaction := slices.Concat(delimiter(unix.NFNL_MSG_BATCH_BEGIN), batch, delimiter(unix.NFNL_MSG_BATCH_END))
	if _, err := t.conn.SendMessages(transaction); err != nil {
		return err
	}
	_, err := t.conn.Receive()
	if err != nil {
		t.discardReplies()
	}
	return err
}

// discardReplies empties the socket, so that the next transaction does not read the replies to a failed
// transaction.
func (t *ownedTable) discardReplies() {
	raw, err := t.conn.SyscallConn()
	if err != nil {
		return
	}
	// The loop ends with EAGAIN when the socket is empty. Control fails only for a closed socket, which has no replies.
	_ = raw.Control(func(fd uintptr) {
		for err == nil || errors.Is(err, unix.ENOBUFS) {
			_, _, err = unix.Recvfrom(int(fd), make([]byte, 1), unix.MSG_DONTWAIT)
		}
	})
}
