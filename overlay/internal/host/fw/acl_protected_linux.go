package fw

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// protectedACL is a second copy of the ACL and of the restriction to announced prefixes, in an owned table. It keeps
// filtering, and keeps connection tracking on, while another process has flushed the main table. The main table cannot
// be owned itself: with the kernel's WireGuard it has to outlive this process.
type protectedACL struct {
	table  *ownedTable // nil while the ACL denies nothing and no subnet is blocked
	digest string      // identifies the content of the table; "" after an error, so that the next update tries again
	err    error       // the error of the last update; see Unprotected
}

// updateProtected creates, replaces or deletes the owned table as d requires. It stores an error in f.protected.err.
func (f *Firewall) updateProtected(d Desired) {
	p := &f.protected
	// A subnet is "blocked" if foreign SNAT would let it into the mesh, and only our rules keep it out.
	// Like a deny rule, that protection must survive a flush.
	if !d.Policy.Denies() && len(d.outbound.blocked) == 0 {
		// The table exists only while it is needed, because nft refuses to load a saved ruleset that contains an owned table.
		p.err = p.close()
		return
	}
	// The chains also depend on whether another program does NAT, which the digest of d does not cover.
	digest := fmt.Sprint(d.digest(), f.foreignNAT.present)
	p.err = nil
	if digest == p.digest {
		return
	}
	if p.table == nil {
		p.table, p.err = f.openOwned(nftables.TableFamilyINet, protectedName(f.link))
		if errors.Is(p.err, unix.EINVAL) || errors.Is(p.err, unix.EOPNOTSUPP) { // an unknown flag (nf_tables_newtable)
			p.err = fmt.Errorf("owned nftables tables need Linux 5.12 or newer: %w", errors.ErrUnsupported)
		}
	}
	if p.err == nil {
		p.err = f.replaceProtected(d)
	}
	p.digest = digest
	if p.err != nil {
		p.digest = ""
		p.err = fmt.Errorf("set table inet %s: %w", protectedName(f.link), p.err)
	}
}

// replaceProtected sets the chains of the owned table. The table has to load on every kernel, so it never uses the
// statement reject. If the kernel refuses the chains, replaceProtected tries again without conntrack labels.
func (f *Firewall) replaceProtected(d Desired) (err error) {
	// Each attempt is the set of features that the chains do without. The first attempt uses labels, unless the kernel has
	// already refused them in the main table.
	labelsIfMissing := f.missing & featureLabels
	for _, missing := range []features{labelsIfMissing | featureReject, featureLabels | featureReject} {
		err = f.protected.table.replace(withEarlyAccept(protectedChains(f.link, d.without(missing), f.foreignNAT)))
		if !errors.Is(kernelError(err), errors.ErrUnsupported) {
			break
		}
	}
	return err
}

// inheritProtected takes over the owned table of the previous process, if Config.Files has its socket. That table stays
// in force until updateProtected replaces it.
func (f *Firewall) inheritProtected() error {
	name := protectedName(f.link)
	fd, err := f.files.Get(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	f.files.Drop(name)
	f.protected.table, err = f.inheritOwned(nftables.TableFamilyINet, name, fd)
	return errors.Join(err, unix.Close(fd))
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
	all = slices.Concat(all, mapGuard(link, d, priority), egressChains(link, d, afterAll))
	all = append(all, d.KillSwitch.chains(link, priority, withICMP)...)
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

// Unprotected says why another process can suspend the ACL by flushing the ruleset. It returns nil if no process
// can, or if the ACL denies nothing and no subnet is blocked.
func (f *Firewall) Unprotected() error {
	f.lock()
	defer f.unlock()
	return f.protected.err
}

// protectedName is the name of the table with the copy. No interface name has a slash.
func protectedName(link string) string { return TableName(link) + "/acl" }

// isOurs reports whether a table is the main table, the owned table, the kill switch or a trace table of an overlay interface.
func isOurs(table, link string) bool {
	return table == TableName(link) || table == protectedName(link) || table == killSwitchName(link) || strings.HasPrefix(table, tracePrefix(link))
}
