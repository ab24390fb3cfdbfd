package inventory

import (
	"fmt"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// MaxSize is the maximum size of an inventory in bytes. One host takes about a hundred bytes.
const MaxSize = 512 << 10

// Fault is one thing that is wrong in an inventory.
type Fault = yamldoc.Fault

// Faults is everything that is wrong in an inventory, by line.
type Faults = yamldoc.Faults

// parser reads the YAML nodes of a file into an Inventory, and validates each value by itself. It records faults in the
// Reader's report and continues. A method that takes a pointer and returns a yamldoc.Read builds the reader of one key,
// which stores the value through that pointer. The parameter want is the text with which a fault says what is expected.
type parser struct{ yamldoc.Reader }

// Parse reads and checks an inventory. name is the file's name in faults, and relative paths in the file are resolved
// against the directory of name. Parse reads no other file. The error is always a Faults.
func Parse(name string, data []byte) (*Inventory, error) {
	const want = "\"cluster:\", \"sites:\" and \"hosts:\""
	p := &parser{yamldoc.Reader{Report: yamldoc.Report{File: name}, Meant: otherWords}}
	inv := new(Inventory)
	if len(data) > MaxSize {
		p.Fault("", fmt.Sprintf("larger than %d bytes", MaxSize), "an inventory of some kilobytes")
	} else if root := p.Document(data, want); root != nil {
		p.inventory(inv, root)
		fillDefaults(inv)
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
