// Package router configures the machine that a gateway runs on: addresses, routes, forwarding and nftables rules.
// It decides what the host needs; packages hostnet and fw talk to the kernel.
//
// [Host] is the interface to the rest of the gateway. With a TUN device, type kernel implements Host. Its Apply derives the
// nftables table (rules.go) and the routes from a [State], and its Run starts the loops that watch the host for faults.
//
// A LAN can be mapped: other sites then know its hosts by other addresses (Config.Map). In this package, "on the host"
// means the real addresses of the LAN, and "in the mesh" means the addresses that other sites use.
//
// # Terms
//
//	facts          a snapshot of the host's interfaces, addresses and routes (hostnet.Facts)
//	held           a prefix of the mesh that has an unreachable route, so that it never follows a default route
//	SNAT mode      the hosts of a prefix see this gateway as the source of connections from the mesh
//	journal        a file that lists the changes to the host, so that they can be undone after a crash
//
// # States
//
// The link behind each announced prefix is in one of four states (lans.go). While the link is lost or held down, the
// gateway announces the prefix with the priority [LastResort].
//
//	STATE      FIELDS OF lanState  EVENT               NEXT STATE
//	up         !lost, no problem   the link fails      failing
//	failing    !lost, a problem    the link returns    up
//	                               1 s passes          lost
//	lost       lost, a problem     the link returns    held down
//	held down  lost, no problem    the hold-down ends  up
//	                               the link fails      lost
//
// A link that is down from the start is lost at once. The hold-down is 5 s, and doubles up to 5 min with each further
// loss within 15 min.
//
// The forwarding of each address family is in one of four states (yield.go). At a site with a second gateway, failing
// traffic starts the test of docs/dev/forwarding-test.md. In the last two states, the gateway announces [LastResort] too.
//
//	STATE       FIELDS OF transitState  EVENT                                       NEXT STATE
//	forwarding  !suspected, no fault    a test finds a fault                        suspected
//	suspected   suspected, no fault     the next test finds a fault                 yielding
//	                                    that test finds no fault                    forwarding
//	                                    traffic works, or has not failed for 1 min  forwarding
//	yielding    a fault                 a test finds no fault                       held down
//	held down   a fault, repaired set   a test finds a fault                        yielding
//	                                    the hold-down ends                          forwarding
//
// The gateway also stops yielding when it is no longer one of a pair, or after an hour if the host drops the test packets.
//
// A LAN whose hosts do not answer only causes a finding (silentlan.go). Any answer of a host leads back to the first state.
//
//	STATE          FINDING    EVENT                                                 NEXT STATE
//	normal         none       packets wait for a host, and two tests get no answer  silent
//	silent         a note     the interface hears a host of another subnet          wrong segment
//	                          no packet has waited for 1 min                        normal
//	wrong segment  a warning  no such host is heard for 5 min                       silent
package router
