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
// # Terms
//
//	TERM           MEANING
//	device         the WireGuard implementation in this process, which reads and writes through the Bind
//	mesh tag       a short MAC under a key that is derived from the mesh ID; it filters out the traffic of other senders
//	pair key       the secret that two gateways derive from their X25519 keys; probes are encrypted under it (keys.go)
//	session        the keys for gossip between the current boots of two gateways (gossip.go)
//	name           the address that stands for a path (via.Path.Name); it is synthetic unless the path is direct
//	lane           one receive function of the socket, such as that for IPv4; one goroutine at a time reads it (lane.go)
//	generation     the socket from one renewal to the next; a renewal reopens the socket to interrupt blocked reads
//	taken          datagrams that a write has sent or lost; the other datagrams did not fit into the send buffer
//	Holder         the hook with which package impair delays or drops probes and gossip (hold.go)
//
// # Unauthenticated traffic
//
// Every datagram that is not WireGuard must carry the tag of the mesh. The Port checks the tag first, which needs no
// allocation and no public-key operation. A datagram that fails the check is counted and dropped silently.
// Key agreement happens in [Port.SetPeer] only.
//
// # Peers are identities
//
// WireGuard peers are configured with a virtual endpoint, the text of [EndpointText]. Only [Port.SetPath] decides where
// that endpoint leads. The prober of package path calls SetPath after an authenticated reply.
//
// WireGuard must therefore not move endpoints by itself. By default, wireguard-go replaces the endpoint by the source of
// any packet that it accepts, including a replayed handshake. To prevent that, package wgdev calls
// DisableSomeRoamingForBrokenMobileSemantics before it adds the first peer, and names the endpoint in the same operation
// that creates the peer.
//
// # Source addresses
//
// A path is a remote address and a local address. A reply leaves from the local address at which the request arrived.
// All other traffic to a peer leaves from the local address at which the reply to a probe has arrived. If the kernel
// would pick that address anyway, the Port leaves the choice to the kernel. On systems other than Linux, the kernel
// always chooses. An uplink failover resets the choice ([Port.ResetSources]).
//
// # States
//
// Package path has the states of a path. A Port keeps only the state of keys and sockets.
//
// While a gateway changes its keys, a pair of gateways has several pair keys. The replies of the peer decide which key the
// Port uses (peer.noteReply).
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
