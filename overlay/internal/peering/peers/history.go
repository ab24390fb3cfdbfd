package peers

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// The Registry drops the record of a former member sooner or later. The history remembers each gateway by name until 31
// days after the gateway was last a member, for three purposes:
//
//   - The audit log names only the organisations, issuers, prefixes and domains that are new (remember).
//   - The prefixes of former members are still known as prefixes of the mesh (OnceGranted, History).
//   - A name stays bound to the organisation that has had it (ResolveHost).

const (
	fileHistory = "history"
	// seenInterval is how often Member.Seen is updated, and so how often an idle gateway writes the history.
	seenInterval = 24 * time.Hour
	// historyKept is how long a former member stays in the history.
	historyKept = 31*24*time.Hour + seenInterval
	// MaxHistory bounds the history to the number of gateways that eight full organisations can have running.
	MaxHistory = 8 * MaxExpired
)

// Member is what the history keeps of a gateway, also after its record is gone.
type Member struct {
	memberName
	Prefixes   []netip.Prefix `json:"prefixes,omitempty"` // its grants
	Attached   []netip.Prefix `json:"attached,omitempty"` // the prefixes of its OpenVPN routers and WireGuard peers
	Domains    []string       `json:"domains,omitempty"`
	Standalone bool           `json:"standalone,omitempty"`
	IssuingKey []byte         `json:"issuingKey,omitempty"`
	Seen       time.Time      `json:"seen"` // when the gateway was last a member
}

// Placement returns the site of the member, and whether the member was standalone.
func (m Member) Placement() site.Placement {
	return site.Placement{Site: site.ID{Organisation: m.Organisation, Name: m.Site}, Standalone: m.Standalone}
}

// memberName identifies a Member through key rotations and replacements.
type memberName struct {
	Organisation string `json:"organisation,omitempty"` // empty for the founder's organisation
	Site         string `json:"site"`
	Gateway      string `json:"gateway"` // NAME-* for all ephemeral members NAME-1, NAME-2 and so on
}

// history has the members of the last 31 days.
type history struct {
	mu            sync.Mutex // guards all below
	members       map[memberName]*Member
	organisations map[string]bool // the organisations that have an entry in members
	granted       *lpm.Set        // the cache of OnceGranted; nil after a change
	unsaved       bool            // members has changed since the last saveHistory
	// departed has the gateways that had left or were revoked before their first record arrived. Only their prefixes
	// count. The map is not stored, because the stored records restore it.
	departed map[memberName]*Member
}

// memberOf returns the entry for a record. Ephemeral members of a reusable ticket share one entry, so that
// the history does not grow with each CI job.
func memberOf(r *record.Record, now time.Time) Member {
	c := r.Chain.Certificate
	m := Member{memberName: memberName{r.Chain.Delegation.Organisation, c.Site, c.Gateway}, Prefixes: c.Prefixes(), Seen: now.UTC().Truncate(time.Second)}
	if series := seriesOf(c.Gateway); c.Ephemeral && series != "" {
		m.Gateway = series
	}
	m.Standalone = site.PlacementOf(r).Standalone
	m.Domains = c.Domains
	for _, a := range r.Attached {
		m.Attached = append(m.Attached, a.Prefix)
	}
	if r.Issues {
		m.IssuingKey = r.Chain.Delegation.Key[:]
	}
	return m
}

// seriesOf returns NAME-* for a name of the form NAME-NUMBER, and else "".
func seriesOf(name string) string {
	if stem := strings.TrimRight(name, "0123456789"); stem != name && strings.HasSuffix(stem, "-") {
		return stem + "*"
	}
	return ""
}

// OnceGranted reports whether addr lies in a grant that another site has had in the last 31 days.
func (g *Registry) OnceGranted(addr netip.Addr) bool {
	h := &g.history
	own := g.self.Chain()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.granted == nil {
		h.granted = new(lpm.Set)
		for _, m := range h.allLocked() {
			if m.Site != own.Certificate.Site || m.Organisation != own.Delegation.Organisation {
				for _, p := range m.Prefixes {
					h.granted.Insert(p)
				}
			}
		}
	}
	return h.granted.Contains(addr)
}

