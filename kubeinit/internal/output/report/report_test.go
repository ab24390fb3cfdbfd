package report

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

const ms = time.Millisecond

var began = time.Date(2026, 11, 2, 9, 30, 0, 0, time.FixedZone("", 3600))

// reference is the run that built a cluster of two sites.
func reference() Run {
	host := func(name, site, role string, took, worked time.Duration, changes int) Host {
		return Host{
			Name: Text(name), Site: Text(site), Roles: []Text{Text(role)}, Took: took, Worked: worked, Changes: changes,
			Kubernetes: "1.37.2", Containerd: "2.1.4", Kernel: "6.12.48", OS: "Debian GNU/Linux 13 (trixie)",
		}
	}
	r := Run{
		Cluster: "planet", Began: began, Took: 95*time.Second + 300*ms, Who: "ann@desk", Kubeinit: "v1.2.3",
		Result: Done, Changes: 87, Kubernetes: "1.37.2",
		Phases: []Phase{
			{"connect", 412 * ms}, {"matrix", 12*time.Second + 40*ms}, {"decide", 90 * ms}, {"plan", 2 * time.Second}, {"prepare", 8 * time.Second},
			{"init", 24 * time.Second}, {"join", 18 * time.Second}, {"prove", 11 * time.Second},
		},
		Hosts: []Host{
			host("master01", "berlin", "control-plane", 70*time.Second, 61*time.Second, 40),
			host("master02", "berlin", "control-plane", 60*time.Second, 20*time.Second, 31),
			host("node01", "oslo", "worker", 50*time.Second, 30*time.Second, 16),
			{Name: "gw10", Site: "berlin", Roles: []Text{"gateway"}, OS: "VyOS 1.4"},
		},
		Decisions: Decisions{
			First: "master01", Leader: "master02", Heartbeat: 100 * ms, Election: time.Second, RTT: 44 * ms, MTU: 1420, Endpoint: "api.planet:7443",
			ServiceSubnet: "10.96.0.0/16", PodSupernet: "10.128.0.0/14",
			Blocks: []Range{{"berlin", "10.128.0.0/18"}, {"oslo", "10.128.64.0/18"}},
			Nodes:  []Range{{"master01", "10.128.0.0/24"}, {"master02", "10.128.1.0/24"}, {"node01", "10.128.64.0/24"}},
		},
		Undo: []Undo{
			{"master01", "kubeinit reset -f cluster.yaml master01"}, {"master02", "kubeinit reset -f cluster.yaml master02"},
			{"node01", "kubeinit reset -f cluster.yaml node01"}, {"", "kubeinit reset -f cluster.yaml --yes"},
		},
	}
	names := []Text{"master01", "master02", "node01"}
	for i, from := range names {
		for j, to := range names {
			if i == j {
				continue
			}
			p := Pair{From: from, To: to, P50: 300 * time.Microsecond, P99: 900 * time.Microsecond, Sent: 200, Received: 200, MTU: 1500, Offset: new(time.Duration)}
			if (i == 2) != (j == 2) {
				p.P50, p.P99, p.MTU = 44*ms, 47*ms, 1420
				*p.Offset = time.Duration(j-i) * 3 * ms
			}
			r.Pairs = append(r.Pairs, p)
		}
	}
	return r
}

// failed is a run in which a worker did not join.
func failed() Run {
	r := reference()
	r.Began, r.Who, r.Result, r.Changes = began.Add(time.Hour), "bob@desk", Failed, 5
	r.Decisions.Kept = true
	r.Pairs[3].Received = 191
	r.Pairs[1].Received, r.Pairs[1].P50, r.Pairs[1].P99, r.Pairs[1].MTU, r.Pairs[1].Offset = 0, 0, 0, 0, nil
	r.Pairs[0] = Pair{From: "master01", To: "master02"}
	r.Failures = []Failure{{
		Step: "join/node01/kubeadm", Host: "node01", Error: "node01: kubeadm join: exit status 7: the disk is on fire", Command: "kubeadm join --config /run/kubeinit/kubeadm-join.yaml", Code: 7,
		Hint: "kubeinit apply goes on where this stopped", Undone: []Text{"join/node01/kubeadm", "prepare/node01/sysctl"}, NotUndone: []Text{"prepare/node01/swap: no such device"},
	}, {Step: "podnet/master01/up", Host: "master01", Error: "no route"}}
	return r
}

