package mesh

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// A host that the operator deletes from the inventory stays a member of the mesh until an issuer revokes it. Such a member
// is "unlisted". But a mesh may also have members that other administrators have enrolled, and kubeinit must not revoke those.
// kubeinit therefore records each host that it enrols, and revokes only a member that is provably its own.

// enrolledFile has a line "NAME ADDRESS" for each host that kubeinit has asked a ticket for, until kubeinit revokes that host.
// The line is on the members that were issuers or control planes at the time of the ticket.
const enrolledFile = meshState + "/kubeinit-members"

func enrolledLine(name string, address netip.Addr) string { return name + " " + address.String() }

func readEnrolled(ctx context.Context, h host.Host) ([]string, error) {
	text, err := h.ReadFile(ctx, enrolledFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' }), err
}

func writeEnrolled(ctx context.Context, h host.Host, lines []string) error {
	return h.WriteFile(ctx, enrolledFile, []byte(strings.Join(lines, "\n")+"\n"), 0o600)
}

// enrolments writes the hosts that join in one run to enrolledFile. The hosts join in parallel.
type enrolments struct {
	mu      sync.Mutex  // held while the files change
	keepers []host.Host // the members that store the file
}

// newEnrolments chooses the members that keep the record. founder is the host that founds the mesh in this run, or "".
func newEnrolments(states []*hostState, hosts map[string]host.Host, founder string) *enrolments {
	e := &enrolments{}
	for _, hs := range states {
		trusted := hs.issuer || hs.host.IsControlPlane()
		isJoinedMember := hs.member && hs.inMesh
		if hs.host.Name == founder || (isJoinedMember && trusted) {
			e.keepers = append(e.keepers, hosts[hs.host.Name])
		}
	}
	return e
}

// add records a host on all keepers. It must run before the ticket is issued, so that no member exists without its record.
func (e *enrolments) add(ctx context.Context, h *inventory.Host) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	line := enrolledLine(h.Name, h.NodeIP)
	for _, keeper := range e.keepers {
		lines, err := readEnrolled(ctx, keeper)
		if err == nil && !slices.Contains(lines, line) {
			err = writeEnrolled(ctx, keeper, append(lines, line))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// onMembers calls do for the connected members in parallel.
func onMembers(inv *inventory.Inventory, hosts map[string]host.Host, do func(host.Host) error) error {
	members := inv.Members()
	errs := make([]error, len(members))
	var wg sync.WaitGroup
	for i, member := range members {
		if h := hosts[member.Name]; h != nil {
			wg.Go(func() { errs[i] = do(h) })
		}
	}
	wg.Wait()
	return errors.Join(errs...)
}

// revoke revokes a member, and deletes its line from enrolledFile on the connected members: another administrator may use
// the name and the address next.
func revoke(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, issuer host.Host, name string) error {
	if _, err := issuer.Run(ctx, host.Command{Args: []string{"meshd", "remove", "--yes", name}}); err != nil {
		return err
	}
	isRevoked := func(line string) bool { return strings.HasPrefix(line, name+" ") }
	return onMembers(inv, hosts, func(h host.Host) error {
		lines, err := readEnrolled(ctx, h)
		if err != nil || !slices.ContainsFunc(lines, isRevoked) {
			return err
		}
		return writeEnrolled(ctx, h, slices.DeleteFunc(lines, isRevoked))
	})
}

// Unlisted is a member of the mesh that was a host of the cluster, and that the inventory lacks.
type Unlisted struct {
	Name string
	// Proven says that kubeinit has enrolled this member. The proof is a grant of the member: either the address that
	// enrolledFile has for its name, or the pod range that the decisions have for its name.
	// Without a proof only the name matches, as for a host that failed to install and whose line in enrolledFile is lost.
	Proven bool
	// Issuer is the host that can revoke the member.
	Issuer string
}

// Revoke revokes a member that is Proven, even while that member is up.
func (u Unlisted) Revoke(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) error {
	if !u.Proven {
		return fmt.Errorf("revoke %s: another administrator may have enrolled that member", u.Name)
	}
	if err := revoke(ctx, inv, hosts, hosts[u.Issuer], u.Name); err != nil {
		return fmt.Errorf("revoke %s: %w", u.Name, err)
	}
	return nil
}

// readAllEnrolled returns the lines of enrolledFile from all connected members.
func readAllEnrolled(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) ([]string, error) {
	var (
		mu       sync.Mutex // guards recorded
		recorded []string
	)
	err := onMembers(inv, hosts, func(h host.Host) error {
		lines, err := readEnrolled(ctx, h)
		mu.Lock()
		defer mu.Unlock()
		recorded = append(recorded, lines...)
		return err
	})
	return recorded, err
}

// formerHosts returns the names of the hosts that have left the inventory. The names come from the pod ranges that the
// decisions keep for all past and present members, and from recorded, the lines of enrolledFile. Lent nodes do not count.
func formerHosts(inv *inventory.Inventory, d *plan.Decisions, recorded []string) []string {
	names := slices.Collect(maps.Keys(d.MemberRanges))
	for _, line := range recorded {
		name, _, _ := strings.Cut(line, " ")
		names = append(names, name)
	}
	return slices.DeleteFunc(names, func(name string) bool {
		_, lent := d.Lent[name]
		return lent || inv.Host(name) != nil
	})
}

// FindUnlisted returns the members of the mesh that were hosts of the cluster, and that the inventory lacks. d are the cluster's
// decisions, or nil. Lent nodes and the members that others have enrolled are not in the result.
func FindUnlisted(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, d *plan.Decisions) ([]Unlisted, error) {
	if d == nil {
		d = &plan.Decisions{}
	}
	recorded, err := readAllEnrolled(ctx, inv, hosts)
	if err != nil {
		return nil, err
	}
	former := formerHosts(inv, d, recorded)
	if len(former) == 0 {
		return nil, nil
	}
	states := inspectAll(ctx, inv, hosts)
	at := slices.IndexFunc(states, func(hs *hostState) bool { return hs.issuer && hs.status != nil })
	if at < 0 {
		return nil, errors.New("no reachable host of the inventory is a running issuer")
	}
	if err := checkSameMesh(states); err != nil {
		return nil, err
	}
	issuer := states[at].host.Name
	grants, err := readLedger(ctx, hosts[issuer], "grants")
	var found []Unlisted
	for _, m := range grants.Members {
		ownSite := m.Site == m.Gateway // kubeinit makes each member a site of its own
		if !ownSite || !slices.Contains(former, m.Gateway) {
			continue
		}
		pods, hasPodRange := d.MemberRanges[m.Gateway]
		proven := slices.ContainsFunc(m.Prefixes, func(p netip.Prefix) bool {
			isRecorded := p.IsSingleIP() && slices.Contains(recorded, enrolledLine(m.Gateway, p.Addr()))
			return isRecorded || p == pods
		})
		// A host that failed to install has a pod range in the decisions, but was granted only its address.
		onlyAddress := len(m.Prefixes) == 1 && m.Prefixes[0].IsSingleIP()
		nameMatchesOnly := hasPodRange && onlyAddress // see Unlisted.Proven
		if proven || nameMatchesOnly {
			found = append(found, Unlisted{Name: m.Gateway, Proven: proven, Issuer: issuer})
		}
	}
	slices.SortFunc(found, func(a, b Unlisted) int { return strings.Compare(a.Name, b.Name) })
	return found, err
}

// Problem describes the member for a status. apply is the command line that revokes a proven member.
func (u Unlisted) Problem(apply string) Problem {
	p := Problem{ID: check.MeshUnlisted, Host: u.Name, Error: u.Proven, Fix: apply + "   # revokes it; or list the host again"}
	p.Text = u.Name + " is not in the inventory, and is still a member of the mesh"
	if !u.Proven {
		p.Fix = fmt.Sprintf("on %s: meshd remove %s   # unless another machine has that name now", u.Issuer, u.Name)
	}
	return p
}
