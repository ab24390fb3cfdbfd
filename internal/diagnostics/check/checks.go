package check

// The headings of the manual. The checks of one subject are declared together, in the order of the manual.
const (
	startSubject       = "Start and configuration"
	stateSubject       = "The state directory"
	hostSubject        = "The gateway's host"
	siteSubject        = "The site and its failover"
	peerSubject        = "Peers and paths"
	lossSubject        = "Loss, latency and MTU"
	routeSubject       = "Routes and exit nodes"
	aclSubject         = "The ACL and the organisation file"
	certificateSubject = "Certificates and issuers"
	dnsSubject         = "DNS"
	attachmentSubject  = "OpenVPN and WireGuard peers"
	gatewayFlowSubject = "A flow at a gateway"
	lanFlowSubject     = "A flow in a LAN"
)

// The checks about start and configuration.
var (
	NotRunning = declare(startSubject, Check{
		name:  "not-running",
		cause: "meshd is not running.",
		fix:   "Start meshd. If meshd stops again, read `journalctl -u meshd`.",
	})
	NotResponding = declare(startSubject, Check{
		name:  "not-responding",
		cause: "The daemon does not answer on its control socket.",
		fix:   "Restart meshd.",
	})
	OldDaemon = declare(startSubject, Check{
		name:  "old-daemon",
		cause: "The running daemon has another version than the command.",
		fix:   "Restart meshd.",
	})
	Configuration = declare(startSubject, Check{
		name:  "configuration",
		cause: "`meshd.yaml` is unreadable or has an error.",
		fix:   "Correct the lines that `meshd check` lists.",
	})
	Reload = declare(startSubject, Check{
		name:  "reload",
		cause: "The last reload has failed, and the previous configuration is in effect.",
		fix:   "Correct the line that the warning names, or free the port that a new entry needs. Then run `meshd reload`.",
	})
	ReloadPending = declare(startSubject, Check{
		name:  "reload-pending",
		cause: "`meshd.yaml`, a `server.conf` or one of its keys has changed since meshd read the file.",
		fix:   "Run `meshd reload`.",
	})
	RestartPending = declare(startSubject, Check{
		name:  "restart-pending",
		cause: "A changed key of `meshd.yaml` takes effect only at a start.",
		fix:   "Restart meshd.",
	})
	UnitDisabled = declare(startSubject, Check{
		name:  "unit-disabled",
		cause: "The systemd unit is not enabled, or the unit that protects the boot is missing.",
		fix:   "Run the printed command, such as `systemctl enable meshd`.",
	})
	PortInUse = declare(startSubject, Check{
		name:  "port-in-use",
		cause: "Another process has a port that meshd needs.",
		fix:   "Stop that process, or configure another port.",
	})
	TUN = declare(startSubject, Check{
		name:  "tun",
		cause: "`/dev/net/tun` is missing.",
		fix:   "Run `modprobe tun`, or pass the device to the container.",
	})
	InterfaceExists = declare(startSubject, Check{
		name:  "interface-exists",
		cause: "An interface with meshd's name exists already.",
		fix:   "Set another `interface`, or delete the interface if no program uses it.",
	})
	Takeover = declare(startSubject, Check{
		name:  "takeover",
		cause: "Rules and routes of the previous process could not be removed.",
		fix:   "Stop meshd, run `meshd cleanup`, and start meshd.",
	})
	Proxy = declare(startSubject, Check{
		name:  "proxy",
		cause: "The proxy has no authentication, or `proxyLAN` differs from the announced prefixes.",
		fix:   "Set `proxyAuth`, or list the announced LANs in `proxyLAN`.",
	})
)

// The checks about the state directory.
var (
	NoState = declare(stateSubject, Check{
		name:  "no-state",
		cause: "The state directory holds no gateway.",
		fix:   "Run `meshd init` or `meshd join`, or name the right directory with `--state`.",
	})
	State = declare(stateSubject, Check{
		name:  "state",
		cause: "meshd cannot start with this state directory.",
		fix:   "Follow the printed hint, or [restore a backup](../operations.md#back-up-and-restore).",
	})
	StateDamaged = declare(stateSubject, Check{
		name:  "state-damaged",
		cause: "The gateway has started without a damaged file.",
		fix:   "Check the disk. Restore or delete [the file](requirements.md#the-state-directory), and restart meshd.",
	})
	StateInUse = declare(stateSubject, Check{
		name:  "state-in-use",
		cause: "A process has locked the state, but no daemon answers in this run directory.",
		fix:   "Give doctor the `--run` directory of that daemon.",
	})
	RevocationsMissing = declare(stateSubject, Check{
		name:  "revocations-missing",
		cause: "The gateway has [lost its revocations](../trust.md#lost-revocations), and opens no tunnel until peers restore them.",
		fix:   "Start the issuers of the organisation, or gateways of two of its sites.",
	})
	KeyExposed = declare(stateSubject, Check{
		name:  "key-exposed",
		cause: "Other users can read a key file, so meshd does not start.",
		fix:   "Restrict the file. If another user may have read the key, revoke the gateway and join again.",
	})
	Disk = declare(stateSubject, Check{
		name:  "disk",
		cause: "The file system of the state directory is full or read-only.",
		fix:   "Free space, or repair the file system and mount it writable.",
	})
	Save = declare(stateSubject, Check{
		name:  "save",
		cause: "Records are not stored, so a restart may lose peers, a revocation or the newest ACL.",
		fix:   "Make the state directory writable, or free space on its file system.",
		hint:  "free space in the state directory; meshd writes again within seconds",
	})
	SaveAudit = declare(stateSubject, Check{
		name:  "save-audit",
		cause: "New events of the audit log are not stored.",
		fix:   "Make the state directory writable, or free space on its file system.",
		hint:  "free space in the state directory; meshd writes again within seconds",
	})
	Audit = declare(stateSubject, Check{
		name:  "audit",
		cause: "The audit log was damaged, and its earlier events are lost.",
		fix:   "Check the disk. The gateway continues with an empty log.",
	})
	History = declare(stateSubject, Check{
		name:  "history",
		cause: "The stored names and prefixes of former members are lost.",
		fix:   "Check the disk. Before you reuse a name or a prefix, look for it in the ACL.",
	})
)

