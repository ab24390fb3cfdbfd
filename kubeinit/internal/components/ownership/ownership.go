// Package ownership decides whether the Kubernetes files on a host belong to the cluster of an
// inventory. It looks only at the host's journal and files, never at API objects: an
// administrator may delete those.
//
// A host with Kubernetes files belongs to the cluster if all of this holds. Otherwise the host has a [Conflict].
//   - The journal shows that kubeinit ran kubeadm on the host.
//   - The journal records no other cluster name, CA or node name than the inventory and the files have.
//   - The host has the same CA as the cluster's control planes.
package ownership

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Files that make a host a part of a cluster.
const (
	CAFile      = kube.Dir + "/pki/ca.crt"
	KubeletConf = kube.KubeletConf
	EtcdMember  = kube.EtcdData + "/member"
)

// State is what a host's journal and files say about its cluster.
type State struct {
	Host  string
	Owner journal.Owner // the cluster and the CA that the journal records
	// Started reports that kubeinit ran kubeadm on the host and has not rolled that step back.
	Started bool
	// Interrupted is the ID of the step that ran kubeadm, if that step never ended.
	Interrupted string
	// Saved are the files that the interrupted step saved in the journal.
	Saved []journal.Before
	// Node is the node name with which kubeadm ran, if Started is set.
	Node string
	// Files are those of CAFile, KubeletConf, kube.AdminConf and EtcdMember that exist.
	Files []string
	// CAs are the hashes of the public keys in CAFile. The file has several certificates during a CA rotation.
	CAs []string
}

// RanKubeadm reports whether a transaction ran kubeadm init or kubeadm join.
func RanKubeadm(tx journal.Transaction) bool {
	return slices.ContainsFunc(tx.Before, func(b journal.Before) bool { return b.Name == "kubeadm init" || b.Name == "kubeadm join" })
}

// Read inspects a host and changes nothing.
func Read(ctx context.Context, h host.Host) (State, error) {
	log, err := journal.Open(ctx, h)
	if err != nil {
		return State{}, err
	}
	s := State{Host: h.Name(), Owner: log.Owner()}
	transactions := log.ToUndo()
	if i := slices.IndexFunc(transactions, RanKubeadm); i >= 0 {
		tx := transactions[i]
		s.Started = true
		s.Node = tx.Host()
		if tx.State == journal.Intended { // the journal has the start of the step, but not its end
			s.Interrupted = tx.Step
			s.Saved = slices.DeleteFunc(tx.Before, func(b journal.Before) bool { return b.Type != journal.TypeFile })
		}
	}
	for _, file := range []string{KubeletConf, kube.AdminConf, EtcdMember, CAFile} {
		if file == CAFile {
			var text []byte
			text, err = h.ReadFile(ctx, file)
			s.CAs = Hashes(text)
		} else {
			_, err = h.Stat(ctx, file)
		}
		if err == nil {
			s.Files = append(s.Files, file)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return State{}, err
		}
	}
	return s, nil
}

// Hashes returns the hashes of the public keys of PEM certificates, in the form of kubeadm's
// --discovery-token-ca-cert-hash. A CA keeps its hash when its certificate is renewed.
func Hashes(text []byte) []string {
	var hashes []string
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			hashes = append(hashes, fmt.Sprintf("sha256:%x", sha256.Sum256(c.RawSubjectPublicKeyInfo)))
		}
	}
	return hashes
}

// Has reports whether the host has one of the files that Read looks for.
func (s State) Has(file string) bool { return slices.Contains(s.Files, file) }

// Conflict describes a host that is not proven to belong to the cluster. Text states the problem, and Fix tells the
// operator what to do.
type Conflict struct{ Host, Text, Fix string }

// Err returns the conflict as an error with a hint.
func (c *Conflict) Err() error { return cli.Hint(errors.New(c.Text), c.Fix) }

// conflict returns a Conflict whose text is the host's name and the message. Its Fix suits a host of another cluster.
func (s State) conflict(format string, args ...any) *Conflict {
	return &Conflict{
		Host: s.Host, Text: s.Host + " " + fmt.Sprintf(format, args...),
		Fix: fmt.Sprintf("remove %[1]s from the inventory; or, only if that cluster is no longer needed, on %[1]s: kubeadm reset -f", s.Host),
	}
}

