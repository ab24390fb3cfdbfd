package etcd

import (
	"bytes"
	"errors"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// ErrEmpty means that a snapshot is of an etcd that has lost the cluster's data.
var ErrEmpty = cli.Hint(errors.New("the etcd snapshot lacks the cluster's objects, as after etcd has started without its data"),
	"kubeinit restore, with a backup from before the loss")

// installationKeys are objects that kubeadm creates. On an empty etcd, the API server, the controllers and the kubelets create
// namespaces, Nodes and the ConfigMap of the CA again, but none of these objects.
var installationKeys = []string{kubeadmKey, "/registry/clusterrolebindings/kubeadm:kubelet-bootstrap"}

// keyScanner searches a snapshot for installationKeys while the snapshot is downloaded. ReadContents cannot be used there:
// it needs random access, and kubeinit may lack the private key to read a backup again.
type keyScanner struct {
	tail  []byte // the end of the previous write, where a key may begin
	found bool
}

// Write implements io.Writer.
func (s *keyScanner) Write(p []byte) (int, error) {
	const longestKey = 128
	if !s.found {
		text := slices.Concat(s.tail, p)
		s.found = slices.ContainsFunc(installationKeys, func(key string) bool { return bytes.Contains(text, []byte(key)) })
		s.tail = text[max(0, len(text)-longestKey):]
	}
	return len(p), nil
}
