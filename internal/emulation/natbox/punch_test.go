package natbox

import "testing"

// Worlds and their tests both ask Punchable, so what it has to say is written out here
// (RFC 5128, section 3.3; RFC 4787, REQ-8).
func TestOnlySymmetricAndPortRestrictedNATsCannotBePunched(t *testing.T) {
	kinds := map[string]Options{
		"endpoint-independent": {Filtering: EndpointIndependent},
		"address-restricted":   {Filtering: AddressDependent},
		"port-restricted":      {},
		"symmetric":            {Mapping: AddressAndPortDependent},
	}
	impossible := map[[2]string]bool{
		{"port-restricted", "symmetric"}: true,
		{"symmetric", "port-restricted"}: true,
		{"symmetric", "symmetric"}:       true,
	}
	for a, one := range kinds {
		for b, other := range kinds {
			if got := Punchable(one, other); got == impossible[[2]string{a, b}] {
				t.Errorf("%s and %s: punchable %v", a, b, got)
			}
		}
	}
}
