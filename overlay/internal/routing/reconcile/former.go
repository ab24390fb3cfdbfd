package reconcile

import (
	"cmp"
	"encoding/json"
	"iter"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Hosts keep sending to a prefix that the grants and imports no longer explain. So the gateway stores the prefixes that it
// protects, and a former prefix stays unreachable in three cases:
//
//   - It has moved to this LAN, and no gateway here announces it yet. An attached peer has no route until then.
//   - Its gateway has lost it within settleTime. A move changes two certificates, which arrive in either order.
//   - It is a private prefix of another organisation, whose import has ended within endedImportKept. The import filter
//     cannot tell it from a prefix that was never imported, and that the site may use outside the mesh.

const (
	fileProtected = "protected"
	// settleTime is how long the second record of a move may take.
	settleTime = time.Minute
	// endedImportKept is how long a prefix stays unreachable after its import has ended.
	endedImportKept = 31 * 24 * time.Hour
)

// holder names a gateway that has or had a prefix.
type holder struct {
	Organisation string `json:"organisation,omitempty"`
	Site         string `json:"site"`
	Gateway      string `json:"gateway"`
}

// protectedPrefix is an entry of fileProtected.
type protectedPrefix struct {
	holder
	Prefix netip.Prefix `json:"prefix"`
	Ended  time.Time    `json:"ended,omitzero"` // when the holder has lost the prefix, or its import has ended
}

// protectedPrefixes has the present and former prefixes. Only apply uses list and onDisk.
type protectedPrefixes struct {
	list   []protectedPrefix
	onDisk []protectedPrefix
	former atomic.Pointer[[]meshtypes.UnreachableStatus] // nil before the first pass
}

// holding is what a gateway is granted, and the part of it that this gateway protects.
type holding struct{ granted, protected []netip.Prefix }

// rememberPrefixes compares the protected prefixes with those of the last pass or run, and stores the result.
func (c *Reconciler) rememberPrefixes(in engine.Inputs, m *site.Model) {
	if !c.cfg.Host.Managed() {
		return
	}
	if c.protected.former.Load() == nil {
		c.loadProtected()
	}
	announced, unannounced := grantsOfLAN(m)
	holdings := c.holdings(in, m, slices.Concat(announced, unannounced))
	var next []protectedPrefix
	for who, h := range holdings {
		for _, p := range h.protected {
			next = append(next, protectedPrefix{holder: who, Prefix: p})
		}
	}
	var former []meshtypes.UnreachableStatus
	now := c.cfg.Self.Now().UTC().Truncate(time.Second)
	for _, old := range c.protected.list {
		h, isKnown := holdings[old.holder]
		gone := cidr.Subtract(old.Prefix, h.protected)
		if len(gone) == 0 {
			continue
		}
		keep := func(prefixes []netip.Prefix, ended time.Time, reason string) {
			for _, p := range prefixes {
				next = append(next, protectedPrefix{old.holder, p, ended})
				isLANsOwn := slices.ContainsFunc(announced, p.Overlaps)
				cutsOffResolver := reason == formerImport && slices.ContainsFunc(in.Imports.Resolvers, p.Contains)
				if !isLANsOwn && !cutsOffResolver {
					former = append(former, meshtypes.UnreachableStatus{Prefix: p, Site: old.Site, Reason: reason})
				}
			}
		}
		if (site.ID{Organisation: old.Organisation, Name: old.Site}) != m.Self.Site {
			keep(cidr.Intersect(gone, unannounced), time.Time{}, movedHere)
			gone = cidr.Difference(gone, unannounced)
		}
		ended := cmp.Or(old.Ended, now)
		if lost := cidr.Difference(gone, h.granted); isKnown && len(lost) > 0 && now.Sub(ended) < settleTime {
			keep(lost, ended, formerGrant)
			if old.Ended.IsZero() {
				time.AfterFunc(settleTime, c.Trigger)
			}
		}
		if old.Organisation != in.Imports.Organisation && now.Sub(ended) <= endedImportKept {
			keep(cidr.Intersect(cidr.Intersect(gone, h.granted), site.Private), ended, formerImport)
		}
	}
	c.protected.former.Store(&former)
	c.cfg.Report.Scope(fileProtected).WarnIf(check.History, "the protected prefixes are not stored", c.storeProtected(next))
}

// holdings returns the holdings of the gateways of this LAN, and of the other members of the last 31 days. Of this LAN, only
// attached prefixes are protected, because its other networks may lie behind the default route. own are the grants of this LAN.
func (c *Reconciler) holdings(in engine.Inputs, m *site.Model, own []netip.Prefix) map[holder]holding {
	holdings := make(map[holder]holding)
	for _, member := range c.cfg.Registry.History() {
		if !m.Self.SharesLAN(member.Placement()) {
			holdings[holder{member.Organisation, member.Site, member.Gateway}] = holding{granted: member.Prefixes}
		}
	}
	for _, a := range in.Announcements { // the history may lag behind the records of this pass
		who := holder{a.Org, a.Site, a.Name}
		if _, isKnown := holdings[who]; isKnown && !a.Left {
			var h holding
			for _, g := range a.Grants {
				h.granted = append(h.granted, g.Prefix)
			}
			holdings[who] = h
		}
	}
	for who, h := range holdings {
		for _, p := range h.granted {
			h.protected = in.Imports.AppendGuarded(h.protected, who.Organisation, p)
		}
		h.protected = slices.DeleteFunc(h.protected, func(p netip.Prefix) bool { return slices.ContainsFunc(own, p.Overlaps) })
		holdings[who] = h
	}
	for member := range gatewaysOfLAN(m) {
		var attached []netip.Prefix
		for _, a := range member.Attached {
			attached = append(attached, a.Prefix)
		}
		who := holder{member.Site.Organisation, member.Site.Name, member.Name}
		holdings[who] = holding{member.Granted, cidr.Intersect(cidr.Normalize(attached), member.Granted)}
	}
	return holdings
}

// gatewaysOfLAN returns this gateway, and the members that share its LAN.
func gatewaysOfLAN(m *site.Model) iter.Seq[*site.Member] {
	return func(yield func(*site.Member) bool) {
		for member := range m.Members {
			isInLAN := member == &m.Self || m.Self.SharesLAN(member.Placement)
			if isInLAN && !yield(member) {
				return
			}
		}
	}
}

// grantsOfLAN returns the grants of this LAN of which a gateway announces at least a part, and the other grants.
func grantsOfLAN(m *site.Model) (announced, unannounced []netip.Prefix) {
	for member := range gatewaysOfLAN(m) {
		for _, p := range member.Granted {
			if slices.ContainsFunc(member.Announced, p.Overlaps) {
				announced = append(announced, p)
			} else {
				unannounced = append(unannounced, p)
			}
		}
	}
	return announced, cidr.Without(unannounced, announced)
}

// formerPrefixes returns the former prefixes that stay unreachable, as of the last pass.
func (c *Reconciler) formerPrefixes() []meshtypes.UnreachableStatus {
	if former := c.protected.former.Load(); former != nil {
		return *former
	}
	return nil
}

// loadProtected reads the file. A damaged file is a warning, because the history restores the present prefixes.
func (c *Reconciler) loadProtected() {
	var list []protectedPrefix
	if err := state.LoadJSON(c.cfg.Self.Store, fileProtected, &list); err != nil {
		list = nil
		c.cfg.Report.Scope(fileProtected).WarnIf(check.History, "the former prefixes of the mesh are lost", err)
	}
	list = slices.DeleteFunc(list, func(p protectedPrefix) bool { return !p.Prefix.IsValid() || p.Prefix != p.Prefix.Masked() })
	c.protected.list, c.protected.onDisk = list, list
}

// storeProtected keeps list for the next pass, and writes the file if its content differs.
func (c *Reconciler) storeProtected(list []protectedPrefix) error {
	slices.SortFunc(list, func(a, b protectedPrefix) int {
		return cmp.Or(a.Prefix.Compare(b.Prefix), a.Ended.Compare(b.Ended),
			cmp.Compare(a.Organisation, b.Organisation), cmp.Compare(a.Site, b.Site), cmp.Compare(a.Gateway, b.Gateway))
	})
	c.protected.list = list
	if slices.Equal(list, c.protected.onDisk) {
		return nil
	}
	data, err := json.Marshal(list)
	if err != nil {
		return err
	}
	if err := c.cfg.Self.Store.Save(fileProtected, data); err != nil {
		return err
	}
	c.protected.onDisk = list
	return nil
}
