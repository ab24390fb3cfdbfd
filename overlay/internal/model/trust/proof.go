package trust

// IssuerProof returns the message that an issuing key signs to prove that the gateway with this identity holds that key.
func IssuerProof(mesh MeshID, identity IdentityKey) []byte {
	return append(append([]byte("planetmesh/1/issuer\x00"), mesh[:]...), identity[:]...)
}

// RotationProof returns the message that a gateway's next identity key signs to prove that the gateway holds that key.
// identity is the gateway's current identity.
func RotationProof(mesh MeshID, identity IdentityKey) []byte {
	return append(append([]byte("planetmesh/1/rotation\x00"), mesh[:]...), identity[:]...)
}
