// Package plan derives a cluster's parameters, the Decisions, from an inventory and from measurements. It also defines
// the file in which a plan is saved.
//
// Decisions are made once, and are an input of the next Decide. That call keeps them, adds what new hosts need, and
// warns if a new measurement contradicts them. All functions are pure: they use no clock, no files and no network.
//
// These terms are used throughout the package:
//
//	earlier   the Decisions of the existing cluster; nil for a new cluster
//	redecide  the operator's request to replace the earlier measured values, such as etcd's timers and the MTU
//	verdict   the result of a check, with a reason and a fix; a refusal forbids applying the decisions
//
// One call of Decide works on a decider. Its methods read the inventory (inv), the measurements (observed) and the
// earlier decisions. They write the new decisions to out, and add verdicts with refuse and warn.
package plan

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/strictjson"
)

// Format is the version of the JSON forms of Decisions and File. It changes when an older kubeinit would misread them.
const Format = 1

// Decisions are what a cluster is built with.
type Decisions struct {
	Format  int    `json:"format"`
	Cluster string `json:"cluster"` // its name
	// InventoryHash is the Hash of the inventory that the latest Decide used.
	InventoryHash string   `json:"inventoryHash"`
	Versions      Versions `json:"versions"`

	// First is the host where the cluster is initialised, and Leader is the etcd member that should lead. In a new
	// cluster, both are the control plane with the smallest sum of round-trip times to the other control planes. First
	// does not change when another Leader is chosen.
	First  string `json:"first"`
	Leader string `json:"leader"`
	// ControlPlanes are the hosts for which etcd's timers were decided, in the order of the inventory.
	ControlPlanes []string `json:"controlPlanes"`
	// EtcdHeartbeat and EtcdElection are whole milliseconds, the same on every
	// member.
	EtcdHeartbeat time.Duration `json:"etcdHeartbeatNanos"`
	EtcdElection  time.Duration `json:"etcdElectionNanos"`
	// RTT is the largest median round trip between two nodes, 0 if there is only
	// one. Time-outs grow with it.
	RTT time.Duration `json:"rttNanos"`
	// MTU is the length in bytes of the largest IP packet that reaches every node
	// from every other one.
	MTU int `json:"mtu"`

	Endpoint Endpoint `json:"endpoint"`
	// CertSANs are names and addresses in the certificates of the API servers.
	CertSANs []string `json:"certSANs"`
	// Exposed is what the nodes that are members of the mesh serve outside the mesh. Nil means that kubeinit filters nothing.
	Exposed inventory.Exposure `json:"exposed,omitzero"`

	PodSupernet netip.Prefix `json:"podSupernet"`
	// PodBlocks has the pod block of each site, and NodeRanges the pod range of each node. Both keep the sites and hosts
	// that have left the inventory, because those may still be running. Forget removes such entries.
	PodBlocks  map[string]netip.Prefix `json:"podBlocks"`
	NodeRanges map[string]netip.Prefix `json:"nodeRanges"`
	// NodeAddresses are the addresses of the hosts in NodeRanges, for the routes to their ranges. Decisions of an older
	// kubeinit may lack some of these hosts.
	NodeAddresses map[string]netip.Addr `json:"nodeAddresses,omitempty"`
	// MemberRanges are the ranges of hosts that are or were members of the mesh themselves. The mesh reserves each
	// range for its host's name, so no other host can get the range, even after that host is removed.
	MemberRanges  map[string]netip.Prefix `json:"memberRanges,omitempty"`
	ServiceSubnet netip.Prefix            `json:"serviceSubnet"`
	// DNSService is the address of the cluster's DNS: the tenth of ServiceSubnet,
	// as kubeadm has it.
	DNSService netip.Addr `json:"dnsService"`
	DNSDomain  string     `json:"dnsDomain"`
	// RoutedSites are the sites whose LAN hosts have a route to the pods. Pods reach other LANs with their node's address.
	RoutedSites []string `json:"routedSites,omitempty"`
	// Second holds the ranges of the second address family; nil in a single-stack cluster.
	Second *Ranges `json:"second,omitempty"`

	// Lent are the invited and the joined lent nodes, by name.
	Lent map[string]LentNode `json:"lent,omitempty"`

	// Labels holds the labels of each node: the region, zone and geography of the node's site, and the host's own labels.
	Labels map[string]map[string]string `json:"labels"`
}