// The checks about the gateway's host.
var (
	Forwarding = declare(hostSubject, Check{
		name:  "forwarding",
		cause: "IP forwarding is off on an interface that carries traffic of the mesh.",
		fix:   "Run the printed `sysctl`, and add the setting to `/etc/sysctl.d`.",
	})
	RPFilter = declare(hostSubject, Check{
		name:  "rp-filter",
		cause: "Strict `rp_filter` drops packets, because the route back leaves through another interface.",
		fix:   "Correct that route, or use loose mode on the interface.",
	})
	ForeignFirewall = declare(hostSubject, Check{
		name:  "foreign-firewall",
		cause: "A firewall of this host drops forwarded packets.",
		fix:   "Accept the packets with the printed rule, also in the firewall's saved rules.",
	})
	PortFiltered = declare(hostSubject, Check{
		name:  "port-filtered",
		cause: "A firewall of this host closes the port of one of meshd's services.",
		fix:   "Accept that port, also in the firewall's saved rules.",
	})
	Firewall = declare(hostSubject, Check{
		name:  "firewall",
		cause: "meshd cannot install its nftables rules, or cannot store its protection for the next boot.",
		fix:   "Read the error in the warning, and compare the host with the [requirements](requirements.md).",
		hint:  "load the kernel's nftables modules, or stop the program that deletes meshd's table",
	})
	Apply = declare(hostSubject, Check{
		name:  "apply",
		cause: "meshd could not install all peers, addresses or routes.",
		fix: "The warning has the error of the kernel, such as a route or an address that another program has installed. Remove " +
			"that conflict; meshd tries again by itself.",
		hint: "remove what the message names from this host; meshd tries again within 30 s",
	})
	SourceAddress = declare(hostSubject, Check{
		name:  "source-address",
		cause: "The host has no address in an announced prefix, so its own programs cannot reach other sites over IPv4.",
		fix:   "Give the host an address of that prefix, or grant and announce one of its addresses as a /32.",
	})
	UnannouncedSource = declare(hostSubject, Check{
		name:  "unannounced-source",
		cause: "meshd drops packets for other sites whose source is in no announced prefix.",
		fix:   "If that network is meant to reach other sites, grant and announce the network.",
		hint:  "if the source is meant to reach other sites, grant and announce its network",
	})
	Conntrack = declare(hostSubject, Check{
		name:  "conntrack",
		cause: "The conntrack table is 90 % full. With a full table, the kernel drops new connections.",
		fix:   "Raise `nf_conntrack_max`, also in `/etc/sysctl.d`.",
	})
	Untracked = declare(hostSubject, Check{
		name:  "untracked",
		cause: "A `notrack` rule exempts packets of the mesh, but the ACL, `map`, `snat` or `offerExit` needs conntrack.",
		fix:   "Remove the rule, or exclude both directions of the mesh's traffic from the rule.",
		hint:  "let conntrack track the traffic of the mesh: remove the NOTRACK rule, or limit it to other interfaces",
	})
	Teardown = declare(hostSubject, Check{
		name:  "teardown",
		cause: "meshd could not reset the connections of LAN hosts with members that have ended.",
		fix: "Give meshd CAP_NET_RAW, which it needs to send the resets, or correct the error that the warning names. Until then, " +
			"the programs wait for their own timeouts.",
	})
	IPv6 = declare(hostSubject, Check{
		name:  "ipv6",
		cause: "IPv6 is switched off on this host, so only IPv4 prefixes work.",
		fix:   "Enable IPv6 if you need overlay addresses or IPv6 prefixes.",
	})
	SlowCipher = declare(hostSubject, Check{
		name:  "slow-cipher",
		cause: "[The cipher](requirements.md#cipher) runs without AVX2 or NEON, so traffic needs more CPU time.",
		fix:   "If the CPU limits the throughput, give a virtual machine the CPU type `host`, or set `datapath: kernel`.",
	})
	Clock = declare(hostSubject, Check{
		name:  "clock",
		cause: "The clock of a gateway differs from the clocks of its peers.",
		fix:   "Run `timedatectl set-ntp true` on that gateway.",
	})
)

// The checks about the site and its failover.
var (
	LAN = declare(siteSubject, Check{
		name:  "lan",
		cause: "The gateway does not reach an announced LAN, so the other gateways of the site are preferred.",
		fix:   "Check the LAN interface, its address and its cable.",
		hint: "bring the LAN interface up with its address, add a route through the router that has that network, or announce the " +
			"prefix that the LAN has now",
		effect: FailsWithAllLANs,
	})
	LANSilent = declare(siteSubject, Check{
		name:   "lan-silent",
		cause:  "[No host of the LAN answers](../dev/forwarding-test.md#a-silent-lan).",
		fix:    "If a host is running, check the gateway's switch port and its VLAN.",
		effect: FailsAsWarning,
	})
	NotForwarding = declare(siteSubject, Check{
		name:   "not-forwarding",
		cause:  "Traffic between the LAN and the mesh does not pass this gateway.",
		fix:    "Follow the other warnings. `meshd doctor --to HOST` shows where the packets stop.",
		effect: Fails,
	})
	StandbyForwarding = declare(siteSubject, Check{
		name:  "standby-forwarding",
		cause: "LAN hosts send to the standby gateway, whose packets the other sites drop.",
		fix:   "Check that [keepalived](../keepalived.md#configure-keepalived) runs on both gateways, and that VRRP passes.",
		hint: "move the LAN's router address or routes to the active gateway: check that keepalived runs on both gateways, and that " +
			"VRRP passes; until then, meshd drain on the active gateway makes the standby active",
	})
	Drained = declare(siteSubject, Check{
		name:  "drained",
		cause: "The gateway is drained, so the other gateways of its site are preferred.",
		fix:   "After the maintenance, run `meshd drain --undo`.",
	})
	GatewaysDiffer = declare(siteSubject, Check{
		name:  "gateways-differ",
		cause: "The gateways of the site differ in a setting, such as `exitNode` or `acl`, which shows at a failover.",
		fix:   "Give both gateways the same setting and the same grants.",
	})
	ConntrackSync = declare(siteSubject, Check{
		name:  "conntrack-sync",
		cause: "The gateways of the site do not share their connections, which may stall after a failover.",
		fix:   "Check that the other gateway of the site is up, and that the kernel of both gateways has nf_conntrack_netlink.",
	})
	Site = declare(siteSubject, Check{
		name: "site",
		cause: "A prefix does not work at this site as configured: `snat` names a foreign prefix, for example, or two members share " +
			"an address.",
		fix: "Let `snat` list only prefixes that this gateway announces. Give each member its own address, as with `meshd ticket " +
			"--pool`. If the record has no room for more attached peers, attach some peers to another gateway.",
	})
)

