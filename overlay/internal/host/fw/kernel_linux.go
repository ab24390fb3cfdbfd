package fw

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"github.com/mdlayher/netlink/nltest"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// kernel opens netlink connections to nftables. The zero value uses the real kernel.
type kernel struct {
	fake nltest.Func // answers in place of the kernel in a test
}

// conn returns a connection of the nftables library.
func (k kernel) conn() (*nftables.Conn, error) {
	c, err := nftables.New(nftables.WithTestDial(k.fake), nftables.WithSockOptions(growBuffers))
	if err != nil {
		return nil, kernelError(err)
	}
	return c, nil
}

// clearLabels removes conntrack labels from all entries.
func (k kernel) clearLabels(labels hostnet.Labels) error {
	if k.fake != nil {
		return nil
	}
	return hostnet.Conntrack{}.ClearLabels(labels)
}

// growBuffers makes room for a transaction of thousands of rules, and for its replies. The kernel allocates memory
// only for queued messages.
func growBuffers(c *netlink.Conn) error {
	const size = 64 << 20
	// If the buffers stay small, a transaction that does not fit returns an error.
	_ = c.SetWriteBuffer(size)
	_ = c.SetReadBuffer(size)
	return nil
}

// dial returns a plain netlink socket, for the messages that the nftables library cannot encode or decode.
func (k kernel) dial(cfg *netlink.Config) (*netlink.Conn, error) {
	if k.fake != nil {
		return nltest.Dial(k.fake), nil
	}
	c, err := netlink.Dial(unix.NETLINK_NETFILTER, cfg)
	return c, kernelError(err)
}

// replyBuffer is the buffer for the replies to a request. The kernel makes the parts of a listing as long as the reader's buffer,
// up to 32 KiB (netlink_recvmsg in net/netlink/af_netlink.c). It walks the rules from the beginning for each part, so short parts
// make the listing of a large table slow.
const replyBuffer = 32 << 10

// request sends one nftables request of the kind NFT_MSG_*, on a socket of its own, and returns the replies.
func (k kernel) request(kind uint16, flags netlink.HeaderFlags, family nftables.TableFamily, attributes ...netlink.Attribute) ([]netlink.Message, error) {
	data, err := netlink.MarshalAttributes(attributes)
	if err != nil {
		return nil, err
	}
	c, err := k.dial(&netlink.Config{MessageBufferSize: replyBuffer})
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close() }()
	replies, err := c.Execute(netlink.Message{
		Header: netlink.Header{Type: nftablesMessage(kind), Flags: netlink.Request | flags},
		Data:   append([]byte{byte(family), 0, 0, 0}, data...), // struct nfgenmsg, and the attributes
	})
	return replies, kernelError(err)
}

// maxReadAttempts is how often a listing is repeated if the rules changed during it.
const maxReadAttempts = 8

// errRulesetChanging says that other programs change the rules faster than we can read them.
var errRulesetChanging = errors.New("the rules change faster than they can be read")

// readConsistently repeats a listing until the generation of the ruleset is the same before and after the listing.
// A listing takes several requests, and could otherwise mix chains and rules of different generations. A transient
// error also repeats the listing.
func (k kernel) readConsistently(list func() error) error {
	return k.readGeneration(func(uint32) error { return list() })
}

// readGeneration is readConsistently for a listing that needs the generation ID.
func (k kernel) readGeneration(list func(id uint32) error) error {
	err := errRulesetChanging
	for range maxReadAttempts {
		before, listErr := k.rulesetGeneration()
		if listErr == nil {
			listErr = list(before)
		}
		if transient(listErr) {
			err = listErr
			continue
		}
		after, afterErr := k.rulesetGeneration()
		if before == after || afterErr != nil { // the listing is consistent, or its consistency cannot be checked
			return errors.Join(listErr, afterErr)
		}
	}
	return err
}

