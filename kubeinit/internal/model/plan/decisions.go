// Package plan decides what follows from an inventory and what was measured,
// and knows the file in which a plan is kept.
//
// Decisions are made once. They are an input of the next Decide, which keeps
// them, adds what new hosts need, and warns where a new measurement has left
// them behind. All of it is a pure function of its input: no clock, no files, no
// network.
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

// Format is the version of the JSON forms of Decisions and File. It changes when
// an older kubeinit would understand something wrong.
const Format = 1

// Decisions are what a cluster is built with.
type Decisions struct {
	Format  int    `json:"format"`
	Cluster string `json:"cluster"` // its name
	// InventoryHash is Hash of the inventory that was decided on last.
	InventoryHash string   `json:"inventoryHash"`
	Versions      Versions `json:"versions"`

	// First is the host where the cluster is initialised, and Leader the etcd member that should lead: both are the
	// control plane with the least sum of round trips to the others. First does not change when another Leader is
	// chosen.
	First  string `json:"first"`
	Leader string `json:"leader"`
	// ControlPlanes are the hosts that the timers were decided for, in the order
	// of the inventory.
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
	// PodBlocks has the pods of each site, and NodeRanges those of each node:
	// also of sites and hosts that the inventory does not have any more, because
	// they may still be there. Forget ends that.
	PodBlocks  map[string]netip.Prefix `json:"podBlocks"`
	NodeRanges map[string]netip.Prefix `json:"nodeRanges"`
	// NodeAddresses are those of the hosts with ranges, for routes to them; of
	// hosts that an earlier kubeinit decided for they may be missing.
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
	// Second are the ranges of the other family of addresses; nil if there is one.
	Second *Ranges `json:"second,omitempty"`

	// Lent are the invited and the joined lent nodes, by name.
	Lent map[string]LentNode `json:"lent,omitempty"`

	// Labels are those of each node: region, zone and geography of its site, and its own.
	Labels map[string]map[string]string `json:"labels"`
}

// Ranges are what a cluster has in a family of addresses. The fields are those of
// Decisions.
type Ranges struct {
	PodSupernet   netip.Prefix            `json:"podSupernet"`
	PodBlocks     map[string]netip.Prefix `json:"podBlocks"`
	NodeRanges    map[string]netip.Prefix `json:"nodeRanges"`
	NodeAddresses map[string]netip.Addr   `json:"nodeAddresses,omitempty"`
	ServiceSubnet netip.Prefix            `json:"serviceSubnet"`
}

// String is one line, and empty for nil.
func (r *Ranges) String() string {
	if r == nil {
		return ""
	}
	return fmt.Sprint(*r)
}

// InSecond returns the decisions as they are in the other family of addresses: with its
// ranges. Second must not be nil.
func (d *Decisions) InSecond() Decisions {
	out, r := *d, d.Second
	out.PodSupernet, out.PodBlocks, out.NodeRanges, out.NodeAddresses = r.PodSupernet, r.PodBlocks, r.NodeRanges, r.NodeAddresses
	out.Lent = nil
	out.MemberRanges, out.ServiceSubnet, out.DNSService, out.Second = nil, r.ServiceSubnet, tenth(r.ServiceSubnet), nil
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

// Ports of the endpoint. HAProxy has the usual one of the API; the proxy has
// another, because on control planes it runs beside an API server.
const (
	ProxyPort   = 7443
	HAProxyPort = 6443
)

// MaxSize is the size of the largest file of decisions or of a plan that is
// read, in bytes.
const MaxSize = 16 << 20

// Hash is a fingerprint of what an inventory says. Comments, the order of keys
// and line numbers do not count; the order of hosts does.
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

// DecodeDecisions reads what Encode wrote, and refuses what could not have been
// decided.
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

// decode reads one JSON value. The format comes first, so that a file of a later
// version is called that, and not a faulty one.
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

// Check refuses decisions that later ones could not be built on.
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
	if err := errors.Join(distinct(d.PodBlocks), d.checkLent()); err != nil || d.Second == nil {
		return err
	}
	if d.Second.PodSupernet.Addr().Is4() == d.PodSupernet.Addr().Is4() {
		return fmt.Errorf("pods have %s and %s, which are of one family", d.PodSupernet, d.Second.PodSupernet)
	}
	other := d.InSecond()
	return other.Check()
}

// Forget gives up the range of a host that is gone for good, and the blocks of
// sites that no range lies in and keep does not have.
func (d *Decisions) Forget(host string, keep *inventory.Inventory) {
	if d.Second != nil {
		other := d.InSecond() // has the same maps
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

// ForgetMoved gives up the ranges that are outside the block of their host's site, so that a host can move to another site
// or block. wasReset must prove that a host has neither an installation nor a Node.
func (d *Decisions) ForgetMoved(inv *inventory.Inventory, wasReset func(host string) bool) {
	for _, h := range inv.Nodes() {
		pods, decided := d.NodeRanges[h.Name]
		block := cmp.Or(inv.Site(h.Site).PodBlock, d.PodBlocks[h.Site])
		if decided && !block.Overlaps(pods) && wasReset(h.Name) {
			d.Forget(h.Name, inv)
		}
	}
}
