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

// Role is a right, other than a prefix, that an issuer grants to a gateway and can withdraw: to relay packets between
// other gateways (RoleRelay), to forward traffic to the internet (RoleExit), or to serve a DNS domain (DomainRole).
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

// Domain returns the domain of a DomainRole, without the final dot. ok is false for other roles, and name is then the role.
func (r Role) Domain() (name string, ok bool) { return strings.CutSuffix(string(r), ".") }

// Check refuses a role that no certificate can have.
func (r Role) Check() error {
	name, _ := r.Domain()
	return wire.CheckName(name)
}

// InDomain reports whether name equals domain or lies below domain. Neither argument has the final dot.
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

// encodeRoles returns the value of certFieldRoles: all granted roles and the latest withdrawn roles, sorted by role.
// The withdrawals are listed so that a ledger that was restored from a backup learns them. Each entry is
//
//	granted u8 ‖ time of the change u64 ‖ length u8 ‖ role
func (c *Certificate) encodeRoles() (b []byte) {
	granted := c.Roles()
	all := slices.Concat(granted, c.latestWithdrawals(granted))
	slices.Sort(all)
	for _, r := range all {
		if r == RoleRelay && c.Changed[r] == 0 {
			// The role is unchanged since the ticket granted it, and certFieldPermissions already has the role.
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

// latestWithdrawals returns up to maxWithdrawn roles that have changed and are not granted, the latest change first.
func (c *Certificate) latestWithdrawals(granted []Role) []Role {
	isGranted := func(r Role) bool { return slices.Contains(granted, r) }
	withdrawn := slices.DeleteFunc(slices.Collect(maps.Keys(c.Changed)), isGranted)
	slices.SortFunc(withdrawn, func(a, b Role) int { return cmp.Or(cmp.Compare(c.Changed[b], c.Changed[a]), cmp.Compare(a, b)) })
	return withdrawn[:min(len(withdrawn), maxWithdrawn)]
}

// decodeRoles reads the result of encodeRoles into Domains, Exit and Changed. For RoleRelay it reads only the time of
// the change, because Permissions decides whether the gateway may relay.
func (c *Certificate) decodeRoles(b []byte) error {
	const header = 1 + 8 + 1 // the last byte is the length of the role
	for last := Role(""); len(b) > 0; {
		if len(b) < header || len(b) < header+int(b[header-1]) {
			return fmt.Errorf("%w: role cut short", ErrFormat)
		}
		end := header + int(b[header-1])
		flag := b[0]
		changed := binary.BigEndian.Uint64(b[1:])
		r := Role(b[header:end])
		if flag > 1 || r <= last || r.Check() != nil { // the roles must be strictly ascending
			return fmt.Errorf("%w: role %q with flag %d after role %q", ErrFormat, r, flag, last)
		}
		b = b[end:]
		last = r
		granted := flag == 1
		domain, isDomain := r.Domain()
		switch {
		case isDomain && granted:
			c.Domains = append(c.Domains, domain)
		case r == RoleExit:
			c.Exit = granted
		case !isDomain && r != RoleRelay:
			continue // a role of a later release
		}
		if c.Changed == nil {
			c.Changed = make(map[Role]uint64)
		}
		c.Changed[r] = changed
	}
	slices.Sort(c.Domains)
	if len(c.Domains) > MaxDomains {
		return fmt.Errorf("%w: more than %d domains", ErrFormat, MaxDomains)
	}
	return nil
}
