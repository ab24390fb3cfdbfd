package doctest

import (
	"go/scanner"
	"go/token"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// manual returns the pages that users read, by their path in the repository.
func manual(t *testing.T) map[string]string {
	t.Helper()
	pages := texts(t, ".md")
	maps.DeleteFunc(pages, func(name, _ string) bool {
		return !strings.HasPrefix(name, "docs/") && !slices.Contains([]string{"README.md", "CHANGELOG.md", "SECURITY.md"}, name)
	})
	return pages
}

var (
	codeSpan = regexp.MustCompile("`[^`]*`")
	notProse = regexp.MustCompile(`(?m)^    .*$|\]\([^)]*\)`) // indented code and link targets
)

// prose is a page without code and link targets, on one line.
func prose(page string) string {
	page = notProse.ReplaceAllString(fenced.ReplaceAllString(page, ""), "")
	return strings.Join(strings.Fields(codeSpan.ReplaceAllString(page, "")), " ")
}

func TestIndexIsOrderedByReaderAndHasEveryPage(t *testing.T) {
	pages := manual(t)
	want := []string{"Start", "Connect", "OpenVPN", "Control access", "Operate", "Go library", "Kubernetes", "Test bed", "Reference"}
	if got := headings(pages["docs/README.md"])[1:]; !slices.Equal(got, want) {
		t.Errorf("docs/README.md has the parts %q, want %q", got, want)
	}
	for name := range pages {
		index := indexOf(name)
		link, _ := filepath.Rel(path.Dir(index), name)
		if index != "" && !strings.Contains(pages[index], "]("+filepath.ToSlash(link)+")") {
			t.Errorf("%s does not list %s", index, name)
		}
	}
}

// indexOf returns the page that must list a page, or "" if none must.
func indexOf(name string) string {
	switch dir := path.Dir(name); {
	case dir == ".", name == "docs/README.md":
		return ""
	case name == "docs/decisions/README.md":
		return "docs/dev/README.md"
	case path.Base(name) != "README.md" && slices.Contains([]string{"docs/decisions", "docs/dev", "docs/testbed"}, dir):
		return dir + "/README.md"
	}
	return "docs/README.md"
}

// isInternal reports whether a page is for contributors.
func isInternal(name string) bool {
	return strings.HasPrefix(name, "docs/dev/") || strings.HasPrefix(name, "docs/decisions/")
}

// The other pages describe today's product.
func TestOnlyThePagesOnUpgradesNameARelease(t *testing.T) {
	release := regexp.MustCompile(`(?m)^(?:.*[^0-9.v])?0\.[1-9][0-9]*\.0\b.*`)
	for name, page := range manual(t) {
		if isInternal(name) || name == "docs/upgrading.md" || name == "CHANGELOG.md" {
			continue
		}
		for _, line := range release.FindAllString(page, -1) {
			t.Errorf("%s names a release; move the statement to docs/upgrading.md: %s", name, line)
		}
	}
}

// A mesh from the README and a mesh from the tutorial begin with the same settings.
func TestReadmeHasTheCommandsOfTheTutorial(t *testing.T) {
	pages := manual(t)
	_, recipe, _ := strings.Cut(pages["README.md"], "\n## Two sites in five minutes\n")
	recipe, _, _ = strings.Cut(recipe, "\n## ")
	commands := regexp.MustCompile(`(?m)^    ((?:apt|meshd|systemctl) .*\n)`).FindAllStringSubmatch(recipe, -1)
	if len(commands) < 6 {
		t.Fatalf("found %d commands in the README, want at least 6", len(commands))
	}
	rest := pages["docs/tutorial.md"]
	for _, command := range commands {
		var found bool
		if _, rest, found = strings.Cut(rest, "$ "+command[1]); !found {
			t.Fatalf("the tutorial lacks %q, or has another order", command[1])
		}
	}
}

// A network engineer who searches for the usual name of a feature finds the page about it.
func TestStandardTermsLeadToTheirPage(t *testing.T) {
	pages := manual(t)
	for name, terms := range map[string]struct{ inHeading, inText []string }{
		"README.md":        {nil, []string{"site-to-site mesh VPN", "WireGuard", "audit"}},
		"docs/concepts.md": {[]string{"glossary"}, []string{"subnet", "VPN", "path", "route", "uplink", "probe", "validated", "enrolment", "active gateway", "finding", "fix"}},
		"docs/nat.md": {
			[]string{"NAT traversal", "hole punching", "STUN", "CGNAT", "relay", "failover", "multi-WAN", "uplink failover", "endpoint discovery", "port mapping", "MTU", "fragmentation", "hold-down", "backoff"},
			[]string{"next hop", "symmetric NAT"},
		},
		"docs/keepalived.md": {[]string{"high availability", "VRRP", "failover", "standby", "drain"}, []string{"hold-down"}},
		"docs/policy.md":     {[]string{"access control", "ACL"}, []string{"firewall"}},
		"docs/trust.md": {
			[]string{"certificate", "revocation", "revoke", "key rotation", "recovery", "audit log", "offline root CA", "M of N"},
			[]string{"certificate authority", "root CA", "intermediate CA", "multi-party", "renew", "replicate", "signing request"},
		},
		"docs/security.md":               {[]string{"threat model", "audit", "attacker", "post-quantum"}, []string{"unauthenticated host", "denial of service"}},
		"docs/reference/requirements.md": {[]string{"requirements", "ports", "firewall", "IPv6", "dual-stack"}, nil},
		"docs/troubleshooting.md":        {[]string{"troubleshooting", "clock skew", "latency", "MTU"}, []string{"fix"}},
		"docs/operations.md":             {[]string{"backup", "logs", "subnet", "back up"}, nil},
		"docs/install.md":                {[]string{"systemd", "container", "Ansible", "uninstall"}, nil},
		"docs/upgrading.md":              {[]string{"rolling upgrade", "downgrade", "rollback"}, nil},
		"docs/testbed/planet.md":         {[]string{"WAN emulation", "latency", "loss", "bandwidth"}, nil},
		"docs/performance.md":            {[]string{"throughput", "latency", "CPU", "scalability"}, nil},
		"docs/comparison.md":             {[]string{"Tailscale", "NetBird", "Nebula", "tsnet", "kubespray", "test bed"}, nil},
		"docs/dev/protocol.md":           {nil, []string{"fragment", "failure report", "encrypted"}},
		// kubeinit has several pages, and any of them may be the one.
		"docs/kubernetes/*.md":           {[]string{"air-gap", "bastion", "rollback"}, []string{"idempotent", "preflight", "etcd snapshot"}},
		"docs/dev/kubeinit-internals.md": {nil, []string{"smoke test"}},
	} {
		var titles, text string
		for other, page := range pages {
			if ok, _ := path.Match(name, other); ok {
				titles += strings.Join(headings(page), "\n") + "\n"
				text += prose(page) + "\n"
			}
		}
		for _, term := range terms.inHeading {
			if !hasTerm(titles, term) {
				t.Errorf("%s: no title or heading has %q", name, term)
			}
		}
		for _, term := range terms.inText {
			if !hasTerm(text, term) {
				t.Errorf("%s never says %q", name, term)
			}
		}
	}
}

// hasTerm reports whether a word of text begins with term, in any case.
func hasTerm(text, term string) bool {
	return regexp.MustCompile(`(?i)\b` + regexp.QuoteMeta(term)).MatchString(text)
}

func TestManualHasNoBookkeeping(t *testing.T) {
	var (
		hash    = regexp.MustCompile(`\b([0-9a-f]{7,12}|[0-9a-f]{40})\b`)
		verdict = regexp.MustCompile(`(?im)^goals?\b.*|\bgoal\b.*\b(met|missed)\b|[|:] (met|missed) \|`)
	)
	for name, page := range manual(t) {
		for _, word := range hash.FindAllString(fenced.ReplaceAllString(page, ""), -1) {
			if strings.ContainsAny(word, "abcdef") && strings.ContainsAny(word, "0123456789") && word != "ed25519" {
				t.Errorf("%s has the commit hash %s; want the number of a release", name, word)
			}
		}
		if line := verdict.FindString(page); line != "" {
			t.Errorf("%s has the verdict %q; want the figure alone", name, line)
		}
	}
}

// tokens returns the text of all tokens of a kind in the non-test Go files below some directories.
func tokens(t *testing.T, kind token.Token, dirs ...string) []string {
	t.Helper()
	var out []string
	for name, code := range texts(t, ".go") {
		if strings.HasSuffix(name, "_test.go") || !slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(name, dir+"/") }) {
			continue
		}
		var s scanner.Scanner
		s.Init(token.NewFileSet().AddFile(name, -1, len(code)), []byte(code), nil, 0)
		for _, tok, text := s.Scan(); tok != token.EOF; _, tok, text = s.Scan() {
			if tok != kind {
				continue
			}
			if kind == token.STRING {
				text, _ = strconv.Unquote(text) // it compiles
			}
			out = append(out, text)
		}
	}
	return out
}

