package bundle

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
)

// Manifest is the first file of a bundle, and lists the other files.
type Manifest struct {
	// Format is the version of the format; there is only 1.
	Format int `json:"format"`
	// Kubernetes is the version of kubeadm, kubelet and kubectl: "v1.37.2".
	Kubernetes string `json:"kubernetes"`
	// Arch is the CPU architecture as a GOARCH value, such as "amd64".
	Arch string `json:"arch"`
	// Containerd is the version of the bundle's containerd, such as "2.3.7". It is empty if the bundle has no containerd.
	Containerd string `json:"containerd,omitempty"`
	// Files are in the order of their paths, which is their order in the bundle.
	Files []File `json:"files"`
}

// File is one file of a bundle.
type File struct {
	// Path is the kind's folder and a name: "bin/kubeadm".
	Path string `json:"path"`
	Kind Kind   `json:"kind"`
	Size int64  `json:"size"` // in bytes
	// SHA256 is the digest of the content, in hexadecimal and lower case.
	SHA256 string `json:"sha256"`
	// Mode has the permission bits. All files of a kind have the same mode.
	Mode fs.FileMode `json:"mode"`
	// Images are the names of the images in an archive, sorted, as ctr images ls
	// prints them.
	Images []string `json:"images,omitempty"`
}

// Name returns the file's name without its folder.
func (f File) Name() string { return f.Path[strings.LastIndexByte(f.Path, '/')+1:] }

// Kind is the purpose of a file.
type Kind string

// The kinds of files.
const (
	Binary Kind = "binary" // a program of Kubernetes or of the container runtime
	Plugin Kind = "cni"    // a plug-in for pod networks
	Unit   Kind = "unit"   // a unit of systemd, or a drop-in of one
	Image  Kind = "image"  // an archive of container images
	Deb    Kind = "deb"    // a package of Debian
)

// Kinds lists all kinds, in display order.
var Kinds = []Kind{Binary, Plugin, Unit, Image, Deb}

// traits are the properties that all files of a kind share.
type traits struct {
	folder string
	mode   fs.FileMode
	names  []string // the allowed file names; nil allows any name
}

// kinds has the traits of each Kind.
var kinds = map[Kind]traits{
	Binary: {"bin/", 0o755, []string{"containerd", "containerd-shim-runc-v2", "crictl", "ctr", "kubeadm", "kubectl", "kubelet", "runc"}},
	Plugin: {"cni/", 0o755, nil},
	Unit:   {"unit/", 0o644, []string{DropIn, ContainerdUnit, KubeletUnit}},
	Image:  {"image/", 0o644, nil},
	Deb:    {"deb/", 0o644, nil},
}

// Required are the programs that every bundle has.
var Required = []string{"kubeadm", "kubectl", "kubelet"}

// Names are the names that files of a kind may have; nil means any.
func Names(k Kind) []string { return slices.Clone(kinds[k].names) }

// These limits bound a bundle. A cluster needs about twenty files, of which the largest has about 100 MB.
const (
	maxManifest   = 1 << 20       // bytes
	maxFiles      = 512           // files in one bundle
	maxImages     = 256           // names in one archive
	maxSize       = 8<<30 - 1     // bytes of one file: eleven octal digits in the header (POSIX ustar)
	maxPath       = 100           // bytes: as long as the name field of the header (POSIX ustar)
	digestChars   = 2 * 256 / 8   // hexadecimal digits of a SHA-256
	formatVersion = 1             // the only value of Manifest.Format
	manifestFile  = "bundle.json" // name of the manifest in the bundle
	sumsFile      = "SHA256SUMS"  // the last file, for sha256sum -c
)

