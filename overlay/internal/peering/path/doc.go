// Package path does NAT traversal and path selection: it finds the addresses at which other gateways answer, and
// selects the best path to each gateway.
//
// A [Prober] is given candidates, which are addresses at which a peer may be reachable. The Prober probes the
// candidates (docs/dev/protocol.md, section 3) and trusts only replies. A reply that echoes an outstanding
// challenge under the pair key validates that the peer is at the probed address. One validated address of each peer
// is the selected path. Both gateways of a pair probe all candidates at once, which punches holes in the NATs
// between them.
//
// # Terms
//
// The package has its own protocol, but borrows the terms of ICE (RFC 8445), QUIC path validation (RFC 9000) and
// DPLPMTUD (RFC 8899).
//
//	TERM               MEANING
//	address            one possible path to a peer, like a candidate pair
//	check              a probe to an unvalidated address (connectivity check)
//	ordinary check     the first check of an address, or a check at least 15 s after the previous check
//	triggered check    a check that a probe from the peer has caused
//	checklist          the checks that are due and wait for the total rate limit
//	reflexive address  this gateway's address as a peer sees it
//	reflector          the peer that is probed often, so that its replies show a new reflexive address soon
//	hint               an event that suggests that an unreachable peer answers again
//	sweep              probes to all unreachable peers, after one peer has returned from an outage
//	fallback           an address that uses a second port, TLS or a relay
//	busy, idle         a packet was, or was not, sent to the peer recently (Prober.Used)
//	unused             the peer is idle, and neither a failover nor a relayed path depends on it
//	active             hosts exchange traffic with the peer, and not only keepalives (Prober.Active)
//	burst              the quick probes that follow a missing reply, and decide whether an address is dead
//	plain probe        a probe that validates an address or shows that it is alive; MTU probes are plain probes too
//	framed probe       a probe that looks like a WireGuard packet, to detect a filter (blocked.go)
//	search             one run of path MTU discovery (mtu.go), or one attempt to find relays (relay.go)
//	comparison         a measurement of the loss and latency of all paths to a peer (comparison.go)
//	second port        another UDP source port, which gives the packets to a peer another 5-tuple
//	leg                the unrelayed path between a relay and either end of a relayed path
//	watched            the path has fast failure detection (watch.enabled)
//
// # States
//
// Each address is in one of four states. Suspect addresses count as alive for path selection and for the caller.
//
//	STATE        FIELDS OF address                EVENT                                      NEXT STATE
//	unvalidated  !validated                       a reply arrives                            alive
//	alive        validated, !dead                 a reply times out                          suspect
//	suspect      as alive, with suspectSince set  a reply arrives, or Moved resets the path  alive
//	                                              a burst of 6 probes gets no reply          dead
//	dead         validated, dead                  a reply arrives                            alive
//
// An alive or suspect address also becomes dead at once when the peer restarts or the address loses its relay.
//
// The selected path gives each peer one of three states. A failure is damped if [Prober.Watch] or
// [Prober.WatchWhileBusy] was watching the path, or if the path was held down.
//
//	STATE        FIELDS OF watch  EVENT                                         NEXT STATE
//	unreachable  !alive           a path answers after a damped failure         held down
//	                              a path answers in any other case              steady
//	held down    alive, !steady   the hold-down ends                            steady
//	                              the path dies without a replacement           unreachable
//	steady       alive, steady    the path dies without a replacement           unreachable
//	                              OnStandbyReport, for an idle or suspect path  held down
//
// Independently of these states, an address can have a [Defect].
//
// # Timers
//
// N is the number of peers that are not leaves, and W is the number of peers given to [Prober.Watch]. Jitter
// shortens most probe intervals by up to a tenth. The last column names the code that has the exceptions.
//
//	TIMER                    DURATION                                               CODE
//	retry interval           15 s; 1 min if idle and metered, or after 1 h down     peer.retryInterval
//	check, by default        gaps of 0.25, 0.5, 3 and 11 s, then ×1.5 up to 10 min  address.recordCheck
//	extra check              at least 10 s after the previous check                 peer.probeSoon
//	probe of a new address   1 s, until there are 3 RTT samples                     peer.interval
//	probe of the path        N × 100 ms, from 5 to 25 s                             Prober.pathInterval
//	  if active              a fifth of the path interval                           peer.interval
//	  if an end is a leaf    at least 10 s, unless active                           peer.busyInterval
//	  if watched             W × 10 ms, from 250 to 500 ms; at least N × 2.5 ms     peer.watchedInterval
//	  if idle                N × 1.25 s, at least the path interval                 peer.idleInterval
//	  if idle and metered    N × 10 s, at least 1 min                               peer.meteredInterval
//	  to the reflector       1 s; up to 5 s if all is idle, 25 s if metered         peer.intervalAsReflector
//	probe of a backup        3 path intervals, at most 25 s; longer if idle         peer.interval
//	probe of a dead address  a quarter of the outage, from 5 s to N × 300 ms        address.deadInterval
//	  if unused              5 s, and at random up to N × 600 ms more               peer.interval
//	  after a hint           1 s, for 3 s                                           peer.probeRepeatedly
//	NAT keepalive            20 to 25 s after the last probe or keepalive           address.keepaliveDue
//	reply timeout            2 RTT, from 1 to 5 s                                   address.replyTimeout
//	  if watched             RTT + 3 deviations, at least 150 ms                    address.replyTimeout
//	gap within a burst       200 ms; 30 ms if watched                               address.burstInterval
//	challenge lifetime       20 s                                                   Prober.Reply
//	busy                     50 s after a reported packet                           peer.busy
//	active                   15 s after repeated or heavy traffic                   peer.isActive
//	hold-down of a peer      5 s, doubling up to 20 s                               watch.recordFailure
//	hold-down of a defect    30 s, doubling up to 1 h                               address.setDefect
//	  if blocked             starts at 15 s after a failed test, else at 2 min      address.block
//	relay search             after 750 ms, then 2 s, doubling up to 10 min          peer.searchRelays
//	  for a new peer         after the first replies of other new peers             peer.startingUntil
//	second source port       after 10 s of silence                                  peer.probeAroundStuckFlow
//	comparison               80 probes, 150 ms apart; then a pause of 30 s or more  peer.comparisonStep
//	  if traffic is light    after 15 s of loss or latency, and 450 ms apart        peer.considerComparison
//	sweep                    20 ms for each peer, at most 3 s; then a pause of 5 s  Prober.sweepIfDue
//	MTU probe timeout        2 RTT + 4 deviations, at least 100 ms                  Prober.mtuProbes
//	MTU confirmation         3 s, while long packets are sent                       peer.confirmMTU
//	MTU raise                10 min                                                 peer.confirmMTU
//
// An overloaded gateway lengthens the timeouts and the pauses between checks, and postpones probes (overload.go).
//
// All timers and clocks come from package time, so the package runs in a testing/synctest bubble.
//
// # Fair schedule
//
// While a peer is unreachable, the retry interval overrides every longer timer of the table above: each address of the
// peer is probed, and relays are searched, at least once in that interval (peer.limitPauses). The interval of an unused
// peer is at least (N - 32) × 1.25 s, until a packet is sent to the peer. A peer that has never
// answered keeps the longer timers for its addresses, and its relays are searched once a minute.
//
// No other check can use up the tokens of these probes:
//
//	CHECK                         TOKEN PER PEER      TOKEN PER IP ADDRESS
//	first of an address           any                 any
//	15 s or more after the last   none                any
//	any other                     not the last fifth  not the last fifth
//
// A check of a fallback, and the one check that follows a probe from the same address, need no token per peer either.
// If ordinary checks compete for a token, the address whose last check is longest ago gets the token.
//
// # Path selection
//
// The Prober selects among the addresses that are alive and that the operator's [Rule] permits. An address without
// a [Defect] or a metered relay comes first, then the better kind (direct, second port, TLS, relayed), and then the
// lower RTT.
//
// # Protection of third parties
//
// A malicious gateway can list any address in its record. An unvalidated address therefore gets only small probes:
// five at first, and then with a backoff of up to ten minutes or the retry interval. The default [Budget] allows one
// probe a second to each IP address, however many peers list that address, and one more for each peer that answers
// there. A record gets 0.15 new addresses a second probed, and the total is fifty probes a second. Some addresses are
// never probed; see [Config.Allowed].
package path
