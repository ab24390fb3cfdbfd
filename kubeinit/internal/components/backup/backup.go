// Package backup writes and reads the file from which a cluster can be restored after the loss
// of all control planes.
//
// The file is a tar archive, encrypted with age (age-encryption.org/v1), so that
// "age -d | tar x" opens it without kubeinit. It holds backup.json, the control plane's files
// under their own paths, and last etcd.db.
//
// A recipient is an age public key, and an identity is an age private key. If kubeinit has founded the mesh, a backup
// holds the recovery secrets of the mesh too.
package backup

import (
	"archive/tar"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// format changes when an older kubeinit would misread a backup.
const format = 1

// Names in the archive.
const (
	infoName     = "backup.json"
	snapshotName = "etcd.db"
)

// PKI are the files that all control planes share; kubeadm derives all other certificates from
// them (certsToTransfer in cmd/kubeadm/app/phases/copycerts).
var PKI = []string{
	kube.Dir + "/pki/ca.crt", kube.Dir + "/pki/ca.key",
	kube.Dir + "/pki/front-proxy-ca.crt", kube.Dir + "/pki/front-proxy-ca.key",
	kube.Dir + "/pki/etcd/ca.crt", kube.Dir + "/pki/etcd/ca.key",
	kube.Dir + "/pki/sa.pub", kube.Dir + "/pki/sa.key",
}

// controlPlaneFiles are the files that a backup copies from a control plane. Only encryption.File is optional.
var controlPlaneFiles = append([]string{kube.DecisionsFile, encryption.File}, PKI...)

// Info describes a backup.
type Info struct {
	Format  int       `json:"format"`
	Cluster string    `json:"cluster"`
	Host    string    `json:"host"` // the control plane that it was taken from
	Time    time.Time `json:"time"`
	// MeshSecrets are the recovery secrets of a mesh that kubeinit has founded, oldest first.
	MeshSecrets []string `json:"meshSecrets,omitempty"`
	// EncryptedMeshSecrets are the recovery secrets that the control planes store. Open adds their plaintext to MeshSecrets.
	EncryptedMeshSecrets []EncryptedSecret `json:"encryptedMeshSecrets,omitempty"`

	caHashes []string // the hashes of the cluster's CA, which tell its backups from the backups of other clusters; set by Write
}

// ErrNoData means that there is nothing to back up.
var ErrNoData = errors.New("no control plane has etcd data")

// Write writes a backup to w. d must have at least one recipient. Write needs neither the API nor quorum.
// After an error, the data written to w is unusable.
func Write(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, w io.Writer, d Destination) (Info, error) {
	info := Info{Format: format, Cluster: inv.Cluster.Name, Time: time.Now().UTC().Truncate(time.Second), MeshSecrets: d.MeshSecrets}
	info.EncryptedMeshSecrets = d.EncryptedMeshSecrets
	members, err := planesWithData(ctx, inv, hosts)
	if err != nil {
		return info, err
	}
	var (
		encrypted io.WriteCloser
		archive   *tar.Writer
	)
	// A control plane first saves the snapshot to its own disk. StreamSnapshot then calls this function, and downloads the
	// snapshot into the writer that the function returns. The function reads the other files at that point, so that the
	// encryption keys match the time of the snapshot.
	snapshot, err := etcd.StreamSnapshot(ctx, inv, members, func(plane host.Host, size int64) (io.Writer, error) {
		ca, err := plane.ReadFile(ctx, ownership.CAFile)
		if err != nil {
			return nil, fmt.Errorf("a backup needs %s: %w", ownership.CAFile, err)
		}
		info.Host = plane.Name()
		info.caHashes = ownership.Hashes(ca)
		// The first recipient also writes the CA's hashes and the backup's series into the unencrypted age header.
		// Save needs both to recognise old backups without a private key.
		first := withOrigin{d.Recipients[0], info.caHashes, d.series()}
		recipients := append([]age.Recipient{first}, d.Recipients[1:]...)
		if encrypted, err = age.Encrypt(w, recipients...); err != nil {
			return nil, err
		}
		archive = tar.NewWriter(encrypted)
		if err := addFiles(ctx, archive, plane, info); err != nil {
			return nil, err
		}
		return archive, archive.WriteHeader(&tar.Header{Name: snapshotName, Size: size, Mode: 0o600, ModTime: info.Time})
	})
	if err != nil {
		return info, err
	}
	if snapshot.Empty && !d.AllowEmpty {
		return info, etcd.ErrEmpty
	}
	return info, errors.Join(archive.Close(), encrypted.Close())
}

// planesWithData returns the reachable control planes that have an etcd database. It fails only if it finds none.
func planesWithData(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (map[string]host.Host, error) {
	members := map[string]host.Host{}
	var errs []error
	for _, h := range kube.NewClient(inv, hosts, "").Hosts() {
		if _, err := h.Stat(ctx, etcd.Database); err == nil {
			members[h.Name()] = h
		} else if !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	switch {
	case len(members) > 0:
		return members, nil
	case len(errs) > 0:
		return nil, errors.Join(errs...)
	}
	return nil, ErrNoData
}

// addFiles writes backup.json and the files of a control plane to the archive.
func addFiles(ctx context.Context, archive *tar.Writer, plane host.Host, info Info) error {
	add := func(name string, text []byte) error {
		if err := archive.WriteHeader(&tar.Header{Name: name, Size: int64(len(text)), Mode: 0o600, ModTime: info.Time}); err != nil {
			return err
		}
		_, err := archive.Write(text)
		return err
	}
	text, err := json.Marshal(info)
	if err != nil {
		return err
	}
	if err := add(infoName, text); err != nil {
		return err
	}
	for _, file := range controlPlaneFiles {
		text, err := plane.ReadFile(ctx, file)
		if file == encryption.File && errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return fmt.Errorf("a backup needs %s: %w", file, err)
		}
		if err := add(file[1:], text); err != nil { // names in the archive have no leading slash
			return err
		}
	}
	return nil
}
