package names

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const (
	// MaxHosts is how many pairs of a name and an address a gateway publishes.
	MaxHosts = 1024
	// maxZone is the size limit of an encoded zone. It holds MaxHosts of the longest names and addresses.
	maxZone = 128 << 10
)

// zone is what one gateway publishes (docs/dev/protocol.md, section 4). It is immutable. The zero value has no names.
type zone struct {
	Hosts []meshtypes.HostName `json:"hosts,omitempty"`
	// the gateway passes queries for names that are not in Hosts to a DNS server of its site
	Server bool `json:"server,omitempty"`
	// identifies the rules that decide who may query, so that peers must ask for the zone again after a change of those rules
	Rules string `json:"rules,omitempty"`

	raw    []byte   // the JSON encoding; nil in a zone that was fetched
	digest [32]byte // SHA-256 of the encoding; zero for a zone with neither hosts nor a server
}

func newZone(hosts []meshtypes.HostName, server bool, rules string) *zone {
	z := &zone{Hosts: hosts, Server: server, Rules: rules}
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

func checkHosts(hosts []meshtypes.HostName) error {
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
