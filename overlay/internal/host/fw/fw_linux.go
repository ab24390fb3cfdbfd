package fw

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/support/fdset"
)

// Firewall is our table in the kernel. Open returns a Firewall. Its methods are safe for concurrent use.
//
// The caller gives Apply the whole desired state, and calls Repair whenever the ruleset may have changed. If the
// main table differs, both change it in one transaction. A Firewall ends in one of three ways:
// Close deletes the rules, CloseForRestart keeps only those of Egress, and Detach keeps all rules for the next process.
type Firewall struct {
	table string // the name of the main table
	link  string // the overlay interface
	log   *slog.Logger
	files *fdset.Set // Config.Files
	kernel
	admitted atomic.Pointer[outbound] // a copy of foreignNAT.outbound, which Admits reads without the lock

	semaphore     chan struct{} // the lock, which protects the table and all fields below
	closed        bool          // Close or Detach was called
	desired       *Desired      // the argument of the last Apply; nil before the first Apply
	ruleComments  []string      // the comments of the rules that we have installed or adopted; nil before that
	content       content       // describes the chains with those rules
	wanted        wantedTable
	snapshot      snapshot
	compiled      compiledLists
	backoff       backoff
	installed     uint64     // how often the table was installed; see Generation
	foreignNAT    foreignNAT // from the last time that apply could read the ruleset
	mayKeepSource bool       // the result of MayKeepSource
	protected     protectedACL
	cache         verdictCache
	drops         dropLog
	hits          hitCounters
	notInternet   []netip.Prefix   // Desired.notInternet of the installed table, by which ExitTransit finds its counters
	dns           []netip.AddrPort // the listeners of RedirectDNS
	canRedirect   bool             // the kernel is known to support the rules for dns
	countTransit  bool             // the argument of CountTransit
	rejected      rejections
	missing       features // the features that the kernel has refused
}

// wantedTable caches the rule comments that the main table should have. Most calls of Apply and Repair change nothing.
// Such a call compares these comments with those in the kernel, and builds no rules.
type wantedTable struct {
	state    string // the cache key: the digest of the desired state, and foreignNAT.present
	content  content
	comments []string // the result of content.comments
	accepted bool     // accept has run for this state
}

func (f *Firewall) lock() { f.semaphore <- struct{}{} }

func (f *Firewall) unlock() { <-f.semaphore }

// Open returns a Firewall for an overlay interface. Without Config.Keep, it deletes what an earlier run has left in the
// table, except for the rules of Egress, which keep unencrypted packets of the mesh off the uplinks.
//
// It fails with an error that matches errors.ErrUnsupported if the kernel has no nftables, os.ErrPermission without
// CAP_NET_ADMIN, and ErrForeignTable if a table with our name is not ours.
func Open(cfg Config) (*Firewall, error) { return open(cfg, kernel{}) }

func open(cfg Config, k kernel) (*Firewall, error) {
	if err := checkLink(cfg.Link); err != nil {
		return nil, fmt.Errorf("firewall: %w", err)
	}
	f := &Firewall{
		table:     TableName(cfg.Link),
		link:      cfg.Link,
		log:       cfg.Logger,
		files:     cfg.Files,
		kernel:    k,
		semaphore: make(chan struct{}, 1),
	}
	if f.log == nil {
		f.log = slog.New(slog.DiscardHandler)
	}
	handleLeftover := func() error { return f.reduceToEgress(cfg.Port) }
	if cfg.Keep {
		handleLeftover = func() error { // changes nothing, but finds the errors that Open reports
			_, err := f.readState()
			return err
		}
	}
	err := handleLeftover()
	temporary := transient(err) || errors.Is(err, errRulesetChanging) // harmless, because Apply replaces a table that remains
	if err != nil && !temporary {
		return nil, fmt.Errorf("firewall: %w", err)
	}
	if cfg.LogDrops {
		f.drops, err = k.openDropLog()
		if err != nil {
			f.log.Info("dropped sources and denials are not reported; that needs the module nfnetlink_log", "err", err)
		}
	}
	return f, nil
}

