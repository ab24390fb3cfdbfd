// Package failover coordinates the gateways of one site that announce the same prefixes: which of them is active,
// draining, the handover at shutdown, and the report of a standby that the active gateway is down.
//
// The gateways hold no election. Each gateway announces a priority for each prefix. The live gateway with the lowest
// value is active, and the lower ID decides a tie. The other gateways are standbys.
//
// # Terms
//
//	TERM           MEANING
//	export         to offer the mesh's routes to the routers of the site (Site.Exports)
//	Redistribute   the setting with which a gateway exports routes to a routing daemon
//	adopted        this process has taken over a data path that kept forwarding during the restart
//
// # States
//
// A gateway gives up its prefixes by announcing a worse priority. If several states apply, the worst priority counts.
//
//	STATE        PRIORITY                BEGINS                             ENDS
//	normal       as configured
//	held down    as configured           at a start without fileHandedOver  after 6 s
//	drained      router.DrainedPriority  with SetDrained(true)              with SetDrained(false), and not at a restart
//	isolated     router.LastResort       when a reason below applies        when no reason applies
//	handed over  router.LastResort       at a shutdown with a live standby  at the next start
//
// Peers avoid a gateway that is held down, whatever its priority. [router.LANs] also lowers the priority of a lost LAN.
//
// Only a gateway with [Config.Redistribute] can be isolated. Such a gateway starts isolated, unless it has adopted the data
// path of its last run. Afterwards the gateway is isolated if its site has another gateway, and one of these reasons applies:
//
//   - The gateway has learned no route from its routing daemon, but a live gateway of its site announces such routes.
//   - No gateway of another site answers.
//   - The gateway is held down, and has not adopted the data path.
package failover