// large is a run of many hosts.
func large(hosts, sites int) Run {
	r := reference()
	r.Hosts, r.Pairs = nil, nil
	for i := range hosts {
		r.Hosts = append(r.Hosts, Host{Name: Text(fmt.Sprintf("n%03d", i)), Site: Text(fmt.Sprintf("s%02d", i%sites))})
	}
	for i, a := range r.Hosts {
		for j, b := range r.Hosts {
			if i != j {
				r.Pairs = append(r.Pairs, Pair{From: a.Name, To: b.Name, P50: time.Duration(1+i%sites+j%sites) * ms, P99: 20 * ms, Sent: 10, Received: 10, MTU: 1400 + i%sites})
			}
		}
	}
	return r
}

func fileOf(runs ...Run) *File {
	f := &File{}
	for _, r := range runs {
		f.Add(r)
	}
	return f
}

func TestRunIsRenderedAsText(t *testing.T) {
	for name, f := range map[string]*File{
		"built.txt":  fileOf(reference()),
		"failed.txt": fileOf(reference(), failed()),
		"sites.txt":  fileOf(large(30, 3)),
	} {
		t.Run(name, func(t *testing.T) {
			var b strings.Builder
			if err := Render(&b, f, f.Last()); err != nil {
				t.Fatal(err)
			}
			golden.Check(t, name, b.String()+"----\n"+Summary(f.Last()))
		})
	}
}

func TestGridOfTooManySitesIsNotDrawn(t *testing.T) {
	r := large(60, 60)
	var b strings.Builder
	r.writeMatrix(&b)
	if got := b.String(); got != "the matrix of 60 sites is too large to be shown: --json has it\n\n" {
		t.Errorf("got %.300s", got)
	}
}

func TestFileIsReadAsItWasWritten(t *testing.T) {
	f := fileOf(reference(), failed())
	b, err := f.Encode()
	if err != nil {
		t.Fatal(err)
	}
	again, err := Decode(b)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(f, again); diff != "" {
		t.Errorf("-written +read:\n%s", diff)
	}
	golden.Check(t, "report.json", string(b))
}

func TestRunsThatChangedNothingGoFirst(t *testing.T) {
	f := &File{}
	quiet := reference()
	quiet.Changes = 0
	f.Add(reference()) // 1
	f.Add(failed())    // 2
	for range 30 {
		f.Add(quiet)
	}
	want := []int{1, 2}
	for n := 15; n <= 32; n++ {
		want = append(want, n)
	}
	if diff := cmp.Diff(want, numbers(f)); diff != "" {
		t.Errorf("kept: -want +got:\n%s", diff)
	}
	for range 25 {
		f.Add(reference())
	}
	if got := numbers(f); len(got) != MaxRuns || got[0] != 38 || got[19] != 57 {
		t.Errorf("kept %v, want the last 20", got)
	}
	if f.Run(38) == nil || f.Run(37) != nil || f.Last().Number != 57 {
		t.Error("runs are not found by their numbers")
	}
}

func numbers(f *File) []int {
	var out []int
	for _, r := range f.Runs {
		out = append(out, r.Number)
	}
	return out
}

func TestFileStaysSmall(t *testing.T) {
	testwait.Long(t)
	f := &File{}
	for range 6 {
		f.Add(large(75, 5))
		if _, err := f.Encode(); err != nil {
			t.Fatal(err)
		}
	}
	if len(f.Runs) != 6 || len(f.Last().Pairs) != 75*74 || len(f.Runs[0].Pairs) != 0 || !f.Runs[0].PairsDropped {
		t.Errorf("runs %v, pairs of the first %d and of the last %d", numbers(f), len(f.Runs[0].Pairs), len(f.Last().Pairs))
	}
	f.Add(large(200, 5))
	b, err := f.Encode()
	if err != nil || !f.Last().PairsDropped {
		t.Fatalf("%v, dropped %v", err, f.Last().PairsDropped)
	}
	if _, err := Decode(b); err != nil {
		t.Error(err)
	}
}

