package names

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

const (
	// MaxHosts is how many pairs of a name and an address a gateway publishes.
	MaxHosts = 1024
	// maxZone is the size limit of an encoded zone. It holds MaxHosts of the longest names and addresses.
	maxZone = 128 << 10
)

// Host is a name, relative to the zone of its site, with one of its addresses.
type Host struct {
	Name string     `json:"name"`
	Addr netip.Addr `json:"addr"`
}

// Validate returns an error if h cannot be published.
func (h Host) Validate() error {
	if wire.CheckName(h.Name) != nil {
		return inputerr.Value(fmt.Sprintf("name %.70q", h.Name), "up to 63 lower-case letters, digits and hyphens, in labels joined by dots")
	}
	if !h.Addr.IsGlobalUnicast() || h.Addr.Zone() != "" || h.Addr.Is4In6() {
		return inputerr.Value(fmt.Sprintf("address %.70q of %s", h.Addr, h.Name), "the routable address of one host")
	}
	return nil
}

// zone is what one gateway publishes (docs/dev/protocol.md, section 4). It is immutable. The zero value has no names.
type zone struct {
	Hosts  []Host `json:"hosts,omitempty"`
	Server bool   `json:"server,omitempty"` // the gateway passes queries for names that are not in Hosts to a DNS server of its site

	raw    []byte   // the JSON encoding; nil in a zone that was fetched
	digest [32]byte // SHA-256 of the encoding; zero for a zone with neither hosts nor a server
}

func newZone(hosts []Host, server bool) *zone {
	z := &zone{Hosts: hosts, Server: server}
	if len(hosts) > 0 || server {
		z.raw, _ = json.Marshal(z) // strings and addresses cannot fail
		z.digest = sha256.Sum256(z.raw)
	}
	return z
}

var errDigest = errors.New("the zone is not the one in the gateway's record")

// decodeZone decodes and validates a fetched zone. digest comes from the signed record of the zone's gateway.
func decodeZone(raw []byte, digest [32]byte) (*zone, error) {
	if len(raw) > maxZone {
		return nil, fmt.Errorf("a zone of %d bytes: want at most %d", len(raw), maxZone)
	}
	if sha256.Sum256(raw) != digest {
		return nil, errDigest
	}
	z := &zone{digest: digest}
	if err := json.Unmarshal(raw, z); err != nil {
		return nil, fmt.Errorf("zone: %w", err)
	}
	return z, checkHosts(z.Hosts)
}

func checkHosts(hosts []Host) error {
	if len(hosts) > MaxHosts {
		return fmt.Errorf("%d names: want at most %d, counting each address of a name", len(hosts), MaxHosts)
	}
	for _, h := range hosts {
		if err := h.Validate(); err != nil {
			return err
		}
	}
	return nil
}
