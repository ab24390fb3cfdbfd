package meshtypes

import (
	"net/netip"
	"strings"
	"time"
)

// Member is a certified gateway. JSON-stable.
type Member struct {
	Gateway  string         `json:"gateway"`
	Site     string         `json:"site"`
	ID       string         `json:"id"`
	Prefixes []netip.Prefix `json:"prefixes"`
	Relay    bool           `json:"relay,omitempty"`
	Issuer   bool           `json:"issuer,omitempty"`
	// Exit and Domains are as in Roles.
	Exit    bool     `json:"exit,omitempty"`
	Domains []string `json:"domains,omitempty"`
	// Ephemeral says that the gateway is a member only while it runs.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// Leaf says that the member is a leaf; see TicketRequest.
	Leaf bool `json:"leaf,omitempty"`
	// NotAfter is the expiry of the certificate that the gateway runs with. It is missing if the gateway never ran, or
	// has been down past that expiry.
	NotAfter time.Time `json:"notAfter,omitzero"`
}

// Roles returns the roles of the certificate that the member runs with.
func (m Member) Roles() Roles { return Roles{m.Relay, m.Exit, m.Domains} }

// Roles are what a certificate permits apart from prefixes. JSON-stable.
type Roles struct {
	// Relay permits the gateway to forward encrypted packets between two gateways that have no direct path.
	Relay bool `json:"relay,omitempty"`
	// Exit permits the gateway to carry the traffic of other sites to the internet.
	Exit bool `json:"exit,omitempty"`
	// Domains are the DNS domains for which its site answers: at most 16, of 63 characters each. Several sites of
	// one organisation may have the same domain. Results are in lower case, without the final dot.
	Domains []string `json:"domains,omitempty"`
}

// String is empty without roles, and otherwise like "relay, domain corp.example".
func (r Roles) String() string {
	var words []string
	if r.Relay {
		words = append(words, "relay")
	}
	if r.Exit {
		words = append(words, "exit")
	}
	for _, d := range r.Domains {
		words = append(words, "domain "+d)
	}
	return strings.Join(words, ", ")
}

// Removal is what the revocation of a gateway or a site covers. JSON-stable.
type Removal struct {
	Members []Member       `json:"members"`
	Tickets []TicketStatus `json:"tickets"` // the unused tickets
}

// WidenRequest says which prefixes and roles are added to the grant of a member, or withdrawn. It names at least one.
// JSON-stable.
type WidenRequest struct {
	// Gateway is the name of the member. Required.
	Gateway string `json:"gateway"`
	// Site guards against mistakes: if it is not empty, the member must belong to that site.
	Site string `json:"site,omitempty"`
	// Prefixes are what the member may announce in addition. A prefix replaces the granted prefixes that it covers.
	Prefixes []netip.Prefix `json:"prefixes"`
	Roles    Roles          `json:"roles,omitzero"`
}

// Widened is the result of a change to a grant, whether the change adds or withdraws something.
type Widened struct {
	Gateway string
	Site    string
	// Prefixes are all that the member may announce from now on.
	Prefixes []netip.Prefix
	// Added are the prefixes that were not granted before; none if the request changed nothing.
	Added []netip.Prefix
	// Pending says why the member does not have its new certificate yet; nil if it has. The member gets the certificate
	// when the member is reachable again, or at its next renewal.
	Pending error
	// Roles are all roles that the member has from now on. ChangedRoles are the roles that the request has granted or withdrawn.
	Roles, ChangedRoles Roles
}
