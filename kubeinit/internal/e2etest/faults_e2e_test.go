//go:build e2ekube

package e2etest

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
	"github.com/planetmesh/planetmesh/kubeinit/internal/preflight"
)

// faultInventory is the reference deployment as far as faults need it. The
// machine lb is there and not in it: a stranger on the LAN of site 10.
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

// expected is a fault that check is to name.
type expected struct {
	id       string
	severity preflight.Severity // empty: fault
	hosts    string             // separated by spaces
	text     string             // part of the cause
	cure     string             // part of it
}

// injection is one fault, or none: what is done to the laboratory, or to the
// inventory, and what check is to say of it.
type injection struct {
	name    string
	how     string   // for people
	batch   string   // those of one are injected at once, and told apart
	replace []string // in the inventory: old, new, and so on
	inject  func(*desk)
	heal    func(*desk)
	want    []expected
	// cured says that the cures are typed as they are printed, and that check finds
	// nothing then, nor after the machine has lost its power.
	cured bool
	// edit is what the cure says to change in the inventory: old, new, and so on.
	edit []string
	// alone is one that has a test and a machine of its own.
	alone bool
}

// on runs a shell script on a machine.
func (d *desk) on(host, script string) string {
	d.t.Helper()
	out, err := d.world.Host(host).Exec(d.t.Context(), "sh", "-ec", script)
	if err != nil {
		d.t.Fatal(err)
	}
	return out
}

// scripts are an injection and its end on one machine.
func scripts(host, inject, heal string) (func(*desk), func(*desk)) {
	return func(d *desk) { d.t.Helper(); d.on(host, inject) }, func(d *desk) { d.t.Helper(); d.on(host, heal) }
}

func (i injection) by(inject, heal func(*desk)) injection {
	i.inject, i.heal = inject, heal
	return i
}

// script injects by a shell script.
func (i injection) script(host, inject, heal string) injection {
	return i.by(scripts(host, inject, heal))
}

// nft injects by a table of nftables with one chain.
func (i injection) nft(host, hook, rule string) injection {
	table := fmt.Sprintf("table inet fault { chain c { type filter hook %s priority -10; %s; }; }", hook, rule)
	return i.script(host, "nft '"+table+"'", "nft delete table inet fault")
}

// link injects by what a machine's cable does.
func (i injection) link(host string, out, in netlab.Link) injection {
	set := func(d *desk, out, in netlab.Link) {
		d.t.Helper()
		if err := d.world.Host(host).Net().SetLink(d.t.Context(), "eth0", out, in); err != nil {
			d.t.Fatal(err)
		}
	}
	return i.by(func(d *desk) { d.t.Helper(); set(d, out, in) }, func(d *desk) { d.t.Helper(); set(d, netlab.Link{}, netlab.Link{}) })
}

// checked is what check printed.
type checked struct {
	Report preflight.Report  `json:"report"`
	Faults []preflight.Fault `json:"faults"`
}

// check runs check with a variant of the inventory.
func (d *desk) check(replace ...string) (int, checked) {
	d.t.Helper()
	text := faultInventory
	for i := 0; i < len(replace); i += 2 {
		if !strings.Contains(text, replace[i]) {
			d.t.Fatalf("no %q in the inventory", replace[i])
		}
		text = strings.ReplaceAll(text, replace[i], replace[i+1])
	}
	d.writeInventory([]byte(text))
	code, out := d.kubeinit("check", "--json")
	var c checked
	if err := json.NewDecoder(strings.NewReader(out)).Decode(&c); err != nil {
		d.t.Fatalf("check: exit code %d, %v\n%s", code, err, out)
	}
	return code, c
}

// ofTheLaboratory are the notes and warnings that its machines always deserve, or
// do when they share a busy disk.
var ofTheLaboratory = []string{"cgroup-v1", "time-sync-missing", "fsync-slow"}

func (e expected) is(f preflight.Fault) bool {
	severity := e.severity
	if severity == "" {
		severity = preflight.SeverityFault
	}
	return f.ID == e.id && f.Severity == severity && strings.Join(f.Hosts, " ") == e.hosts &&
		strings.Contains(f.Text, e.text) && strings.Contains(f.Cure, e.cure)
}

// trial is what one check is to find.
type trial []injection

