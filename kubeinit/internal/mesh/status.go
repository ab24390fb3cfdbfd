package mesh

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
)

// meshStatus is what kubeinit reads of meshd status --json.
type meshStatus struct {
	Mesh struct {
		Name string `json:"name"`
		ID   string `json:"id"`
	} `json:"mesh"`
	Self struct {
		Gateway string         `json:"gateway"`
		Site    string         `json:"site"`
		Granted []netip.Prefix `json:"granted"`
		Issuer  bool           `json:"issuer"`
		Issuers []string       `json:"issuers"`
		// NotAfter is when its certificate expires.
		NotAfter time.Time `json:"notAfter"`
	} `json:"self"`
	Peers       []meshPeer       `json:"peers"`
	Routes      []meshRoute      `json:"routes"`
	Attachments []meshAttachment `json:"attachments"`
}

// meshPeer is another gateway.
type meshPeer struct {
	Gateway string `json:"gateway"`
	Site    string `json:"site"`
	State   string `json:"state"`
}

// meshRoute is a prefix with the gateway that announces it.
type meshRoute struct {
	Prefix  netip.Prefix `json:"prefix"`
	Gateway string       `json:"gateway"`
}

// meshAttachment is an OpenVPN router with the prefixes behind it.
type meshAttachment struct {
	Name     string         `json:"name"`
	Prefixes []netip.Prefix `json:"prefixes"`
}

func readStatus(ctx context.Context, h host.Host) (meshStatus, error) {
	var s meshStatus
	out, err := h.Run(ctx, host.Command{Args: []string{"meshd", "status", "--json"}, Limit: 8 << 20})
	if err != nil {
		return s, err
	}
	if err := json.Unmarshal([]byte(out.Stdout), &s); err != nil {
		return s, fmt.Errorf("%s: meshd status: %w", h.Name(), err)
	}
	return s, nil
}
