package core

// ContentHashes returns the hash of the content of each record, by gateway ID. An acknowledgement of an ACL keeps that hash.
func ContentHashes(m *Mesh) map[string][16]byte {
	hashes := make(map[string][16]byte)
	for _, entry := range m.registry.Contents().Digest() {
		hashes[entry.ID.String()] = entry.Hash
	}
	return hashes
}
