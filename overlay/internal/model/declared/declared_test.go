package declared

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func withRules(rules []string) Organisation { return Organisation{ACL: strings.Join(rules, "\n")} }

// administrator has a clone of a repository, which is some commits behind.
type administrator struct {
	copy    Copy
	base    Version
	rules   []string
	commits int // of the repository that the clone has
}

// Several administrators share a file through git. Each commit is applied, and adds, removes or moves a rule.
func TestFileIsRefusedIfItLacksACommit(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 1))
		now := time.Unix(1_800_000_000, 0)
		head := []string{"a", "b", "c"}
		h := History{}.Observe(withRules(head).Lines(), Author{}, now)
		var all []*administrator
		for i := range 3 {
			all = append(all, &administrator{copy: Copy{"one export", fmt.Sprint(i)}, base: h.Version, rules: head})
		}
		commits := 0
		apply := func(a *administrator, rules []string) (refused bool) {
			changes := Changes(withRules(head), withRules(rules))
			if slices.ContainsFunc(h.Reversals(changes, Author{Copy: a.copy}, a.base), func(r Reversal) bool { return r.Stale }) {
				return true
			}
			author := Author{Copy: a.copy}
			for _, c := range changes {
				author.Lines = append(author.Lines, c.ID())
			}
			h = h.Observe(withRules(rules).Lines(), author, now)
			head, a.rules = rules, rules
			return false
		}
		for step := range 30 {
			now = now.Add(time.Duration(r.IntN(3)-1) * time.Second)
			a := all[r.IntN(len(all))]
			if a.commits < commits && !slices.Equal(a.rules, head) && !apply(a, a.rules) {
				t.Fatalf("seed %d, step %d: a clone that is behind is applied", seed, step)
			}
			old := a.rules
			if apply(a, head) {
				t.Fatalf("seed %d, step %d: the file is refused after git pull", seed, step)
			}
			if !slices.Equal(old, head) && !apply(a, old) {
				t.Fatalf("seed %d, step %d: the old commit is applied after git pull", seed, step)
			}
			if a.commits < commits {
				a.base = h.Version
			}
			next := slices.Clone(head)
			switch choice := r.IntN(3); {
			case choice == 0 && len(next) > 1:
				next = next[1:]
			case choice == 1:
				next = append(next[1:], next[0])
			default:
				next = append(next, fmt.Sprint("rule ", step))
			}
			if apply(a, next) {
				t.Fatalf("seed %d, step %d: an edit of the current file with a new base is refused", seed, step)
			}
			commits++
			a.commits = commits
		}
	}
}

func TestJoinOfHistoriesIgnoresTheOrder(t *testing.T) {
	r := rand.New(rand.NewPCG(2, 3))
	draw := func() (h History) {
		now := time.Unix(1_800_000_000, 0)
		for range r.IntN(maxEntries) {
			now = now.Add(time.Duration(r.IntN(3)) * time.Second)
			h = h.Observe(withRules([]string{fmt.Sprint(r.IntN(9))}).Lines(), Author{}, now)
		}
		return h
	}
	for range 20 {
		a, b, c := draw(), draw(), draw()
		got := a.Join(b).Join(c)
		if !reflect.DeepEqual(got, c.Join(b).Join(a)) || !reflect.DeepEqual(got, got.Join(b)) || len(got.Entries) > maxEntries || got.Check() != nil {
			t.Fatalf("the join of %v, %v and %v is %v", a, b, c, got)
		}
	}
}

// Each file has one of the rules that the organisation has ever had, as an old branch or an old copy does.
func TestNoFileUndoesAnotherFileUnnoticed(t *testing.T) {
	r := rand.New(rand.NewPCG(4, 5))
	now := time.Unix(1_800_000_000, 0)
	head := withRules([]string{"0"})
	h := History{}.Observe(head.Lines(), Author{}, now)
	base := h.Version
	changedBy := make(map[LineID]string)
	for step := range 200 {
		author := Author{Copy: Copy{"one export", fmt.Sprint(r.IntN(2))}, Origin: fmt.Sprint(r.IntN(2))}
		file := author.Copy.Name + author.Origin
		next := withRules([]string{fmt.Sprint(r.IntN(4))})
		changes := Changes(head, next)
		reversals := h.Reversals(changes, author, base)
		for _, c := range changes {
			undoes := changedBy[c.ID()] != "" && changedBy[c.ID()] != file
			if noticed := slices.ContainsFunc(reversals, func(r Reversal) bool { return r.Change == c }); noticed != undoes {
				t.Fatalf("step %d: %v undoes another file: %t, but is a reversal: %t", step, c, undoes, noticed)
			}
			changedBy[c.ID()] = file
			author.Lines = append(author.Lines, c.ID())
		}
		h = h.Observe(next.Lines(), author, now)
		head = next
	}
}

