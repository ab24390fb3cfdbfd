package wireguard_test

import (
	"fmt"
	"log"
	"net/netip"
	"os"

	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// A phone connects to the interface wg0, which needs CAP_NET_ADMIN. The caller adds the addresses and routes of that interface.
func ExampleOpen() {
	phone, err := wireguard.ParsePublicKey(os.Getenv("PHONE_PUBLIC_KEY"))
	if err != nil {
		log.Fatal(err)
	}
	key := wireguard.NewPrivateKey()
	endpoint, err := wireguard.Open(wireguard.Config{
		Interface:  "wg0",
		Port:       51820,
		PrivateKey: key,
		Peers:      []wireguard.Peer{{Name: "phone", PublicKey: phone, Allowed: []netip.Prefix{netip.MustParsePrefix("10.8.0.2/32")}}},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer endpoint.Close()
	fmt.Println("the public key for the phone's configuration:", key.Public())

	for range endpoint.Changes() {
		for _, peer := range endpoint.Status().Peers {
			fmt.Println(peer.Name, "is up:", peer.Up)
		}
	}
}
