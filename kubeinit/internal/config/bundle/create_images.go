package bundle

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// pullImages adds the images of --pull and --pull-image.
func (c *Creator) pullImages(ctx context.Context) error {
	refs := slices.Clone(c.PullImages)
	if c.Pull {
		needed, err := c.kubeadmImages(ctx)
		if err != nil {
			return cli.Hint(err, "run kubeadm config images list on a node, and pass each image with --pull-image instead of --pull")
		}
		refs = append(refs, needed...)
	}
	slices.Sort(refs)
	p := Puller{Arch: c.Arch, Client: c.Client, Logf: c.Logf}
	for _, ref := range slices.Compact(refs) {
		// File names in a bundle must be short. The hash gives each image a name of its own that does not change.
		// The name has at most 40 characters of the image's base name, and the first 4 bytes of the hash.
		base, _, _ := strings.Cut(path.Base(ref), ":")
		name := fmt.Sprintf("%.40s-%.4x.tar", base, sha256.Sum256([]byte(ref)))
		file, err := c.save(ctx, name, func(w io.Writer) error { return p.Pull(ctx, w, ref) })
		if err != nil {
			return cli.Hint(err, "check the name and docker login, or add an archive of the image with --image")
		}
		if err := c.add(Image, name, file); err != nil {
			return err
		}
	}
	return nil
}

// kubeadmImages asks kubeadm which images it needs. The list is the same for all architectures.
func (c *Creator) kubeadmImages(ctx context.Context) ([]string, error) {
	kubeadm := c.programPath("kubeadm")
	if runtime.GOOS != "linux" {
		return nil, errors.New("cannot determine which images kubeadm needs: it runs only on Linux")
	}
	// If the bundle's kubeadm cannot run here, download kubeadm for the workstation's architecture.
	if !c.canRunPrograms() {
		var err error
		if kubeadm, err = c.fetch(ctx, runtime.GOARCH, "kubeadm"); err != nil {
			return nil, err
		}
	}
	args := []string{"config", "images", "list", "--kubernetes-version", c.about.Kubernetes}
	if c.ImageRepository != "" {
		args = append(args, "--image-repository", c.ImageRepository)
	}
	text, err := output(ctx, kubeadm, args...)
	return strings.Fields(text), err
}

// addImageArchives adds the archives in c.Images. For a directory, it adds every regular file in the directory.
func (c *Creator) addImageArchives() error {
	var errs []error
	for _, name := range c.Images {
		info, err := os.Stat(name)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if !info.IsDir() {
			errs = append(errs, c.add(Image, filepath.Base(name), name))
			continue
		}
		files, err := regularFiles(name)
		errs = append(errs, err)
		for _, f := range files {
			errs = append(errs, c.add(Image, f, filepath.Join(name, f)))
		}
	}
	return errors.Join(errs...)
}

// findMissingImages records in r the images that kubeadm needs and no archive has. It skips the check if the bundle's
// kubeadm cannot run on this workstation.
func (c *Creator) findMissingImages(ctx context.Context, r *Result) error {
	if !c.canRunPrograms() && c.Pull {
		return nil // pullImages has added all of kubeadm's images
	}
	if !c.canRunPrograms() {
		c.Logf("cannot determine on this workstation which images kubeadm needs; run kubeadm config images list on a machine of architecture %s", c.Arch)
		return nil
	}
	needed, err := c.kubeadmImages(ctx)
	if err != nil {
		return err
	}
	var bundled []string
	for _, f := range r.Manifest.Of(Image) {
		bundled = append(bundled, f.Images...)
	}
	r.MissingImages = slices.DeleteFunc(needed, func(ref string) bool { return slices.Contains(bundled, ref) })
	r.ImagesChecked = true
	return nil
}
