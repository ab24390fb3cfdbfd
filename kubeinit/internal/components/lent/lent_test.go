package lent

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

const testToken = "abcdef.0123456789secret"

// newInvitation invites lab7 to the site of node03.
func newInvitation(t *testing.T, ca *kubetest.CA) *Invitation {
	t.Helper()
	c := kubetest.Reference(t, func(i *inventory.Inventory) {
		i.Cluster.APIServer = inventory.Options{"oidc-client-id": "private"}
		i.Host("master01").SSH.Key = "/home/private/key"
		i.Site(i.Host("node03").Site).Geography.Country = "BR"
	})
	if err := c.Decisions.Lend(c.Inventory, "lab7", c.Inventory.Host("node03").Site, netip.MustParseAddr("192.168.30.57")); err != nil {
		t.Fatal(err)
	}
	return &Invitation{Expires: time.Now().Add(time.Hour), CA: ca.PEM(), Token: testToken, Config: NewConfig(c.Inventory, c.Decisions, "lab7")}
}

func TestInvitationHasOnlyWhatTheNodeNeeds(t *testing.T) {
	text := newInvitation(t, kubetest.NewCA(t)).Encode()
	for _, word := range []string{"private", "node03"} {
		if strings.Contains(string(text), word) {
			t.Errorf("the invitation has %q:\n%s", word, text)
		}
	}
	i, err := DecodeInvitation(text)
	if err != nil {
		t.Fatal(err)
	}
	if labels := i.Config.Decisions.Labels["lab7"]; labels["planetmesh/country"] != "BR" || labels[Label] != "true" {
		t.Errorf("labels %v, want the site's country and %s", labels, Label)
	}
}

func TestDamagedInvitationIsRefusedWithoutQuotingItsToken(t *testing.T) {
	ca := kubetest.NewCA(t)
	for name, damage := range map[string]func(*Invitation){
		"later format":      func(i *Invitation) { i.Config.Format++ },
		"name is a path":    func(i *Invitation) { i.Config.Name = "../lab7" },
		"another host":      func(i *Invitation) { i.Config.Name = "master01" },
		"control plane":     func(i *Invitation) { i.Config.Host().Roles = []inventory.Role{inventory.ControlPlane} },
		"no control planes": func(i *Invitation) { i.Config.Inventory.Hosts = []inventory.Host{*i.Config.Host()} },
		"no CA":             func(i *Invitation) { i.CA = nil },
		"long token":        func(i *Invitation) { i.Token += "/x" },
		"needless ticket":   func(i *Invitation) { i.Ticket = "pm1-x" },
	} {
		i := newInvitation(t, ca)
		damage(i)
		if _, err := DecodeInvitation(i.Encode()); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: error %v", name, err)
		}
	}
}

// apiServer serves the Secret of one token until it is deleted.
type apiServer struct {
	mu       sync.Mutex
	spent    bool
	requests int
}

func (a *apiServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.requests++
	switch {
	case a.spent || r.Header.Get("Authorization") != "Bearer "+testToken || !strings.HasSuffix(r.URL.Path, "/kube-system/secrets/bootstrap-token-abcdef"):
		w.WriteHeader(http.StatusUnauthorized)
	case r.Method == http.MethodDelete:
		a.spent = true
	default:
		data := map[string][]byte{credentialsKey: encode(Credentials{Client: kubeadm.KeyPair{Key: []byte("key")}})}
		_, _ = w.Write(encode(map[string]any{"data": data}))
	}
}

func (a *apiServer) start(t *testing.T, ca *kubetest.CA) []netip.AddrPort {
	t.Helper()
	block, _ := pem.Decode(ca.Server(2))
	s := httptest.NewUnstartedServer(a)
	s.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{block.Bytes}, PrivateKey: ca.Key}}}
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.StartTLS()
	t.Cleanup(s.Close)
	return []netip.AddrPort{netip.MustParseAddrPort(s.Listener.Addr().String())}
}

func TestInvitationWorksOnce(t *testing.T) {
	ca := kubetest.NewCA(t)
	r := Redemption{NewRedeemer(newInvitation(t, ca), new(apiServer).start(t, ca))}
	first, second := hosttest.NewFake("first"), hosttest.NewFake("second")
	if err := r.Apply(t.Context(), first, nil); err != nil {
		t.Fatal(err)
	}
	c, err := ReadCredentials(t.Context(), first)
	info, _ := first.Stat(t.Context(), credentialsFile)
	if err != nil || string(c.Client.Key) != "key" || info.Mode.Perm() != 0o600 {
		t.Errorf("credentials %q with mode %v: %v", c.Client.Key, info.Mode, err)
	}
	if changes, err := r.Observe(t.Context(), first); len(changes) > 0 || err != nil {
		t.Errorf("a resumed join would redeem again: %v, %v", changes, err)
	}
	err = r.Apply(t.Context(), second, nil)
	if has, _ := Redeemed(t.Context(), second); has || !errors.Is(err, ErrRefused) {
		t.Errorf("second use: has credentials %v, error %v", has, err)
	}
}