// The checks about peers and paths.
var (
	PeerDown = declare(peerSubject, Check{
		name:  "peer-down",
		cause: "A gateway does not answer, or its tunnel does not work.",
		fix:   "Check that meshd runs there, and that UDP passes in both directions.",
	})
	NoKnownAddress = declare(peerSubject, Check{
		name:  "no-known-address",
		cause: "No gateway answers at any address or host name that this gateway knows.",
		fix:   "Check the uplink. If a gateway has a new address, run `meshd connect ADDRESS`.",
		hint:  "check the uplink; a dynamic DNS name in the endpoints of a public gateway lets its peers follow it (docs/nat.md)",
	})
	PeerStopped = declare(peerSubject, Check{
		name:  "peer-stopped",
		cause: "A gateway has announced its shutdown.",
		fix:   "Start meshd there, or revoke a retired gateway with `meshd remove`.",
		hint:  "start meshd there; if the gateway is gone for good: meshd remove on an issuer",
	})
	PeerExpired = declare(peerSubject, Check{
		name:  "peer-expired",
		cause: "The certificate of a peer has expired.",
		fix:   "Start meshd there, and check its clock. A gateway that does not renew needs a new ticket.",
	})
	PeerWarnings = declare(peerSubject, Check{
		name:  "peer-warnings",
		cause: "Other gateways have warnings.",
		fix:   "Run `meshd doctor --all`.",
	})
	UDPPortFiltered = declare(peerSubject, Check{
		name:  "udp-port-filtered",
		cause: "A firewall of this host blocks the mesh's UDP port.",
		fix:   "Accept the port with the printed rule, also in the firewall's saved rules.",
	})
	UDPBlocked = declare(peerSubject, Check{
		name:  "udp-blocked",
		cause: "A peer answers other gateways, but not this gateway.",
		fix:   "Open or forward the UDP port at one of the two sites, or add a [relay](../nat.md#relays).",
	})
	BlockedPath = declare(peerSubject, Check{
		name: "blocked-path",
		cause: "A path passes probes, but drops WireGuard or large datagrams. A note says that it drops only AES-256-GCM. " +
			"Doctor tests each direct path, and the gateway avoids a filter from then on.",
		fix: "Allow those packets between the sites, or add a relay with `relayTLS`. For the note, set [`cipher`](configuration.md#cipher).",
	})
	NoSession = declare(peerSubject, Check{
		name:  "no-session",
		cause: "A peer answers probes, but no WireGuard handshake completes.",
		fix:   "Look for a firewall that drops WireGuard. A relay with `relayTLS` avoids that firewall.",
	})
	Overloaded = declare(peerSubject, Check{
		name: "overloaded",
		cause: "The uplink or the CPU delays this gateway by more than half a second. The gateway sends less, and finds failures later. " +
			"With fewer than three peers, the queue may be at their end instead.",
		fix: "Give meshd more CPU time, or [limit the rate](../queueing.md#fix-bufferbloat) to that of the uplink.",
	})
	UplinkDown = declare(peerSubject, Check{
		name:  "uplink-down",
		cause: "An uplink has no carrier, address or default route, or its router does not answer.",
		fix:   "Check the cable, the modem, and the DHCP lease or PPP session.",
	})
	BackupUplink = declare(peerSubject, Check{
		name:  "backup-uplink",
		cause: "Tunnels run on the [backup uplink](../nat.md#multi-wan-uplink-failover).",
		fix:   "Repair the preferred uplink. meshd returns to that uplink by itself.",
	})
	BypassRoutes = declare(peerSubject, Check{
		name:  "bypass-routes",
		cause: "meshd cannot add the route to a peer whose endpoint is inside a prefix of the mesh.",
		fix:   "Run `ip route add ADDRESS via ROUTER` for that endpoint.",
	})
	SilentGateways = declare(peerSubject, Check{
		name:  "silent-gateways",
		cause: "A peer whose endpoint is inside a prefix of the mesh does not answer.",
		fix:   "Let UDP pass to that endpoint, or run `ip route add ADDRESS via ROUTER`.",
	})
	DNS = declare(peerSubject, Check{
		name:  "dns",
		cause: "A host name in `seeds` or `endpoints`, or the name of an unreachable peer, gives no usable address.",
		fix:   "Correct the name, its DNS record, or the resolver of this host.",
		hint:  "correct the name, or this host's resolver",
	})
	NAT = declare(peerSubject, Check{
		name:  "nat",
		cause: "The gateway is behind a symmetric NAT, so it reaches most sites behind NATs through a relay.",
		fix:   "Forward the UDP port to the gateway, and put the public address into `endpoints`.",
	})
	NoDirectPath = declare(peerSubject, Check{
		name:  "no-direct-path",
		cause: "Packets for a peer go through a relay or over TLS, with more latency.",
		fix:   "Allow UDP in both directions, or forward the UDP port at one of the two sites.",
	})
	Paths = declare(peerSubject, Check{
		name:  "paths",
		cause: "A rule in `paths` matches no peer, or permits no path.",
		fix:   "Correct the rule, unless that gateway has yet to join.",
	})
	NoRelay = declare(peerSubject, Check{
		name:  "no-relay",
		cause: "No gateway relays, so sites without a direct path are disconnected.",
		fix:   "Give a gateway a public address or a forwarded port, so that it [relays](../nat.md#relays).",
	})
	SingleRelay = declare(peerSubject, Check{
		name:  "single-relay",
		cause: "Only one gateway relays.",
		fix:   "Give a second gateway a public address or a forwarded port, so that it [relays](../nat.md#relays).",
	})
	RelayAddress = declare(peerSubject, Check{
		name:  "relay-address",
		cause: "A relay does not answer, and meshd does not try TLS at the relay's private addresses.",
		fix:   "If the relay has such an address in this network, add the address to `seeds`, and restart meshd.",
	})
	TLS = declare(peerSubject, Check{
		name:  "tls",
		cause: "`relayTLS` has no effect: the gateway may not relay, or the TCP port is in use.",
		fix:   "Grant the role of a relay, or free the port.",
	})
	HTTPProxy = declare(peerSubject, Check{
		name:  "http-proxy",
		cause: "No peer answers over UDP, and the connection through the HTTP proxy fails.",
		fix:   "Correct `HTTPS_PROXY` and restart meshd, or let the proxy allow `CONNECT` to the relay.",
	})
	OldGateway = declare(peerSubject, Check{
		name:  "old-gateway",
		cause: "A member runs a release that is too old for this mesh. The commands whose effect it may not enforce fail.",
		fix:   "[Upgrade](../upgrading.md) that member, or remove it.",
	})
	Leaf = declare(peerSubject, Check{
		name:  "leaf",
		cause: "This [leaf](../leaves.md#leaf-members) reaches no gateway that serves leaves, so its sessions end.",
		fix:   "Start such a gateway, or restore the path to that gateway.",
	})
	LeafSessions = declare(peerSubject, Check{
		name:  "leaf-sessions",
		cause: "This member has reached the limit of sessions with leaves, and refuses new sessions.",
		fix:   "Add gateways or replicas.",
	})
)

