package etcd

import (
	"bytes"
	"encoding/binary"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

// Contents describes the cluster that a snapshot holds.
type Contents struct {
	CA                []byte   // in PEM; nil if the snapshot is not of Kubernetes
	Version           string   // the Kubernetes version, such as 1.34.4; empty if unknown
	Nodes, Namespaces []string // sorted
	Empty             bool     // the snapshot lacks the cluster's objects; see ErrEmpty
}

// The keys of API objects in etcd.
const (
	nodeKeys      = "/registry/minions/"
	namespaceKeys = "/registry/namespaces/"
	caKey         = "/registry/configmaps/kube-system/kube-root-ca.crt"
	kubeadmKey    = "/registry/configmaps/kube-system/kubeadm-config"
)

// The API server stores the texts of a ConfigMap verbatim.
var (
	storedCA      = regexp.MustCompile(`(?s)-----BEGIN CERTIFICATE-----.*-----END CERTIFICATE-----`)
	storedVersion = regexp.MustCompile(`(?m)^kubernetesVersion: v?([0-9]+\.[0-9]+\.[0-9]+)`)
)

// ReadContents replays all revisions of a snapshot, and describes the cluster at the newest revision.
//
// The bucket "key" maps revisions to messages of the type mvccpb.KeyValue, whose first field is the key. The revision of
// a deletion has one more byte (etcd, server/storage/mvcc/revision.go).
func ReadContents(snapshot *io.SectionReader) (c Contents, err error) {
	const (
		deletionSize = 18   // the size of the revision of a deletion
		keyFieldTag  = 0x0a // protobuf's tag of field 1, which a length follows
	)
	c.Empty = true            // until one of the objects that only kubeadm creates turns up
	live := map[string]bool{} // the keys of the Nodes and namespaces that have not been deleted
	err = walkBucket(snapshot, "key", func(revision, message []byte) {
		field := bytes.TrimPrefix(message, []byte{keyFieldTag})
		size, n := binary.Uvarint(field)
		if n <= 0 || size > uint64(len(field)-n) {
			return // the message does not begin with a whole key
		}
		key := string(field[n:][:size])
		if slices.Contains(installationKeys, key) {
			c.Empty = false
		}
		switch {
		case len(revision) == deletionSize:
			delete(live, key)
		case key == caKey:
			c.CA = storedCA.Find(message)
		case key == kubeadmKey:
			if m := storedVersion.FindSubmatch(message); m != nil {
				c.Version = string(m[1])
			}
		case strings.HasPrefix(key, nodeKeys), strings.HasPrefix(key, namespaceKeys):
			live[key] = true
		}
	})
	for _, key := range slices.Sorted(maps.Keys(live)) {
		if name, isNode := strings.CutPrefix(key, nodeKeys); isNode {
			c.Nodes = append(c.Nodes, name)
		} else {
			c.Namespaces = append(c.Namespaces, strings.TrimPrefix(key, namespaceKeys))
		}
	}
	return c, err
}

// FileContents is ReadContents for a file.
func FileContents(name string) (Contents, error) {
	f, err := os.Open(name)
	if err != nil {
		return Contents{}, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return Contents{}, err
	}
	return ReadContents(io.NewSectionReader(f, 0, info.Size()))
}
