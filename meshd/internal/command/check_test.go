package command

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestCheckWithoutAFileChecksTheDefaultOne(t *testing.T) {
	var out strings.Builder
	cmd, file := newCheck(), filepath.Join(t.TempDir(), "meshd.yaml")
	cmd.SetOut(&out)
	cmd.SetContext(t.Context())
	client := ctl.NewClient(t.TempDir())
	if err := checkConfig(cmd, client, "", file); err != nil || out.String() != file+" does not exist: meshd run uses the defaults\n" {
		t.Errorf("without the file: %q, %v", &out, err)
	}
	if err := os.WriteFile(file, []byte("prot: 1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := checkConfig(cmd, client, "", file); cli.ExitCode(err) != cli.ExitFaults || !strings.HasPrefix(err.Error(), file+":1: ") {
		t.Errorf("with an error in it: %v", err)
	}
}

// serveAnswers serves a control socket that knows only two answers, and returns its run directory.
func serveAnswers(t *testing.T, about, status string) string {
	t.Helper()
	return serveSocket(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/status" {
			fmt.Fprint(w, status)
		} else {
			fmt.Fprint(w, about)
		}
	})
}

// serveSocket serves a control socket until the test ends, and returns its run directory.
func serveSocket(t *testing.T, handler http.HandlerFunc) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "run")
	listener, err := ctl.Listen(dir)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{ReadHeaderTimeout: time.Minute, Handler: handler}
	go func() { _ = server.Serve(listener) }() // ends with the test
	t.Cleanup(func() { _ = server.Close() })
	return dir
}

func TestCheckRefusesUpgrade(t *testing.T) {
	const daemon = `{"software": "meshd X"}`
	for name, tt := range map[string]struct{ about, status, want string }{
		"current defaults":   {daemon, `{"self": {"compatibility": "0.5"}}`, ""},
		"old defaults":       {daemon, `{"self": {"compatibility": "0.4"}}`, `set "compatibility: 0.5" in meshd.yaml, and restart meshd`},
		"older than 0.6.0":   {daemon, `{"self": {}}`, "is meshd X, and this release upgrades only from 0.6.0; install 0.6.0 first"},
		"unreadable status":  {daemon, `{"self": 1}`, "cannot tell"},
		"another Go program": {`{"embedded": true}`, `{"self": {}}`, ""},
	} {
		var out strings.Builder
		root := newRoot()
		root.SetArgs([]string{"check", "-", "--lenient", "--json", "--run", serveAnswers(t, tt.about, tt.status)})
		root.SetIn(strings.NewReader("compatibility: 0.5\n"))
		root.SetOut(&out)
		root.SilenceUsage, root.SilenceErrors = true, true
		err := root.ExecuteContext(t.Context())
		var result checkResult
		if err := json.Unmarshal([]byte(out.String()), &result); err != nil {
			t.Fatalf("%s: %v in %q", name, err, &out)
		}
		switch {
		case tt.want == "" && (err != nil || len(result.Errors) > 0):
			t.Errorf("%s: got %v and %+v, want no error", name, err, result)
		case tt.want != "" && (cli.ExitCode(err) != cli.ExitFaults || !strings.Contains(fmt.Sprint(result.Errors), tt.want)):
			t.Errorf("%s: got %v and %+v, want exit code 3 and %q", name, err, result, tt.want)
		}
	}
}

func TestCheckNamesTheChangedDefaultsThatApply(t *testing.T) {
	const about, status = `{"software": "meshd 0.6.0"}`, `{"self": {"compatibility": "0.5", "issuer": true}}`
	for step, avoidedBy := range map[string]string{
		"group 28789":   "device: netstack",
		"meshd cleanup": "device: netstack",
		"distance 125":  "routing: {distance: 1}",
		"DNS queries":   "dns: {listen: off}",
		"AES-256-GCM":   "cipher: chacha20-poly1305",
		"will relay":    "relay: off",
		"13 months":     "certificateLifetime: 720h",
	} {
		for config, want := range map[string]bool{"device: tun": true, avoidedBy: false} {
			var out strings.Builder
			root := newRoot()
			root.SetArgs([]string{"check", "-", "--json", "--run", serveAnswers(t, about, status)})
			root.SetIn(strings.NewReader(config))
			root.SetOut(&out)
			root.SetErr(io.Discard)
			if err := root.ExecuteContext(t.Context()); err != nil || strings.Contains(out.String(), step) != want {
				t.Errorf("with %q, want a step with %q: %t; got %v and %s", config, step, want, err, &out)
			}
		}
	}
}

func TestCheckRefusesADenyRuleThatWillApplyToTheClientsOfAServerFile(t *testing.T) {
	file := conf.OpenVPN{Server: &conf.Server{Original: conf.Original{Source: serverconf.Source{File: "server.conf"}}}}
	for _, tt := range []struct {
		entry         conf.OpenVPN
		signed, local string
		refused       bool
	}{
		{file, "deny from any to any", "", true},
		{file, "", "deny from any to any", true},
		{file, "allow from any to any", "", false},
		{conf.OpenVPN{Server: new(conf.Server)}, "deny from any to any", "", false},
	} {
		c := conf.Default()
		c.OpenVPN, c.ACL = []conf.OpenVPN{tt.entry}, []string{tt.local}
		if err := checkServerRules(core.Policy{Text: tt.signed}, c); (err != nil) != tt.refused {
			t.Errorf("%q and %q: %v", tt.signed, tt.local, err)
		}
	}
}

func TestCheckRefusesALocalRuleForTheClientOfAnotherSite(t *testing.T) {
	const about, status = `{"software": "meshd 0.6.0"}`, `{"self": {"compatibility": "0.5", "site": "lima"}}`
	for acl, refused := range map[string]bool{
		"[allow from cert:hq/anna to any, deny from any to any]":        true,
		"[allow from cert:lima/anna to any, deny from any to any]":      false,
		"[deny from any to any tcp 22, allow from cert:hq/anna to any]": false,
	} {
		root := newRoot()
		root.SetArgs([]string{"check", "-", "--run", serveAnswers(t, about, status)})
		root.SetIn(strings.NewReader("acl: " + acl))
		root.SetOut(io.Discard)
		root.SetErr(io.Discard)
		if err := root.ExecuteContext(t.Context()); (err != nil) != refused {
			t.Errorf("%s: got %v, want an error: %t", acl, err, refused)
		}
	}
}