// The checks about loss, latency and MTU.
var (
	PacketLoss = declare(lossSubject, Check{
		name:  "packet-loss",
		cause: "The underlay has lost 4 or more of 40 probes.",
		fix:   "If `meshd matrix` shows loss on all paths of a gateway, check its uplink. Otherwise find the link with `mtr`.",
	})
	PacketDrops = declare(lossSubject, Check{
		name:  "packet-drops",
		cause: "meshd has dropped 100 or more packets for one reason since its start.",
		fix:   "If the count still rises, follow the printed fix for that [reason](metrics.md#counters).",
	})
	TunnelLoss = declare(lossSubject, Check{
		name:  "tunnel-loss",
		cause: "An observed packet was lost in the tunnel, although probes pass.",
		fix:   "Compare the drops and impairments in `meshd status` on both gateways, and look for a filter in the underlay.",
	})
	Bufferbloat = declare(lossSubject, Check{
		name:  "bufferbloat",
		cause: "The latency to a peer rises while this gateway sends.",
		fix:   "Set `shaping: {upload: auto}`, or a [rate](../queueing.md) just below that of the uplink.",
	})
	Impair = declare(lossSubject, Check{
		name:  "impair",
		cause: "[WAN emulation](../testbed/planet.md#between-gateways) impairs the packets that this gateway sends.",
		fix:   "After the experiment, run `meshd impair clear`.",
	})
	MTU = declare(lossSubject, Check{
		name:  "mtu",
		cause: "Small packets reach a peer, but large packets are lost without an ICMP error.",
		fix:   "Set the printed `mtu`, and restart meshd.",
	})
	PathMTU = declare(lossSubject, Check{
		name:  "path-mtu",
		cause: "The path MTU to a peer is below the MTU of the interface, and meshd has adapted the routes.",
		fix:   "None is needed.",
	})
	HostMTU = declare(lossSubject, Check{
		name:  "host-mtu",
		cause: "Large packets reach the far gateway, but the destination answers only smaller packets.",
		fix:   "Give that host, the switches and the gateway's LAN interface the same MTU.",
	})
)

