package daemon

import (
	"fmt"
	"io"
	"reflect"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

const (
	withTUN      = "device: tun\n"
	withNetstack = "device: netstack\n"
)

// keyChanges has for each key a valid file, and a line that sets the key to another value than its default.
var keyChanges = map[string]struct{ file, line string }{
	"state":               {"", "state: /srv/meshd"},
	"interface":           {"", "interface: pm1"},
	"port":                {"", "port: 1"},
	"mtu":                 {"", "mtu: 1300"},
	"device":              {"", "device: none"},
	"datapath":            {"", "datapath: auto"},
	"offload":             {"", "offload: {tunGRO: off}"},
	"copyDSCP":            {"", "copyDSCP: true"},
	"metered":             {"", "metered: true"},
	"portMapping":         {"", "portMapping: off"},
	"relay":               {"", "relay: off"},
	"relayTLS":            {"", "relayTLS: 443"},
	"relayRate":           {"", "relayRate: 2mbit"},
	"paths":               {"", "paths: [{to: lima, use: direct}]"},
	"endpoints":           {"", "endpoints: [203.0.113.7:17946]"},
	"seeds":               {"", "seeds: [gw.example.org:17946]"},
	"announce":            {"", "announce: []"},
	"accept":              {"", "accept: [10.0.0.0/8]"},
	"acl":                 {"", "acl: [deny from any to any]"},
	"strict":              {"", "strict: true"},
	"compatibility":       {"", "compatibility: 0.5"},
	"trustEphemeral":      {"", "trustEphemeral: [ci]"},
	"policySigners":       {"", "policySigners: [010000000000000000000000000000ef]"},
	"map":                 {withTUN, "map: {192.168.1.0/24: 10.128.1.0/24}"},
	"snat":                {withTUN, "snat: true"},
	"offerExit":           {withTUN, "offerExit: true"},
	"exitNode":            {withTUN, "exitNode: lima"},
	"exitNetworks":        {withTUN + "exitNode: lima\n", "exitNetworks: [192.168.10.0/24]"},
	"routing":             {withTUN + "announce: []\n", "routing: {learn: true}"},
	"dns":                 {"", "dns: {hosts: {nas: 192.168.10.5}}"},
	"openvpn":             {withTUN, "openvpn: [{name: r1, mode: static, cipher: AES-256-CBC, auth: SHA256, listen: ':1194', key: r1.key, tunnel: {local: 10.90.0.1, peer: 10.90.0.2}, prefixes: [10.128.1.0/24]}]"},
	"wireguard":           {withTUN, "wireguard: [{name: phone, prefixes: [10.128.2.1/32]}]"},
	"impair.allow":        {"", "impair: {allow: [kyoto-u]}"},
	"shaping":             {"", "shaping: {upload: 47mbit}"},
	"certificateLifetime": {"", "certificateLifetime: 1h"},
	"metrics":             {"", "metrics: 9946"},
	"acknowledged":        {"", "acknowledged: [single-issuer]"},
	"keepHost":            {"", "keepHost: true"},
	"log.level":           {"", "log: {level: error}"},
	"log.format":          {"", "log: {format: json}"},
	"proxy":               {withNetstack, "proxy: 1080"},
	"proxyAuth":           {withNetstack + "proxy: 1080\n", "proxyAuth: credentials"},
	"forward":             {withNetstack, "forward: [{listen: 2222, to: 'lima:22'}]"},
	"expose":              {withNetstack, "expose: [{port: 80}]"},
	"proxyLAN":            {withNetstack, "proxyLAN: [192.168.10.0/24]"},
}

func TestReloadForgetsNoKey(t *testing.T) {
	g, _ := newGateway(t)
	for _, key := range conf.KeyNames() {
		t.Run(key, func(t *testing.T) {
			change, ok := keyChanges[key]
			if !ok {
				t.Fatal("add the key to keyChanges")
			}
			with := change.file + change.line
			for _, files := range [][2]string{{change.file, with}, {with, change.file}} {
				applied, restart := observeReload(t, g, files[0], files[1])
				var want []string
				if !applied && key != "compatibility" { // that key has one value, and changes nothing
					want = []string{key}
				}
				if !slices.Equal(restart, want) {
					t.Errorf("from %q to %q: applied is %t, and a restart is reported for %q, want %q", files[0], files[1], applied, restart, want)
				}
			}
		})
	}
}

func TestSNATNeedsARestartOnAGatewayWithoutATable(t *testing.T) {
	g, store := newGateway(t)
	for _, before := range []string{withNetstack, withTUN + "keepHost: true"} {
		applied, restart := observeReload(t, g, before, withTUN+"snat: true")
		if applied || !slices.Contains(restart, "snat") {
			t.Errorf("from %q: applied is %t, and a restart is reported for %q, want snat among them", before, applied, restart)
		}
		effective := g.current.Load().conf.Config
		effective.Store = store
		if err := effective.Validate(); err != nil {
			t.Errorf("from %q: the gateway would not open after a key rotation: %v", before, err)
		}
	}
}

// The old file has no import, and the new file denies the import. In between, the gateway must not have the import
// together with the old rules.
func TestReloadDeniesBeforeItImports(t *testing.T) {
	g, _ := newGateway(t)
	const allow, deny = "allow from 10.9.0.0/16 to any", "deny from 10.9.0.0/16 to any"
	before := withTUN + "acl: [" + allow + "]\n"
	after := withTUN + "acl: [" + deny + "]\n" + keyChanges["accept"].line
	file := before
	load := func() (*conf.Config, error) { return conf.Parse("meshd.yaml", []byte(file)) }
	observeReload(t, g, before, before) // replaces the setters that need root
	var calls []string
	g.set.ACL = func(rules []string) error {
		calls = append(calls, fmt.Sprint("acl ", rules))
		return nil
	}
	g.set.Imports = func([]core.Import) error {
		calls = append(calls, "imports")
		return nil
	}
	d := New(Config{Initial: g.current.Load().conf, Load: load, Hint: func(error) string { return "" }, Log: io.Discard})
	for _, step := range []struct {
		file string
		want []string
	}{
		{after, []string{"acl [" + deny + "]", "imports", "acl [" + deny + "]"}},
		{before, []string{"acl [" + deny + "]", "imports", "acl [" + allow + "]"}},
	} {
		file, calls = step.file, nil
		if _, err := d.reload(t.Context(), g); err != nil || !slices.Equal(calls, step.want) {
			t.Errorf("reload of %q: calls %q, %v, want %q", file, calls, err, step.want)
		}
	}
}

// observeReload reloads the file after on a gateway that has the file before. applied says whether the log level or the
// arguments of a setter have changed. The setters only record their arguments, because some of them need root.
func observeReload(t *testing.T, g *gateway, before, after string) (applied bool, restart []string) {
	t.Helper()
	var arguments []any
	for _, setter := range reflect.ValueOf(&g.set).Elem().Fields() {
		if setter.IsNil() {
			t.Fatalf("newSetters leaves a %v nil", setter.Type())
		}
		setter.Set(reflect.MakeFunc(setter.Type(), func(in []reflect.Value) (out []reflect.Value) {
			arguments = append(arguments, in[len(in)-1].Interface())
			for result := range setter.Type().Outs() {
				out = append(out, reflect.Zero(result))
			}
			return out
		}))
	}
	file := before
	load := func() (*conf.Config, error) { return conf.Parse("meshd.yaml", []byte(file)) }
	initial, err := load()
	if err != nil {
		t.Fatal(err)
	}
	g.current.Store(g.plan(initial, nil, ""))
	d := New(Config{Initial: initial, Load: load, Hint: func(error) string { return "" }, Log: io.Discard})
	reload := func() []any {
		arguments = nil
		result, err := d.reload(t.Context(), g)
		if err != nil {
			t.Fatal(err)
		}
		restart = result.Restart
		return append(arguments, d.level.Level())
	}
	unchanged := reload()
	file = after
	changed := reload()
	return !reflect.DeepEqual(unchanged, changed), restart
}
