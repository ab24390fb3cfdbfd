package fw

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"

	"github.com/google/nftables"

	"github.com/planetmesh/planetmesh/overlay/internal/support/fdset"
)

// protectedACL is a second copy of the ACL, the restriction to announced prefixes, Egress, the kill switch and the expiries,
// in an owned table. It keeps filtering while another process has flushed the main table. The main table cannot
// be owned itself: with the kernel's WireGuard it has to outlive this process.
type protectedACL struct {
	table   *ownedTable // nil before the first Apply
	digest  string      // identifies the content of the table; "" after an error, so that the next update tries again
	content content     // describes the chains of the table; nil after an error
	err     error       // the error of the last update; see Unprotected
	placed  uint32      // the generation ID of the ruleset at the last moveProtectedBack
}

// updateProtected creates or replaces the owned table as d requires. It stores an error in f.protected.err.
func (f *Firewall) updateProtected(d Desired) {
	p := &f.protected
	// The chains also depend on whether another program does NAT, which the digest of d does not cover.
	digest := fmt.Sprint(d.digest(), f.foreignNAT.present)
	p.err = nil
	if digest == p.digest {
		return
	}
	if p.table == nil {
		p.table, p.err = f.openOwned(nftables.TableFamilyINet, newProtectedName(f.link))
	}
	if p.err == nil {
		p.err = f.replaceProtected(d)
	}
	if p.err == nil { // this closes the socket of the previous process, whose table is no longer needed
		p.err = f.files.PutConn(fdset.Firewall, p.table.conn)
	}
	p.digest = digest
	if p.err != nil {
		p.digest = ""
		p.err = fmt.Errorf("set table inet %s: %w", protectedPrefix(f.link), kernelError(p.err))
	}
}

// replaceProtected sets the chains of the owned table. The table has to load on every kernel, so it never uses the
// statement reject. If the kernel refuses the chains, replaceProtected tries again without conntrack labels.
func (f *Firewall) replaceProtected(d Desired) (err error) {
	// Each attempt is the set of features that the chains do without. The first attempt uses labels, unless the kernel has
	// already refused them in the main table.
	labelsIfMissing := f.missing & featureLabels
	attempts := []features{labelsIfMissing | featureReject, featureLabels | featureReject}
	if !d.Policy.Denies() {
		attempts = append(attempts, featureConntrack|featureLabels|featureReject)
	}
	for _, missing := range attempts {
		err = f.setProtected(d.without(missing))
		if !errors.Is(kernelError(err), errors.ErrUnsupported) {
			break
		}
	}
	return err
}

// setProtected changes the chains of the owned table that differ from those for d, or else replaces the table.
func (f *Firewall) setProtected(d Desired) error {
	p := &f.protected
	chains := withFirstRules(f.link, protectedChains(f.link, d, f.foreignNAT))
	want := contentOf(d, chains)
	change, canChange := p.content.changeTo(want, chains)
	if canChange && change.isEmpty() {
		return nil
	}
	p.content = nil
	if !canChange || p.table.change(change) != nil {
		if err := p.table.replace(chains); err != nil {
			return err
		}
	}
	p.content = want
	f.snapshot.committed(p.table.name, chains)
	return nil
}

// protectedChains returns the chains of the owned table. They run just after their copies in the main table, so the main
// table drops a packet first, and its counters show the drop.
func protectedChains(link string, d Desired, foreign foreignNAT) []chainRules {
	priority := *nftables.ChainPriorityMangle + 1
	var all []chainRules
	const counted, withICMP = false, false // the owned table has no hit counters, and sends no ICMP errors
	if d.Policy.Denies() {
		all = aclChains(link, d, priority, counted)
	}
	all = slices.Concat(all, mapGuard(link, d, priority), egressChains(link, d, afterAll), offloadChains(link, d, priority))
	all = slices.Concat(all, d.KillSwitch.chains(link, priority, withICMP), expiryChains(link, d.Expiries, *nftables.ChainPriorityRaw+1))
	if !d.Restrict {
		return all
	}
	forward := chainRules{chain: baseChain(forwardChain, nftables.ChainHookForward, priority)}
	var restricted []chainRules
	forward.rules, restricted = restrictions(link, d, foreign, nil)
	return append(append(all, forward), restricted...)
}

func (p *protectedACL) close() error {
	t := p.table
	*p = protectedACL{}
	if t == nil {
		return nil
	}
	return t.close()
}

// Unprotected says why another process can suspend the ACL by flushing the ruleset. It returns nil if no process can.
func (f *Firewall) Unprotected() error {
	f.lock()
	defer f.unlock()
	return f.protected.err
}

// protectedPrefix begins the name of each table with the copy. No interface name has a slash.
func protectedPrefix(link string) string { return TableName(link) + "/acl" }

// newProtectedName returns a name that no earlier process has used, so that the table of such a process can stay in force
// until this one is complete.
func newProtectedName(link string) string {
	return fmt.Sprintf("%s-%08x", protectedPrefix(link), rand.Uint32())
}

// savedCopies returns the copies of an owned table that have no owner. A ruleset that was saved as JSON creates such a table,
// with the rules of that time.
func (f *Firewall) savedCopies(tables []*nftables.Table) (names []string) {
	for _, t := range tables {
		hasOwner := t.Flags != 0 // the library decodes the flags in the wrong byte order
		if strings.HasPrefix(t.Name, protectedPrefix(f.link)) && !hasOwner {
			names = append(names, t.Name)
		}
	}
	return names
}

// removeSavedCopies deletes the tables that savedCopies has returned.
func (f *Firewall) removeSavedCopies(names []string) (err error) {
	for _, name := range names {
		err = errors.Join(err, (&Firewall{table: name, kernel: f.kernel}).deleteTable())
	}
	return err
}

// Supported checks that the kernel has nftables with owned tables. It creates an empty table for a moment.
// It returns the same errors as Open.
func Supported(link string) error { return kernel{}.supported(link) }

func (k kernel) supported(link string) error {
	t, err := k.openOwned(nftables.TableFamilyINet, fmt.Sprintf("%s-try-%d", TableName(link), os.Getpid()))
	if err == nil {
		return t.close()
	}
	if errors.Is(err, errors.ErrUnsupported) || errors.Is(kernelError(err), errors.ErrUnsupported) {
		return fmt.Errorf("the kernel lacks nftables, or is older than Linux 5.12: %w", errors.ErrUnsupported)
	}
	return kernelError(err)
}

// isOurs reports whether a table is the main table, the owned table, the kill switch or a trace table of an overlay interface.
func isOurs(table, link string) bool {
	isOwned := strings.HasPrefix(table, protectedPrefix(link))
	return table == TableName(link) || isOwned || table == killSwitchName(link) || strings.HasPrefix(table, tracePrefix(link))
}