// History returns the other gateways that were members in the last 31 days, in any order. Do not change their slices.
func (g *Registry) History() []Member {
	g.history.mu.Lock()
	defer g.history.mu.Unlock()
	return g.history.allLocked()
}

func (h *history) allLocked() []Member {
	out := make([]Member, 0, len(h.members)+len(h.departed))
	return appendMembers(appendMembers(out, h.members), h.departed)
}

func appendMembers(out []Member, members map[memberName]*Member) []Member {
	for _, m := range members {
		out = append(out, *m)
	}
	return out
}

// remember updates the history from the record of another gateway. If audit is set, remember writes each new
// organisation, issuer, prefix and domain to the audit log.
func (g *Registry) remember(r *record.Record, audit bool) {
	if r.Left || g.revocations.Revoked(r.Chain) {
		g.rememberDeparted(r)
		return
	}
	next := memberOf(r, g.self.Now())
	before, knownOrganisation, evicted := g.history.put(next)
	if evicted {
		g.report.Count("history.evicted")
	}
	if !audit {
		return
	}
	c, d := r.Chain.Certificate, r.Chain.Delegation
	organisation := g.OrganisationOf(r)
	if !knownOrganisation && !g.SameOrganisation(r) {
		g.report.Audit(meshtypes.EventOrganisation, c.Gateway, c.Site, "organisation %s is in the mesh, with the ranges %s", organisation,
			cidr.Join(d.Ranges))
	}
	if r.Issues && !bytes.Equal(before.IssuingKey, next.IssuingKey) {
		g.report.Audit(meshtypes.EventIssuer, c.Gateway, c.Site, "was appointed an issuer of %s; its ID is %s", organisation, r.ID)
	}
	// The address of an ephemeral member is not audited.
	ephemeralWithAddress := c.Ephemeral && c.Address.IsValid()
	if added := cidr.Without(next.Prefixes, before.Prefixes); len(added) > 0 && !ephemeralWithAddress {
		g.report.Audit(meshtypes.EventPrefix, c.Gateway, c.Site, "an issuer of %s has granted it %s", organisation, cidr.Join(added))
	}
	for _, domain := range next.Domains {
		if !slices.Contains(before.Domains, domain) {
			g.report.Audit(meshtypes.EventPrefix, c.Gateway, c.Site, "an issuer of %s has granted it the domain %s", organisation, domain)
		}
	}
}

// LongGone reports whether a record is that of a former member, and so old that only the protocol needs it. Such a record
// stays until its certificate expires. It has no date, but a member renews twice a month.
func (g *Registry) LongGone(r *record.Record) bool {
	departed := r.Left || g.revocations.Revoked(r.Chain)
	return departed && g.self.Now().Sub(r.Chain.Certificate.NotBefore) > historyKept
}

// rememberDeparted keeps the prefixes of a former member that this gateway has never known as a member. A gateway that
// joins later thus has unreachable routes for those prefixes too. The grants of a revoked or replaced issuing key do
// not count, because that key may be stolen.
func (g *Registry) rememberDeparted(r *record.Record) {
	d := r.Chain.Delegation
	if g.LongGone(r) || g.revocations.KeyRevoked(d) || d.Epoch != g.self.Root.Epoch() {
		return
	}
	m := memberOf(r, g.self.Now())
	h := &g.history
	h.mu.Lock()
	defer h.mu.Unlock()
	before := h.departed[m.memberName]
	wasMember := h.members[m.memberName] != nil
	noRoom := before == nil && len(h.departed) >= MaxHistory
	if wasMember || noRoom {
		return
	}
	if before != nil {
		m.Seen = before.Seen
		m.Prefixes = latestPrefixes(before.Prefixes, m.Prefixes)
	}
	h.departed[m.memberName] = &m
	h.granted = nil
}

// latestPrefixes adds the prefixes of one more member to the prefixes of a shared entry (see memberOf). It keeps the
// latest prefixes, as many as a certificate can have.
func latestPrefixes(before, next []netip.Prefix) []netip.Prefix {
	all := slices.Concat(before, cidr.Without(next, before))
	return all[max(0, len(all)-trust.MaxGrants):]
}

