package fw

import (
	"cmp"
	"encoding/binary"
	"errors"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// tableSocket sends the transactions for one table. It encodes the messages itself, because the library cannot set a table's
// flags, and has the kernel echo and acknowledge each rule, which takes longer than the transaction.
type tableSocket struct {
	conn      *netlink.Conn
	family    nftables.TableFamily
	name      string
	commented bool  // the rules get comments
	err       error // the errors of encoding messages, which commit returns
}

// openTable opens a socket for a table, which need not exist. The caller closes conn.
func (k kernel) openTable(family nftables.TableFamily, name string) (*tableSocket, error) {
	conn, err := k.dial(nil)
	if err != nil {
		return nil, err
	}
	t := &tableSocket{conn: conn, family: family, name: name}
	return t, growBuffers(conn)
}

// contentMessages returns the messages that add chains and their rules. described has the comments, or is nil.
func (t *tableSocket) contentMessages(chains []chainRules, described content) (batch []netlink.Message) {
	for _, c := range chains {
		batch = append(batch, t.chainMessage(c.chain))
	}
	for i, c := range chains {
		for n, exprs := range c.rules {
			text := ""
			if t.commented {
				text = described[i].comments[n]
			}
			batch = append(batch, t.commentedRuleMessage(c.chain.Name, exprs, text))
		}
	}
	return batch
}

// change makes a change that is not empty, in one transaction.
func (t *tableSocket) change(change tableChange) error {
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
		batch = append(batch, t.commentedRuleMessage(r.chain.Name, r.exprs, r.comment))
	}
	for _, c := range change.deleted {
		batch = append(batch, t.message(unix.NFT_MSG_DELCHAIN, 0, func(a *netlink.AttributeEncoder) {
			a.String(unix.NFTA_CHAIN_NAME, c.Name)
		}))
	}
	return t.commit(batch...)
}

func (t *tableSocket) deleteMessage() netlink.Message {
	return t.message(unix.NFT_MSG_DELTABLE, 0, func(*netlink.AttributeEncoder) {})
}

// chainMessage returns the message that adds a chain. A base chain has the policy accept, and is by default of type filter.
func (t *tableSocket) chainMessage(c *nftables.Chain) netlink.Message {
	return t.message(unix.NFT_MSG_NEWCHAIN, netlink.Create, func(a *netlink.AttributeEncoder) {
		a.String(unix.NFTA_CHAIN_NAME, c.Name)
		if c.Hooknum == nil {
			return
		}
		a.String(unix.NFTA_CHAIN_TYPE, string(cmp.Or(c.Type, nftables.ChainTypeFilter)))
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
func (t *tableSocket) ruleMessage(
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

// commentedRuleMessage is ruleMessage with a comment, if the rules of the table get comments.
func (t *tableSocket) commentedRuleMessage(chain string, exprs []expr.Any, comment string) netlink.Message {
	m := t.ruleMessage(chain, exprs)
	if t.commented {
		attribute, err := netlink.MarshalAttributes([]netlink.Attribute{{Type: unix.NFTA_RULE_USERDATA, Data: encodeComment(comment)}})
		t.err = errors.Join(t.err, err)
		m.Data = append(m.Data, attribute...)
	}
	return m
}

// message builds a message for this table. The table's name is attribute 1 of tables, chains and rules.
func (t *tableSocket) message(kind uint16, flags netlink.HeaderFlags, fill func(*netlink.AttributeEncoder)) netlink.Message {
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
func (t *tableSocket) commit(batch ...netlink.Message) error {
	delimiter := func(kind netlink.HeaderType) []netlink.Message {
		header := netlink.Header{Type: kind, Flags: netlink.Request}
		return []netlink.Message{{Header: header, Data: []byte{0, 0, 0, unix.NFNL_SUBSYS_NFTABLES}}}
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
func (t *tableSocket) discardReplies() {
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
