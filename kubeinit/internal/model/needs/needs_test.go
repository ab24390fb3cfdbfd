package needs

import (
	"slices"
	"testing"
)

func TestEveryNeedSaysWhyAndWhereItIsWritten(t *testing.T) {
	for _, n := range table {
		if n.Name == "" || n.Why == "" || n.Source == "" || n.Kind == Program && n.Package == "" {
			t.Errorf("incomplete: %+v", n)
		}
	}
}

func TestNeedsFollowTheRelease(t *testing.T) {
	least := func(minor int, advice bool) string {
		newest := ""
		for _, n := range Of(minor, true) {
			if n.Name == "containerd" && n.Advice == advice && n.Least != "" {
				newest = n.Least
			}
		}
		return newest
	}
	for minor, want := range map[int][2]string{34: {"1.6", ""}, 35: {"1.6", ""}, 36: {"1.6", "2.0"}, 37: {"1.6", "2.0"}, 38: {"1.6", "2.0"}} {
		if got := [2]string{least(minor, false), least(minor, true)}; got != want {
			t.Errorf("1.%d wants containerd %q, want %q", minor, got, want)
		}
	}
	if slices.Contains(Names(Of(37, false), Module), "nf_tables") || !slices.Contains(Names(Of(37, true), Module), "nf_tables") {
		t.Error("nf_tables is for a kube-proxy in nftables mode")
	}
	if slices.Contains(Names(Of(34, true), Program), "conntrack") {
		t.Error("conntrack is not needed since 1.32")
	}
}

func TestOlder(t *testing.T) {
	for _, tt := range []struct {
		version, least string
		want           bool
	}{
		{"5.10.0-28-amd64", "5.13", true},
		{"5.13.0", "5.13", false},
		{"6.1", "5.13", false},
		{"6.12+rpt-rpi-v8", "5.13", false},
		{"4.9rc1", "4.19", true},
		{"1.6.20~ds1", "2.0", true},
		{"v2.1.4", "2.0", false},
		{"", "2.0", false},
		{"six", "2.0", false},
		{"5.-3", "5.13", false},
		{"99999999999999999999.1", "5.13", false},
	} {
		if got := Older(tt.version, tt.least); got != tt.want {
			t.Errorf("%q before %q: %v", tt.version, tt.least, got)
		}
	}
}