// transient reports whether a netlink error may be gone the next time: an interrupted or overrun
// reply, and locks that another process holds.
func transient(err error) bool {
	for _, e := range []error{unix.EINTR, unix.EAGAIN, unix.EBUSY, unix.ENOBUFS, unix.ERESTART} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// rulesetGeneration returns the generation ID of the ruleset, which each transaction increments.
func (k kernel) rulesetGeneration() (uint32, error) {
	replies, err := k.request(unix.NFT_MSG_GETGEN, 0, nftables.TableFamilyUnspecified)
	if err != nil {
		return 0, fmt.Errorf("count changes: %w", err)
	}
	for _, a := range replies {
		if id, ok := rulesetGenerationOf(a); ok {
			return id, nil
		}
	}
	return 0, errors.New("count changes: no answer")
}

// comments returns the comments of all rules in a table of family inet, in order, with "" for a rule without a comment.
func (k kernel) comments(table string) (all []string, _ error) {
	rules, err := k.listRules(table, "")
	for _, r := range rules {
		all = append(all, r.comment)
	}
	return all, err
}

// listedRule is a rule in the kernel. Its expressions stay encoded, because the library decodes them slowly, and cannot decode
// every expression that it can encode (expr.Ct with a direction).
type listedRule struct {
	comment     string
	expressions []byte
}

// listRules returns the rules of a chain in a table of family inet, in order. The chain "" stands for all chains.
func (k kernel) listRules(table, chain string) ([]listedRule, error) {
	filter := []netlink.Attribute{{Type: unix.NFTA_RULE_TABLE, Data: append([]byte(table), 0)}}
	if chain != "" {
		filter = append(filter, netlink.Attribute{Type: unix.NFTA_RULE_CHAIN, Data: append([]byte(chain), 0)})
	}
	replies, err := k.request(unix.NFT_MSG_GETRULE, netlink.Dump, nftables.TableFamilyINet, filter...)
	if err != nil {
		return nil, fmt.Errorf("list rules: %w", err)
	}
	var all []listedRule
	for _, a := range replies {
		if a.Header.Type != nftablesMessage(unix.NFT_MSG_NEWRULE) || len(a.Data) < nfgenmsgLen {
			continue
		}
		d, err := netlink.NewAttributeDecoder(a.Data[nfgenmsgLen:])
		if err != nil {
			return nil, fmt.Errorf("list rules: %w", err)
		}
		ruleTable := ""
		var rule listedRule
		for d.Next() {
			switch d.Type() {
			case unix.NFTA_RULE_TABLE:
				ruleTable = d.String()
			case unix.NFTA_RULE_USERDATA:
				rule.comment = decodeComment(d.Bytes())
			case unix.NFTA_RULE_EXPRESSIONS:
				rule.expressions = d.Bytes()
			}
		}
		if err := d.Err(); err != nil {
			return nil, fmt.Errorf("list rules: %w", err)
		}
		if ruleTable == table { // old kernels list the rules of all tables
			all = append(all, rule)
		}
	}
	return all, nil
}

// nfgenmsgLen is the size of struct nfgenmsg (nfnetlink.h), which is before the
// attributes of every message.
const nfgenmsgLen = 4

func nftablesMessage(kind uint16) netlink.HeaderType {
	return netlink.HeaderType(unix.NFNL_SUBSYS_NFTABLES<<8 | kind)
}

// rulesetGenerationOf returns the generation ID in the message with which the kernel ends a transaction. ok is false for
// every other message.
func rulesetGenerationOf(m netlink.Message) (id uint32, ok bool) {
	if m.Header.Type != nftablesMessage(unix.NFT_MSG_NEWGEN) || len(m.Data) < nfgenmsgLen {
		return 0, false
	}
	d, err := netlink.NewAttributeDecoder(m.Data[nfgenmsgLen:])
	if err != nil {
		return 0, false
	}
	d.ByteOrder = binary.BigEndian
	for d.Next() {
		if d.Type() == unix.NFTA_GEN_ID {
			id = d.Uint32()
			ok = true
		}
	}
	return id, ok && d.Err() == nil
}

// kernelError adds the missing permission or kernel feature to an error.
func kernelError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("no permission to change the firewall (run as root or grant CAP_NET_ADMIN): %w", err)
	case errors.Is(err, unix.EINVAL), errors.Is(err, unix.EOPNOTSUPP), errors.Is(err, unix.EPROTONOSUPPORT),
		errors.Is(err, unix.EAFNOSUPPORT), errors.Is(err, unix.ENOENT):
		// These errors come from a kernel without nfnetlink, nf_tables, the inet family or a type of expression.
		return fmt.Errorf("kernel lacks nftables, or a part that is needed (nft_rt, nft_exthdr): %w: %w", errors.ErrUnsupported, err)
	}
	return err
}
