package bundle

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"strings"
)

// Repository is the pair of deb and RPM repositories of one minor version of Kubernetes, in the
// layout of pkgs.k8s.io (kubernetes.io/docs/setup/production-environment/tools/kubeadm/install-kubeadm).
type Repository struct {
	Base  string // https://pkgs.k8s.io, or a mirror
	Minor int    // the minor version of Kubernetes 1
	// Client sends the requests. nil means NewClient(nil).
	Client *http.Client
}

// URL returns the URL of the deb or the RPM repository, with a slash at the end.
func (r Repository) URL(rpm bool) string {
	format := "deb"
	if rpm {
		format = "rpm"
	}
	return fmt.Sprintf("%s/core:/stable:/v1.%d/%s/", strings.TrimRight(r.Base, "/"), r.Minor, format)
}

// maxIndexFile bounds a key and a list of packages; the list of a minor version has some 100 kB.
const maxIndexFile = 16 << 20

// read downloads a text file of the repository, with retries.
func (r Repository) read(ctx context.Context, address string) (string, error) {
	var text strings.Builder
	err := Retry(ctx, nil, func() error {
		text.Reset()
		return Release{Client: r.Client}.get(ctx, &text, address, maxIndexFile)
	})
	return text.String(), err
}

// Key downloads the repository's signing key, in ASCII armour.
func (r Repository) Key(ctx context.Context, rpm bool) ([]byte, error) {
	address := r.URL(rpm) + "Release.key"
	if rpm {
		address = r.URL(rpm) + "repodata/repomd.xml.key"
	}
	key, err := r.read(ctx, address)
	if err == nil && !strings.HasPrefix(key, "-----BEGIN PGP PUBLIC KEY BLOCK-----") {
		err = fmt.Errorf("%s is not an OpenPGP public key: %.80q", address, key)
	}
	return []byte(key), err
}

// Patches returns the patch levels of kubeadm that the deb repository lists. The result also holds for the RPM
// repository, because both are published together.
func (r Repository) Patches(ctx context.Context) ([]int, error) {
	index, err := r.read(ctx, r.URL(false)+"Packages")
	var patches []int
	for stanza := range strings.SplitSeq(index, "\n\n") {
		if !strings.Contains("\n"+stanza, "\nPackage: kubeadm\n") {
			continue
		}
		// The line has the form "Version: 1.MINOR.PATCH-REVISION".
		_, rest, _ := strings.Cut(stanza, fmt.Sprintf("\nVersion: 1.%d.", r.Minor))
		patch, _, _ := strings.Cut(rest, "-")
		if n, err := strconv.Atoi(patch); err == nil {
			patches = append(patches, n)
		}
	}
	return patches, err
}
