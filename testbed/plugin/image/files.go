package image

import (
	"archive/tar"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// architectures maps ELF machines to the names of GOARCH, which images use too (image-spec, config.md).
var architectures = map[elf.Machine]string{
	elf.EM_X86_64: "amd64", elf.EM_AARCH64: "arm64", elf.EM_ARM: "arm", elf.EM_386: "386", elf.EM_PPC64: "ppc64le", elf.EM_RISCV: "riscv64", elf.EM_S390: "s390x",
}

// searchPath is the default PATH of container runtimes, and also the root directory, where fromProgram puts its program.
const searchPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/"

// inspect returns the architecture of a program, and whether the program needs a dynamic linker.
func inspect(path string) (architecture string, dynamic bool, _ error) {
	f, err := elf.Open(path)
	if err != nil {
		return "", false, err
	}
	defer f.Close()
	if architectures[f.Machine] == "" {
		return "", false, fmt.Errorf("a program for %s; want one for the architecture of a node", f.Machine)
	}
	return architectures[f.Machine], slices.ContainsFunc(f.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP }), nil
}

// fromProgram makes an image that has /tmp, and the program in the root directory as its entry point.
// The image has no libraries, so the program must be static.
func (s *Set) fromProgram(path string) (v1.Descriptor, error) {
	architecture, dynamic, err := inspect(path)
	if dynamic {
		err = cli.Hint(errors.New("the program is linked dynamically"), "link it statically (Go: CGO_ENABLED=0), or name a directory that also has its libraries")
	}
	if err != nil {
		return v1.Descriptor{}, err
	}
	name := filepath.Base(path)
	return s.fromLayer(&architecture, []string{"/" + name}, func(w *tar.Writer) error {
		if err := w.WriteHeader(&tar.Header{Name: "tmp/", Mode: 0o1777}); err != nil {
			return err
		}
		return writeFile(w, name, path, 0o755)
	})
}

// fromDirectory makes an image whose root file system is a directory.
// The image does not depend on the owners and the times of the files, or on the umask. Each file gets one of a few fixed
// modes, so that the same content gives the same digest on every machine.
func (s *Set) fromDirectory(dir string) (v1.Descriptor, error) {
	var architecture string // the first ELF program decides the architecture of the image
	return s.fromLayer(&architecture, nil, func(w *tar.Writer) error {
		return fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
			if err != nil || name == "." {
				return err
			}
			info, err := entry.Info()
			if err != nil {
				return err
			}
			switch path, mode := filepath.Join(dir, name), info.Mode(); {
			case mode.IsDir() && mode&fs.ModeSticky != 0:
				return w.WriteHeader(&tar.Header{Name: name + "/", Mode: 0o1777})
			case mode.IsDir():
				return w.WriteHeader(&tar.Header{Name: name + "/", Mode: 0o755})
			case mode&fs.ModeSymlink != 0:
				target, err := os.Readlink(path)
				return errors.Join(err, w.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target, Mode: 0o777}))
			case !mode.IsRegular():
				return fmt.Errorf("%s is a device, socket or pipe; want only files, directories and symbolic links", name)
			case mode&0o100 == 0: // not executable
				return writeFile(w, name, path, 0o644)
			default:
				if architecture == "" {
					architecture, _, _ = inspect(path) // a script has no architecture
				}
				return writeFile(w, name, path, 0o755)
			}
		})
	})
}

// writeFile adds the file at path to the archive, under the given name.
func writeFile(w *tar.Writer, name, path string, mode int64) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if err := w.WriteHeader(&tar.Header{Name: name, Mode: mode, Size: info.Size()}); err != nil {
		return err
	}
	return copyAll(w, f)
}

// fromLayer makes an image of one layer, whose files write adds. fromLayer reads *architecture after that call,
// so write may set the architecture.
func (s *Set) fromLayer(architecture *string, entrypoint []string, write func(*tar.Writer) error) (v1.Descriptor, error) {
	layer, err := s.putLayer(write)
	if err != nil {
		return layer, err
	}
	if *architecture == "" {
		return layer, cli.Hint(errors.New("the directory has no executable Linux program"), "the directory becomes the whole root file system; if it is an OCI layout, pack it with tar")
	}
	return s.withConfig(layer, *architecture, entrypoint)
}

// putLayer stores the files that write adds as a layer. The layer is not compressed, because the output of gzip changes
// between versions of Go, and the digest would change with it.
func (s *Set) putLayer(write func(*tar.Writer) error) (v1.Descriptor, error) {
	return s.put(types.OCIUncompressedLayer, func(out io.Writer) error {
		w := tar.NewWriter(out)
		if err := write(w); err != nil {
			return err
		}
		return w.Close()
	})
}

// withConfig stores the configuration and the manifest for an image of one layer, and returns the manifest's descriptor.
func (s *Set) withConfig(layer v1.Descriptor, architecture string, entrypoint []string) (v1.Descriptor, error) {
	// The media type is left to putManifest. diff_ids has the digests of the uncompressed layers, and this layer is uncompressed.
	config, err := s.putJSON("", map[string]any{
		"os": "linux", "architecture": architecture, "rootfs": map[string]any{"type": "layers", "diff_ids": []string{layer.Digest.String()}},
		"config": map[string]any{"Entrypoint": entrypoint, "Env": []string{searchPath}},
	})
	if err != nil {
		return config, err
	}
	return s.putManifest(config, layer)
}

// AddFile adds an image that has one file in its root directory, and no program. Such an image carries data to pods.
// It suits every node, so it has a variant for each architecture.
func (s *Set) AddFile(name, path string) error {
	return s.add(name, func() (v1.Descriptor, error) {
		layer, err := s.putLayer(func(w *tar.Writer) error { return writeFile(w, filepath.Base(path), path, 0o644) })
		if err != nil {
			return layer, err
		}
		index := v1.IndexManifest{SchemaVersion: 2, MediaType: types.OCIImageIndex}
		for _, architecture := range slices.Sorted(maps.Values(architectures)) {
			variant, err := s.withConfig(layer, architecture, nil)
			if err != nil {
				return variant, err
			}
			variant.Platform = &v1.Platform{OS: "linux", Architecture: architecture}
			index.Manifests = append(index.Manifests, variant)
		}
		return s.putJSON(types.OCIImageIndex, index)
	})
}
