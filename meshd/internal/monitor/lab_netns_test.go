//go:build integration && monitoring

package monitor

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// These tests need the programs prometheus, promtool and chromium, and a meshd in MESHD: make e2e-monitoring.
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

// newInternet builds the hosts of sites, without a mesh.
func newInternet(t *testing.T, sites ...meshlab.Site) *meshlab.Internet {
	t.Helper()
	w, err := meshlab.StartInternet(t.Context(), os.Getenv("MESHD"), sites...)
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(w.Logs())
		}
		must(t, w.Close())
	})
	return w
}

// newMesh runs a gateway in each site.
func newMesh(t *testing.T, sites ...meshlab.Site) *meshlab.Internet {
	t.Helper()
	w := newInternet(t, sites...)
	must(t, w.Found(t.Context()))
	must(t, w.RunAll(t.Context()))
	return w
}

func setUplink(t *testing.T, w *meshlab.Internet, host string, link netlab.Link) {
	t.Helper()
	must(t, w.World().Host(host).SetLink(t.Context(), "wan0", link, link))
}

// fetch sends a request from a host. hostHeader may be empty. A status other than 200 is an error that begins with it.
func fetch(ctx context.Context, from *netlab.Host, method, url, hostHeader string) (string, error) {
	r, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return "", err
	}
	r.Host = hostHeader
	client := http.Client{Transport: &http.Transport{DialContext: from.Dial, DisableKeepAlives: true}, Timeout: 20 * time.Second}
	resp, err := client.Do(r)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%d: %s", resp.StatusCode, body)
	}
	return string(body), err
}

// overlayURL is that of the listener "overlay:9946" of a gateway.
func overlayURL(t *testing.T, w *meshlab.Internet, host string) string {
	t.Helper()
	s, err := w.Status(t.Context(), host)
	must(t, err)
	return fmt.Sprintf("http://[%v]:9946", s.Self.Overlay)
}

func TestListenerIsReadOnlyAndRefusesOtherOrganisations(t *testing.T) {
	ctx := t.Context()
	// Without its DNS server, Kyoto has no reason to listen on TCP.
	w := newInternet(t, meshlab.Site{Name: "zurich", Config: "metrics: overlay:9946"},
		meshlab.Site{Name: "kyoto", Config: "dns: {listen: off}"}, meshlab.Site{Name: "uni-lagos"})
	w.Sites = w.Sites[:2]
	must(t, w.Found(ctx))
	must(t, w.RunAll(ctx))
	run := func(host string, args ...string) string {
		t.Helper()
		out, err := w.Meshd(ctx, host, append(args, "--state", w.StateDir(host))...)
		must(t, err)
		return strings.TrimSpace(out)
	}
	ticket := run("gw-zurich", "ticket", "--org", "uni", "--site-prefix", "uni-", "--prefix", "10.0.3.0/24")
	run("gw-uni-lagos", "join", "--site", "uni-lagos", "--prefix", "10.0.3.0/24", ticket)
	must(t, w.Run(ctx, "gw-uni-lagos"))
	// With this rule, it is the page that refuses the other organisation, and not the ACL.
	must(t, w.World().Host("gw-zurich").WriteFile("acl", []byte("allow from org:uni to any\n"), 0o600))
	_, errACL := w.Meshd(ctx, "gw-zurich", "policy", "set", "acl", "--yes")
	must(t, errACL)

	url := overlayURL(t, w, "gw-zurich")
	for _, c := range []struct{ from, method, host, want string }{
		{"gw-zurich", "GET", "", ""}, {"gw-kyoto", "GET", "", ""}, {"gw-kyoto", "HEAD", "", ""},
		{"gw-kyoto", "POST", "", "405"}, {"gw-kyoto", "DELETE", "", "405"}, {"gw-kyoto", "GET", "example.org", "421"}, {"gw-uni-lagos", "GET", "", "403"},
	} {
		for _, path := range []string{"/", "/view.json", "/metrics", "/targets"} {
			testwait.Until(t, func() error {
				_, err := fetch(ctx, w.World().Host(c.from), c.method, url+path, c.host)
				if c.want == "" && err == nil || c.want != "" && err != nil && strings.HasPrefix(err.Error(), c.want) {
					return nil
				}
				return fmt.Errorf("%+v, %s: %v", c, path, err)
			})
		}
	}
	if out, err := w.World().Host("gw-kyoto").Run(ctx, "ss", "-Hlnt"); err != nil || out != "" {
		t.Errorf("a gateway without the key metrics listens on TCP: %s%v", out, err)
	}
}