// put stores a member, and returns its previous entry, whether its organisation had an entry, and whether the oldest
// member had to make room. If only Seen has changed, put replaces the entry once in seenInterval, to save writes.
func (h *history) put(next Member) (before Member, knownOrganisation, evicted bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.departed, next.memberName)
	if m := h.members[next.memberName]; m != nil {
		before = *m
	} else if len(h.members) >= MaxHistory {
		oldest := slices.MinFunc(slices.Collect(maps.Values(h.members)), func(a, b *Member) int { return a.Seen.Compare(b.Seen) })
		delete(h.members, oldest.memberName)
		evicted = true
	}
	if strings.HasSuffix(next.Gateway, "*") { // Ephemeral members share this entry; see seriesOf.
		next.Prefixes = latestPrefixes(before.Prefixes, next.Prefixes)
	}
	if next.IssuingKey == nil { // The first record after a key rotation has no proof of the issuing key.
		next.IssuingKey = before.IssuingKey
	}
	same := slices.Equal(next.Prefixes, before.Prefixes) && slices.Equal(next.Attached, before.Attached) &&
		slices.Equal(next.Domains, before.Domains) && next.Standalone == before.Standalone && bytes.Equal(next.IssuingKey, before.IssuingKey)
	if !same || next.Seen.Sub(before.Seen).Abs() >= seenInterval {
		h.members[next.memberName] = new(next)
		h.granted = nil
		h.unsaved = true
	}
	knownOrganisation = h.organisations[next.Organisation]
	h.organisations[next.Organisation] = true
	return before, knownOrganisation, evicted
}

// expire drops the members that were last seen more than historyKept ago. It reports whether there is a change to store.
func (h *history) expire(now time.Time) (unsaved bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	clear(h.organisations) // The loop fills the set again from the members that remain.
	for name, m := range h.members {
		if now.Sub(m.Seen).Abs() > historyKept {
			delete(h.members, name)
			h.granted = nil
			h.unsaved = true
		} else {
			h.organisations[m.Organisation] = true
		}
	}
	for name, m := range h.departed {
		if now.Sub(m.Seen).Abs() > historyKept {
			delete(h.departed, name)
			h.granted = nil
		}
	}
	return h.unsaved
}

// loadHistory reads the history. A damaged file is a warning, because the records restore all current members.
func (g *Registry) loadHistory() {
	var members []*Member
	if err := state.LoadJSON(g.self.Store, fileHistory, &members); err != nil {
		members = nil
		g.report.Warn(check.History, fmt.Sprintf("the names and prefixes of former members are lost: %v", err))
	}
	h := &g.history
	h.departed = make(map[memberName]*Member)
	h.members = make(map[memberName]*Member)
	h.organisations = make(map[string]bool)
	malformed := func(p netip.Prefix) bool { return !p.IsValid() || p != p.Masked() }
	for _, m := range members {
		if m != nil && !slices.ContainsFunc(slices.Concat(m.Prefixes, m.Attached), malformed) {
			h.members[m.memberName] = m
			h.organisations[m.Organisation] = true
		}
	}
}

// saveHistory writes the history if it has changed. After an error, the history stays unsaved.
func (g *Registry) saveHistory() error {
	wasUnsaved := g.history.setUnsaved(false)
	if !wasUnsaved {
		return nil
	}
	g.history.mu.Lock()
	members := appendMembers([]Member{}, g.history.members)
	g.history.mu.Unlock()
	slices.SortFunc(members, func(a, b Member) int {
		return cmp.Or(cmp.Compare(a.Organisation, b.Organisation), cmp.Compare(a.Site, b.Site), cmp.Compare(a.Gateway, b.Gateway))
	})
	b, err := json.Marshal(members)
	if err == nil {
		err = g.self.Store.Save(fileHistory, b)
	}
	if err != nil {
		g.history.setUnsaved(true)
	}
	return err
}

func (h *history) isUnsaved() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.unsaved
}

func (h *history) setUnsaved(unsaved bool) (was bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	was = h.unsaved
	h.unsaved = unsaved
	return was
}

// organisationsWith returns the organisations that have had a gateway or a site of this name.
func (h *history) organisationsWith(name string) map[string]bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	out := make(map[string]bool)
	series := seriesOf(name)
	for m := range h.members {
		if m.Gateway == name || m.Gateway == series || m.Site == name {
			out[m.Organisation] = true
		}
	}
	return out
}