func TestMergedFilesHaveEveryRunOnce(t *testing.T) {
	a := fileOf(reference(), failed(), reference())
	b := &File{Runs: slices.Clone(a.Runs[:2])} // was away in the end
	other := failed()
	other.Number, other.Who = 4, "eve@desk"
	c := &File{Runs: []Run{other}}
	got := Merge(b, nil, a, c, a)
	if diff := cmp.Diff([]int{1, 2, 3, 4}, numbers(got)); diff != "" || got.Last().Who != "eve@desk" {
		t.Errorf("-want +got:\n%s", diff)
	}
	if Merge(nil, nil).Last() != nil {
		t.Error("nothing has a last run")
	}
}

// hostile are files that only a compromised host would send.
func hostile() map[string]string {
	head := `{"format":1,"runs":[{"number":1,"began":"2026-11-02T09:30:00Z","result":"done",`
	return map[string]string{
		"empty":            "",
		"no JSON":          "#!/bin/sh",
		"deep":             `{"format":1,"runs":[` + strings.Repeat(`{"pairs":[`, 100_000),
		"deep and closed":  head + `"x":` + strings.Repeat("[", 20_000) + strings.Repeat("]", 20_000) + `}]}`,
		"huge":             head + `"who":"` + strings.Repeat("a", MaxSize) + `"}]}`,
		"two values":       `{"format":1,"runs":[]}{"format":1}`,
		"no format":        `{"runs":[]}`,
		"newer":            `{"format":2}`,
		"runs are a text":  `{"format":1,"runs":"none"}`,
		"wrong types":      head + `"pairs":{"from":"a"}}]}`,
		"number as a text": head + `"took":"1s"}]}`,
		"text as a number": head + `"who":7}]}`,
		"too many runs":    `{"format":1,"runs":[` + strings.Repeat(`{},`, 300_000) + `{}]}`,
		"too many hosts":   head + `"hosts":[` + strings.Repeat(`{},`, maxHosts) + `{}]}]}`,
		"too many phases":  head + `"phases":[` + strings.Repeat(`{},`, maxList) + `{}]}]}`,
		"long name":        head + `"hosts":[{"name":"` + strings.Repeat("a", 64) + `"}]}]}`,
		"no number":        `{"format":1,"runs":[{"result":"done","began":"2026-11-02T09:30:00Z"}]}`,
		"number too large": `{"format":1,"runs":[{"number":9000000000000000000,"result":"done","began":"2026-11-02T09:30:00Z"}]}`,
		"far future":       `{"format":1,"runs":[{"number":1,"result":"done","began":"9999-12-31T23:59:59-23:00"}]}`,
		"no result":        `{"format":1,"runs":[{"number":1,"began":"2026-11-02T09:30:00Z"}]}`,
		"result with \\e":  `{"format":1,"runs":[{"number":1,"result":"\u001b[2J","began":"2026-11-02T09:30:00Z"}]}`,
		"wrong order":      head + `"who":"a"},{"number":0,"began":"2026-11-02T09:30:00Z","result":"done"}]}`,
	}
}

func TestHostileFilesAreRefused(t *testing.T) {
	for name, text := range hostile() {
		f, err := Decode([]byte(text))
		if err == nil {
			t.Errorf("%s: read as %+v", name, f)
		} else if s := err.Error(); len(s) > 500 || strings.ContainsFunc(s, unicode.IsControl) {
			t.Errorf("%s: error %.600q", name, s)
		}
	}
	if _, err := Decode([]byte(`{"format":2}`)); !errors.Is(err, ErrNewer) {
		t.Errorf("a newer format: %v", err)
	}
}

