// Package scenario draws the meshes and events of the robustness test from a seed, shrinks them, and counts the pairs of
// values that they cover.
package scenario

import (
	"fmt"
	"slices"
	"strings"
)

// Value is a property of a site, a kind of endpoint, or a kind of event.
type Value string

// The values of a site. Container, Phone, Router, Client, Rootless, Office, Leaf, PoolLaptop, Ephemeral, Silent, StaticRoute and Summary each add endpoints to the site.
const (
	Single       Value = "one-gateway"
	Pair         Value = "pair"
	IsRouter     Value = "is-router"
	Beside       Value = "beside-router"
	WholeLAN     Value = "whole-lan"
	PartOfLAN    Value = "part-of-lan"
	Unmapped     Value = "unmapped"
	Mapped       Value = "map"
	IPv4         Value = "ipv4"
	DualStack    Value = "dual-stack"
	FounderOrg   Value = "founder-org"
	OwnOrg       Value = "own-org"
	Direct       Value = "direct"
	Relayed      Value = "relayed"
	TLS          Value = "tls"
	Proxy        Value = "http-proxy" // TLS through an HTTP proxy, and no other path to the hub
	Current      Value = "this-release"
	Released     Value = "last-release"
	Defaults     Value = "defaults"
	Strict       Value = "strict"
	Differing    Value = "differing-standby" // the standby has neither strict nor local rules
	SNAT         Value = "snat"
	ViaExit      Value = "via-exit" // the gateways and rootless members use the hub as their exit node
	AtStandby    Value = "attached-at-standby"
	Host         Value = "lan-host"
	Container    Value = "container"
	Phone        Value = "phone"
	Router       Value = "openvpn-router"
	Client       Value = "openvpn-client"   // pulls its settings from an OpenVPN server of the gateway
	Rootless     Value = "rootless"         // a rootless member with a site of its own
	Office       Value = "rootless-in-site" // a rootless member that has joined the site itself
	Leaf         Value = "leaf"
	PoolLaptop   Value = "pool-laptop" // a permanent rootless member with the only address of a pool
	Ephemeral    Value = "ephemeral"
	Domain       Value = "domain" // a granted DNS domain, whose names the flows to the site resolve
	PublicDomain Value = "public-domain"
	Silent       Value = "silent-host"  // a host of the LAN whose firewall drops every packet
	StaticRoute  Value = "static-route" // a server with a public address, behind a static route of the gateways
	ForeignMark  Value = "foreign-mark" // a rule of the gateways overwrites the conntrack mark
	Summary      Value = "summary"      // the gateway announces a prefix for which it has only its default route
	ChaCha20     Value = "chacha20"     // the daemons refuse AES-256-GCM, which the others use if the CPU permits
	WireGuardGo  Value = "wireguard-go" // the data path of the daemons, which has only ChaCha20-Poly1305
	absent       Value = ""
)

// A choice is one value of a dimension.
type choice struct {
	value  Value
	weight int
	needs  []Value // values of earlier dimensions; "a|b" is satisfied by either, and "!a" by the lack of a
}

