package certs

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

const oneDay = 24 * time.Hour

// listed returns the output of listScript for a certificate of one year.
func listed(ca *kubetest.CA, file, name string, left time.Duration) string {
	return "file " + file + "\n" + string(ca.Sign(&x509.Certificate{
		SerialNumber: big.NewInt(5), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(left - year), NotAfter: time.Now().Add(left),
	}, &ca.Key.PublicKey))
}

func TestTimerRenewsOnlyWhatIsDueAndSafe(t *testing.T) {
	for name, tt := range map[string]struct {
		left            time.Duration
		more            string
		apiDown, renews bool
	}{
		"new":                {left: 61 * oneDay},
		"due":                {left: 59 * oneDay, renews: true},
		"interrupted":        {left: 364 * oneDay, more: "file " + renewingFile + "\n", renews: true},
		"due during restore": {left: 59 * oneDay, apiDown: true},
		"expired":            {left: -oneDay, apiDown: true, renews: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRenewing(t)
			f := r.fakes["master02"]
			f.OnOutput("sh -c * kubeinit-certificates *", tt.more+listed(kubetest.NewCA(t), "/etc/kubernetes/scheduler.conf", "scheduler", tt.left))
			f.OnOutput("*flock*", "")
			f.OnOutput("kubectl * get nodes *", `{"items":[]}`)
			if tt.apiDown {
				f.On("kubectl * 15s get --raw /readyz", func(ctx context.Context, c hosttest.Call) hosttest.Result {
					if slices.Contains(r.done, "master02 kube-apiserver") {
						return hosttest.Result{}
					}
					return kubetest.Exits(1, "refused")(ctx, c)
				})
			}
			err := RenewOwn(t.Context(), "planet", f, r.inv.Host("master02").NodeIP, func(string) {})
			if slices.Contains(r.done, "master02 kube-scheduler") != tt.renews || (err != nil) != (tt.apiDown && !tt.renews) {
				t.Errorf("%s: %q, %v", name, r.done, err)
			}
			if _, err := f.Stat(t.Context(), renewingFile); err == nil {
				t.Errorf("%s: the renewal counts as interrupted", name)
			}
		})
	}
}

func TestOnlyANodesOwnClientCertificateIsSignedAgain(t *testing.T) {
	ca, plane := kubetest.NewCA(t), hosttest.NewFake("master01")
	key, err := x509.MarshalECPrivateKey(ca.Key)
	if err := errors.Join(err, plane.WriteFile(t.Context(), caCertificate, ca.PEM(), 0o644),
		plane.WriteFile(t.Context(), caKey, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: key}), 0o600)); err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		has         string
		due, signed bool
	}{
		"the kubelet will rotate": {has: listed(ca, kubeletClient, "system:node:node01", 40*oneDay)},
		"expired":                 {listed(ca, kubeletClient, "system:node:node01", -oneDay), true, true},
		"another node":            {listed(ca, kubeletClient, "system:node:node02", -oneDay), true, false},
		"another CA":              {listed(kubetest.NewCA(t), kubeletClient, "system:node:node01", -oneDay), true, false},
	} {
		node, written := hosttest.NewFake("node01"), ""
		node.OnOutput("sh -c * kubeinit-certificates *", tt.has)
		node.On("sh -c * kubeinit-kubelet-client *", func(_ context.Context, c hosttest.Call) hosttest.Result {
			written = c.Stdin
			return hosttest.Result{}
		})
		inv := kubetest.Inventory(t)
		due, err := FindDue(t.Context(), inv, map[string]host.Host{"node01": node})
		err = errors.Join(err, due.Renew(t.Context(), inv, map[string]host.Host{"node01": node, "master01": plane}, func(string) {}))
		if (len(due.Kubelets) == 1) != tt.due || (err != nil) != (tt.due && !tt.signed) || (written != "") != tt.signed {
			t.Errorf("%s: %+v, %v, wrote %q", name, due, err, written)
		}
		if c, err := parseCertificate([]byte(written)); err == nil &&
			(!strings.HasSuffix(c.Subject.String(), "node01,O=system:nodes") || !slices.Equal(c.ExtKeyUsage, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth})) {
			t.Errorf("%s: signed for %s, %v", name, c.Subject, c.ExtKeyUsage)
		}
	}
}
