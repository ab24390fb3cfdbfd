// Package wgdev is the WireGuard device of a gateway: one interface, [Device], over three drivers.
//
// A gateway is a member of the mesh, and its peers are other gateways. A peer has an ID (trust.GatewayID) and a
// WireGuard public key (trust.ExchangeKey). A run is the life of one process of a gateway. A session is the pair of keys
// that a WireGuard handshake yields. UAPI is the text protocol with which wg(8) talks to a userspace device.
//
// # Drivers and kinds
//
// [Open] runs WireGuard in this process: package wgfast by default, wireguard-go with
// [Config].UseWireGuardGo. [OpenKernel] configures the kernel's WireGuard through wgctrl.
// [OpenPlain] is wireguard-go for peers that are not gateways.
//
// The [Kind] says where plaintext packets enter and leave. [meshtypes.DeviceTUN] is a network interface of the host.
// [meshtypes.DeviceNetstack] is the userspace TCP/IP stack of package netstack, for programs without privileges.
// [Given] is a tun.Device of the caller, and works in a testing/synctest bubble (see [Config].Bubble).
// [meshtypes.DeviceNone] forwards nothing and only keeps its configuration, for simulations and observers.
//
// # Changes
//
// A change adds or removes one peer, or one prefix of a peer's allowed IPs. That peer is the owner of the prefix.
// [Device.Apply] makes exactly the changes that package engine computed, prefix by prefix: other
// sessions are not touched, and a prefix that moves always has an owner. All changes are validated
// before the first is made.
//
// # Endpoints
//
// A peer is created with a virtual endpoint, which stands for the peer and not for an address, and which never roams.
// [Config].EndpointText names that endpoint. The conn.Bind maps the virtual endpoint to the peer's validated path: the
// address or relay at which the peer has answered a probe (docs/dev/protocol.md, section 3).
//
// # Handshakes
//
// A handshake that [Device.Restart] or [Device.Initiate] requested, or that a packet without a session
// triggered, is retried up to three times, after 1 s or 1.7 s and then with backoff, before WireGuard's own timers take
// over. The two sides use different delays, so that handshakes that collided do not collide again. A
// usable session is left alone.
//
// To recreate a peer means to remove it and add it again. That discards its session and its last handshake timestamp.
//
// # Goroutines
//
// A device runs its driver's goroutines, one that retries handshakes and one that watches the
// interface; with a UAPI socket, one that accepts and one for each client. All end in [Device.Close].
// The conn.Bind and its goroutines must not call Apply, Stats, Peers or Close: the device waits for
// them while it holds the locks that these methods need.
package wgdev
