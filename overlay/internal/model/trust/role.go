package trust

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Role is something other than a prefix that an issuer grants and withdraws: RoleRelay, RoleExit, or the result of
// DomainRole.
type Role string

// The roles that are not DNS domains.
const (
	RoleRelay Role = "relay"
	RoleExit  Role = "exit"
)

// Limits of the roles in a certificate. With them and MaxGrants IPv6 prefixes, a certificate stays below its 4 KiB.
const (
	MaxDomains   = 16
	maxWithdrawn = 8
)

// DomainRole is the role of serving a DNS domain: its name with the final dot.
func DomainRole(domain string) Role { return Role(domain + ".") }

// Domain returns the name of a DomainRole.
func (r Role) Domain() (name string, ok bool) { return strings.CutSuffix(string(r), ".") }

// Check refuses a role that no certificate can have.
func (r Role) Check() error {
	name, _ := r.Domain()
	return wire.CheckName(name)
}

// InDomain reports whether a name is a domain or lies below it. Neither has the final dot.
func InDomain(name, domain string) bool { return strings.HasSuffix("."+name, "."+domain) }

// Roles returns the roles that the certificate grants, sorted.
func (c *Certificate) Roles() (out []Role) {
	for _, d := range c.Domains {
		out = append(out, DomainRole(d))
	}
	if c.Exit {
		out = append(out, RoleExit)
	}
	if c.Permissions&MayRelay != 0 {
		out = append(out, RoleRelay)
	}
	slices.Sort(out)
	return out
}

// encodeRoles returns field 17: all granted roles, and the latest withdrawals, from which a restored ledger learns.
//
//	granted u8 ‖ time of the change u64 ‖ length u8 ‖ role
func (c *Certificate) encodeRoles() (b []byte) {
	granted := c.Roles()
	withdrawn := slices.DeleteFunc(slices.Collect(maps.Keys(c.Changed)), func(r Role) bool { return slices.Contains(granted, r) })
	slices.SortFunc(withdrawn, func(a, b Role) int { return cmp.Or(cmp.Compare(c.Changed[b], c.Changed[a]), cmp.Compare(a, b)) })
	all := slices.Concat(granted, withdrawn[:min(len(withdrawn), maxWithdrawn)])
	slices.Sort(all)
	for _, r := range all {
		if r == RoleRelay && c.Changed[r] == 0 { // as its ticket said; field 9 has it
			continue
		}
		var flag byte
		if slices.Contains(granted, r) {
			flag = 1
		}
		b = binary.BigEndian.AppendUint64(append(b, flag), c.Changed[r])
		b = append(append(b, byte(len(r))), r...)
	}
	return b
}

// decodeRoles reads field 17. It skips the roles of later releases.
func (c *Certificate) decodeRoles(b []byte) error {
	const header = 10
	for last := Role(""); len(b) > 0; {
		if len(b) < header || len(b) < header+int(b[header-1]) {
			return fmt.Errorf("%w: role cut short", ErrFormat)
		}
		end := header + int(b[header-1])
		flag, changed, r := b[0], binary.BigEndian.Uint64(b[1:]), Role(b[header:end])
		if flag > 1 || r <= last || r.Check() != nil {
			return fmt.Errorf("%w: role %q with flag %d after role %q", ErrFormat, r, flag, last)
		}
		b, last = b[end:], r
		domain, isDomain := r.Domain()
		switch {
		case isDomain && flag == 1:
			c.Domains = append(c.Domains, domain)
		case r == RoleExit:
			c.Exit = flag == 1
		case !isDomain && r != RoleRelay:
			continue
		}
		if c.Changed == nil {
			c.Changed = make(map[Role]uint64)
		}
		c.Changed[r] = changed
	}
	if slices.Sort(c.Domains); len(c.Domains) > MaxDomains {
		return fmt.Errorf("%w: more than %d domains", ErrFormat, MaxDomains)
	}
	return nil
}
