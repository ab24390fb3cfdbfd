//go:build site

package sitetest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// queries has what an administrator would type, and the guide that answers it. They are model-labelled, and were written
// down before their author had read the manual. If a query fails, change the manual and not the query.
var queries = map[string]string{
	"firewall":                 "policy/",
	"open a port":              "policy/",
	"port forwarding":          "nat/",
	"behind NAT":               "nat/",
	"overlapping subnets":      "routing/",
	"static route":             "routing/",
	"split DNS":                "dns/",
	"default gateway internet": "exit-nodes/",
	"failover":                 "keepalived/",
	"bandwidth limit":          "queueing/",
	"iPhone":                   "wireguard/",
	"GitHub Actions":           "laptops-and-ci/",
	"migrate from OpenVPN":     "migrate-from-openvpn/",
	"pfSense":                  "openvpn/",
	"revoke certificate":       "trust/",
	"backup restore":           "operations/",
	"Prometheus":               "monitoring/",
	"cannot ping":              "troubleshooting/",
	"upgrade":                  "upgrading/",
	"uninstall":                "install/",

	// These have failed in trials of the site.
	"allow port":      "policy/",
	"getting started": "tutorial/",
	"add a new site":  "operations/",
	"tunnel is down":  "troubleshooting/",
}

func TestSearchHasTheGuideAmongItsFirstThreeHits(t *testing.T) {
	tab := openSite(t)
	tab.TabTo("input[name=query]")
	tab.AwaitText(".md-search-result__meta", "Type to start searching") // the index is loaded
	for query, guide := range queries {
		// An empty query clears the list, so the next hits are those of this query.
		const enter = `Object.assign($('input[name=query]'), {value: %q}).dispatchEvent(new KeyboardEvent('keyup'))`
		tab.Eval(fmt.Sprintf(enter, ""))
		tab.AwaitText(".md-search-result__meta", "Type to start searching")
		tab.Eval(fmt.Sprintf(enter, query))
		tab.AwaitText(".md-search-result__meta", "matching document")
		pages := strings.Fields(tab.Eval(`[...$$('.md-search-result__item > a:first-child')].map(link => link.pathname).join(' ')`))
		first := pages[:min(3, len(pages))]
		if !slices.Contains(first, prefix+"/"+guide) {
			t.Errorf("%q finds %s first, want %s", query, first, guide)
		}
	}
}

func TestInternalsAreOutsideNavigationAndSearch(t *testing.T) {
	tab := openSite(t)
	tab.Eval("fetch('search/search_index.json').then(response => response.json()).then(index => window.searched = index.docs)")
	tab.Await("'searched' in window")
	for part, expression := range map[string]string{
		"search":     "searched.map(entry => entry.location)",
		"navigation": "[...$$('.md-nav--primary a')].map(link => link.getAttribute('href'))",
	} {
		links := strings.Fields(tab.Eval(expression + ".join(' ')"))
		for url := range pages(t) {
			page := strings.TrimPrefix(url, home)
			isInternal := strings.HasPrefix(page, "dev/") || strings.HasPrefix(page, "decisions/")
			if page != "" && slices.Contains(links, page) == isInternal {
				t.Errorf("the %s has %s: %v", part, page, isInternal)
			}
		}
	}
}

func TestCopyButtonCopiesOnlyCommands(t *testing.T) {
	tab := openSite(t)
	tab.Navigate(home + "tutorial/")
	tab.AwaitText("article.md-content__inner h1", "connect two sites")
	const block = `[...$$('pre')].find(block => block.textContent.includes('meshd join -'))`
	const button = block + `.querySelector('.md-clipboard')`
	tab.Await("(" + block + ".scrollIntoView({block: 'center'}), " + button + " != null)") // only a wholly visible block gets its button
	// The theme puts the text into a textarea, and lets the browser copy it from there.
	tab.Eval("document.execCommand = () => window.copied = document.querySelector('textarea').value")
	tab.Eval(button + ".click()")
	if got, want := strings.TrimSpace(tab.Eval("window.copied")), "meshd join -\nsystemctl enable --now meshd"; got != want {
		t.Errorf("the button copies %q, want %q", got, want)
	}
}