// Apply makes the table as desired, in one transaction, unless the table is already as desired. It returns
// *ContestedError, ErrClosed or the same errors as Open. After ErrClosed or an error of Open, the table is unchanged.
func (f *Firewall) Apply(d Desired) error {
	if err := d.validate(); err != nil {
		return fmt.Errorf("firewall: %w", err)
	}
	f.lock()
	defer f.unlock()
	if last := f.desired; last != nil {
		d.aclVersion = last.aclVersion
		if !d.sameACL(*last) {
			d.aclVersion++
		}
	}
	if !d.Policy.Denies() {
		f.compiled = compiledLists{}
	}
	d.compiled = &f.compiled
	f.desired = &d
	return f.repair()
}

// Repair repeats the last Apply. It does nothing before the first Apply.
func (f *Firewall) Repair() error {
	f.lock()
	defer f.unlock()
	if f.desired == nil {
		return nil
	}
	return f.repair()
}

// repair applies f.desired. The table counts as contested while another process keeps changing it. During that time,
// repair returns *ContestedError even if the table is as desired. The caller holds the lock.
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

// apply reads the ruleset, completes d from the foreign rules, and updates our three tables: the owned table with the
// copy of the ACL, the table of the kill switch, and the main table. If the ruleset cannot be read, apply updates only
// the owned table, with the foreign rules of the last reading.
func (f *Firewall) apply(d Desired) error {
	var known *kernelState // nil if the ruleset cannot be read
	have, err := f.currentState()
	if err == nil {
		known = &have
		f.foreignNAT = have.foreignNAT
	}
	f.mayKeepSource = f.mayKeepSource || err != nil || f.foreignNAT.hasFixedSNAT || f.foreignNAT.hasFlowtable
	d.outbound = f.foreignNAT.outbound
	d.reflected = f.foreignNAT.reflected
	d.hasFlowtable = f.foreignNAT.hasFlowtable
	d.generation = f.generationFor(d, known)
	f.admitted.Store(new(d.outbound))
	f.updateProtected(d) // also if the main table cannot be read or set
	if err != nil {
		return err
	}
	err = errors.Join(f.updateKillSwitch(d.KillSwitch), f.applyMain(d, have), f.removeSavedCopies(have.savedCopies))
	if err == nil {
		f.moveProtectedBack(d)
	}
	return err
}

// applyMain makes the main table as desired. It compares tables by the comments of their rules (content_linux.go).
func (f *Firewall) applyMain(d Desired, have kernelState) error {
	d.dns = f.dns
	d.CountTransit = d.CountTransit || f.countTransit
	d.logGroup = f.drops.group
	d.missing = f.missing
	f.drops.setRules(d.sourcesDigest())
	chains := sync.OnceValue(func() []chainRules { return f.chains(d, have.foreignNAT) })
	if state := fmt.Sprint(d.digest(), have.foreignNAT.present); state != f.wanted.state {
		want := contentOf(d, chains())
		f.wanted = wantedTable{state: state, content: want, comments: want.comments()}
	}
	if have.exists && slices.Equal(have.comments, f.wanted.comments) { // also if this process adopts the previous table
		f.accept(d)
		return nil
	}
	// If another process has changed the table, the repair may have to wait, so that the two processes do not keep
	// overwriting each other.
	changedByOthers := f.ruleComments != nil && !slices.Equal(have.comments, f.ruleComments)
	if changedByOthers {
		wait := f.backoff.lost(time.Now())
		// If the owned table has failed, the main table has the only copy of the ACL, and is restored at once.
		if wait > 0 && f.protected.err == nil {
			return &ContestedError{Table: f.table, Wait: wait}
		}
	}
	if change, ok := f.content.changeTo(f.wanted.content, chains()); ok && !changedByOthers && !change.isEmpty() {
		if f.changeTable(change) == nil { // otherwise install reports the error, or finds the feature that the kernel lacks
			f.accept(d)
			f.committedMain(chains())
			return nil
		}
	}
	// The new table counts from zero, so the counters of the old table are read a last time.
	f.readRejected()
	_ = f.countHits() // without the old table there is nothing to count
	return f.install(d, have.foreignNAT)
}

