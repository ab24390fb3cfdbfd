//go:build e2ekube

package e2etest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/lab/kubelab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// faultInventory is a part of the reference deployment. The machine lb is an unrelated host on the LAN of site 10.
const faultInventory = `
cluster:
  name: planet
  version: "1.34"
  allowCgroupV1: true
  containerd:
    mode: managed
  kubeProxy: {conntrackMaxPerCore: 0, conntrackMin: 0}
sites:
  - {name: site10, prefixes: [192.168.10.0/24], gateways: [gw10]}
  - {name: site20, prefixes: [192.168.20.0/24], gateways: [gw20]}
  - {name: site30, prefixes: [192.168.30.0/24], gateways: [gw30]}
hosts:
  - {name: gw10, site: site10, nodeIP: 192.168.10.1, roles: [gateway]}
  - {name: gw20, site: site20, nodeIP: 192.168.20.1, roles: [gateway]}
  - {name: gw30, site: site30, nodeIP: 192.168.30.1, roles: [gateway]}
  - {name: master01, site: site10, nodeIP: 192.168.10.101, roles: [control-plane]}
  - {name: master02, site: site10, nodeIP: 192.168.10.102, roles: [control-plane]}
  - {name: master03, site: site10, nodeIP: 192.168.10.103, roles: [control-plane]}
  - {name: node01, site: site20, nodeIP: 192.168.20.101, roles: [worker]}
  - {name: node02, site: site20, nodeIP: 192.168.20.102, roles: [worker]}
  - {name: node03, site: site30, nodeIP: 192.168.30.101, roles: [worker]}
`

// expected is a finding that check must report.
type expected struct {
	id       string
	severity preflight.Severity // empty: fault
	hosts    string             // separated by spaces
	text     string             // part of the cause
	fix      string             // part of the fix
}

// injection is a change of the laboratory or the inventory, and the findings that the change must cause.
type injection struct {
	name    string
	how     string   // the description in the table
	batch   string   // the faults of a batch are injected together
	replace []string // in the inventory: old, new, and so on
	inject  func(*cluster)
	revert  func(*cluster)
	want    []expected
	// fixed means that the test runs the printed fixes, and that check then finds nothing, also after a reboot.
	fixed bool
	// edit is the change of the inventory that the fix asks for: old, new, and so on.
	edit []string
	// alone marks a fault that has its own test and machine.
	alone bool
}

// scripts returns functions that inject and revert a fault on one host.
func scripts(host, inject, revert string) (func(*cluster), func(*cluster)) {
	return func(c *cluster) { c.t.Helper(); c.on(host, inject) }, func(c *cluster) { c.t.Helper(); c.on(host, revert) }
}

func (i injection) by(inject, revert func(*cluster)) injection {
	i.inject, i.revert = inject, revert
	return i
}

// script injects by a shell script.
func (i injection) script(host, inject, revert string) injection {
	return i.by(scripts(host, inject, revert))
}

// nft injects by a table of nftables with one chain.
func (i injection) nft(host, hook, rule string) injection {
	table := fmt.Sprintf("table inet fault { chain c { type filter hook %s priority -10; %s; }; }", hook, rule)
	return i.script(host, "nft '"+table+"'", "nft delete table inet fault")
}

// link injects by impairing a host's link.
func (i injection) link(host string, out, in netlab.Link) injection {
	set := func(c *cluster, out, in netlab.Link) {
		c.t.Helper()
		if err := c.world.Host(host).Net().SetLink(c.t.Context(), "eth0", out, in); err != nil {
			c.t.Fatal(err)
		}
	}
	return i.by(func(c *cluster) { c.t.Helper(); set(c, out, in) }, func(c *cluster) { c.t.Helper(); set(c, netlab.Link{}, netlab.Link{}) })
}

// checked is what check printed.
type checked struct {
	Report preflight.Report    `json:"report"`
	Faults []preflight.Finding `json:"faults"`
}

// check runs check with a variant of the inventory.
func (c *cluster) check(replace ...string) (int, checked) {
	c.t.Helper()
	text := faultInventory
	for i := 0; i < len(replace); i += 2 {
		if !strings.Contains(text, replace[i]) {
			c.t.Fatalf("no %q in the inventory", replace[i])
		}
		text = strings.ReplaceAll(text, replace[i], replace[i+1])
	}
	c.writeInventory([]byte(text))
	var stdout, stderr bytes.Buffer // check prints the warnings of the inventory on standard error
	code := c.runKubeinit(&stdout, &stderr, "check", "--json")
	var result checked
	if err := json.Unmarshal(stdout.Bytes(), &result); err != nil {
		c.t.Fatalf("check: exit code %d, %v\n%s%s", code, err, &stdout, &stderr)
	}
	return code, result
}

// laboratoryFindings are the notes and warnings that the laboratory's machines cause without an injected fault.
var laboratoryFindings = []string{"cgroup-v1", "time-sync-missing", "fsync-slow"}

func (e expected) is(f preflight.Finding) bool {
	severity := e.severity
	if severity == "" {
		severity = preflight.SeverityError
	}
	return f.ID.String() == e.id && f.Severity == severity && strings.Join(f.Hosts, " ") == e.hosts &&
		strings.Contains(f.Text, e.text) && strings.Contains(f.Fix, e.fix)
}