// Conflict compares a host with its own journal. It returns nil if the host is empty, or if the host has joined the
// named cluster under the name that the inventory gives it.
func (s State) Conflict(cluster string) *Conflict {
	joinedUnderOtherName := s.Node != "" && s.Node != s.Host
	mayBeNode := len(s.Files) > 0 || s.Interrupted != ""
	switch {
	case s.Owner.Cluster != "" && s.Owner.Cluster != cluster:
		c := s.conflict("belongs to the cluster %s, not to %s", s.Owner.Cluster, cluster)
		c.Fix = fmt.Sprintf("a cluster cannot be renamed, so if this inventory is that of %[2]s, set name: %[2]s again; "+
			"otherwise remove %[1]s from the inventory; or, with the inventory of %[2]s: kubeinit reset -f FILE %[1]s", s.Host, s.Owner.Cluster)
		return c
	case len(s.Files) > 0 && !s.Started: // the journal does not explain where the files came from
		return s.conflict("has files of another cluster, or has lost its journal %s: %s", journal.File, strings.Join(s.Files, ", "))
	case s.Owner.CA != "" && s.Has(CAFile) && !slices.Contains(s.CAs, s.Owner.CA): // the CA was replaced after the installation
		c := s.conflict("has another CA in %s than the one that kubeinit installed it with (%.19s)", CAFile, s.Owner.CA)
		c.Fix += fmt.Sprintf(`. If you rotated the CA, on %s: sed -i '/"name":"cluster %s"/d' %s`, s.Host, cluster, journal.File)
		return c
	case joinedUnderOtherName && mayBeNode:
		c := s.conflict("leads to the machine that joined the cluster as the node %s", s.Node)
		c.Fix = fmt.Sprintf("correct the SSH address of %s in the inventory. To rename a node, reset it under its old name %s first", s.Host, s.Node)
		return c
	}
	return nil
}

// Cluster is the state of the nodes and load balancers of an inventory, control planes first.
type Cluster struct {
	name       string
	states     []State
	planeCount int // the number of control planes at the start of states
}

// Inspect reads the state of those hosts of inv that are in hosts. Gateways are left out: they
// may serve several clusters.
func Inspect(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (Cluster, error) {
	var planes, others []host.Host
	for _, h := range inv.Hosts {
		switch {
		case hosts[h.Name] == nil: // the caller did not ask for this host
		case h.Is(inventory.ControlPlane):
			planes = append(planes, hosts[h.Name])
		case h.IsNode() || h.Is(inventory.LoadBalancer):
			others = append(others, hosts[h.Name])
		}
	}
	all := slices.Concat(planes, others)
	c := Cluster{name: inv.Cluster.Name, states: make([]State, len(all)), planeCount: len(planes)}
	errs := make([]error, len(all))
	var wg sync.WaitGroup
	for i, h := range all {
		wg.Go(func() { c.states[i], errs[i] = Read(ctx, h) })
	}
	wg.Wait()
	return c, errors.Join(errs...)
}

// DataHosts returns the hosts that hold the cluster's etcd data. That includes a former control plane that has
// another role in the inventory; its admin.conf identifies such a host.
func (c Cluster) DataHosts() []string {
	var names []string
	for i, s := range c.states {
		isOrWasControlPlane := i < c.planeCount || s.Has(kube.AdminConf)
		if s.Has(EtcdMember) && isOrWasControlPlane {
			names = append(names, s.Host)
		}
	}
	return names
}

// Conflicts returns a Conflict for each host that conflicts with its own journal, or that has another CA than the
// cluster. referenceControlPlane decides by majority which CA is the cluster's CA.
func (c Cluster) Conflicts() []*Conflict {
	reference, hasReference := c.referenceControlPlane()
	var conflicts []*Conflict
	for _, s := range c.states {
		if own := s.Conflict(c.name); own != nil {
			conflicts = append(conflicts, own)
		} else if hasReference && s.Has(CAFile) && !s.sharesCA(reference) {
			conflicts = append(conflicts, s.conflict("belongs to another cluster named %s: its CA differs from that of %s", c.name, reference.Host))
		}
	}
	return conflicts
}

// referenceControlPlane returns the control plane whose CA the most hosts share. It skips control planes that
// conflict with their own journals. found is false if none of the remaining control planes has a CA.
func (c Cluster) referenceControlPlane() (reference State, found bool) {
	most := 0
	for _, plane := range c.states[:c.planeCount] {
		sharing := 0
		for _, s := range c.states {
			if s.sharesCA(plane) {
				sharing++
			}
		}
		if sharing > most && plane.Conflict(c.name) == nil {
			reference, most = plane, sharing
		}
	}
	return reference, most > 0
}

// CheckGateway returns an error if a reset of a mesh gateway would also remove the host from a cluster. A reset rolls
// back the host's whole journal, including a run of kubeadm.
//
// The caller passes a host that the inventory does not list as a node. If kubeadm ran there, the host therefore belongs
// to another cluster, or the inventory has a mistake.
func CheckGateway(ctx context.Context, h host.Host) error {
	s, err := Read(ctx, h)
	if err != nil || !s.Started {
		return err
	}
	return cli.Hint(fmt.Errorf("%s is a node of the cluster %s, but this inventory lists it only as a gateway", s.Host, s.Owner.Cluster),
		"name the other hosts on the command line, or reset it with an inventory that has it as a node")
}

func (s State) sharesCA(other State) bool { return SameCA(s.CAs, other.CAs) }

// SameCA reports whether two results of Hashes have a CA in common.
func SameCA(a, b []string) bool {
	return slices.ContainsFunc(a, func(ca string) bool { return slices.Contains(b, ca) })
}