// Users search the page for the message that they see. The first column of a table headed "message" quotes them.
func TestTroubleshootingQuotesRealMessages(t *testing.T) {
	messages := strings.Join(tokens(t, token.STRING, "meshd", "overlay"), "")
	quoted := 0
	for _, table := range regexp.MustCompile(`(?m)^\| message \|.*\n(\|.*\n)+`).FindAllString(manual(t)["docs/troubleshooting.md"], -1) {
		for row := range strings.Lines(table) {
			for _, span := range codeSpan.FindAllString(strings.Split(row, "|")[1], -1) {
				quoted++
				if !strings.Contains(messages, strings.Trim(span, "`")) {
					t.Errorf("docs/troubleshooting.md quotes %s, which is in no message of meshd or overlay", span)
				}
			}
		}
	}
	if quoted < 20 {
		t.Errorf("found %d quoted messages, want at least 20", quoted)
	}
}

func TestLibraryGuideNamesRealIdentifiers(t *testing.T) {
	declared := tokens(t, token.IDENT, "overlay", "planet")
	used := regexp.MustCompile(`\b(?:overlay|overlaytest|meshnet|meshtest|planet|[Mm]esh|g|w)\.([A-Z]\w*)`)
	pages := manual(t)
	for _, name := range []string{
		"README.md", "docs/library.md", "docs/leaves.md", "docs/library-testing.md", "docs/reference/planet-resource.md",
	} {
		for _, m := range used.FindAllStringSubmatch(pages[name], -1) {
			if !slices.Contains(declared, m[1]) {
				t.Errorf("%s names %s, which is not in the code", name, m[0])
			}
		}
	}
}