func TestTokenGoesOnlyToServersOfThePinnedCA(t *testing.T) {
	var other apiServer
	_, err := NewRedeemer(newInvitation(t, kubetest.NewCA(t)), other.start(t, kubetest.NewCA(t))).Fetch(t.Context())
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); !unknown || other.requests > 0 {
		t.Errorf("%d requests, error %v", other.requests, err)
	}
}

func TestExpiredInvitationIsRefused(t *testing.T) {
	i := &Invitation{Expires: time.Unix(1e9, 0)}
	if before, at := i.CheckExpiry(i.Expires.Add(-time.Second)), i.CheckExpiry(i.Expires); before != nil || !errors.Is(at, ErrRefused) {
		t.Errorf("before the expiry: %v; at it: %v", before, at)
	}
}

// The token has no group, so kubeadm's roles for joining nodes do not apply to it.
func TestRecordGrantsOnlyNamedObjects(t *testing.T) {
	plane := kubetest.NewPlane(t, "master01")
	var applied []string
	plane.On("kubectl * apply *", func(_ context.Context, c hosttest.Call) hosttest.Result {
		applied = append(applied, c.Stdin)
		return hosttest.Result{}
	})
	plane.OnOutput("kubectl * get clusterrole *", `{"metadata": {"uid": "1"}}`)
	plane.OnOutput("kubectl * delete *", "")
	token, _ := kubeadm.NewToken(rand.Reader)
	i := newInvitation(t, kubetest.NewCA(t))
	if err := Create(t.Context(), kube.NewClient(kubetest.Planes(plane)), i.Config, token, i.Expires, Credentials{}); err != nil {
		t.Fatal(err)
	}
	type role struct {
		Rules []struct{ Resources, ResourceNames, Verbs []string }
	}
	var got []string
	for _, text := range applied {
		var o struct {
			role
			Items []role
		}
		if err := json.Unmarshal([]byte(text), &o); err != nil || strings.Contains(text, "auth-extra-groups") {
			t.Fatalf("%v: %s", err, text)
		}
		for _, r := range append(o.Items, o.role) {
			for _, rule := range r.Rules {
				got = append(got, strings.Join(rule.Verbs, ",")+" "+strings.Join(rule.Resources, ",")+"/"+strings.Join(rule.ResourceNames, ","))
			}
		}
	}
	want := []string{"get configmaps/kubeinit-lent-lab7", "delete nodes/lab7", "delete clusterroles/kubeinit-lent-lab7", "get,delete secrets/bootstrap-token-" + token.ID()}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("rights (-want +got):\n%s", diff)
	}
	if calls := strings.Join(plane.Calls(), "\n"); strings.Contains(calls, token.Secret()[7:]) {
		t.Errorf("the token is in an argument:\n%s", calls)
	}
}

func TestLimitsAreReadAsInKubernetes(t *testing.T) {
	old := Resources{1000, 1 << 30}
	for _, tt := range []struct {
		cpu, memory string
		want        Resources // zero: refused
	}{
		{"", "", old},
		{"1.5", "512Mi", Resources{1500, 512 << 20}},
		{"255m", "1G", Resources{250, 953 << 20}},
		{"0", "", Resources{}},
		{"-1", "", Resources{}},
		{"2Gi", "", Resources{}},
		{"", "4", Resources{}},
		{"", "4GB", Resources{}},
		{"", "100Mi", Resources{}},
		{"", "99999999999Gi", Resources{}},
	} {
		got, err := old.With(tt.cpu, tt.memory)
		if err != nil {
			got = Resources{}
		}
		if got != tt.want {
			t.Errorf("--cpu %q --memory %q: got %v (%v), want %v", tt.cpu, tt.memory, got, err, tt.want)
		}
	}
	if _, err := LimitSteps("lab7", Resources{3000, 1 << 30}, Resources{2000, 2 << 30}); err == nil {
		t.Error("limits above the server's capacity are accepted")
	}
}

func TestLimitsCountOnlyWhenTheKernelHasThem(t *testing.T) {
	for cgroup, ok := range map[string]bool{
		"150000 100000\n1073741824\n":  true, // cgroup v2
		"150000\n100000\n1073741824\n": true,
		"max 100000\n1073741824\n":     false,
		"-1\n100000\n1073741824\n":     false,
		"150000 100000\nmax\n":         false,
		"150000 100000\n2147483648\n":  false,
	} {
		h := hosttest.NewFake("lab7")
		h.OnOutput("sh -c *", cgroup)
		if err := (enforcement{Resources{1500, 1 << 30}}).Verify(t.Context(), h); (err == nil) != ok {
			t.Errorf("cgroup %q: %v", cgroup, err)
		}
	}
}
