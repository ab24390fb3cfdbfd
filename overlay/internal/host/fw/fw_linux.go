package fw

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/userdata"

	"github.com/planetmesh/planetmesh/overlay/internal/support/fdset"
)

// Firewall is our table in the kernel. Use Open to make one. Its methods may be
// called from several goroutines at once.
type Firewall struct {
	table string
	link  string
	log   *slog.Logger
	files *fdset.Set
	kernel
	admitted atomic.Pointer[outbound] // for Admits

	turn      chan struct{} // holds one token: its holder may change the table
	closed    bool          // guarded by turn, as all below
	desired   *Desired      // as it was applied last
	made      []string      // comments of the rules as we made them
	backoff   backoff
	installed uint64      // see Generation
	others    translation // at the last listing
	protected protectedACL
	drops     dropLog
	hits      hitCounters
	dns       []netip.AddrPort // see RedirectDNS
	redirects bool             // the kernel is known to support the rules for dns
	rejected  rejections
	missing   features // what the kernel has refused
}

// Open deletes a table that an earlier run left for this interface, or keeps it. It fails
// with an error that matches errors.ErrUnsupported if the kernel has no
// nftables, os.ErrPermission without CAP_NET_ADMIN, and ErrForeignTable if a
// table with our name is not ours.
func Open(cfg Config) (*Firewall, error) { return open(cfg, kernel{}) }

func open(cfg Config, k kernel) (*Firewall, error) {
	if err := checkLink(cfg.Link); err != nil {
		return nil, fmt.Errorf("firewall: %w", err)
	}
	f := &Firewall{table: TableName(cfg.Link), link: cfg.Link, log: cfg.Logger, files: cfg.Files, kernel: k, turn: make(chan struct{}, 1)}
	if f.log == nil {
		f.log = slog.New(slog.DiscardHandler)
	}
	leave := f.remove
	if cfg.Keep {
		leave = func() error { _, err := f.look(); return err }
	}
	if err := leave(); err != nil && !transient(err) && !errors.Is(err, errUnsteady) { // what is left is replaced by Apply
		return nil, fmt.Errorf("firewall: %w", err)
	}
	if err := f.inheritProtected(); err != nil {
		return nil, fmt.Errorf("firewall: %w", err)
	}
	if cfg.LogDrops {
		var err error
		if f.drops, err = k.openDropLog(); err != nil {
			f.log.Info("dropped sources and denials are not reported; that needs the module nfnetlink_log", "err", err)
		}
	}
	return f, nil
}

// Apply makes the table as desired, in one transaction. It does nothing if the
// table is so already, and repairs it if it is not. Errors are those of Open and
// ErrClosed, after which the table is as it was, and *ContestedError.
func (f *Firewall) Apply(d Desired) error {
	if err := d.validate(); err != nil {
		return fmt.Errorf("firewall: %w", err)
	}
	f.turn <- struct{}{}
	defer func() { <-f.turn }()
	f.desired = &d
	return f.repair()
}

// Repair does what the last Apply did, and nothing if there was none.
func (f *Firewall) Repair() error {
	f.turn <- struct{}{}
	defer func() { <-f.turn }()
	if f.desired == nil {
		return nil
	}
	return f.repair()
}

func (f *Firewall) repair() error {
	if f.closed {
		return ErrClosed
	}
	err := f.apply(*f.desired)
	if err == nil {
		if wait := f.backoff.contestedFor(time.Now()); wait > 0 {
			err = &ContestedError{Table: f.table, Wait: wait}
		}
	}
	if err != nil {
		return fmt.Errorf("firewall: %w", err)
	}
	return nil
}

func (f *Firewall) apply(d Desired) error {
	have, err := f.look()
	if err == nil {
		f.others = have.others
	}
	d.outbound = f.others.outbound
	f.admitted.Store(new(d.outbound))
	f.protect(d) // also if the main table cannot be read or set
	if err != nil {
		return err
	}
	d.dns, d.logGroup, d.missing = f.dns, f.drops.group, f.missing
	f.drops.setRules(d.digest())
	chains := f.chains(d, have.others)
	want := comments(d, chains)
	if have.exists && slices.Equal(have.comments, want) {
		if f.made == nil { // the table of the previous process
			f.hits = newHitCounters(d)
		}
		f.made = want
		return nil
	}
	if f.made != nil && !slices.Equal(have.comments, f.made) {
		if wait := f.backoff.lost(time.Now()); wait > 0 && f.protected.err == nil { // the only copy of the ACL does not wait
			return &ContestedError{Table: f.table, Wait: wait}
		}
	}
	f.readRejected()
	_ = f.countHits() // the new table counts from zero; without the old table there is nothing to count
	return f.install(d, have.others)
}