func TestMakeTargetsExist(t *testing.T) {
	var targets []string
	for file, definition := range map[string]string{"Makefile": `(?m)^([a-z0-9-]+):`, ".ci/suites.yaml": `(?m)^  - name: (\S+)`} {
		b, err := os.ReadFile(filepath.Join(root, file))
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(definition).FindAllStringSubmatch(string(b), -1) {
			targets = append(targets, m[1])
		}
	}
	target := regexp.MustCompile("(?m)(?:`|^    |generated by )make ([a-z][a-z0-9-]*)")
	for name, page := range manual(t) {
		for _, m := range target.FindAllStringSubmatch(page, -1) {
			if !slices.Contains(targets, m[1]) {
				t.Errorf("%s: %s is neither a target of the Makefile nor a suite", name, m[1])
			}
		}
	}
}

// The package of meshd has the pages of docs/, so messages can name them.
func TestMessagesNamePagesThatExist(t *testing.T) {
	pages := manual(t)
	named := regexp.MustCompile(`\bdocs/[a-z/-]+\.md`).FindAllString(strings.Join(tokens(t, token.STRING, "meshd", "overlay"), " "), -1)
	for _, name := range named {
		if _, ok := pages[name]; !ok {
			t.Errorf("a message names %s, which is not a page of the manual", name)
		}
	}
	if len(named) < 10 {
		t.Errorf("messages name %d pages, want at least 10", len(named))
	}
}

// The benchmarks write their tables into one page, and the summary repeats some figures of that page.
func TestPerformanceSummaryHasTheMeasuredFigures(t *testing.T) {
	pages := manual(t)
	figure := regexp.MustCompile(`[0-9]+(?:[.,][0-9]+)*`)
	measured := figure.FindAllString(pages["docs/dev/benchmarks.md"], -1)
	for _, f := range figure.FindAllString(prose(pages["docs/performance.md"]), -1) {
		if !slices.Contains(measured, f) {
			t.Errorf("docs/performance.md has the figure %s, which is not in docs/dev/benchmarks.md", f)
		}
	}
}