func TestFileFromBeforeTheHistoryIsStale(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	h := History{}.Observe(withRules([]string{"old"}).Lines(), Author{}, now)
	base := h.Version
	for i := range maxEntries + 1 {
		h = h.Observe(withRules([]string{fmt.Sprint(i)}).Lines(), Author{}, now)
	}
	restores := []Change{{Added, withRules([]string{"old"}).Lines()[1]}}
	if len(h.Reversals(restores, Author{}, base)) != 1 || h.Reversals(restores, Author{}, h.Version) != nil {
		t.Error("only the old base must be refused")
	}
}

func TestScriptKeepsItsBaseBeyondTheHistory(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	head := withRules(nil)
	h := History{}.Observe(head.Lines(), Author{}, now)
	base := h.Version
	for i := range maxEntries + 10 {
		next := withRules([]string{fmt.Sprint(i % (maxEntries + 5))})
		script := Author{Copy: Copy{"one export", "script"}}
		changes := Changes(head, next)
		if reversals := h.Reversals(changes, script, base); reversals != nil {
			t.Fatalf("file %d undoes %v", i, reversals)
		}
		for _, c := range changes {
			script.Lines = append(script.Lines, c.ID())
		}
		h = h.Observe(next.Lines(), script, now)
		head = next
	}
}

func FuzzParseBase(f *testing.F) {
	for _, text := range []string{"1767430800-3f6c1d0a", "0-00000000", "1-0", "-", "99999999999999-00000000"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		base, err := ParseBase(text)
		if again, _ := ParseBase(base.String()); err == nil && again != base {
			t.Errorf("%q reads as %v, and then as %v", text, base, again)
		}
	})
}

func TestCompareKnowsOtherOrganisationsOnlyFromTheFiles(t *testing.T) {
	sites := []meshtypes.DeclaredSite{
		{Name: "lab", Gateways: []meshtypes.DeclaredGateway{{Name: "gw", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.20.1.0/24")}}}},
	}
	const known = "allow from site:eth-old to any icmp\n"
	boundary := policy.Boundary{Deny: true, Imports: []meshtypes.Import{{Prefix: netip.MustParsePrefix("10.0.0.0/8")}}}
	before := Organisation{Name: "uni", Boundary: boundary, ACL: known, Sites: sites}
	for rules, want := range map[string]string{
		"allow from org:eth to site:lab tcp 443":                         "{true org:eth lab (10.20.1.0/24) tcp 443}",
		"allow from site:eth/eth-main to any udp":                        "{true eth-main lab (10.20.1.0/24) udp}",
		"allow from site:eth-old to any udp":                             "{true eth-old lab (10.20.1.0/24) udp}",
		"allow from 10.10.0.0/24 to any udp":                             "{true the holder of 10.10.0.0/24 (10.10.0.0/24) lab (10.20.1.0/24) udp}",
		"deny from site:eth/eth-main to any":                             "[]",
		"deny from site:eth-mian to any":                                 "f: the file has no site:eth-mian",
		"allow from any to site:lba":                                     "f: the file has no site:lba",
		"allow from any to any tcp\ntest deny from org:eth to any tcp 2": "f:9: test failed",
		"allow from org:eth to any\ntest allow from 10.1.0.1 to any":     "f:9: the test is not run",
		"allow from org:eth to any\ntest deny from 10.1.0.1 to any":      "f:9: the test is not run",
		"permit all": "f:8:",
	} {
		after := before
		after.ACL = known + rules
		c, err := Compare(t.Context(), before, after, meshtypes.FileSource{File: "old", ACLLine: 7}, meshtypes.FileSource{File: "f", ACLLine: 7})
		if got := fmt.Sprint(c.Connections, err, c.Warnings); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", rules, got, want)
		}
	}
}
