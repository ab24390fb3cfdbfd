package inventory

import (
	"fmt"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// MaxSize is the size of the largest inventory in bytes. A host needs about a
// hundred.
const MaxSize = 512 << 10

// Fault is one thing that is wrong in an inventory.
type Fault = yamldoc.Fault

// Faults is everything that is wrong in an inventory, by line.
type Faults = yamldoc.Faults

// parser reads the nodes of a file.
type parser struct{ yamldoc.Reader }

// Parse reads and checks an inventory. name is what faults call the file, and
// relative paths in the file begin in its directory; no other file is read. The
// error is always a Faults.
func Parse(name string, data []byte) (*Inventory, error) {
	const want = "\"cluster:\", \"sites:\" and \"hosts:\""
	p := &parser{yamldoc.Reader{Report: yamldoc.Report{File: name}, Meant: otherWords}}
	inv := new(Inventory)
	if len(data) > MaxSize {
		p.Fault("", fmt.Sprintf("larger than %d bytes", MaxSize), "an inventory of some kilobytes")
	} else if root := p.Document(data, want); root != nil {
		p.inventory(inv, root)
		fill(inv)
		check(inv, &p.Report)
	} else if p.Err() == nil {
		p.Fault("", "the file is empty", want)
	}
	if err := p.Err(); err != nil {
		return nil, err
	}
	inv.Warnings = p.Warnings()
	return inv, nil
}

// otherWords maps keys of other programs to the equivalent inventory key.
var otherWords = map[string]string{
	"podsubnet": "podSupernet", "podcidr": "podSupernet", "clustercidr": "podSupernet",
	"servicecidr": "serviceSubnet", "services": "serviceSubnet", "domain": "dnsDomain",
	"certsans": "externalNames", "sans": "externalNames", "kubernetesversion": "version",
	"registry": "imageRepository", "address": "nodeIP", "ip": "nodeIP", "internalip": "nodeIP",
	"role": "roles", "subnets": "prefixes", "prefix": "prefixes", "networks": "prefixes", "cidrs": "prefixes",
	"gateway": "gateways", "bastion": "jump", "proxyjump": "jump", "username": "user", "identityfile": "key", "privatekey": "key",
	"addr": "address", "host": "address", "become": "sudo", "nodes": "hosts", "machines": "hosts", "site": "sites",
	"electiontimeout": "election", "heartbeatinterval": "heartbeat", "loadbalancer": "endpoint",
	"lb": "loadbalancer", "master": "control-plane", "controlplane": "control-plane", "node": "worker", "router": "gateway",
}