// accept records that the main table is f.wanted, which was built from d, and that its counters go on.
func (f *Firewall) accept(d Desired) {
	if !f.wanted.accepted {
		f.hits = newHitCounters(d).continuing(f.hits)
		f.notInternet = d.notInternet()
	}
	f.wanted.accepted = true
	f.content = f.wanted.content
	f.ruleComments = f.wanted.comments
}

// committedMain records a transaction after which the main table has these chains, and f.ruleComments.
func (f *Firewall) committedMain(chains []chainRules) {
	f.snapshot.committed(f.table, chains)
	f.snapshot.exists = true
	f.snapshot.comments = f.ruleComments
}

// changeTable changes some chains of the table in one transaction.
func (f *Firewall) changeTable(change tableChange) error {
	return f.withTable(func(t *tableSocket) error { return t.change(change) })
}

// replaceTable replaces the table in one transaction. described is the content of the chains.
func (f *Firewall) replaceTable(chains []chainRules, described content) error {
	err := f.withTable(func(t *tableSocket) error {
		add := t.message(unix.NFT_MSG_NEWTABLE, netlink.Create, func(a *netlink.AttributeEncoder) {
			a.Uint32(unix.NFTA_TABLE_FLAGS, 0)
		})
		empty := []netlink.Message{add, t.deleteMessage(), add} // the first message keeps the deletion from failing
		return kernelError(t.commit(append(empty, t.contentMessages(chains, described)...)...))
	})
	if err != nil {
		return fmt.Errorf("set table inet %s: %w", f.table, err)
	}
	return nil
}

// withTable calls use with a socket for the table.
func (f *Firewall) withTable(use func(*tableSocket) error) error {
	t, err := f.openTable(nftables.TableFamilyINet, f.table)
	if err != nil {
		return err
	}
	defer t.conn.Close()
	t.commented = true
	return use(t)
}

// Close deletes our tables, except for the kill switch. It is idempotent; later calls of Apply return
// ErrClosed.
func (f *Firewall) Close() error {
	return f.close(func() error {
		have, err := f.readState()
		if err != nil {
			return err
		}
		return errors.Join(f.remove(), f.removeSavedCopies(have.savedCopies))
	})
}

// CloseForRestart is Close, but the rules of Egress stay in force until the next run replaces or deletes the table.
func (f *Firewall) CloseForRestart() error {
	return f.close(func() error {
		if f.desired != nil { // another process may have flushed the main table
			return f.setEgress(*f.desired)
		}
		const noNextPort = 0 // the next run adds the exception for its own port
		return f.reduceToEgress(noNextPort)
	})
}

func (f *Firewall) close(clearTable func() error) error {
	f.lock()
	defer f.unlock()
	if f.closed {
		return nil
	}
	f.drops.close()
	if err := errors.Join(clearTable(), f.protected.close()); err != nil {
		return fmt.Errorf("firewall: %w", err)
	}
	f.closed = true
	return nil
}

// Detach is Close without deleting anything. The ACL's table stays for as long as Config.Files, or a process that
// inherits those files, has the socket that owns the table.
func (f *Firewall) Detach() (err error) {
	f.lock()
	defer f.unlock()
	f.closed = true
	f.drops.close()
	if t := f.protected.table; t != nil {
		err = t.conn.Close()
	}
	f.protected = protectedACL{}
	return err
}

// remove deletes our table if it exists.
func (f *Firewall) remove() error {
	have, err := f.readState()
	if err != nil || !have.exists {
		return err
	}
	return f.deleteTable()
}

func (f *Firewall) deleteTable() error {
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

// Generation counts how often the table was installed. The table may have been missing before each installation.
func (f *Firewall) Generation() uint64 {
	f.lock()
	defer f.unlock()
	return f.installed
}
