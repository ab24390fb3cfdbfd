package certs

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// signer is a control plane that signs requests.
type signer struct {
	*hosttest.Fake
	t         *testing.T
	authority *kubetest.CA
	answer    func(request *x509.CertificateRequest, seconds int64) (string, error)
	object    []byte // the request that is there
	after     int    // looks until the answer comes
}

func newSigner(t *testing.T) *signer {
	t.Helper()
	s := &signer{t: t, Fake: kubetest.NewPlane(t, "master01"), authority: kubetest.NewCA(t)}
	for file, text := range map[string][]byte{"/etc/kubernetes/pki/ca.crt": s.authority.PEM(), apiCertificate: s.authority.Server(2)} {
		if err := s.WriteFile(t.Context(), file, text, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	s.answer = func(r *x509.CertificateRequest, seconds int64) (string, error) {
		now := time.Now()
		return s.issue(&x509.Certificate{
			SerialNumber: big.NewInt(9), Subject: r.Subject, NotBefore: now, NotAfter: now.Add(time.Duration(seconds) * time.Second),
			ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		}, r.PublicKey), nil
	}
	s.On("kubectl * create -f -", func(_ context.Context, c hosttest.Call) hosttest.Result {
		s.object = []byte(c.Stdin)
		return hosttest.Result{}
	})
	s.OnOutput("kubectl * certificate approve kubeinit-*", "")
	s.On("kubectl * get csr kubeinit-* -o json", func(context.Context, hosttest.Call) hosttest.Result {
		if s.after--; s.after > 0 {
			return hosttest.Result{Stdout: `{"status":{}}`}
		}
		text, err := s.sign()
		if err != nil {
			return hosttest.Result{Stderr: err.Error() + "\n", Code: 1}
		}
		return hosttest.Result{Stdout: text}
	})
	s.On("kubectl * delete csr kubeinit-* --ignore-not-found", func(context.Context, hosttest.Call) hosttest.Result {
		s.object = nil
		return hosttest.Result{}
	})
	return s
}

func (s *signer) issue(c *x509.Certificate, public any) string {
	text, err := json.Marshal(map[string]any{"status": map[string]any{"certificate": s.authority.Sign(c, public)}})
	if err != nil {
		s.t.Error(err)
	}
	return string(text)
}

// sign does what kube-controller-manager does.
func (s *signer) sign() (string, error) {
	var o struct {
		Spec struct {
			Request           []byte
			SignerName        string
			Usages            []string
			ExpirationSeconds int64
		}
	}
	if err := json.Unmarshal(s.object, &o); err != nil {
		return "", err
	}
	block, _ := pem.Decode(o.Spec.Request)
	if block == nil || o.Spec.SignerName != "kubernetes.io/kube-apiserver-client" || !slices.Equal(o.Spec.Usages, []string{"client auth"}) {
		return "", fmt.Errorf("no request: %s", s.object)
	}
	r, err := x509.ParseCertificateRequest(block.Bytes)
	if err == nil {
		err = r.CheckSignature()
	}
	if err != nil {
		return "", err
	}
	return s.answer(r, o.Spec.ExpirationSeconds)
}

func (s *signer) kubeconfig(t *testing.T, o KubeconfigOptions) ([]byte, error) {
	t.Helper()
	return Kubeconfig(t.Context(), kubetest.Inventory(t), map[string]host.Host{"master01": s}, o)
}

func day() KubeconfigOptions {
	return KubeconfigOptions{User: `alice@"desk"`, TTL: 24 * time.Hour}
}

func TestKubeconfigIsAnAdministratorsForADay(t *testing.T) {
	s := newSigner(t)
	text, err := s.kubeconfig(t, day())
	if err != nil {
		t.Fatal(err)
	}
	type named struct {
		Name    string
		Cluster struct {
			Server string
			CA     []byte `yaml:"-"`
			CAText string `yaml:"certificate-authority-data"`
		}
		User struct {
			Cert string `yaml:"client-certificate-data"`
			Key  string `yaml:"client-key-data"`
		}
		Context struct{ Cluster, User string }
	}
	var c struct {
		Clusters, Users, Contexts []named
		Current                   string `yaml:"current-context"`
	}
	if err := yaml.Unmarshal(text, &c); err != nil {
		t.Fatalf("%v in\n%s", err, text)
	}
	user := c.Users[0]
	if c.Current != "planet" || c.Contexts[0].Context.User != user.Name || user.Name != `alice@"desk"` || c.Clusters[0].Cluster.Server != "https://api.planet:7443" {
		t.Errorf("got\n%s", text)
	}
	pair, err := tls.X509KeyPair(unbase64(t, user.User.Cert), unbase64(t, user.User.Key))
	if err != nil {
		t.Fatal(err)
	}
	subject := pair.Leaf.Subject
	if subject.CommonName != `alice@"desk"` || !slices.Equal(subject.Organization, []string{"kubeadm:cluster-admins"}) {
		t.Errorf("for %v", subject)
	}
	if d := pair.Leaf.NotAfter.Sub(pair.Leaf.NotBefore); d != 24*time.Hour {
		t.Errorf("for %v", d)
	}
	if !bytes.Equal(unbase64(t, c.Clusters[0].Cluster.CAText), s.authority.PEM()) {
		t.Error("another authority")
	}
	if s.object != nil {
		t.Error("the request is still there")
	}
}

func unbase64(t *testing.T, s string) []byte {
	t.Helper()
	var b []byte
	if err := json.Unmarshal([]byte(`"`+s+`"`), &b); err != nil {
		t.Fatal(err)
	}
	return b
}

func TestPrivateKeyGoesToNoHost(t *testing.T) {
	s := newSigner(t)
	var sent strings.Builder
	s.On("kubectl * create -f -", func(_ context.Context, c hosttest.Call) hosttest.Result {
		s.object = []byte(c.Stdin)
		var o struct{ Spec struct{ Request []byte } }
		if err := json.Unmarshal(s.object, &o); err != nil {
			t.Error(err)
		}
		sent.WriteString(c.Stdin + string(o.Spec.Request))
		return hosttest.Result{}
	})
	before := s.Files()
	text, err := s.kubeconfig(t, day())
	if err != nil {
		t.Fatal(err)
	}
	_, key, _ := strings.Cut(string(text), "client-key-data: ")
	key, _, _ = strings.Cut(key, "\n")
	for _, secret := range []string{"PRIVATE KEY", key} {
		if secret == "" || strings.Contains(sent.String()+strings.Join(s.Calls(), "\n"), secret) {
			t.Errorf("%q was sent", secret)
		}
	}
	if diff := cmp.Diff(before, s.Files()); diff != "" {
		t.Errorf("files: -before +after:\n%s", diff)
	}
}

func TestKubeconfigForAnotherNameOfTheAPI(t *testing.T) {
	for server, want := range map[string]string{
		"":                     "https://api.planet:7443",
		"k8s.example.org":      "https://k8s.example.org:7443",
		"k8s.example.org:6443": "https://k8s.example.org:6443",
		"192.0.2.7":            "https://192.0.2.7:7443",
		"192.0.2.7:443":        "https://192.0.2.7:443",
		"evil.example.org":     "", "192.0.2.8": "", "api.planet:": "", "api.planet:0": "", "api.planet:70000": "",
		"https://api.planet": "", ":7443": "", "2001:db8::1": "", "[2001:db8::1]:6443": "",
	} {
		o := day()
		o.Server = server
		s := newSigner(t)
		text, err := s.kubeconfig(t, o)
		if (err == nil) != (want != "") || !strings.Contains(string(text), want) {
			t.Errorf("%q: got %v\n%s", server, err, text)
		}
		if err != nil && slices.ContainsFunc(s.Calls(), func(c string) bool { return strings.Contains(c, "create") }) {
			t.Errorf("%q: a certificate was asked for", server)
		}
	}
}

func TestKubeconfigNamesThePortThatListensAtTheName(t *testing.T) {
	const text = `cluster: {name: planet, externalNames: [k8s.example.org]}
sites: [{name: a, mesh: node}]
hosts:
  - {name: cp1, site: a, nodeIP: 10.77.0.1, roles: [control-plane], ssh: {address: 203.0.113.10}}
`
	const balancer = "  - {name: lb, site: a, nodeIP: 10.77.0.9, roles: [loadbalancer], ssh: {address: 203.0.113.19}}\n"
	for _, tt := range []struct{ more, name, want string }{
		{"", "", "api.planet:7443"},
		{"", "127.0.0.1", "127.0.0.1:7443"},
		{"", "k8s.example.org", "k8s.example.org:6443"},
		{"", "[2001:db8::1]", "[2001:db8::1]:6443"},
		{"", "k8s.example.org:443", "k8s.example.org:443"},
		{balancer, "k8s.example.org", "k8s.example.org:7443"},
		{balancer, "10.77.0.9", "10.77.0.9:7443"},
		{balancer, "10.77.0.1", "10.77.0.1:6443"},
		{balancer, "cp1", "cp1:6443"},
		{balancer, "203.0.113.10", "203.0.113.10:6443"},
	} {
		inv, err := inventory.Parse("f", []byte(text+tt.more))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := serverOf(inv, tt.name); got != tt.want {
			t.Errorf("%q with %d hosts: got %s, %v; want %s", tt.name, len(inv.Hosts), got, err, tt.want)
		}
	}
}

func TestKubeconfigLifetimeIsBounded(t *testing.T) {
	for _, ttl := range []time.Duration{0, -time.Hour, MinTTL - time.Second, time.Hour + time.Millisecond} {
		o := day()
		o.TTL = ttl
		if _, err := newSigner(t).kubeconfig(t, o); cli.ExitCode(err) != cli.ExitUsage {
			t.Errorf("%v: %v", ttl, err)
		}
	}
}

func TestCertificateThatIsNotWhatWasAskedForIsRefused(t *testing.T) {
	other := kubetest.NewCA(t)
	for name, change := range map[string]func(s *signer){
		"another key": func(s *signer) {
			s.answer = func(*x509.CertificateRequest, int64) (string, error) {
				return s.issue(&x509.Certificate{SerialNumber: big.NewInt(3), ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}, &other.Key.PublicKey), nil
			}
		},
		"another authority": func(s *signer) { s.authority = other },
		"a server's": func(s *signer) {
			s.answer = func(r *x509.CertificateRequest, _ int64) (string, error) {
				return s.issue(&x509.Certificate{SerialNumber: big.NewInt(3), ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}, r.PublicKey), nil
			}
		},
		"nonsense": func(s *signer) {
			s.answer = func(*x509.CertificateRequest, int64) (string, error) { return `{"status":{"certificate":"AAAA"}}`, nil }
		},
		"failed": func(s *signer) {
			s.answer = func(*x509.CertificateRequest, int64) (string, error) {
				return `{"status":{"conditions":[{"type":"Failed","reason":"SignerValidationFailure","message":"no"}]}}`, nil
			}
		},
		"not JSON": func(s *signer) {
			s.answer = func(*x509.CertificateRequest, int64) (string, error) { return `{`, nil }
		},
	} {
		s := newSigner(t)
		change(s)
		text, err := s.kubeconfig(t, day())
		if err == nil || text != nil {
			t.Errorf("%s: got\n%s", name, text)
		}
		if s.object != nil {
			t.Errorf("%s: the request is still there", name)
		}
	}
}

func TestSignerMayTakeItsTimeButNotForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSigner(t)
		s.after = 20
		if _, err := s.kubeconfig(t, day()); err != nil {
			t.Error(err)
		}
		s.after = 1 << 20
		if _, err := s.kubeconfig(t, day()); err == nil || !strings.Contains(err.Error(), "did not sign") || s.object != nil {
			t.Errorf("got %v, %q is left", err, s.object)
		}
	})
}
