package overlay

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/planet"
)

// Everywhere as Impairment.To stands for each other site, and in Config.ImpairAllow for each organisation.
const Everywhere = "*"

// Limits of impairments.
const (
	MaxImpairments = planet.MaxSites // at one gateway
	MaxImpairTime  = 30 * 24 * time.Hour
)

// Impairment makes worse what gateways send. For a packet one counts: that with the longest
// prefix, else that of its site, else that for Everywhere. JSON-stable.
type Impairment struct {
	// From is the site whose gateways do it; empty means this gateway, or with ImpairRequest.All each.
	From string `json:"from,omitempty"`
	// To is a site, a prefix, or Everywhere.
	To   string      `json:"to"`
	Link planet.Link `json:"link"`
	// Control lets probes and gossip feel it too: the mesh then takes a bad link for what it
	// seems, and looks for a way around it.
	Control bool `json:"control,omitempty"`
}

// ImpairRequest changes impairments; the zero value only asks for them. JSON-stable.
type ImpairRequest struct {
	// Impairments replace those with the same To.
	Impairments []Impairment `json:"impairments,omitempty"`
	// For is how long they last, up to MaxImpairTime. They end with the gateway too.
	For time.Duration `json:"forNanos,omitempty"`
	// Clear ends those with the same To instead, and all if there are none or To is empty.
	Clear bool `json:"clear,omitempty"`
	// All asks every gateway.
	All bool `json:"all,omitempty"`
}

// Impaired is the answer of one gateway. JSON-stable.
type Impaired struct {
	Gateway     string             `json:"gateway"`
	Site        string             `json:"site"`
	Error       string             `json:"error,omitempty"` // why it changed nothing, or is not known to have
	Impairments []ImpairmentStatus `json:"impairments,omitempty"`
}

// ImpairmentStatus is one in effect. JSON-stable.
type ImpairmentStatus struct {
	Impairment
	By       string        `json:"by"` // gateway that asked for it
	Left     time.Duration `json:"leftNanos"`
	Packets  uint64        `json:"packets"`
	Lost     uint64        `json:"lost"`     // of these, as was asked for
	Overflow uint64        `json:"overflow"` // of these, for a full queue
}

// ErrImpairment is wrapped by errors about what a request says.
var ErrImpairment = errors.New("impairment")

// prefix is not valid if To is none.
func (i Impairment) prefix() netip.Prefix {
	p, _ := netip.ParsePrefix(i.To)
	return p
}

func (r ImpairRequest) check() error {
	if r.Clear || len(r.Impairments) == 0 {
		return nil
	}
	if r.For <= 0 || r.For > MaxImpairTime {
		return fmt.Errorf("%w for %v: want a time of up to %v", ErrImpairment, r.For, MaxImpairTime)
	}
	for _, i := range r.Impairments {
		if err := i.check(); err != nil {
			return fmt.Errorf("%w to %.64q: %w", ErrImpairment, i.To, err)
		}
	}
	return nil
}

func (i Impairment) check() error {
	switch p := i.prefix(); {
	case !p.IsValid() && (i.To == "" || strings.ContainsAny(i.To, "/:")):
		return errors.New("want a site, or a prefix such as 192.168.20.0/24")
	case p.IsValid() && p.Masked().String() != i.To:
		return fmt.Errorf("want %v", p.Masked())
	case p.IsValid() && (i.Control || i.Link.MTU != 0):
		return errors.New("control and mtu are about the path between gateways: want a site")
	}
	return i.Link.Check()
}
