package planetapi

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
	"github.com/planetmesh/planetmesh/planet"
)

// NATs and bottlenecks emulate the access network, that is, how the pods of a site are connected to the other sites.

// natTypes has the NAT types of RFC 3489, section 5. The public address of a pod's NAT is the pod's own address.
// Every type therefore changes the ports. The endpoint that a program has bound is then of no use to its peers,
// just like a private endpoint behind a real NAT.
var natTypes = map[string]natbox.Options{
	"full-cone":            {Ports: natbox.ChangePorts, Filtering: natbox.EndpointIndependent},
	"restricted-cone":      {Ports: natbox.ChangePorts, Filtering: natbox.AddressDependent},
	"port-restricted-cone": {Ports: natbox.ChangePorts},
	"symmetric":            {Ports: natbox.ChangePorts, Mapping: natbox.AddressAndPortDependent},
}

// addNATs validates spec.nats, and stores the entries in n.
func (n *Network) addNATs(nats []NAT) error {
	for i, nat := range nats {
		if _, known := natTypes[nat.Type]; !known {
			return fmt.Errorf("spec.nats[%d].type: %.40q: want one of %s", i, nat.Type, strings.Join(slices.Sorted(maps.Keys(natTypes)), ", "))
		}
		if len(nat.Sites)+len(nat.Pods) == 0 {
			return fmt.Errorf("spec.nats[%d]: no pod is behind the NAT: want sites or pods", i)
		}
		if err := n.checkSelection(nat.Sites, nat.Pods); err != nil {
			return fmt.Errorf("spec.nats[%d].%w", i, err)
		}
	}
	n.nats = nats
	return nil
}

// NAT returns the NAT in front of a pod, or nil. Of the entries that name the pod or its site, the last entry applies.
func (n *Network) NAT(pod, site string) *natbox.Options {
	for _, nat := range slices.Backward(n.nats) {
		if slices.Contains(nat.Sites, site) || HasPod(nat.Pods, pod) {
			return new(natTypes[nat.Type])
		}
	}
	return nil
}

// Rates are the rates of a Bottleneck, in bits per second. A rate of 0 is unlimited.
type Rates struct{ Upload, Download int64 }

// addBottlenecks validates spec.bottlenecks, and stores the rates in n. An entry needs at least one of its two rates.
func (n *Network) addBottlenecks(bottlenecks []Bottleneck) error {
	n.bottlenecks = make(map[string]Rates)
	for i, b := range bottlenecks {
		upload, validUpload := planet.ParseRate(b.Upload)
		download, validDownload := planet.ParseRate(b.Download)
		unknownSite := n.Site(b.Site).Name == ""
		repeatedSite := n.bottlenecks[b.Site] != Rates{}
		needsUpload := b.Upload != "" || b.Download == "" // an entry with neither rate is reported as a bad upload rate
		switch {
		case unknownSite || repeatedSite:
			return fmt.Errorf("spec.bottlenecks[%d].site: %.64q: want one of spec.sites, and each site once", i, b.Site)
		case !validDownload && b.Download != "":
			return fmt.Errorf("spec.bottlenecks[%d].download: %.40q: want a rate, such as 100mbit", i, b.Download)
		case needsUpload && !validUpload:
			return fmt.Errorf("spec.bottlenecks[%d].upload: %.40q: want a rate, such as 20mbit", i, b.Upload)
		}
		n.bottlenecks[b.Site] = Rates{upload, download}
	}
	return nil
}

// Bottlenecks returns the rates of the sites that have a bottleneck. The caller must not change the map.
func (n *Network) Bottlenecks() map[string]Rates { return n.bottlenecks }