// nameForm matches names that cannot be taken for a path, a command-line option or shell syntax.
var nameForm = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._+~%@:-]*$`)

// imageForm is a full name of an image, with registry and tag or digest.
var imageForm = regexp.MustCompile(`^[a-z0-9][a-zA-Z0-9.:_-]*(/[a-zA-Z0-9._-]+)+(:[A-Za-z0-9_][A-Za-z0-9._-]{0,127})?(@sha256:[0-9a-f]{64})?$`)

// check returns everything that is wrong with a manifest.
func (m *Manifest) check() error {
	var errs []error
	if v, err := kubeadm.ParseVersion(m.Kubernetes); err != nil {
		errs = append(errs, err)
	} else if v.Tag() != m.Kubernetes {
		errs = append(errs, fmt.Errorf("version %.60q: want %s", m.Kubernetes, v.Tag()))
	}
	if m.Arch == "" || !nameForm.MatchString(m.Arch) {
		errs = append(errs, fmt.Errorf("architecture %.40q: want one like amd64", m.Arch))
	}
	if m.Containerd != "" && !nameForm.MatchString(m.Containerd) {
		errs = append(errs, fmt.Errorf("version %.40q of containerd: want one like 2.3.7", m.Containerd))
	}
	if len(m.Files) > maxFiles {
		return errors.Join(append(errs, fmt.Errorf("%d files: want at most %d", len(m.Files), maxFiles))...)
	}
	for i, f := range m.Files {
		if err := f.check(); err != nil {
			errs = append(errs, fmt.Errorf("file %.120q: %w", f.Path, err))
		}
		if i > 0 && f.Path <= m.Files[i-1].Path {
			errs = append(errs, fmt.Errorf("file %.120q: duplicate or out of order", f.Path))
		}
	}
	for _, name := range Required {
		if _, ok := m.Find(Binary, name); !ok {
			errs = append(errs, fmt.Errorf("no %s", name))
		}
	}
	_, hasContainerd := m.Find(Binary, "containerd")
	hasVersion := m.Containerd != ""
	if hasContainerd != hasVersion {
		errs = append(errs, errors.New("containerd without its version, or a version without containerd"))
	}
	return errors.Join(errs...)
}

func (f File) check() error {
	t, known := kinds[f.Kind]
	if !known {
		return fmt.Errorf("unknown kind %.40q", f.Kind)
	}
	name, inFolder := strings.CutPrefix(f.Path, t.folder)
	switch {
	case !inFolder || !nameForm.MatchString(name) || len(f.Path) > maxPath:
		return fmt.Errorf("invalid path for a %s: want %sNAME", f.Kind, t.folder)
	case t.names != nil && !slices.Contains(t.names, name):
		return fmt.Errorf("unknown %s: want one of %s", f.Kind, strings.Join(t.names, ", "))
	case f.Size < 0 || f.Size > maxSize:
		return fmt.Errorf("size %d", f.Size)
	case f.Mode != t.mode:
		return fmt.Errorf("mode %#o: want %#o", uint32(f.Mode), uint32(t.mode))
	case len(f.SHA256) != digestChars || strings.ToLower(f.SHA256) != f.SHA256:
		return fmt.Errorf("sha256 %.80q: want 64 digits", f.SHA256)
	}
	if _, err := hex.DecodeString(f.SHA256); err != nil {
		return fmt.Errorf("sha256 %.80q: want 64 digits", f.SHA256)
	}
	return f.checkImages()
}

// checkImages checks that a file lists image names if and only if it is an image archive. The names must be full
// names, sorted, and without duplicates.
func (f File) checkImages() error {
	isArchive := f.Kind == Image
	hasNames := len(f.Images) > 0
	if isArchive != hasNames || len(f.Images) > maxImages {
		return fmt.Errorf("%d names of images", len(f.Images))
	}
	for i, ref := range f.Images {
		outOfOrder := i > 0 && ref <= f.Images[i-1]
		if !imageForm.MatchString(ref) || outOfOrder {
			return fmt.Errorf("image %.80q: not a full name, or out of order", ref)
		}
	}
	return nil
}

// Find returns the file of a kind and name.
func (m *Manifest) Find(k Kind, name string) (File, bool) {
	i := slices.IndexFunc(m.Files, func(f File) bool { return f.Kind == k && f.Name() == name })
	if i < 0 {
		return File{}, false
	}
	return m.Files[i], true
}

// Of returns the files of a kind, in their order.
func (m *Manifest) Of(k Kind) []File {
	return slices.DeleteFunc(slices.Clone(m.Files), func(f File) bool { return f.Kind != k })
}

// Size returns the total size of all files, in bytes.
func (m *Manifest) Size() int64 {
	var n int64
	for _, f := range m.Files {
		n += f.Size
	}
	return n
}

// encode returns the canonical form of a manifest.
func (m *Manifest) encode() ([]byte, error) {
	text, err := json.MarshalIndent(m, "", " ")
	return append(text, '\n'), err
}

// sums returns the content of sumsFile, with which a user can verify an unpacked bundle with sha256sum alone.
// text is the encoded manifest. The result lists the digest of text too, because no other digest covers the manifest.
func (m *Manifest) sums(text []byte) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, "%x  %s\n", sha256.Sum256(text), manifestFile)
	for _, f := range m.Files {
		fmt.Fprintf(&b, "%s  %s\n", f.SHA256, f.Path)
	}
	return b.Bytes()
}

// decodeManifest accepts only the canonical form of a manifest, which rules out duplicate, unknown and differently
// capitalised keys.
func decodeManifest(text []byte) (Manifest, error) {
	// Read the format first, so that a bundle of another format gets an error that says so.
	var head struct {
		Format int `json:"format"`
	}
	if err := json.Unmarshal(text, &head); err != nil {
		return Manifest{}, fmt.Errorf("manifest: %w", err)
	}
	if head.Format != formatVersion {
		return Manifest{}, fmt.Errorf("manifest: format %d: this kubeinit reads %d", head.Format, formatVersion)
	}
	var m Manifest
	if err := json.Unmarshal(text, &m); err != nil {
		return Manifest{}, fmt.Errorf("manifest: %w", err)
	}
	if err := m.check(); err != nil {
		return Manifest{}, fmt.Errorf("manifest: %w", err)
	}
	if again, err := m.encode(); err != nil || !bytes.Equal(again, text) {
		return Manifest{}, errors.New("manifest: not as kubeinit bundle create writes it")
	}
	return m, nil
}