// trials are those of a list, alone or with their batch.
func trials(list []injection) []trial {
	var all []trial
	for _, i := range list {
		if i.alone {
			continue
		}
		at := slices.IndexFunc(all, func(t trial) bool { return i.batch != "" && t[0].batch == i.batch })
		if at < 0 {
			all = append(all, trial{i})
		} else {
			all[at] = append(all[at], i)
		}
	}
	return all
}

func (t trial) name() string {
	name := t[0].name
	if t[0].batch != "" {
		name = "several: " + t[0].batch
	}
	return strings.ReplaceAll(name, " ", "-")
}

// judge compares what check says with what it is to say.
func (t trial) judge(d *desk, table faultTable, code int, got []preflight.Fault) {
	d.t.Helper()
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
				d.t.Errorf("not named: %+v", e)
				continue
			}
			f := got[at]
			named[at] = true
			row.add(f)
		}
	}
	for at, f := range got {
		if !named[at] && (f.Severity == preflight.SeverityFault || !slices.Contains(ofTheLaboratory, f.ID)) {
			d.t.Errorf("named beside it: %s %s, %s: %s; %s", f.ID, f.Severity, strings.Join(f.Hosts, " "), f.Text, f.Cure)
		}
	}
	if code != wantCode {
		d.t.Errorf("exit code %d, want %d", code, wantCode)
	}
	for _, i := range t {
		d.t.Log(table.row(i).line())
	}
}

// run injects, checks, judges and heals.
func (t trial) run(d *desk, table faultTable) {
	d.t.Helper()
	var replace []string
	for _, i := range t {
		replace = append(replace, i.replace...)
		if i.heal != nil {
			defer i.heal(d) // also what was injected in part
		}
		if i.inject != nil {
			i.inject(d)
		}
	}
	began := time.Now()
	code, c := d.check(replace...)
	d.t.Logf("check took %.1f s, %.1f s of it measuring", time.Since(began).Seconds(), c.Report.Took.Seconds())
	t.judge(d, table, code, c.Faults)
	t.cure(d, table, c.Faults)
}

// cure types what check prints for those that can be cured so.
func (t trial) cure(d *desk, table faultTable, got []preflight.Fault) {
	d.t.Helper()
	cured := make(map[string]bool)
	var edit []string
	for _, i := range t {
		edit = append(edit, i.edit...)
		for _, e := range i.want {
			at := slices.IndexFunc(got, e.is)
			if !i.cured || len(i.edit) > 0 || at < 0 {
				continue
			}
			line, _, _ := strings.Cut(got[at].Cure, "   #")
			host, command, onHost := strings.Cut(strings.TrimPrefix(line, "on "), ": ")
			if !strings.HasPrefix(line, "on ") || !onHost {
				d.must("sh", "-ec", line) // the operator's own
				cured[""] = true
				continue
			}
			d.on(host, command)
			cured[host] = true
		}
	}
	if len(cured) == 0 {
		return
	}
	quiet := func(when string) {
		d.t.Helper()
		_, c := d.check(edit...)
		for _, f := range c.Faults {
			if f.Severity == preflight.SeverityFault {
				d.t.Errorf("%s: still %s of %q: %s; %s", when, f.ID, f.Hosts, f.Text, f.Cure)
			}
		}
	}
	quiet("after the cures")
	for name := range cured {
		if name == "" {
			continue
		}
		h := d.world.Host(name)
		if err := errors.Join(h.PowerOff(d.t.Context()), h.PowerOn(d.t.Context())); err != nil {
			d.t.Fatal(err)
		}
	}
	quiet("after the machines started anew")
	for _, i := range t {
		if i.cured && !d.t.Failed() {
			table.row(i).after = goneNow(!cured[""], i.edit)
		}
	}
}

// everyFault is all that is injected, in the order of the table, between two checks of machines without a fault.
func everyFault() []injection {
	clean := injection{name: "clean"}
	return slices.Concat([]injection{clean}, firewalls(), portFaults(), pathFaults(), hostFaults(), []injection{swapReturns}, curedFaults(), accessFaults(), inventoryFaults(),
		goodHosts(), []injection{clean})
}

func TestCheckNamesInjectedFaults(t *testing.T) {
	d := newWorld(t, kubelab.Options{Hosts: []string{"lb", "master01", "master02", "master03", "node01", "node02", "node03"}})
	table, all := faultTable{}, everyFault()
	for _, tr := range trials(all) {
		t.Run(tr.name(), func(t *testing.T) { tr.run(&desk{t: t, world: d.world}, table) })
	}
	table.write(t, all)
}
