package openvpn_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"log"
	"net/netip"
	"os"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// A server on UDP port 1194 admits the clients of an easy-rsa PKI, and gives them addresses from 10.8.0.0/24.
func ExampleListen() {
	certificate, err := tls.LoadX509KeyPair("pki/issued/server.crt", "pki/private/server.key")
	if err != nil {
		log.Fatal(err)
	}
	ca, err := os.ReadFile("pki/ca.crt")
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		log.Fatal("pki/ca.crt has no certificate")
	}

	server, err := openvpn.Listen(context.Background(), openvpn.ServerConfig{
		TLS:    openvpn.TLS{Certificate: certificate, CAs: roots, PeerUsage: true},
		Pool:   openvpn.Pool{Subnet: netip.MustParsePrefix("10.8.0.0/24")},
		Device: newMemoryDevice(), // of the example of Open; it gets the packets of all clients
		Events: func(e openvpn.Event) { log.Println(e.Kind, e.Client.Name, e.Err) },
	})
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	log.Println(server.Wait())
}
