package certs

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

func TestServingCertificateIsRenewedThroughTheNode(t *testing.T) {
	ca, other := kubetest.NewCAFor(t, 10*year), kubetest.NewCAFor(t, 10*year)
	issue := func(by, holder *kubetest.CA, node string, usage x509.ExtKeyUsage, left time.Duration) []byte {
		return by.Sign(&x509.Certificate{
			SerialNumber: big.NewInt(5), Subject: pkix.Name{CommonName: "system:node:" + node}, IPAddresses: []net.IP{net.IPv4(192, 0, 2, 7)},
			NotBefore: time.Now().Add(-year), NotAfter: time.Now().Add(left), ExtKeyUsage: []x509.ExtKeyUsage{usage},
		}, &holder.Key.PublicKey)
	}
	const serving = x509.ExtKeyUsageServerAuth
	due := issue(ca, other, "lab7", serving, oneDay)
	for name, tt := range map[string]struct {
		own, forged     []byte // forged replaces the node's request
		signed, renewed bool
	}{
		"due":                  {own: due, signed: true, renewed: true},
		"expired":              {own: issue(ca, other, "lab7", serving, -oneDay), signed: true, renewed: true},
		"not due":              {own: issue(ca, other, "lab7", serving, servingReserve+oneDay)},
		"an administrator's":   {own: issue(other, other, "lab7", serving, oneDay)},
		"another node's":       {own: due, forged: issue(ca, other, "master01", serving, oneDay)},
		"another CA's":         {own: due, forged: issue(other, other, "lab7", serving, oneDay)},
		"a client certificate": {own: due, forged: issue(ca, other, "lab7", x509.ExtKeyUsageClientAuth, oneDay)},
		"no certificate":       {own: due, forged: []byte("text")},
		"for another key":      {own: due, forged: issue(ca, ca, "lab7", serving, oneDay), signed: true},
	} {
		plane, node, annotation := kubetest.NewPlane(t, "master01"), hosttest.NewFake("lab7"), ""
		key, err := x509.MarshalECPrivateKey(ca.Key)
		write := func(h *hosttest.Fake, file string, text []byte) {
			err = errors.Join(err, h.WriteFile(t.Context(), file, text, 0o600))
		}
		write(plane, caKey, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: key}))
		write(node, kubeletCertificate, tt.own)
		write(node, kube.KubeletConf, nil)
		for _, h := range []*hosttest.Fake{plane, node} {
			write(h, caCertificate, ca.PEM())
			h.On("kubectl *", func(_ context.Context, c hosttest.Call) hosttest.Result {
				object := fmt.Sprintf(`{"metadata":{"name":"lab7","annotations":{%q:%q}}}`, servingAnnotation, annotation)
				if value, found := strings.CutPrefix(c.Args[len(c.Args)-1], servingAnnotation+"="); found {
					annotation = value
				} else if strings.Contains(strings.Join(c.Args, " "), " get nodes ") {
					object = `{"items":[` + object + `]}`
				}
				return hosttest.Result{Stdout: object}
			})
		}
		quiet := func(string) {}
		err = errors.Join(err, RenewOwn(t.Context(), "planet", node, netip.Addr{}, quiet))
		if tt.forged != nil {
			annotation = base64.StdEncoding.EncodeToString(tt.forged)
		}
		asked := annotation
		err = errors.Join(err, signServing(t.Context(), kube.NewClient(kubetest.Planes(plane)), quiet))
		signed := annotation != asked
		err = errors.Join(err, RenewOwn(t.Context(), "planet", node, netip.Addr{}, quiet))
		now := node.Files()[kubeletCertificate]
		if err != nil || signed != tt.signed || (now != string(tt.own)) != tt.renewed {
			t.Errorf("%s: signed %t, installed %t, %v", name, signed, now != string(tt.own), err)
		}
		if c, err := parseCertificate([]byte(now)); tt.renewed && (err != nil || c.VerifyHostname("192.0.2.7") != nil || time.Until(c.NotAfter) < year) {
			t.Errorf("%s: renewed as %+v, %v", name, c, err)
		} else if tt.renewed && len(c.ExtKeyUsage) != 1 {
			t.Errorf("%s: the renewal has added a usage: %v", name, c.ExtKeyUsage)
		}
	}
}