// Ranges are a cluster's address ranges in one address family. The fields mean the same as in Decisions.
type Ranges struct {
	PodSupernet   netip.Prefix            `json:"podSupernet"`
	PodBlocks     map[string]netip.Prefix `json:"podBlocks"`
	NodeRanges    map[string]netip.Prefix `json:"nodeRanges"`
	NodeAddresses map[string]netip.Addr   `json:"nodeAddresses,omitempty"`
	ServiceSubnet netip.Prefix            `json:"serviceSubnet"`
}

// String returns the ranges on one line, or "" for nil.
func (r *Ranges) String() string {
	if r == nil {
		return ""
	}
	return fmt.Sprint(*r)
}

// InSecond returns a copy of the decisions in which the ranges of the second address family replace those of the first.
// The copy shares its maps with d. Second must not be nil.
func (d *Decisions) InSecond() Decisions {
	out, r := *d, d.Second
	out.PodSupernet, out.PodBlocks, out.NodeRanges, out.NodeAddresses = r.PodSupernet, r.PodBlocks, r.NodeRanges, r.NodeAddresses
	out.ServiceSubnet, out.DNSService = r.ServiceSubnet, dnsAddress(r.ServiceSubnet)
	out.Lent, out.MemberRanges, out.Second = nil, nil, nil
	return out
}

// Versions are versions of programs.
type Versions struct {
	// Kubernetes is "1.37.2", or "1.37" if the patch is not known before the
	// packages are there.
	Kubernetes string `json:"kubernetes"`
}

// Endpoint is where clients reach the API, inside of the cluster and out.
type Endpoint struct {
	Name string `json:"name"`
	Port uint16 `json:"port"`
}

// String is NAME:PORT.
func (e Endpoint) String() string { return fmt.Sprintf("%s:%d", e.Name, e.Port) }

// These are the ports of the endpoint. HAProxy runs on a load balancer, and uses the API's usual port. kubeinit's own
// proxy runs on every host. It needs another port, because on a control plane it runs beside an API server.
const (
	ProxyPort   = 7443
	HAProxyPort = 6443
)

// MaxSize is the size of the largest file of decisions or of a plan that is
// read, in bytes.
const MaxSize = 16 << 20

// Hash returns a fingerprint of an inventory's content. Comments, line numbers and the order of keys do not affect the
// fingerprint, but the order of hosts does.
func Hash(inv *inventory.Inventory) string {
	b, err := json.Marshal(inv)
	if err != nil {
		panic("plan: an inventory type has no JSON form: " + err.Error()) // a mistake in this module, whatever the input
	}
	sum := sha256.Sum256(b)
	return "sha256:" + hex.EncodeToString(sum[:])
}

// Encode gives the JSON form, which is the same for equal decisions.
func (d *Decisions) Encode() ([]byte, error) { return encode(d) }

func encode(v any) ([]byte, error) {
	var b bytes.Buffer
	if err := textfmt.PrintUnescapedJSON(&b, v); err != nil {
		return nil, fmt.Errorf("encode: %w", err)
	}
	return b.Bytes(), nil
}

// DecodeDecisions reads what Encode wrote, and validates the decisions with Check.
func DecodeDecisions(b []byte) (*Decisions, error) {
	d := new(Decisions)
	if err := decode(b, d); err != nil {
		return nil, fmt.Errorf("decisions: %w", err)
	}
	if err := d.Check(); err != nil {
		return nil, fmt.Errorf("decisions: %w", err)
	}
	return d, nil
}

// decode reads one JSON value strictly. It checks the format first, so that a file of a later kubeinit is reported as
// such, and not as a file with unknown fields.
func decode(b []byte, v any) error {
	if len(b) > MaxSize {
		return fmt.Errorf("larger than %d bytes", MaxSize)
	}
	var head struct {
		Format int `json:"format"`
	}
	if err := json.Unmarshal(b, &head); err != nil {
		return err
	}
	if head.Format != Format {
		return fmt.Errorf("format %d; this kubeinit knows format %d", head.Format, Format)
	}
	return strictjson.Decode(b, MaxSize, v)
}