// The checks about routes and exit nodes.
var (
	RouteCollision = declare(routeSubject, Check{
		name:  "route-collision",
		cause: "A prefix of another site is not installed, because it overlaps a network of this host, or is not imported.",
		fix: "Renumber or [map](../routing.md#overlapping-lans) one of the networks, " +
			"or correct the [imports](../organisations.md#add-an-organisation) or `accept`.",
	})
	RouteConflict = declare(routeSubject, Check{
		name:  "route-conflict",
		cause: "Two sites claim one prefix.",
		fix:   "Renumber or map one LAN, and release its old prefix with `meshd grants release`.",
	})
	RouteOverride = declare(routeSubject, Check{
		name:  "route-override",
		cause: "A route of this host, or the subnet of an uplink, takes a part of a prefix away from the mesh.",
		fix:   "Delete the route, unless those hosts are meant to be reached without the mesh.",
	})
	PolicyRouting = declare(routeSubject, Check{
		name:  "policy-routing",
		cause: "A routing rule of this host leads packets past the mesh.",
		fix:   "Give the specific routes of the main table precedence, with the printed command.",
	})
	LeakBlocked = declare(routeSubject, Check{
		name:   "leak-blocked",
		cause:  "This host routes all packets for other sites to an uplink, where meshd drops them because they are not encrypted.",
		fix:    "Correct the routing rule that diverts [those packets](../routing.md#packets-never-follow-the-default-route).",
		effect: Fails,
	})
	LeakDropped = declare(routeSubject, Check{
		name:   "leak-dropped",
		cause:  "This host routes some packets for other sites, or all announced networks, to an uplink, where meshd drops them.",
		fix:    "Remove the route or rule that diverts them. If they belong on a private line, list their destination under `unencrypted`.",
		effect: FailsAsWarning,
	})
	LANUnrouted = declare(routeSubject, Check{
		name: "lan-unrouted",
		cause: "Other sites send to announced addresses, or through DNAT to private addresses, that this host routes to an " +
			"uplink. meshd drops the packets.",
		fix: "If those addresses are behind the uplink's router, list their prefix under `unencrypted`.",
	})
	PrefixNotGranted = declare(routeSubject, Check{
		name:  "prefix-not-granted",
		cause: "The configuration names a prefix that is not granted to this gateway.",
		fix:   "Run `meshd grants add` on an issuer, or remove the prefix.",
	})
	PrefixNotRouted = declare(routeSubject, Check{
		name:  "prefix-not-routed",
		cause: "No interface and no route of this host leads to an announced prefix.",
		fix:   "Correct a mistyped prefix, or add the route.",
	})
	LaterGrant = declare(routeSubject, Check{
		name:  "later-grant",
		cause: "An issuer has granted a prefix after the gateway joined.",
		fix:   "To decide here what the gateway exports, list the prefixes in `announce`.",
	})
	UnreachableRoute = declare(routeSubject, Check{
		name:  "unreachable-route",
		cause: "The gateway rejects packets for a prefix that belongs to another site but has no route through the mesh.",
		fix:   "If those addresses are in use outside the mesh, list the prefixes to import in `accept`.",
	})
	RouteSet = declare(routeSubject, Check{
		name:  "route-set",
		cause: "A [route set](../routing.md#route-sets) is not in effect.",
		fix:   "Replace or delete the set with `meshd routeset`, or change the configuration.",
	})
	LearnedRoutes = declare(routeSubject, Check{
		name:  "learned-routes",
		cause: "The learned routes do not fit into a record, so the gateway announces the whole grant.",
		fix:   "Summarise the routes at the site's router, or list their aggregates in `announce`.",
	})
	Map = declare(routeSubject, Check{
		name:  "map",
		cause: "The mesh prefix of a mapped LAN is not announced, or the ACL names the LAN's own addresses.",
		fix:   "Grant and announce the mesh prefix, and use that prefix in the ACL.",
	})
	Exit = declare(routeSubject, Check{
		name:   "exit",
		cause:  "`offerExit` or `exitNode` has no effect, or the [exit node](../exit-nodes.md) does not reach the internet.",
		fix:    "Check that the exit has the grant `--exit`, `offerExit: true` and a default route, and that its firewall forwards.",
		effect: FailsWithExitNode,
	})
	ExitSource = declare(routeSubject, Check{
		name:   "exit-source",
		cause:  "No new connection through this exit gets a reply.",
		fix:    "Check that the host reaches the internet from the address of its source NAT.",
		effect: FailsExitAndUsers,
	})
)

// The checks about the ACL and the organisation file.
var (
	FirewallPolicy = declare(aclSubject, Check{
		name:   "firewall-policy",
		cause:  "meshd cannot install the ACL, so this gateway does not enforce the ACL.",
		fix:    "Read the error in the warning, and load the kernel's nftables modules.",
		hint:   "load the kernel's nftables modules",
		effect: Fails,
	})
	FirewallConnections = declare(aclSubject, Check{
		name:  "firewall-connections",
		cause: "Flows that a conntrack helper has admitted, as for FTP, or that a flowtable offloads, may outlast a deny rule.",
		fix:   "Run `modprobe nf_conntrack_netlink`.",
	})
	LocalRules = declare(aclSubject, Check{
		name:  "local-rules",
		cause: "A rule under `acl` in `meshd.yaml` has no effect.",
		fix:   "Correct or remove the rule.",
	})
	Policy = declare(aclSubject, Check{
		name:  "policy",
		cause: "The gateway could not update its ACL, which may be outdated.",
		fix: "Free space if the disk is full, or start a gateway that has the ACL. `meshd policy show` lists the gateways that " +
			"lack the ACL.",
	})
	PolicyMissing = declare(aclSubject, Check{
		name:   "policy-missing",
		cause:  "The gateway lacks the current ACL, and denies all new connections from the mesh.",
		fix:    "Start a gateway that has the ACL, or run `meshd policy set` on an issuer that this gateway accepts.",
		effect: Fails,
	})
	PolicyConflict = declare(aclSubject, Check{
		name:  "policy-conflict",
		cause: "Two issuers have changed the ACL independently, and one change has replaced the other change.",
		fix:   "Merge both changes, and run `meshd apply` or `meshd policy set`.",
	})
	PolicyUnconfirmed = declare(aclSubject, Check{
		name:  "policy-unconfirmed",
		cause: "An ACL that was set with `--confirm-within` waits for its confirmation, or cannot be rolled back.",
		fix:   "Run `meshd policy confirm`, or set the previous ACL again.",
	})
	PolicyRollback = declare(aclSubject, Check{
		name:  "policy-rollback",
		cause: "The gateway cannot roll back an unconfirmed ACL.",
		fix:   "Check `meshd policy show`, and set the ACL that you want.",
	})
	PolicySigners = declare(aclSubject, Check{
		name:  "policy-signers",
		cause: "The signer of the current ACL is not permitted here, or `policySigners` names an unknown issuer.",
		fix:   "Run `meshd policy set` on a permitted issuer, or correct `policySigners`.",
	})
	UnfinishedApply = declare(aclSubject, Check{
		name:  "unfinished-apply",
		cause: "The last organisation file is not wholly applied, for example because a gateway does not enforce its rules yet.",
		fix:   "Repair the gateways that the warning names. If the warning reports a failure, apply the file again.",
	})
	InterruptedApply = declare(aclSubject, Check{
		name:  "interrupted-apply",
		cause: "An organisation file may be applied only in part.",
		fix:   "Apply the file again.",
	})
	UnlistedIssuer = declare(aclSubject, Check{
		name:  "unlisted-issuer",
		cause: "A gateway can issue certificates, but the organisation's document does not list that gateway.",
		fix:   "On a signer, run `meshd issuer add GATEWAY` or `meshd remove GATEWAY`.",
	})
	UnusedSigner = declare(aclSubject, Check{
		name:  "unused-signer",
		cause: "A key that no known issuer uses may still sign the organisation's document.",
		fix:   "If that machine was replaced or has left, export the file, delete the entry with the key, and apply the file.",
	})
	SignerList = declare(aclSubject, Check{
		name:  "signer-list",
		cause: "The new key of this issuer could not be entered into the list of signers.",
		fix:   "Correct the error that the warning names, such as a full disk, and check the issuers in `meshd export`.",
	})
)

