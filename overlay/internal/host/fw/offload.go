package fw

import (
	"fmt"
	"strings"
)

// Offloading is a foreign chain that may add the connections of a tunnel to a flowtable.
type Offloading struct {
	// Chain names the chain, as in "chain forward of table inet fw4".
	Chain string
	// Unreadable says that the rules of the chain cannot be read, and that the chain's table has a flowtable.
	Unreadable bool
	// Tunnel is an interface whose flows the chain may offload.
	Tunnel string
	// Tunnels are the overlay interface and all attached interfaces.
	Tunnels []string
}

// Cause says what the chain does.
func (o *Offloading) Cause() string {
	if o.Unreadable {
		return "meshd cannot read " + o.Chain + ", which may offload the flows of " + o.Tunnel
	}
	return o.Chain + " may offload the flows of " + o.Tunnel
}

// Fix says how to keep the connections of all tunnels out of the flowtable.
func (o *Offloading) Fix() string {
	var matches []string
	for _, link := range o.Tunnels {
		matches = append(matches, fmt.Sprintf("iifname != %q oifname != %[1]q", link))
	}
	fix := "switch flow offloading off, on OpenWrt in the general settings of the firewall; " +
		"or put " + strings.Join(matches, " ") + " at the start of each rule with flow add, "
	if o.Unreadable {
		fix += "move the rules with ct original or ct reply to a table without a flowtable, "
	}
	return fix + "and load the flowtable again"
}
