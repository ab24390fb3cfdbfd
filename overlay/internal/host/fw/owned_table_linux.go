package fw

import (
	"errors"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// tableOwner is NFT_TABLE_F_OWNER of linux/netfilter/nf_tables.h, since Linux 5.12.
const tableOwner = 2

// ownedTable is a table that belongs to one netlink socket: no other process can change it, `nft flush ruleset` skips
// it, and the kernel deletes it when the socket is closed.
type ownedTable struct{ *tableSocket }

// openOwned opens a socket, and creates an empty table that this socket owns.
func (k kernel) openOwned(family nftables.TableFamily, name string) (*ownedTable, error) {
	socket, err := k.openTable(family, ownedName(name))
	if err != nil {
		return nil, err
	}
	t := &ownedTable{socket}
	if err := t.commit(t.createMessage()); err != nil {
		return nil, errors.Join(err, t.conn.Close())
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
	return t.commit(append([]netlink.Message{t.deleteMessage(), t.createMessage()}, t.contentMessages(chains, nil)...)...)
}

func (t *ownedTable) createMessage() netlink.Message {
	return t.message(unix.NFT_MSG_NEWTABLE, netlink.Create|netlink.Excl, func(a *netlink.AttributeEncoder) {
		a.Uint32(unix.NFTA_TABLE_FLAGS, tableOwner)
	})
}