// dimensions are drawn for each site, one value of each. The first value is the simplest, and the shrinker prefers it.
// A new value needs an entry here, and its effect in the tables of the model and of the laboratory.
var dimensions = [][]choice{
	{{Single, 2, nil}, {Pair, 1, nil}},
	{{IsRouter, 2, nil}, {Beside, 1, nil}},
	{{WholeLAN, 2, nil}, {PartOfLAN, 1, nil}},
	{{Unmapped, 2, nil}, {Mapped, 1, nil}},
	{{IPv4, 1, nil}, {DualStack, 2, nil}},
	{{FounderOrg, 3, nil}, {OwnOrg, 2, nil}},
	{{Current, 3, nil}, {Released, 1, nil}},
	{{Direct, 3, nil}, {Relayed, 1, nil}, {TLS, 1, nil}, {Proxy, 1, nil}},
	{{Defaults, 3, nil}, {Strict, 2, nil}},
	{{absent, 1, nil}, {Differing, 1, []Value{Pair}}},
	{{Host, 1, nil}},
	{{absent, 2, nil}, {Container, 1, nil}},
	{{absent, 3, nil}, {Phone, 2, nil}},
	{{absent, 2, nil}, {Router, 1, nil}},
	{{absent, 3, nil}, {Client, 1, nil}},
	{{absent, 1, nil}, {Rootless, 2, nil}, {Office, 1, nil}, {PoolLaptop, 1, nil}, {Leaf, 1, nil}},
	{{absent, 7, nil}, {Ephemeral, 1, nil}},
	{{absent, 1, nil}, {AtStandby, 1, []Value{Pair, Phone + "|" + Router + "|" + Client}}},
	{{absent, 1, nil}, {PublicDomain, 1, nil}, {Domain, 2, nil}},
	{{absent, 2, nil}, {SNAT, 1, nil}},
	{{absent, 1, nil}, {ViaExit, 1, nil}},
	{{absent, 3, nil}, {Silent, 1, nil}},
	{{absent, 1, nil}, {StaticRoute, 1, []Value{IsRouter + "|" + ViaExit}}},
	{{absent, 2, nil}, {ForeignMark, 1, nil}},
	{{absent, 1, nil}, {Summary, 1, []Value{Single, IsRouter}}},
	{{absent, 3, nil}, {ChaCha20, 1, []Value{Current}}, {WireGuardGo, 1, nil}},
}

// Scenario is a mesh and what happens to it.
type Scenario struct {
	Seed   uint64
	Sites  []Site // without the hub
	Events []Event
}

// Site is a LAN with its gateways, and the endpoints and members that belong to it.
type Site struct {
	N      int // 2 or more; names and addresses contain the number
	Values []Value
}

// Hub is the site of the founder, which is the relay too. It is the same in every scenario, and no fault hits it.
var Hub = Site{N: 1, Values: []Value{Single, IsRouter, WholeLAN, Unmapped, DualStack, FounderOrg, Direct, Current, Defaults, Host}}

// Has reports whether the site has the value.
func (s Site) Has(v Value) bool { return slices.Contains(s.Values, v) }

// Hardened reports whether a meshd of the site has the site's strict and local rules.
func (s Site) Hardened(daemon string) bool { return !s.Has(Differing) || daemon != s.LastGateway() }

func (s Site) satisfies(needs []Value) bool {
	for _, need := range needs {
		alternatives, negated := strings.CutPrefix(string(need), "!")
		if slices.ContainsFunc(strings.Split(alternatives, "|"), func(v string) bool { return s.Has(Value(v)) }) == negated {
			return false
		}
	}
	return true
}

// Site returns the site with the number n, or the zero Site.
func (sc Scenario) Site(n int) Site {
	for _, s := range sc.AllSites() {
		if s.N == n {
			return s
		}
	}
	return Site{}
}

// UsesExit reports whether a site uses the hub as its exit node.
func (sc Scenario) UsesExit() bool {
	return slices.ContainsFunc(sc.Sites, func(s Site) bool { return s.Has(ViaExit) })
}

// AllSites returns the hub and the other sites.
func (sc Scenario) AllSites() []Site { return append([]Site{Hub}, sc.Sites...) }

// String has a line for each site, event and rule.
func (sc Scenario) String() string {
	var b strings.Builder
	for _, s := range sc.Sites {
		fmt.Fprintf(&b, "site %d: %s\n", s.N, strings.Trim(fmt.Sprint(s.Values), "[]"))
	}
	for _, e := range sc.Events {
		fmt.Fprintf(&b, "event: %s at site %d\n", e.Kind, e.Site)
		if e.Deny {
			b.WriteString("    default: deny\n")
		}
		if e.Imports != nil {
			fmt.Fprintf(&b, "    imports: %v\n", e.Imports)
		}
		for _, rule := range e.Rules {
			fmt.Fprintf(&b, "    %s\n", rule)
		}
	}
	return b.String()
}
