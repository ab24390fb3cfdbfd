// Package meshstatus decodes the output of "meshd status --json".
package meshstatus

import (
	"encoding/json"
	"net/netip"
	"time"
)

// Status is the status of one gateway. It has only the fields that kubeinit uses.
type Status struct {
	Version int `json:"version"`
	Mesh    struct {
		Name string `json:"name"`
		ID   string `json:"id"`
	} `json:"mesh"`
	// Self describes the gateway that printed the status.
	Self struct {
		Gateway string         `json:"gateway"`
		Site    string         `json:"site"`
		MTU     int            `json:"mtu"`
		Routes  []Route        `json:"routes"`
		Granted []netip.Prefix `json:"granted"` // the prefixes that the gateway may announce
		Issuer  bool           `json:"issuer"`  // the gateway holds an intermediate CA key
		Issuers []string       `json:"issuers"` // the gateways that can renew this gateway's certificate
		// Interface is the name of the network interface.
		Interface string `json:"interface"`
		// NotAfter is when the gateway's certificate expires.
		NotAfter time.Time `json:"notAfter"`
		// Excluded says why the gateway is no longer a member; it is empty for a member.
		Excluded string `json:"excluded"`
		// Compatibility names the defaults that decide who reaches whom. It is empty if meshd is older than 0.6.0.
		Compatibility string `json:"compatibility"`
	} `json:"self"`
	Peers       []Peer       `json:"peers"`
	Routes      []Route      `json:"routes"`
	Attachments []Attachment `json:"attachments"`
	Warnings    []string     `json:"warnings"`
}

// Peer is another gateway.
type Peer struct {
	Gateway string        `json:"gateway"`
	Site    string        `json:"site"`
	State   string        `json:"state"`
	Relayed bool          `json:"relayed"`
	RTT     time.Duration `json:"rttNanos"`
}

// Route is a prefix with the gateway that announces it.
type Route struct {
	Prefix  netip.Prefix `json:"prefix"`
	Gateway string       `json:"gateway"`
	Site    string       `json:"site"`
	Local   bool         `json:"local"`
	Carrier string       `json:"carrier"` // the active gateway of a local prefix
}

// Attachment is an OpenVPN router with the prefixes behind it.
type Attachment struct {
	Name     string         `json:"name"`
	Prefixes []netip.Prefix `json:"prefixes"`
}

// Decode parses a status. It ignores unknown fields, and does not check the version.
func Decode(data []byte) (Status, error) {
	var s Status
	err := json.Unmarshal(data, &s)
	return s, err
}
