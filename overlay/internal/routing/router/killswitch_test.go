package router

import (
	"encoding/json"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

const killSwitchV1 = `{"version":1,"interface":"pm0","senders":[{"from":"10.1.0.0/24"},{"from":"::/0","link":"lan0"}],"except":["10.0.0.0/8"],"mesh":["10.2.0.0/16"],"uplinks":["wan0"]}`

func TestDamagedKillSwitchFileIsAnError(t *testing.T) {
	dir := t.TempDir()
	for _, change := range [][2]string{
		{killSwitchV1, ""}, {killSwitchV1, "{}"}, {`"version":1,`, ""}, {`"version":1`, `"version":2`}, {"pm0", ""},
		{"lan0", "sixteen-letters0"}, {"senders", "other"}, {"10.1.0.0/24", ""}, {"10.0.0.0/8", ""}, {"/24", "/33"},
		{"10.2.0.0/16", ""}, {"wan0", ""}, {"wan0", "sixteen-letters0"},
	} {
		text := strings.Replace(killSwitchV1, change[0], change[1], 1)
		if err := os.WriteFile(filepath.Join(dir, killSwitchFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := readKillSwitch(dir); err == nil || !strings.Contains(err.Error(), killSwitchFile) {
			t.Errorf("%q: got %v, want an error that names the file", text, err)
		}
	}
}

func TestKillSwitchFileRoundTripsAndIsNeverReadInPart(t *testing.T) {
	dir := t.TempDir()
	for seed := range uint64(50) {
		random := rand.New(rand.NewPCG(seed, 0))
		want := newRandomKillSwitch(random)
		if err := storeKillSwitch(dir, "pm0", want); err != nil {
			t.Fatal(err)
		}
		got, err := readKillSwitch(dir)
		if err != nil || got.Interface != "pm0" || !reflect.DeepEqual(got.KillSwitch, want) {
			t.Fatalf("seed %d: got %+v, %v; want %+v", seed, got, err, want)
		}
		data, err := os.ReadFile(filepath.Join(dir, killSwitchFile))
		if err != nil {
			t.Fatal(err)
		}
		for i := range data {
			if _, err := parseKillSwitch(data[:i]); err == nil {
				t.Fatalf("seed %d: accepted the truncated file %s", seed, data[:i])
			}
			damaged := slices.Clone(data)
			damaged[i] ^= 1 << random.IntN(8)
			checkKillSwitchFile(t, damaged)
		}
	}
}

func FuzzKillSwitchFile(f *testing.F) {
	if _, err := parseKillSwitch([]byte(killSwitchV1)); err != nil {
		f.Fatal(err)
	}
	f.Add([]byte(killSwitchV1))
	f.Fuzz(checkKillSwitchFile)
}

// checkKillSwitchFile checks that an accepted file is complete, and that writing the file again keeps its meaning.
func checkKillSwitchFile(t *testing.T, data []byte) {
	stored, err := parseKillSwitch(data)
	if err != nil {
		return
	}
	prefixes := slices.Concat(stored.Except, stored.Mesh)
	for _, sender := range stored.Senders {
		prefixes = append(prefixes, sender.From)
	}
	invalid := slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return !p.IsValid() })
	if invalid || stored.Version != killSwitchVersion || stored.Interface == "" || len(stored.Senders) == 0 {
		t.Fatalf("accepted %q as %+v", data, stored)
	}
	written, err := json.Marshal(stored)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := parseKillSwitch(written); err != nil || !reflect.DeepEqual(again, stored) {
		t.Fatalf("%q: got %+v, %v; want %+v", data, again, err, stored)
	}
}

func newRandomKillSwitch(random *rand.Rand) (s fw.KillSwitch) {
	prefix := func() netip.Prefix {
		raw := make([]byte, []int{4, 16}[random.IntN(2)])
		for i := range raw {
			raw[i] = byte(random.Uint32())
		}
		addr, _ := netip.AddrFromSlice(raw)
		return netip.PrefixFrom(addr, random.IntN(addr.BitLen()+1)).Masked()
	}
	for range 1 + random.IntN(4) {
		s.Senders = append(s.Senders, hostnet.Sender{From: prefix(), Link: "lan0123456789.1"[:random.IntN(maxLinkName+1)]})
	}
	for range random.IntN(4) {
		s.Except = append(s.Except, prefix())
		s.Mesh = append(s.Mesh, prefix())
	}
	return s
}

func TestOwnOverlayAddressDoesNotSplitTheHeldPrefix(t *testing.T) {
	own := netip.MustParsePrefix("fd01::7/128")
	held := netip.MustParsePrefix("fd01::/48")
	facts := hostnet.Facts{LAN: []hostnet.HostRoute{{Prefix: own}}}
	if got := withoutHostRoutes([]netip.Prefix{held}, own.Addr(), facts); len(got) != 1 || got[0] != held {
		t.Errorf("got %v, want %v", got, held)
	}
}

func TestProtectionFileOfVersion1OpensWholeAndNeverInPart(t *testing.T) {
	const v1 = `{"version":1,"interface":"pm0","unreachable":["10.2.0.0/16"],"egress":{"uplinks":["wan0"],"inner":["lan0"],` +
		`"bridges":["br0"],"into_site":["eth1"],"mesh":["10.3.0.0/16"],"own":["10.1.0.0/24"],"unencrypted":["10.4.0.0/24"],` +
		`"on_uplink":[{"link":"eth2","prefix":"10.5.0.0/24"}],"routed":[{"link":"wan0","prefix":"10.6.0.0/24"}],` +
		`"ports":[17946],"addresses":["192.0.2.1/32"]}}`
	dir := t.TempDir()
	read := func(text string) (protection, error) {
		if err := updateFile(dir, protectionFile, []byte(text)); err != nil {
			t.Fatal(err)
		}
		return readProtection(dir)
	}
	p, err := read(v1)
	if again, _ := json.Marshal(p); err != nil || string(again) != v1 {
		t.Errorf("got %s, %v", again, err)
	}
	for _, change := range [][2]string{
		{"}}", ""}, {`:1,`, `:2,`}, {"pm0", ""}, {"br0", "sixteen-letters0"}, {"eth2", ""}, {"10.3.0.0/16", ""}, {"10.6.0.0/24", ""},
	} {
		if _, err := read(strings.Replace(v1, change[0], change[1], 1)); err == nil || !strings.Contains(err.Error(), protectionFile) {
			t.Errorf("%q: got %v, want an error that names the file", change, err)
		}
	}
}
