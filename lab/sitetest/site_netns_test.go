//go:build site

// Package sitetest opens the manual's site and the report of an experiment in Chromium: make e2e-site.
package sitetest

import (
	_ "embed"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/lab/browser"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

const (
	root    = "../.."
	address = "127.0.0.1:8000"
	prefix  = "/planetmesh" // GitHub Pages serves a site below the name of its repository
	home    = "http://" + address + prefix + "/"
)

//go:embed crawl.js
var crawler string

func TestMain(m *testing.M) {
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// open serves pages on a host without a network, and opens one of them there.
func open(t *testing.T, pages http.Handler, url string) *browser.Tab {
	t.Helper()
	world, err := netlab.Start(t.Context(), netlab.Topology{Hosts: []netlab.HostSpec{{Name: "laptop"}}})
	must(t, err)
	t.Cleanup(func() { must(t, world.Close()) })
	host := world.Host("laptop")
	listener, err := host.Listen(t.Context(), "tcp", address)
	must(t, err)
	server := &http.Server{Handler: pages}
	go func() { _ = server.Serve(listener) }() // Close ends the server
	t.Cleanup(func() { must(t, server.Close()) })
	return browser.Open(t, host, url)
}

// openSite opens the first page of the site.
func openSite(t *testing.T) *browser.Tab {
	t.Helper()
	tab := open(t, http.StripPrefix(prefix, http.FileServer(http.Dir(root+"/bin/site"))), home)
	tab.AwaitText("h1", "Planetmesh manual")
	tab.Await("document.readyState === 'complete'")
	return tab
}

// pages returns the Markdown of each page of the manual, by the page's URL.
func pages(t *testing.T) map[string]string {
	t.Helper()
	texts := make(map[string]string)
	docs := os.DirFS(root + "/docs")
	must(t, fs.WalkDir(docs, ".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(name) != ".md" {
			return err
		}
		text, err := fs.ReadFile(docs, name)
		texts[home+strings.NewReplacer("README.md", "", ".md", "/").Replace(name)] = string(text)
		return err
	}))
	return texts
}

func TestSearchLeadsToThePageAboutATerm(t *testing.T) {
	tab := openSite(t)
	tab.TabTo("input[name=query]")
	tab.AwaitText(".md-search-result__meta", "Type to start searching") // the index is loaded
	tab.Press(strings.Split("CGNAT", "")...)
	// Each letter replaces the results. A link has the terms that its page is to highlight.
	tab.Await("$('.md-search-result__link').search === '?h=cgnat'")
	tab.Press("Enter")
	tab.AwaitText("article.md-content__inner h1", "NAT traversal")
}

func TestLinksReachEveryPageAndNoLinkIsDead(t *testing.T) {
	tab := openSite(t)
	tab.Eval("(" + crawler + ")().catch(error => ({faults: [error]})).then(result => window.crawled = result)")
	tab.Await("'crawled' in window")
	if faults := tab.Eval(`crawled.faults.join('\n')`); faults != "" {
		t.Fatal(faults)
	}
	for url := range pages(t) {
		if tab.Eval(fmt.Sprintf("crawled.pages.has(%q)", url)) != "true" {
			t.Errorf("no link leads to %s", url)
		}
	}
	for file := range strings.FieldsSeq(tab.Eval("[...crawled.sourceFiles].join(' ')")) {
		if _, err := os.Stat(path.Join(root, file)); err != nil {
			t.Errorf("a link into the repository is dead: %v", err)
		}
	}
}

func TestDiagramsAreDrawn(t *testing.T) {
	tab := openSite(t)
	for url, text := range pages(t) {
		if diagrams := strings.Count(text, "```mermaid"); diagrams > 0 {
			tab.Navigate(url)
			tab.Await(fmt.Sprintf("location.href === %q && $$('.diagram > svg:has(.node)').length === %d", url, diagrams))
		}
	}
}

// GitHub shows a block that is indented below a list item as code. MkDocs joins its lines into a paragraph.
func TestNoCodeBlockIsBelowAListItem(t *testing.T) {
	nestedBlock := regexp.MustCompile(`(?m)^(\d+\.|-) .*\n( {2,3}\S.*\n)*\n {4,}\S.*`)
	for url, text := range pages(t) {
		if block := nestedBlock.FindString(text); block != "" {
			t.Errorf("%s: end the list with a sentence before this code:\n%s", url, block)
		}
	}
}
