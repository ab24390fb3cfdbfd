// Package link is the one UDP port of a gateway (docs/dev/protocol.md, section 3).
//
// A [Port] owns the socket and shares it between three users:
//
//   - WireGuard, through the conn.Bind of [Port.Bind]. Its packets pass
//     untouched, in batches, so that the kernel's segmentation and receive offloads
//     stay in use.
//   - Link datagrams: probes and gossip, encrypted under the key of a pair of
//     gateways. A probe is answered by the Port itself without keeping any
//     state; replies and gossip go to a [Handler].
//   - Stream carriers: QUIC packets, in and out of the net.PacketConn of
//     [Port.StreamConn].
//
// # Unauthenticated traffic
//
// Whatever is not WireGuard must carry the tag of the mesh. It is checked first, costs no memory and
// no public-key work, and a datagram that fails is counted and dropped silently. Key agreement happens
// in [Port.SetPeer] only.
//
// # Peers are identities
//
// WireGuard peers are configured with a virtual endpoint, the text of [EndpointText]. Where it leads
// is decided by [Port.SetPath] alone, which the prober of package path calls after an authenticated
// reply. For that to hold WireGuard must not move endpoints by itself: package wgdev calls
// DisableSomeRoamingForBrokenMobileSemantics before the first peer is added and names the endpoint in
// the same operation that creates the peer; otherwise wireguard-go replaces the endpoint by the source
// of any packet that it accepts, among them replayed handshakes.
//
// # Source addresses
//
// A path is an address of the peer and one of ours. Replies leave from the local address that the
// request arrived at. So does everything else to a peer, once a reply to a probe has come in there;
// where the kernel picks that address anyway, the choice stays with it. On systems other than Linux it
// always is the kernel's. An uplink failover resets the choice ([Port.ResetSources]).
//
// # States
//
// Package path has the states of a path. A Port keeps only the state of keys and sockets.
//
// While a gateway changes its keys, a pair of gateways has several pair keys. The replies of the peer decide which key the
// Port uses (peer.hear).
//
//	STATE    GOSSIP USES     PROBES USE                 EVENT                                       NEXT STATE
//	unheard  the newest key  each key in turn           a reply under key K                         heard K
//	heard K  K               K, and the others in turn  a reply under a newer key L                 heard L
//	                                                    a reply under an older key J, 10 s after K  heard J
//	                                                    SetPeer drops K                             unheard
//
// The path from a second port has a socket only while the path is in use (secondport.go).
//
//	STATE           EVENT                                                   NEXT STATE
//	unknown         Port.SecondPort returns the path                        closed
//	closed          the path is probed                                      open
//	open            nothing arrives for 1 min                               closed
//	closed or open  the peer is removed, or gets a path to another address  unknown
package link