// The checks about certificates and issuers.
var (
	Membership = declare(certificateSubject, Check{
		name:  "membership",
		cause: "This gateway was revoked or replaced, and announces nothing.",
		fix:   "Save what `meshd status` names, delete the state, and join with a new ticket.",
	})
	Renew = declare(certificateSubject, Check{
		name:  "renew",
		cause: "The gateway could not renew its certificate yet.",
		fix:   "Start an issuer, and check the clocks and the path to that issuer.",
		hint:  "bring an issuer back and check both clocks; if all issuers are lost: meshd recover",
	})
	CertificateExpiring = declare(certificateSubject, Check{
		name:  "certificate-expiring",
		cause: "The renewal of a gateway is overdue, or the certificate of an intermediate CA ends soon.",
		fix:   "Let the gateway reach an issuer. For an intermediate CA, run `meshd certificate request`.",
	})
	SingleIssuer = declare(certificateSubject, Check{
		name:  "single-issuer",
		cause: "Only one gateway renews certificates and admits sites.",
		fix:   "[Add a second issuer](../trust.md#add-a-second-issuer) at another site.",
	})
	IssuerDown = declare(certificateSubject, Check{
		name:  "issuer-down",
		cause: "No issuer answers, so no certificate is renewed and no site can join.",
		fix:   "Start an issuer. If all issuers are lost, run a [recovery](../trust.md#recovery).",
	})
	DuplicateIdentity = declare(certificateSubject, Check{
		name:  "duplicate-identity",
		cause: "Two machines use the keys of this gateway, as after a virtual machine was cloned.",
		fix:   "Stop the copy, or let the copy join with a new ticket.",
		hint: "stop the copy; the warning ends within five minutes. If the copy is not yours: meshd remove --stolen on an issuer, " +
			"and rejoin",
		effect: Fails,
	})
	PeerDuplicate = declare(certificateSubject, Check{
		name:  "peer-duplicate",
		cause: "Two machines use the keys of a peer. The machine that had the paths keeps them while it answers.",
		fix:   "Stop the copy, or let the copy join with a new ticket.",
		hint:  "stop the copy. If the copy is not yours: meshd remove --stolen on an issuer, and rejoin",
	})
	Publish = declare(certificateSubject, Check{
		name:  "publish",
		cause: "The gateway cannot update its record, so its peers miss changes of routes and endpoints.",
		fix:   "Remove the cause that the warning names, such as a full disk.",
	})
	Ephemeral = declare(certificateSubject, Check{
		name:  "ephemeral",
		cause: "This member is ephemeral, so it ends within 15 minutes if no issuer answers.",
		fix:   "None is needed for a job or a client. Give a server a state directory and a ticket that is not ephemeral.",
	})
	Leave = declare(certificateSubject, Check{
		name:  "leave",
		cause: "This ephemeral member could not announce that it leaves.",
		fix:   "None is needed. The peers drop the member when its certificate expires.",
	})
	Ledger = declare(certificateSubject, Check{
		name:  "ledger",
		cause: "The issuer could not enter a change of the mesh into its ledger.",
		fix:   "Remove the cause that the warning names, such as a full disk.",
	})
	LedgerReplication = declare(certificateSubject, Check{
		name:  "ledger-replication",
		cause: "The ledger of another issuer cannot be merged, so both issuers may assign one name or prefix.",
		fix:   "Run `meshd doctor` on that issuer, and issue tickets on only one issuer meanwhile.",
	})
	LedgerLimits = declare(certificateSubject, Check{
		name:  "ledger-limits",
		cause: "The issuer is near a limit that stops new tickets.",
		fix:   "Cancel tickets, remove unused gateways, and use ephemeral tickets for short-lived gateways.",
	})
	Leases = declare(certificateSubject, Check{
		name:  "leases",
		cause: "The issuer could not free the addresses of ephemeral members that have stopped.",
		fix:   "Remove the cause that the warning names, such as a full disk.",
	})
	Revocations = declare(certificateSubject, Check{
		name:  "revocations",
		cause: "The issuer could not publish the revocations of removed gateways.",
		fix: "Correct the error that the warning names, such as a full disk. Then check in `meshd status` that those gateways are " +
			"`revoked`.",
	})
	Rotate = declare(certificateSubject, Check{
		name:  "rotate",
		cause: "Tickets from before a key rotation do not work, but still reserve their names and prefixes.",
		fix:   "Cancel those tickets with `meshd tickets cancel`.",
	})
	Recovery = declare(certificateSubject, Check{
		name:  "recovery",
		cause: "The last recovery is not finished, so the replaced keys are still accepted.",
		fix:   "Correct the error that the warning names, such as a full disk. meshd tries again by itself.",
	})
	Fork = declare(certificateSubject, Check{
		name:  "fork",
		cause: "`meshd recover` ran twice with one secret, and the mesh is split.",
		fix:   "Let the gateways of one part join the other part with new tickets.",
	})
)

