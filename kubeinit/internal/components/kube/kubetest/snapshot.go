package kubetest

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
)

// Snapshot returns a minimal etcd snapshot of a cluster with a CA, a version, and more keys below /registry/.
func Snapshot(ca []byte, version string, keys ...string) []byte {
	const pageSize = 8192
	order := binary.LittleEndian
	leaf := func(key []byte, values ...[]byte) []byte {
		page := make([]byte, 16*(1+len(values)))
		page[8], page[10] = 2, byte(len(values))
		for i, value := range values {
			at := 16 * (1 + i)
			order.PutUint32(page[at+4:], uint32(len(page)-at))
			order.PutUint32(page[at+8:], uint32(len(key)))
			order.PutUint32(page[at+12:], uint32(len(value)))
			page = slices.Concat(page, key, value)
		}
		return page
	}
	var messages [][]byte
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
	order.PutUint32(db[16:], 0xED0CDAED)
	order.PutUint32(db[24:], pageSize)
	db[32] = 2
	copy(db[2*pageSize:], leaf([]byte("key"), append(make([]byte, 16), leaf(make([]byte, 17), messages...)...)))
	sum := sha256.Sum256(db)
	return append(db, sum[:]...)
}
