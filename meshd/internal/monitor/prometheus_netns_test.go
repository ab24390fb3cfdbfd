//go:build integration && monitoring

package monitor

import (
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

const examples = "../../../examples/monitoring/"

func example(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(examples + name)
	must(t, err)
	return string(text)
}

func promtool(t *testing.T, input string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "promtool", args...)
	cmd.Dir, cmd.Stdin = examples, strings.NewReader(input)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("promtool %v: %v\n%s", args, err, out)
	}
}

type alertRule struct{ Alert, Expr string }

func alertRules(t *testing.T) []alertRule {
	var file struct{ Groups []struct{ Rules []alertRule } }
	must(t, yaml.Unmarshal([]byte(example(t, "alerts.yml")), &file))
	return file.Groups[0].Rules
}

func TestPromtoolFiresEachAlert(t *testing.T) {
	promtool(t, "", "check", "config", "prometheus.yml")
	promtool(t, "", "test", "rules", "alerts_test.yml")
	for _, rule := range alertRules(t) {
		if !regexp.MustCompile(`alertname: ` + rule.Alert + `\n.*\n +exp_alerts:\n +- `).MatchString(example(t, "alerts_test.yml")) {
			t.Errorf("no test fires %s", rule.Alert)
		}
	}
}

// prometheus is a server on a host.
type prometheus struct {
	t    *testing.T
	host *netlab.Host
}

// newPrometheus runs the example's configuration, with intervals and waiting times of a second.
func newPrometheus(t *testing.T, host *netlab.Host, gatewayURL string) prometheus {
	config := strings.NewReplacer("15s", "1s", "http://[fd00::1]:9946/targets", gatewayURL+"/targets\n        refresh_interval: 1s").Replace(example(t, "prometheus.yml"))
	must(t, host.WriteFile("prometheus.yml", []byte(config), 0o644))
	must(t, host.WriteFile("alerts.yml", regexp.MustCompile(`for: \w+`).ReplaceAll([]byte(example(t, "alerts.yml")), []byte("for: 1s")), 0o644))
	p, err := host.Start(t.Context(), "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.listen-address=127.0.0.1:9090")
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(meshlab.LogEnd("prometheus", p))
		}
	})
	return prometheus{t, host}
}

// awaitData waits until each query has a result.
func (p prometheus) awaitData(queries ...string) {
	p.t.Helper()
	for _, query := range queries {
		testwait.Until(p.t, func() error {
			var answer struct {
				Data struct{ Result []json.RawMessage }
			}
			body, err := fetch(p.t.Context(), p.host, "GET", "http://127.0.0.1:9090/api/v1/query?query="+url.QueryEscape(query), "")
			if err != nil || json.Unmarshal([]byte(body), &answer) != nil || len(answer.Data.Result) == 0 {
				return fmt.Errorf("no data for %s: %s, %v", query, body, err)
			}
			return nil
		})
	}
}

// dashboardQueries returns the queries as Grafana sends them with all gateways selected.
func dashboardQueries(t *testing.T) (out []string) {
	var dashboard struct {
		Templating struct {
			List []struct{ Type, Query string }
		}
		Panels []struct{ Targets []struct{ Expr string } }
	}
	must(t, json.Unmarshal([]byte(example(t, "dashboard.json")), &dashboard))
	for _, variable := range dashboard.Templating.List {
		if variable.Type == "query" {
			out = append(out, regexp.MustCompile(`^label_values\((\w+), (\w+)\)$`).ReplaceAllString(variable.Query, `$1{$2!=""}`))
		}
	}
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			out = append(out, strings.NewReplacer("$instance", ".*", "$__rate_interval", "10s").Replace(target.Expr))
		}
	}
	if len(out) <= len(dashboard.Panels) {
		t.Fatalf("%d queries in %d panels", len(out), len(dashboard.Panels))
	}
	return out
}

// Prometheus runs on zurich, and finds the others by service discovery. kyoto has an OpenVPN tunnel whose router never
// connects, and a WireGuard peer. lagos has no interface. The laptop is killed, which must raise no alert.
func TestPrometheusScrapesAMesh(t *testing.T) {
	const config = "metrics: overlay:9946\n"
	ctx := t.Context()
	w := newInternet(t, meshlab.Site{Name: "zurich", Config: config}, meshlab.Site{Name: "kyoto", Config: config + `announce: [10.0.2.0/25]
wireguard: [{name: phone, prefixes: [10.0.2.200/32]}]
openvpn:
  - {name: router, mode: static, listen: ":1195", tunnel: {local: 10.90.0.1, peer: 10.90.0.2}, key: static.key, cipher: AES-256-CBC, auth: SHA256, prefixes: [10.0.2.128/26]}
`}, meshlab.Site{Name: "lagos", Config: config + "device: netstack"}, meshlab.Site{Name: "laptop", Config: "device: netstack", Laptop: true})
	must(t, w.Shell(ctx, "gw-kyoto", "openvpn --genkey secret static.key"))
	must(t, w.Found(ctx))
	must(t, w.RunAll(ctx))
	p := newPrometheus(t, w.First(), overlayURL(t, w, "gw-zurich"))
	p.awaitData(`count(meshd_peer_info{intermittent="true",state="up"}) == 3`)
	must(t, w.Kill("gw-laptop"))
	p.awaitData(`count(meshd_peer_info{intermittent="true",state!="up"}) == 3`, `sum(up) == 3`, `sum(meshd_peers{state="up",path="direct"}) == 6`, `meshd_info{instance="gw-lagos",gateway="gw-lagos"}`)
	for _, site := range w.Sites[:3] {
		text, err := fetch(ctx, w.First(), "GET", overlayURL(t, w, "gw-"+site.Name)+"/metrics", "")
		must(t, err)
		promtool(t, text, "check", "metrics")
	}
	p.awaitData(dashboardQueries(t)...)

	// promtool has fired the alerts with series that are made up. A real mesh has the same names and labels.
	selector := regexp.MustCompile(`\b(meshd_\w+|up)(\{[^}]*\})?`)
	for _, rule := range alertRules(t) {
		p.awaitData(selector.FindAllString(strings.ReplaceAll(rule.Expr, `ephemeral="true"`, ""), -1)...)
	}
	const outage = `ALERTS{alertname=~"MeshdDown|MeshdPeerDown|MeshdRouteDown"}`
	p.awaitData(`absent(`+outage+`)`, `ALERTS{alertname="MeshdSingleIssuer"}`, `ALERTS{alertname="MeshdRouterDown",attachment="router"}`,
		`meshd_limit_used{instance="gw-zurich",limit="gateways_and_tickets"} == 3`, `meshd_limit_used{instance="gw-kyoto",limit="wireguard_peers"} == 1`,
		`meshd_certificate_remaining_seconds{certificate="ca"} > 90 * 86400`)

	setUplink(t, w, "gw-kyoto", netlab.Cut)
	p.awaitData(`ALERTS{alertname="MeshdPeerDown",peer="gw-kyoto",alertstate="firing"}`, `ALERTS{alertname="MeshdDown",instance="gw-kyoto",alertstate="firing"}`,
		`ALERTS{alertname="MeshdRouteDown",instance="gw-zurich",alertstate="firing"}`)
	setUplink(t, w, "gw-kyoto", netlab.Link{})
	p.awaitData(`absent(` + outage + `)`)
}