// The checks about DNS.
var (
	Names = declare(dnsSubject, Check{
		name:  "names",
		cause: "Some host names of this site are not published.",
		fix:   "Correct or remove those names. A site names only its own hosts.",
	})
	HostsFile = declare(dnsSubject, Check{
		name:  "hosts-file",
		cause: "The file in `dns.hostsFile` is unreadable, or has an invalid line.",
		fix:   "Correct the path or the line.",
	})
	DNSListen = declare(dnsSubject, Check{
		name:  "dns-listen",
		cause: "meshd cannot answer DNS queries on an address, usually because another server has port 53.",
		fix:   "Set `dns.listen` to a free port, and let the other server [forward](../dns.md) to that port.",
	})
	DNSServer = declare(dnsSubject, Check{
		name:  "dns-server",
		cause: "The DNS server of a site, or an upstream server, does not answer its gateway or refuses the query.",
		fix:   "Let the server accept the gateway's queries, or correct `dns.server` or `dns.upstream`.",
	})
	DNSGateway = declare(dnsSubject, Check{
		name:  "dns-gateway",
		cause: "The gateway that answers for a name is down, or is not configured for that name.",
		fix:   "Run `meshd doctor` on that gateway.",
	})
	DNSDomain = declare(dnsSubject, Check{
		name:  "dns-domain",
		cause: "The granted domains differ from `dns.domains`, or the gateway knows no DNS server for a domain.",
		fix:   "Grant the domain, list the domain in `dns.domains`, and set `dns.server`.",
	})
	DomainConflict = declare(dnsSubject, Check{
		name:  "domain-conflict",
		cause: "The domains of two organisations overlap, so one domain is not used.",
		fix:   "Withdraw one grant, or list the domain with its organisation in `accept`.",
	})
	DNSLeak = declare(dnsSubject, Check{
		name:  "dns-leak",
		cause: "The DNS server of this host does not forward to meshd, so its queries can bypass the exit node.",
		fix:   "Set `dns.listen` to `127.0.0.1:1053`, and let that server forward all names there.",
	})
	SplitDNS = declare(dnsSubject, Check{
		name:  "split-dns",
		cause: "meshd cannot configure systemd-resolved.",
		fix:   "Start systemd-resolved, or remove `dns.resolved`.",
	})
)

// The checks about OpenVPN and WireGuard peers.
var (
	AttachmentDown = declare(attachmentSubject, Check{
		name:  "attachment-down",
		cause: "An attached router or device has no session. Other gateways see only that its route is withdrawn.",
		fix:   "Check the peer's keys, and that its packets arrive.",
	})
	RouterRoutes = declare(attachmentSubject, Check{
		name:   "router-routes",
		cause:  "An attached router may lack a route or a [blackhole route](../openvpn.md#later-sites) for a prefix of the mesh.",
		fix:    "Check that the router sends that prefix into its tunnel.",
		effect: FailsAsWarning,
	})
	AttachmentSource = declare(attachmentSubject, Check{
		name:  "attachment-source",
		cause: "An attached peer sends packets from sources outside its prefixes.",
		fix:   "Add those sources to the peer's `prefixes`, or find the sender.",
	})
	WireGuardKeys = declare(attachmentSubject, Check{
		name:  "wireguard-keys",
		cause: "A WireGuard peer has a revoked key, keys were retired with their entries, or a change of keys is not stored.",
		fix:   "Give a refused peer a new key. `meshd wireguard --retired` lists retired keys. After a disk error, reload meshd.",
	})
	OpenVPNServer = declare(attachmentSubject, Check{
		name:  "openvpn-server",
		cause: "An [OpenVPN server](openvpn.md#the-server) does not run.",
		fix: "Run `meshd check`, and correct the file that it names, or stop the program that has the port. Then run `meshd " +
			"reload`.",
	})
	OpenVPNPush = declare(attachmentSubject, Check{
		name:  "openvpn-push",
		cause: "A server pushes a route or a DNS server that its clients do not reach.",
		fix:   "Grant and announce that network. A default route needs `offerExit`, and a DNS server needs `dns.listen`.",
	})
	OpenVPNClients = declare(attachmentSubject, Check{
		name:  "openvpn-clients",
		cause: "A client's file in the `client-config-dir` is refused, or has changed since the import.",
		fix:   "Correct the lines that `meshd check` lists, or make the same change in `clients`.",
	})
	OpenVPNFiles = declare(attachmentSubject, Check{
		name:  "openvpn-files",
		cause: "meshd cannot write a file of the server, such as its status file.",
		fix:   "Free space, or make the file writable. Under systemd, add its directory to `ReadWritePaths=`.",
	})
	OpenVPNCertificate = declare(attachmentSubject, Check{
		name:  "openvpn-certificate",
		cause: "A certificate or a CRL has expired or expires soon, or the own certificate is not from the configured CA.",
		fix:   "Renew the file, or add the missing CA. A new certificate needs `meshd reload`.",
	})
	OpenVPNHandshake = declare(attachmentSubject, Check{
		name:  "openvpn-handshake",
		cause: "Handshakes begin, but none succeeds.",
		fix:   "Compare the keys and certificates of both ends, and read the peer's log and `meshd events`.",
	})
)