// Check returns an error if the decisions are incomplete or inconsistent, so that Decide could not build on them.
// In particular, no prefix may have host bits, and blocks and ranges must be inside the pod supernet. No two blocks may
// overlap, nor may the ranges of two nodes. The same rules apply to the second address family.
func (d *Decisions) Check() error {
	switch {
	case d.Cluster == "" || d.First == "" || d.Endpoint.Name == "" || d.Endpoint.Port == 0:
		return errors.New("cluster, first host or endpoint is missing")
	case d.EtcdHeartbeat <= 0 || d.EtcdElection < d.EtcdHeartbeat || d.RTT < 0:
		return fmt.Errorf("heartbeat %s, election %s and round trip %s do not fit", d.EtcdHeartbeat, d.EtcdElection, d.RTT)
	case d.MTU < MinMTU || d.MTU > maxMTU:
		return fmt.Errorf("MTU %d", d.MTU)
	case !masked(d.PodSupernet) || !masked(d.ServiceSubnet) || !d.ServiceSubnet.Contains(d.DNSService):
		return errors.New("pod supernet, service subnet or the address of DNS is missing or wrong")
	}
	for site, p := range d.PodBlocks {
		if !masked(p) || !within(p, d.PodSupernet) || p.Bits() > inventory.NodeBits(d.PodSupernet) {
			return fmt.Errorf("pod block %s of site %s is not inside %s", p, site, d.PodSupernet)
		}
	}
	for host, p := range d.NodeRanges {
		if !masked(p) || !within(p, d.PodSupernet) || p.Bits() != inventory.NodeBits(d.PodSupernet) {
			return fmt.Errorf("pod range %s of %s is not a range inside %s", p, host, d.PodSupernet)
		}
	}
	for host, p := range d.MemberRanges {
		if !masked(p) || !within(p, d.PodSupernet) {
			return fmt.Errorf("pod range %s of %s is not a range inside %s", p, host, d.PodSupernet)
		}
	}
	for host, a := range d.NodeAddresses {
		if !a.IsValid() || a.Zone() != "" || !d.NodeRanges[host].IsValid() {
			return fmt.Errorf("address %s of %s is invalid or has no pod range", a, host)
		}
	}
	if err := errors.Join(checkDisjoint(d.PodBlocks), d.checkLent()); err != nil {
		return err
	}
	if d.Second == nil {
		return nil
	}
	if d.Second.PodSupernet.Addr().Is4() == d.PodSupernet.Addr().Is4() {
		return fmt.Errorf("pods have %s and %s, which are of one family", d.PodSupernet, d.Second.PodSupernet)
	}
	other := d.InSecond()
	return other.Check()
}

// Forget releases the pod range of a host that is permanently gone. It also releases the block of each site that is
// not in the inventory keep, if that block holds no node's range.
func (d *Decisions) Forget(host string, keep *inventory.Inventory) {
	if d.Second != nil {
		other := d.InSecond() // shares the maps of d.Second
		other.Forget(host, keep)
	}
	delete(d.NodeRanges, host)
	delete(d.NodeAddresses, host)
	delete(d.Labels, host)
	for site, block := range d.PodBlocks {
		used := keep.Site(site) != nil
		for _, r := range d.NodeRanges {
			used = used || block.Overlaps(r)
		}
		if !used {
			delete(d.PodBlocks, site)
		}
	}
}

// ForgetMoved releases the pod range of each host that has moved to another site or block, so that the next Decide gives
// the host a new range. A host has moved if its range is outside the block of its site. The range is released only if
// wasReset reports true, which must prove that the host has neither an installation nor a Node object.
func (d *Decisions) ForgetMoved(inv *inventory.Inventory, wasReset func(host string) bool) {
	for _, h := range inv.Nodes() {
		pods, decided := d.NodeRanges[h.Name]
		block := cmp.Or(inv.Site(h.Site).PodBlock, d.PodBlocks[h.Site]) // the inventory's block takes precedence
		if decided && !block.Overlaps(pods) && wasReset(h.Name) {
			d.Forget(h.Name, inv)
		}
	}
}