// faultBatch is the faults that one run of check must find.
type faultBatch []injection

// faultBatches groups injections by batch.
func faultBatches(list []injection) []faultBatch {
	var all []faultBatch
	for _, i := range list {
		if i.alone {
			continue
		}
		at := slices.IndexFunc(all, func(t faultBatch) bool { return i.batch != "" && t[0].batch == i.batch })
		if at < 0 {
			all = append(all, faultBatch{i})
		} else {
			all[at] = append(all[at], i)
		}
	}
	return all
}

func (t faultBatch) name() string {
	name := t[0].name
	if t[0].batch != "" {
		name = "several: " + t[0].batch
	}
	return strings.ReplaceAll(name, " ", "-")
}

// assertFindings compares the findings of check with the expected findings.
func (t faultBatch) assertFindings(c *cluster, table faultTable, code int, got []preflight.Finding) {
	c.t.Helper()
	wantCode := 0
	named := make(map[int]bool)
	for _, i := range t {
		row := table.row(i)
		for _, e := range i.want {
			if e.severity == "" {
				wantCode = 3
			}
			at := slices.IndexFunc(got, e.is)
			if at < 0 {
				c.t.Errorf("not reported: %+v", e)
				continue
			}
			f := got[at]
			named[at] = true
			row.add(f)
		}
	}
	for at, f := range got {
		if !named[at] && (f.Severity == preflight.SeverityError || !slices.Contains(laboratoryFindings, f.ID.String())) {
			c.t.Errorf("unexpected finding: %s %s, %s: %s; %s", f.ID, f.Severity, strings.Join(f.Hosts, " "), f.Text, f.Fix)
		}
	}
	if code != wantCode {
		c.t.Errorf("exit code %d, want %d", code, wantCode)
	}
	for _, i := range t {
		c.t.Log(table.row(i).line())
	}
}

// run injects the faults, runs check, tries the fixes and reverts the faults.
func (t faultBatch) run(c *cluster, table faultTable) {
	c.t.Helper()
	var replace []string
	for _, i := range t {
		replace = append(replace, i.replace...)
		if i.revert != nil {
			defer i.revert(c) // also what was injected in part
		}
		if i.inject != nil {
			i.inject(c)
		}
	}
	began := time.Now()
	code, result := c.check(replace...)
	c.t.Logf("check took %.1f s, %.1f s of it measuring", time.Since(began).Seconds(), result.Report.Took.Seconds())
	t.assertFindings(c, table, code, result.Faults)
	t.fix(c, table, result.Faults)
}

// fix runs the printed fixes, and checks again before and after a reboot.
func (t faultBatch) fix(c *cluster, table faultTable, got []preflight.Finding) {
	c.t.Helper()
	fixed := make(map[string]bool)
	var edit []string
	for _, i := range t {
		edit = append(edit, i.edit...)
		for _, e := range i.want {
			at := slices.IndexFunc(got, e.is)
			if !i.fixed || len(i.edit) > 0 || at < 0 {
				continue
			}
			line, _, _ := strings.Cut(got[at].Fix, "   #")
			host, command, onHost := strings.Cut(strings.TrimPrefix(line, "on "), ": ")
			if !strings.HasPrefix(line, "on ") || !onHost {
				c.onOperator("sh", "-ec", line) // a command for the workstation
				fixed[""] = true
				continue
			}
			c.on(host, command)
			fixed[host] = true
		}
	}
	if len(fixed) == 0 {
		return
	}
	quiet := func(when string) {
		c.t.Helper()
		_, result := c.check(edit...)
		for _, f := range result.Faults {
			if f.Severity == preflight.SeverityError {
				c.t.Errorf("%s: still %s of %q: %s; %s", when, f.ID, f.Hosts, f.Text, f.Fix)
			}
		}
	}
	quiet("after the fixes")
	for name := range fixed {
		if name == "" {
			continue
		}
		h := c.world.Host(name)
		if err := errors.Join(h.PowerOff(c.t.Context()), h.PowerOn(c.t.Context())); err != nil {
			c.t.Fatal(err)
		}
	}
	quiet("after the reboot")
	for _, i := range t {
		if i.fixed && !c.t.Failed() {
			table.row(i).after = fixResult(!fixed[""], i.edit)
		}
	}
}

// allFaults lists the injections in the order of the table, between two checks without a fault.
func allFaults() []injection {
	clean := injection{name: "clean"}
	return slices.Concat([]injection{clean}, firewalls(), portFaults(), pathFaults(), hostFaults(), []injection{swapReturns}, fixableFaults(), accessFaults(), inventoryFaults(),
		goodHosts(), []injection{clean})
}

func TestCheckReportsInjectedFaults(t *testing.T) {
	c := newCluster(t, kubelab.Options{Hosts: []string{"lb", "master01", "master02", "master03", "node01", "node02", "node03"}})
	table, all := faultTable{}, allFaults()
	for _, batch := range faultBatches(all) {
		t.Run(batch.name(), func(t *testing.T) { batch.run(&cluster{t: t, world: c.world}, table) })
	}
	table.write(t, all)
}