// terminal is text that does something to a terminal, or pretends.
const terminal = "\\u001b]0;owned\\u0007\\u001b[2J\\u009b31m\\r\\nrun 9 of planet: done\\u202etxt.exe\\u200b\\u2028\\u0000\\ud800"

func TestNothingInAFileReachesTheTerminal(t *testing.T) {
	f := fileOf(reference(), failed())
	b, err := f.Encode()
	if err != nil {
		t.Fatal(err)
	}
	// Every text is followed by the attack; what only has certain values is restored.
	text := strings.ReplaceAll(string(b), `",`, terminal+`",`)
	text = strings.ReplaceAll(text, `"}`, terminal+`"}`)
	text = strings.ReplaceAll(text, `"]`, terminal+`"]`)
	for _, fixed := range []string{`"done`, `"failed`, `+01:00`} {
		text = strings.ReplaceAll(text, fixed+terminal, fixed)
	}
	// Names are short, or the file is refused.
	text = regexp.MustCompile(`("(?:name|site|from|to)":"[a-z0-9-]+)`+regexp.QuoteMeta(terminal)).ReplaceAllString(text, "$1\\u001b[2J\\n")
	bad, err := Decode([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	for i := range bad.Runs {
		var out strings.Builder
		if err := Render(&out, bad, &bad.Runs[i]); err != nil {
			t.Fatal(err)
		}
		all := out.String() + Summary(&bad.Runs[i])
		if !strings.Contains(all, "owned") {
			t.Error("the attack is not in what is shown")
		}
		for line := range strings.Lines(all) {
			if strings.ContainsFunc(strings.TrimSuffix(line, "\n"), func(r rune) bool { return !unicode.IsPrint(r) }) {
				t.Errorf("shown: %q", line)
			}
			if strings.HasPrefix(line, "run 9 of planet") {
				t.Errorf("a forged line: %q", line)
			}
		}
		again, err := bad.Encode()
		if err != nil || strings.ContainsAny(string(again), "\x1b\u009b\u202e\u200b\u2028") {
			t.Errorf("%v: written again as %q", err, again)
		}
	}
}

func TestTextIsOneLineOfBoundedLength(t *testing.T) {
	for in, want := range map[string]string{
		"plain":                   "plain",
		" a\r\nb\tc\n":            "a· b c",
		"\xff\xfe":                "·",
		"é\u0301":                 "é\u0301",
		strings.Repeat("é", 1500): strings.Repeat("é", 998) + "…",
	} {
		if got := New(in); string(got) != want {
			t.Errorf("New(%.20q) = %q", in, got)
		}
	}
}

func FuzzDecode(f *testing.F) {
	for _, text := range hostile() {
		if len(text) < 10_000 {
			f.Add([]byte(text))
		}
	}
	good, err := fileOf(reference(), failed()).Encode()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(good)
	f.Add([]byte(`{"format":1,"runs":[{"number":1,"began":"2026-11-02T09:30:00Z","result":"done","took":-9223372036854775808,` +
		`"hosts":[{"name":"a","took":-1},{"name":"b"}],"pairs":[{"from":"a","to":"b","offset":-9223372036854775808,"sent":-3,"received":9223372036854775807}]}]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		file, err := Decode(b)
		if err != nil {
			return
		}
		for i := range file.Runs {
			var out strings.Builder
			if err := Render(&out, file, &file.Runs[i]); err != nil {
				t.Fatal(err)
			}
			if s := out.String() + Summary(&file.Runs[i]); strings.ContainsFunc(s, func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) {
				t.Errorf("shown: %q", s)
			}
		}
		file.Add(reference())
		text, err := file.Encode()
		if err != nil {
			t.Fatal(err)
		}
		again, err := Decode(text)
		if err != nil {
			t.Fatal(err)
		}
		if Merge(file, again).Last().Number != file.Last().Number {
			t.Error("merged with itself it ends otherwise")
		}
	})
}
