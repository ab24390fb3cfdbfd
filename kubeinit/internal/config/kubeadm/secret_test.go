package kubeadm

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"log/slog"
	"math/big"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

func TestNewSecretsHaveKubeadmsForm(t *testing.T) {
	seen := map[string]bool{}
	for range 50 {
		tok, err := NewToken(rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		k, err := NewCertificateKey(rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		if err := tok.check(); err != nil {
			t.Errorf("%s: %v", tok.Secret(), err)
		}
		if err := k.check(); err != nil {
			t.Errorf("%s: %v", k.Secret(), err)
		}
		if tok.ID() != tok.Secret()[:6] || seen[tok.Secret()] || seen[k.Secret()] {
			t.Errorf("token %s, key %s", tok.Secret(), k.Secret())
		}
		seen[tok.Secret()], seen[k.Secret()] = true, true
	}
}

func TestTokenUsesNoByteThatWouldFavourACharacter(t *testing.T) {
	tok, err := NewToken(bytes.NewReader(append(bytes.Repeat([]byte{255, 252, 35}, 21), 36, 251)))
	if err != nil || tok.Secret() != "zzzzzz.zzzzzzzzzzzzzzz0" {
		t.Errorf("%s, %v", tok.Secret(), err)
	}
}

func TestSecretsNeedRandomness(t *testing.T) {
	broken := iotest.ErrReader(fmt.Errorf("no entropy"))
	if _, err := NewToken(broken); err == nil {
		t.Error("token without randomness")
	}
	if _, err := NewCertificateKey(broken); err == nil {
		t.Error("key without randomness")
	}
}

func TestSecretsOfAnotherFormAreRefusedUnseen(t *testing.T) {
	for _, text := range []string{"", "abcdef", "ABCDEF.0123456789abcdef", "abcdef.0123456789abcde", "abcdef.0123456789abcdef\n", "abcdef-0123456789abcdef"} {
		if err := (Token{text}).check(); err == nil || text != "" && strings.Contains(err.Error(), text) {
			t.Errorf("token %q: %v", text, err)
		}
	}
	for _, text := range []string{"", strings.Repeat("0", 63), strings.Repeat("g", 64), strings.Repeat("0", 66)} {
		if err := (CertificateKey{text}).check(); err == nil || text != "" && strings.Contains(err.Error(), text) {
			t.Errorf("key %q: %v", text, err)
		}
	}
}

func TestSecretsAreNotPrinted(t *testing.T) {
	var b strings.Builder
	d := Discovery{Token: token, File: discoveryFile, Key: key}
	fmt.Fprintf(&b, "%v %+v %#v %s %q %x %+v %v", token, token, token, key, key, key, d, &d)
	slog.New(slog.NewJSONHandler(&b, nil)).Info("joined", "token", token, "key", key)
	text := b.String()
	for _, secret := range []string{token.Secret()[7:], key.Secret(), hex.EncodeToString([]byte(key.Secret()))} {
		if strings.Contains(text, secret) {
			t.Errorf("shows a secret: %s", text)
		}
	}
}

// newCA returns a certificate that signed itself, as PEM: of an authority, or not.
func newCA(t testing.TB, ca bool) []byte {
	t.Helper()
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	tmpl := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: time.Unix(0, 0), NotAfter: time.Unix(4e9, 0), IsCA: ca, BasicConstraintsValid: true}
	der, err := x509.CreateCertificate(rand.Reader, tmpl, tmpl, k.Public(), k)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

func TestAuthorityIsTheFirstCertificate(t *testing.T) {
	crt := newCA(t, true)
	other := newCA(t, true)
	params := pem.EncodeToMemory(&pem.Block{Type: "EC PARAMETERS", Bytes: []byte{1}})
	for _, file := range [][]byte{crt, append(params, crt...), append(bytes.Clone(crt), other...), append([]byte("a comment\n"), crt...)} {
		if got, err := Authority(file); err != nil || !bytes.Equal(got, crt) {
			t.Errorf("got %s, %v, want %s", got, err, crt)
		}
	}
}

func TestAuthorityRefusesWhatIsNone(t *testing.T) {
	leaf := newCA(t, false)
	for _, file := range [][]byte{nil, []byte("x"), leaf, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte("x")})} {
		if got, err := Authority(file); err == nil {
			t.Errorf("%q has the authority %s", file, got)
		}
	}
}

