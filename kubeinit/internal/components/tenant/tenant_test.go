package tenant

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

var noon = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

func items(objects ...string) string { return `{"items":[` + strings.Join(objects, ",") + `]}` }

func namespace(name, tenant, expires string) string {
	return fmt.Sprintf(`{"metadata":{"name":%q,"labels":{%q:%q},"annotations":{"planetmesh.io/expires":%q}}}`, name, Label, tenant, expires)
}

func quota(tenant string, limit, used int) string {
	return fmt.Sprintf(`{"metadata":{"namespace":"tenant-%s"},"spec":{"hard":{"pods":"%d"}},"status":{"used":{"pods":"%d"}}}`, tenant, limit, used)
}

// newCluster has a tenant in each state at noon.
func newCluster() *hosttest.Fake {
	const past, future = "2026-12-01T12:00:00Z", "2026-12-01T12:00:01Z"
	h := hosttest.NewFake("master01")
	h.OnOutput("kubectl *", "")
	h.OnOutput("kubectl * get namespaces -l *", items(
		namespace("tenant-active", "active", future), namespace("tenant-due", "due", past), namespace("tenant-stopping", "stopping", past),
		namespace("tenant-done", "done", past), namespace("tenant-half", "half", future), namespace("tenant-edited", "edited", "soon"),
		namespace("kube-system", "system", past)))
	h.OnOutput("kubectl * get resourcequotas *", items(quota("active", 50, 1), quota("due", 50, 0), quota("stopping", 0, 1), quota("done", 0, 0), quota("edited", 50, 1)))
	return h
}

func TestStates(t *testing.T) {
	all, err := List(t.Context(), Plane{newCluster()}, noon)
	got := map[string]State{}
	for _, s := range all {
		got[s.Name] = s.State
	}
	want := map[string]State{"active": Active, "due": Expiring, "stopping": Expiring, "done": Expired, "half": Incomplete, "edited": Incomplete}
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		t.Errorf("%v\n%s", err, diff)
	}
}

func TestExpiryRevokesAndStopsOnlyTenantsThatAreDue(t *testing.T) {
	h := newCluster()
	h.On("kubectl * delete -n tenant-due *", kubetest.Exits(1, "etcd is full"))
	names, err := Expire(t.Context(), Plane{h}, noon)
	if len(names) != 1 || names[0] != "stopping" || err == nil || !strings.Contains(err.Error(), "tenant due") {
		t.Errorf("got %v, %v; want stopping, and the error of due", names, err)
	}
	for words, want := range map[string]int{
		"tenant-stopping --ignore-not-found --wait=false rolebinding/tenant serviceaccount/tenant": 1, `tenant-stopping --type=merge -p {"spec":{"hard":{"pods":"0"}}}`: 1,
		"delete pods -n tenant-stopping": 1, "delete namespace": 0, "tenant-active": 0, "tenant-done": 0, "tenant-edited": 0, "kube-system": 0,
	} {
		if got := kubetest.Calls(h, words); got != want {
			t.Errorf("%d commands with %s, want %d", got, words, want)
		}
	}
}

func TestNewTenantIsRefused(t *testing.T) {
	isolated, open := `{"metadata":{"name":"a","annotations":{"planetmesh.io/tenant-pods":"{}"}}}`, `{"metadata":{"name":"b"}}`
	for _, tt := range []struct{ roles, nodes, namespaces, want string }{
		{items("{}"), items(isolated), items(), "<nil>"},
		{items(), items(isolated), items(), "the cluster has no test bed"},
		{items("{}"), items(isolated, open), items(), "these nodes do not isolate tenants: b"},
		{items("{}"), items(isolated), items(namespace("tenant-alice", "alice", "")), "tenant alice exists"},
		{items("{}"), items(isolated), items("{}"), "namespace tenant-alice exists, and is not a tenant's"},
	} {
		h := hosttest.NewFake("master01")
		h.OnOutput("kubectl * get clusterroles *", tt.roles)
		h.OnOutput("kubectl * get nodes *", tt.nodes)
		h.OnOutput("kubectl * get namespaces *", tt.namespaces)
		if got := fmt.Sprint(CheckNew(t.Context(), Plane{h}, Tenant{Name: "alice"})); got != tt.want {
			t.Errorf("got %s, want %s", got, tt.want)
		}
	}
}

// A name such as 123 or true must stay a string.
func FuzzCheckedValuesGiveTheSameObjects(f *testing.F) {
	f.Add("alice", "500m", "8Gi")
	f.Add("123", "1.5", "1G")
	f.Add("true", "4", "512Mi")
	f.Add("a\nkind: x", `1"`, "0Gi")
	f.Fuzz(func(t *testing.T, name, cpu, memory string) {
		tenant := Tenant{Name: name, Limits: Amounts{CPU: cpu, Memory: memory, Pods: "50", Storage: "0"}, Expires: noon}
		if CheckName(name) != nil || tenant.Limits.Check() != nil {
			return
		}
		text, err := tenant.objects()
		var kinds []string
		for documents := yaml.NewDecoder(bytes.NewReader(text)); err == nil; {
			var o struct {
				Kind     string
				Metadata struct{ Labels map[string]any }
			}
			if err = documents.Decode(&o); err == nil {
				kinds = append(kinds, o.Kind)
			}
			if o.Kind == "Namespace" && o.Metadata.Labels[Label] != name {
				t.Errorf("label %#v, want %q", o.Metadata.Labels[Label], name)
			}
		}
		if got := strings.Join(kinds, " "); !errors.Is(err, io.EOF) || got != "Namespace ResourceQuota LimitRange ServiceAccount RoleBinding ClusterRoleBinding" {
			t.Errorf("got %s, %v", got, err)
		}
		var config struct {
			Current string `yaml:"current-context"`
		}
		if err := yaml.Unmarshal(tenant.Kubeconfig("planet", "https://[fd00::1]:6443", []byte("ca"), Token{Secret: "a.b"}), &config); err != nil || config.Current != name+"@planet" {
			t.Errorf("kubeconfig: %+v, %v", config, err)
		}
	})
}
