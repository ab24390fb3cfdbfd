package kubetest

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
)

// Snapshot returns a minimal etcd snapshot of a cluster with a CA, a version, and more keys below /registry/.
//
// The database has three bbolt pages: two meta pages, of which the second is blank, and the root page. The root page
// holds etcd's bucket "key" inline. bolt.go of package etcd describes the layout.
func Snapshot(ca []byte, version string, keys ...string) []byte {
	const pageSize = 8192
	order := binary.LittleEndian
	// leaf returns a leaf page with an element for each value. All elements have the same key.
	leaf := func(key []byte, values ...[]byte) []byte {
		page := make([]byte, 16*(1+len(values))) // the page header and each element have 16 bytes
		page[8] = 2                              // the flag of a leaf page
		page[10] = byte(len(values))
		for i, value := range values {
			at := 16 * (1 + i)
			order.PutUint32(page[at+4:], uint32(len(page)-at)) // the offset of the key from its element
			order.PutUint32(page[at+8:], uint32(len(key)))
			order.PutUint32(page[at+12:], uint32(len(value)))
			page = slices.Concat(page, key, value)
		}
		return page
	}
	var messages [][]byte
	// put adds a message that begins like an mvccpb.KeyValue: the tag of field 1, the length of the key, and the key.
	put := func(key, value string) {
		key = "/registry/" + key
		messages = append(messages, append([]byte{0x0a, byte(len(key))}, key+value...))
	}
	put("configmaps/kube-system/kube-root-ca.crt", string(ca))
	put("configmaps/kube-system/kubeadm-config", "\nkubernetesVersion: v"+version)
	for _, key := range keys {
		put(key, "")
	}
	db := make([]byte, 3*pageSize)
	order.PutUint32(db[16:], 0xED0CDAED) // bbolt's magic number
	order.PutUint32(db[24:], pageSize)
	db[32] = 2 // the ID of the root page
	revision := make([]byte, 17)
	bucketHeader := make([]byte, 16) // the root page 0 means that the bucket's only page follows
	bucket := append(bucketHeader, leaf(revision, messages...)...)
	copy(db[2*pageSize:], leaf([]byte("key"), bucket))
	sum := sha256.Sum256(db)
	return append(db, sum[:]...)
}