// The checks about a flow at a gateway.
var (
	NoRoute = declare(gatewayFlowSubject, Check{
		name:  "no-route",
		cause: "No gateway announces the destination, or the flow does not pass this gateway.",
		fix:   "Announce the prefix at its site, or run doctor on the gateway of one of the two hosts.",
	})
	NoSource = declare(gatewayFlowSubject, Check{
		name:  "no-source",
		cause: "The gateway has no IPv4 prefix, and other sites accept only granted sources.",
		fix:   "Grant the gateway a prefix or an address with `meshd grants add`.",
	})
	ACLDenied = declare(gatewayFlowSubject, Check{
		name:  "acl-denied",
		cause: "An ACL denies the flow.",
		fix:   "If the flow should pass, let that organisation add a [rule](../policy.md).",
	})
	FirewallRule = declare(gatewayFlowSubject, Check{
		name:  "firewall-rule",
		cause: "A rule of the gateway's own firewall drops the flow.",
		fix:   "If the flow should pass, accept the flow before that rule.",
		hint:  "if the flow should pass, accept it before that rule, also in the firewall's saved rules",
	})
	DestinationNAT = declare(gatewayFlowSubject, Check{
		name:  "destination-nat",
		cause: "A NAT rule of the gateway changes the destination of the flow.",
		fix:   "Unless that is intended, limit the rule to its interface or address.",
		hint:  "unless that is intended, limit the rule to its interface or address, also in the firewall's saved rules",
	})
	SourceNAT = declare(gatewayFlowSubject, Check{
		name:  "source-nat",
		cause: "A NAT rule of the gateway changes the source of the flow.",
		fix:   "Unless that is intended, exempt the mesh's traffic from the rule.",
		hint:  "unless that is intended, exempt the mesh's traffic from the rule, also in the firewall's saved rules",
	})
	Routing = declare(gatewayFlowSubject, Check{
		name:  "routing",
		cause: "The gateway's kernel drops the flow while routing, or sends the flow to the wrong interface.",
		fix:   "Correct the route or the rule. `ip rule` and `ip route show table all` list both.",
		hint:  "correct the route, the routing rule or the setting; ip rule and ip route show table all list the routes",
	})
	IPsecPolicy = declare(gatewayFlowSubject, Check{
		name:  "ipsec-policy",
		cause: "An IPsec policy of the gateway takes or drops the flow.",
		fix:   "If the mesh replaces that tunnel, remove its connection from the IKE daemon.",
		hint:  "if the mesh replaces that IPsec tunnel, remove its connection from the IKE daemon; ip xfrm policy lists the policies",
	})
	TrafficControl = declare(gatewayFlowSubject, Check{
		name:  "traffic-control",
		cause: "The flow stops at an interface of the gateway, outside netfilter.",
		fix:   "Read `tc -s filter show` and `tc -s qdisc show` for that interface, and the ebtables rules of a bridge.",
		hint: "see tc -s filter show dev INTERFACE ingress (or egress) and tc -s qdisc show dev INTERFACE, and for a bridge its " +
			"ebtables rules",
	})
	Neighbour = declare(gatewayFlowSubject, Check{
		name:  "neighbour",
		cause: "The gateway has a wrong neighbour entry, or cannot use ARP.",
		fix:   "Delete the entry with `ip neighbour`, and let ARP pass.",
		hint:  "see ip neighbour and ip link: delete a wrong entry, and let ARP pass in arptables and nftables",
	})
	NextHop = declare(gatewayFlowSubject, Check{
		name:  "next-hop",
		cause: "The router in the gateway's route to the host does not answer.",
		fix:   "Correct the next hop, or check that router and its cable.",
		hint:  "correct the next hop of that route; if the route is right, check that router and its cable",
	})
	NotForwarded = declare(gatewayFlowSubject, Check{
		name:  "not-forwarded",
		cause: "The packets arrive at a gateway, and do not leave that gateway.",
		fix:   "Follow the flow on that gateway, where doctor also traces the firewall.",
		hint:  "follow the flow on that gateway itself, where doctor also traces the firewall",
	})
	FarGateway = declare(gatewayFlowSubject, Check{
		name:  "far-gateway",
		cause: "The destination's gateway reports a problem on its host.",
		fix:   "Let its operator run `meshd doctor` there.",
	})
)

// The checks about a flow in a LAN.
var (
	ReturnRoute = declare(lanFlowSubject, Check{
		name:  "return-route",
		cause: "A host does not send its replies to the gateway.",
		fix:   "Route the other sites' prefixes through the gateway, on the host or on its router, or set `snat: true`.",
		hint: "route the other sites' prefixes through the gateway (or the site's virtual address): on that host, by DHCP option " +
			"121, or on its default router unless that router filters statefully. In a cloud, turn off the source/destination " +
			"check of the gateway's interface. With \"snat: true\" in the gateway's meshd.yaml, other sites reach the host " +
			"without either",
	})
	AsymmetricRouting = declare(lanFlowSubject, Check{
		name:  "asymmetric-routing",
		cause: "Replies pass a router whose stateful filter has not seen the requests.",
		fix:   "Give the host a route through the gateway, exempt the other sites from that filter, or set `snat: true`.",
		hint: "set \"snat: true\" in the gateway's meshd.yaml for connections from other sites; or give the host a route through " +
			"the gateway; or exempt the other sites' prefixes from the router's stateful filter",
	})
	HostDown = declare(lanFlowSubject, Check{
		name:  "host-down",
		cause: "The host answers neither ARP nor neighbour discovery.",
		fix:   "Check its address and its cable, and that the host runs.",
		hint:  "check its address, its cable and that it runs",
	})
	HostFirewall = declare(lanFlowSubject, Check{
		name:  "host-firewall",
		cause: "The host is up, but its firewall drops the flow.",
		fix:   "Accept the flow in that firewall.",
		hint:  "accept the flow in the firewall of that host",
	})
	PortClosed = declare(lanFlowSubject, Check{
		name:  "port-closed",
		cause: "The host refuses the connection.",
		fix:   "Start the service, or let the service listen on that address.",
		hint:  "start the service, or let it listen on that address; a firewall of that host can also refuse in this way",
	})
	DuplicateAddress = declare(lanFlowSubject, Check{
		name:  "duplicate-address",
		cause: "Two machines answer for one address.",
		fix:   "Give one of the machines another address.",
		hint:  "give one of the two machines another address",
	})
	LowTTL = declare(lanFlowSubject, Check{
		name:  "low-ttl",
		cause: "The host's packets have too low a TTL to cross the gateways.",
		fix:   "Raise `net.ipv4.ip_default_ttl` on the host, or remove the rule that lowers the TTL.",
		hint:  "raise the TTL on that host (net.ipv4.ip_default_ttl), or remove the rule that lowers it",
	})
	Rejected = declare(lanFlowSubject, Check{
		name:  "rejected",
		cause: "A machine answers the flow with an ICMP error.",
		fix:   "Check the firewall and the routes of that machine.",
		hint:  "look at the firewall and the routes of the machine that has sent the error",
	})
	NoAnswer = declare(lanFlowSubject, Check{
		name:  "no-answer",
		cause: "The destination does not answer, and no gateway has seen the cause.",
		fix:   "Capture the packets at the host, and at each router and firewall on the path.",
		hint:  "capture the packets at the host, and at each router and firewall on the way",
	})
)