// set replaces the table in one transaction.
func (f *Firewall) set(chains []chainRules, comments []string) error {
	c, err := f.conn()
	if err != nil {
		return err
	}
	t := &nftables.Table{Family: nftables.TableFamilyINet, Name: f.table}
	c.AddTable(t) // so that deleting it cannot fail
	c.DelTable(t)
	c.AddTable(t)
	for _, ch := range chains {
		ch.chain.Table = t
		c.AddChain(ch.chain)
	}
	n := 0
	for _, ch := range chains {
		for _, exprs := range ch.rules {
			c.AddRule(&nftables.Rule{
				Table: t, Chain: ch.chain, Exprs: exprs,
				UserData: userdata.AppendString(nil, userdata.TypeComment, comments[n]),
			})
			n++
		}
	}
	if err := c.Flush(); err != nil {
		return fmt.Errorf("set table inet %s: %w", f.table, kernelError(err))
	}
	return nil
}

// Close deletes our tables. It is idempotent; later calls of Apply return
// ErrClosed.
func (f *Firewall) Close() error {
	f.turn <- struct{}{}
	defer func() { <-f.turn }()
	if f.closed {
		return nil
	}
	f.drops.close()
	if err := errors.Join(f.protected.close(), f.remove()); err != nil {
		return fmt.Errorf("firewall: %w", err)
	}
	f.closed = true
	return nil
}

// Detach is Close without deleting anything. The ACL's table stays for as long as Config.Files, or a process that
// takes them over, has its owner.
func (f *Firewall) Detach() (err error) {
	f.turn <- struct{}{}
	defer func() { <-f.turn }()
	f.closed = true
	f.drops.close()
	if t := f.protected.table; t != nil {
		err = errors.Join(f.files.PutConn(protectedName(f.link), t.conn), t.conn.Close())
	}
	f.protected = protectedACL{}
	return err
}

// remove deletes our table if it exists.
func (f *Firewall) remove() error {
	have, err := f.look()
	if err != nil || !have.exists {
		return err
	}
	c, err := f.conn()
	if err != nil {
		return err
	}
	c.DelTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: f.table})
	if err := c.Flush(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("delete table inet %s: %w", f.table, kernelError(err))
	}
	return nil
}

// actual is what the kernel has.
type actual struct {
	exists   bool     // our table does
	comments []string // those of the rules in our table, in order
	others   translation
}

// look returns what there is at one moment. A table with a rule that has no
// comment of ours is not ours.
func (f *Firewall) look() (have actual, err error) {
	err = f.steady(func() (err error) { have, err = f.lookOnce(); return err })
	return have, err
}

func (f *Firewall) lookOnce() (actual, error) {
	var have actual
	c, err := f.conn()
	if err != nil {
		return have, err
	}
	tables, err := c.ListTablesOfFamily(nftables.TableFamilyINet)
	if err != nil {
		return have, fmt.Errorf("list tables: %w", kernelError(err))
	}
	all, err := c.ListChains()
	if err != nil {
		return have, fmt.Errorf("list chains: %w", kernelError(err))
	}
	have.others = f.translation(c, all)
	have.exists = slices.ContainsFunc(tables, func(t *nftables.Table) bool { return t.Name == f.table })
	if !have.exists {
		return have, nil
	}
	if have.comments, err = f.comments(f.table); err != nil {
		return have, err
	}
	if slices.ContainsFunc(have.comments, func(c string) bool { return !strings.HasPrefix(c, commentPrefix) }) {
		return have, fmt.Errorf("%w: look at it with `nft list table inet %s` and delete or rename it", ErrForeignTable, f.table)
	}
	return have, nil
}
