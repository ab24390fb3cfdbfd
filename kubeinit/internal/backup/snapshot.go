package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/planetmesh/planetmesh/kubeinit/internal/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/ownership"
)

// SaveSnapshot writes an unencrypted etcd snapshot to a file. It replaces only a snapshot of a cluster with the same CA.
func SaveSnapshot(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, file string) (s etcd.Snapshot, err error) {
	err = outfile.Write(file, 0o600, func(old io.Reader) error {
		var found certificateFinder
		if _, err := etcd.CheckSnapshot(func() (io.ReadCloser, error) { return io.NopCloser(io.TeeReader(old, &found)), nil }); err != nil {
			return errors.New("is not an intact etcd snapshot")
		}
		if s.Host == "" { // the new snapshot is not taken yet
			return nil
		}
		ca, err := hosts[s.Host].ReadFile(ctx, ownership.CAFile)
		if err != nil {
			return fmt.Errorf("cannot be compared with the cluster's CA: %w", err)
		}
		if !ownership.SameCA(found.hashes, ownership.Hashes(ca)) {
			return errors.New("is the snapshot of a cluster with another CA")
		}
		return nil
	}, func(w io.Writer) (err error) {
		s, err = etcd.TakeSnapshot(ctx, inv, hosts, w)
		return err
	})
	return s, err
}

// certificateFinder collects the hashes of the PEM certificates in a stream. A snapshot holds its cluster's CA in that
// form, because Kubernetes publishes the CA in the ConfigMap kube-root-ca.crt of every namespace.
type certificateFinder struct {
	pending []byte
	hashes  []string
}

// Write searches p and the end of the previous writes.
func (f *certificateFinder) Write(p []byte) (int, error) {
	const begin, end, maxCertificate = "-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----", 16 << 10
	f.pending = append(f.pending, p...)
	for part := range bytes.SplitAfterSeq(f.pending, []byte(end)) {
		if !bytes.HasSuffix(part, []byte(end)) {
			f.pending = part[max(0, len(part)-maxCertificate):]
		} else if i := bytes.LastIndex(part, []byte(begin)); i >= 0 {
			f.hashes = append(f.hashes, ownership.Hashes(part[i:])...)
		}
	}
	return len(p), nil
}
