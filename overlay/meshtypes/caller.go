package meshtypes

// Caller is the owner of a source address, according to its certificate.
type Caller struct {
	// Gateway is the name of the gateway that routes the address. If the site has several, it is the active gateway.
	Gateway string
	// Site is the site of that gateway.
	Site string
	// Organisation is the owner of that site. The founder's organisation has the name of the mesh.
	// Check Organisation together with Site or Gateway, because each organisation chooses its own names.
	Organisation string
	// LAN is true for an address in a prefix that the gateway announces, which may be any host behind it.
	// It is false for the gateway's overlay address.
	LAN bool
	// ID identifies that gateway. Unlike its name and its IPv4 address, it never passes to another member. It stays over
	// restarts and renewals, and changes with a key rotation or a new join.
	ID GatewayID
}