func FuzzAuthority(f *testing.F) {
	crt := newCA(f, true)
	f.Add(crt)
	f.Add([]byte("-----BEGIN CERTIFICATE-----\n-----END CERTIFICATE-----\n"))
	f.Fuzz(func(t *testing.T, file []byte) {
		got, err := Authority(file)
		if err != nil {
			return
		}
		if again, err := Authority(got); err != nil || !bytes.Equal(again, got) {
			t.Errorf("%q has the authority %q, %v", got, again, err)
		}
	})
}

// The file names the cluster's address and authority, and has the token, but not the certificate key.
func TestKubeconfigOfWhoJoins(t *testing.T) {
	crt := newCA(t, true)
	text, err := Discovery{Token: token, CA: crt, Key: key}.Kubeconfig(minimal())
	if err != nil {
		t.Fatal(err)
	}
	var k kubeconfig
	if err := yaml.Unmarshal(text, &k); err != nil {
		t.Fatal(err)
	}
	got, err := base64.StdEncoding.DecodeString(k.Clusters[0].Cluster.CertificateAuthorityData)
	if err != nil || !bytes.Equal(got, crt) || k.Clusters[0].Cluster.Server != "https://api.p:6443" {
		t.Errorf("%v\n%s", err, text)
	}
	if k.Users[0].User["token"] != token.Secret() || strings.Contains(string(text), key.Secret()) {
		t.Errorf("wrong secrets in\n%s", text)
	}
}

func TestParseVersion(t *testing.T) {
	for text, want := range map[string]semver.Version{
		"v1.34.4\n":            {Major: 1, Minor: 34, Patch: 4},
		"Kubernetes v1.37.2\n": {Major: 1, Minor: 37, Patch: 2},
		"v1.38.0-rc.1":         {Major: 1, Minor: 38, Patch: 0, Pre: "rc.1"},
		"v1.36.1+k3s1":         {Major: 1, Minor: 36, Patch: 1},
	} {
		if got, err := ParseVersion(text); err != nil || got != want {
			t.Errorf("%q: %v, %v", text, got, err)
		}
	}
	for _, text := range []string{"", "1.34.4", "v1.34", "v2.0.0", "v1.034.1", "v1.34.4 x", "v1.99999.0", "v1.34.4\nv1.35.0"} {
		if got, err := ParseVersion(text); err == nil {
			t.Errorf("%q is %v", text, got)
		}
	}
}

func FuzzParseVersion(f *testing.F) {
	f.Add("v1.34.4")
	f.Add("Kubernetes v1.38.0-rc.1+x")
	f.Fuzz(func(t *testing.T, text string) {
		v, err := ParseVersion(text)
		if err != nil {
			return
		}
		if again, err := ParseVersion(v.Tag()); err != nil || again != v {
			t.Errorf("%q: %v, then %v, %v", text, v, again, err)
		}
	})
}

func TestPauseImageFollowsKubeadm(t *testing.T) {
	for minor, want := range map[int]string{34: "3.10.1", 35: "3.10.1", 36: "3.10.2", 37: "3.10.2"} {
		if got := PauseImage(semver.Version{Major: 1, Minor: minor}, ""); got != "registry.k8s.io/pause:"+want {
			t.Errorf("1.%d: %s", minor, got)
		}
		if got := PauseImage(semver.Version{Major: 1, Minor: minor}, "kl.local/k8s"); got != "kl.local/k8s/pause:"+want {
			t.Errorf("1.%d: %s", minor, got)
		}
	}
}
