//go:build linux

package enforcer

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/podshaper"
)

// view is a Planet at one moment, as one node sees it.
type view struct {
	pods     []member
	services []netip.Addr             // the cluster IPs of the namespace's Services
	links    planet.Table             // the link in effect for each ordered pair of sites
	seed     int64                    // makes loss and jitter repeatable; 0 means random
	realRTT  map[string]time.Duration // the measured RTT to each other node; empty in the delay mode Add
}

// member is a pod of the Planet, with the settings that apply to the pod at this moment.
type member struct {
	planetapi.Pod
	addresses  []netip.Addr
	site       planet.Site
	side       planetapi.Side        // which emulated network partitions cut traffic to or from the pod
	nat        *natbox.Options       // nil if the pod is behind no NAT
	bottleneck *podshaper.Bottleneck // nil if the pod's site has none
}

// parseAddresses leaves out invalid addresses, which the API server does not accept.
func parseAddresses(texts []string) (addresses []netip.Addr) {
	for _, text := range texts {
		if address, err := netip.ParseAddr(text); err == nil {
			addresses = append(addresses, address.Unmap())
		}
	}
	return addresses
}

// rules returns the rules for the shaper of one receiving pod, to. They have a link from each pod whose traffic is shaped.
//
// Traffic from another site is always shaped. Traffic within the site is shaped only if the site has a link to itself, if
// the receiver has a rate limit or a NAT, or if a partition separates the two pods.
//
// rules also records in slow the worst measurement of each pair of sites whose real path is slower than the Planet's RTT allows.
func (v *view) rules(to member, slow map[planet.Pair]planetapi.SlowPair) podshaper.Rules {
	rules := podshaper.Rules{Services: v.services, Upload: to.site.Upload, Download: to.site.Download, NAT: to.nat, Bottleneck: to.bottleneck}
	_, linkedWithin := v.links[planet.Pair{From: to.Location, To: to.Location}]
	shapedWithin := linkedWithin || rules.Upload > 0 || rules.Download > 0 || rules.NAT != nil
	for _, from := range v.pods {
		reaches := from.side.Reaches(to.side)
		needsNoShaping := !shapedWithin || from.UID == to.UID
		if from.Location == to.Location && reaches && needsNoShaping {
			continue
		}
		link := v.links[planet.Pair{From: from.Location, To: to.Location}]
		back := v.links[planet.Pair{From: to.Location, To: from.Location}]
		target := link.Delay + back.Delay // the RTT that the Planet asks for
		measured := v.realRTT[from.Node]
		// The shaper adds only the delay that the real path lacks. The real path is taken to be symmetric. If half of its
		// RTT exceeds the delay of the reverse link, this direction adds less, so that the RTT still meets the target.
		link.Delay = max(0, min(link.Delay-measured/2, target-measured))
		if !reaches { // A partition drops every packet.
			link = planet.Link{Loss: 1}
		}
		rules.Peers = append(rules.Peers, podshaper.Peer{
			Addresses: from.addresses, Link: link, Seed: v.seedOf(from, to), Remote: from.Location != to.Location,
		})
		pair := planet.Pair{From: min(from.Location, to.Location), To: max(from.Location, to.Location)}
		tooSlow := target > 0 && measured > target+planetapi.Tolerance(target)
		if tooSlow && milliseconds(measured) > slow[pair].MeasuredMs {
			slow[pair] = planetapi.SlowPair{From: pair.From, To: pair.To, TargetMs: milliseconds(target), MeasuredMs: milliseconds(measured)}
		}
	}
	return rules
}

// checkBottlenecks fails if pods on several nodes share a bottleneck, whose queue is in the memory of one agent.
func (v *view) checkBottlenecks() error {
	nodes := make(map[string]string) // by site
	for _, p := range v.pods {
		if other, seen := nodes[p.Location]; seen && other != p.Node && p.bottleneck != nil {
			return fmt.Errorf("the pods of the site %s share a bottleneck, but run on the nodes %s and %s; give them a pod affinity for one node", p.Location, other, p.Node)
		}
		nodes[p.Location] = p.Node
	}
	return nil
}

// seedOf returns the seed of one direction between two pods, or 0 if the Planet has no seed. The seed depends on the
// names of the pods without their random suffix, so that each run of an experiment gets the same loss and jitter.
func (v *view) seedOf(from, to member) uint64 {
	if v.seed == 0 {
		return 0
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%d/%s/%s", v.seed, planetapi.StableName(from.Name), planetapi.StableName(to.Name)))
	return binary.BigEndian.Uint64(sum[:])
}

func milliseconds(d time.Duration) float64 { return float64(d.Round(100*time.Microsecond)) / 1e6 }
