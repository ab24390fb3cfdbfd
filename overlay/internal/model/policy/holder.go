package policy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Holder is the owner of a prefix. An allow rule for a prefix is bound to the holder of that prefix, and does not match
// the addresses of other members. For example, "allow from 10.9.0.7 to any" was written for one laptop, and must not
// admit the next laptop that gets this address from the pool.
//
// A Holder is ORGANISATION, or ORGANISATION/KEY for one member of an address pool, where KEY is Member.Key.
// The zero value and anyHolder exclude no member.
type Holder string

// anyHolder is the holder of a prefix that the operator wants to stay unbound.
const anyHolder Holder = "*"

// holder returns the narrowest Holder that stands for the member.
func (m Member) holder() Holder {
	return Holder(strings.TrimSuffix(m.Organisation+"/"+m.Key, "/"))
}

// holds reports whether a rule that is bound to h may match the addresses of the member.
func (m Member) holds(h Holder) bool {
	if h == "" || h == anyHolder || h == Holder(m.Organisation) {
		return true
	}
	return m.Key != "" && h == m.holder()
}

// takenFrom returns the prefixes of the member that overlap w.Prefix although w is bound to another holder.
// The rule must not match those prefixes.
func (m Member) takenFrom(w Who) (taken []netip.Prefix) {
	for _, p := range m.Prefixes {
		if p.Overlaps(w.Prefix) && !m.holds(w.Holder) {
			taken = append(taken, p)
		}
	}
	return taken
}

// HolderOf returns the holder of a prefix that lies within a grant or within the ranges of an organisation. It returns
// "" for any other prefix, and if several organisations have addresses in the prefix.
func (m Mesh) HolderOf(p netip.Prefix) (holder Holder) {
	organisations := make(map[string]bool)
	for _, member := range m.Members {
		covered := cidr.CoveredBy(p, member.Granted) || cidr.CoveredBy(p, m.Ranges[member.Organisation])
		if covered || slices.ContainsFunc(member.Granted, p.Overlaps) {
			organisations[member.Organisation] = true
		}
		// A single address that is granted as such belongs to that member. Any other prefix belongs to the organisation.
		if p.IsSingleIP() && slices.Contains(member.Granted, p) {
			holder = member.holder()
		} else if covered && holder == "" {
			holder = Holder(member.Organisation)
		}
	}
	if len(organisations) > 1 {
		return ""
	}
	return holder
}

// Holders returns the holder of each prefix that the rules bind.
func Holders(rules []Rule) map[netip.Prefix]Holder {
	holders := make(map[netip.Prefix]Holder)
	for _, r := range rules {
		if w := r.remote(); w.Holder != "" && w.Holder != anyHolder {
			holders[w.Prefix] = w.Holder
		}
	}
	return holders
}

// BindPrefixes limits each prefix of an allow rule to the holder that holderOf returns, unless the file names a holder.
func (f *File) BindPrefixes(holderOf func(netip.Prefix) Holder) {
	for i, r := range f.Rules {
		w := f.Rules[i].remote()
		if !r.Allow || !w.Prefix.IsValid() {
			continue
		}
		if f.holders[w.Prefix] == "" {
			f.holders[w.Prefix] = holderOf(w.Prefix)
		}
		w.Holder = f.holders[w.Prefix]
	}
}

// addBinding reads the line "bind PREFIX to HOLDER".
func (f *File) addBinding(words []string) error {
	if len(words) == 4 && words[2] == "to" {
		w, _ := parseWho(words[1]) // has no prefix after an error
		organisation, key, _ := strings.Cut(words[3], "/")
		named := wire.CheckName(organisation) == nil && strings.Trim(key, "0123456789abcdef") == ""
		if holder := Holder(words[3]); w.Prefix.IsValid() && (named || holder == anyHolder) {
			f.holders[w.Prefix] = holder
			return nil
		}
	}
	return fmt.Errorf("%.60q: want bind PREFIX to ORGANISATION, ORGANISATION/KEY or *", strings.Join(words, " "))
}

// readHolders reads a line of holdersLine, and ignores other lines.
func (f *File) readHolders(line string) {
	if bindings, ok := strings.CutPrefix(line, markHolders); ok {
		for word := range strings.FieldsSeq(bindings) {
			text, holder, _ := strings.Cut(word, "=")
			if p, err := netip.ParsePrefix(text); err == nil && f.holders[p] == "" {
				f.holders[p] = Holder(holder)
			}
		}
	}
}

// holdersLine returns the comment of a signed text that has the bindings of prefixes, or "" without bindings.
func (f *File) holdersLine() string {
	var words []string
	for p, holder := range Holders(f.Rules) {
		words = append(words, fmt.Sprintf("%v=%s", p, holder))
	}
	if words == nil {
		return ""
	}
	slices.Sort(words)
	return "\n" + markHolders + " " + strings.Join(words, " ") + "\n"
}
