package oci

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// Open reads an archive of 'docker save', or one with an OCI image layout. The archive must stay
// open while the image is used.
func Open(f io.ReadSeeker, at io.ReaderAt, architecture string) (*Image, error) {
	a := archive{at: at, files: map[string]section{}}
	if err := a.indexFiles(f); err != nil {
		return nil, err
	}
	if _, ok := a.files["index.json"]; ok {
		return a.readLayout(architecture)
	}
	if _, ok := a.files["manifest.json"]; ok {
		return a.readDocker(architecture)
	}
	return nil, fmt.Errorf("%w: the archive has neither manifest.json (docker save) nor index.json (OCI image layout)", ErrInvalid)
}

// archive is a tar archive whose files can be read in any order.
type archive struct {
	at    io.ReaderAt
	files map[string]section
}

type section struct{ offset, size int64 }

const maxArchiveFiles = 10_000

// indexFiles records the offset and size of each file in the archive.
func (a archive) indexFiles(f io.ReadSeeker) error {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}

	r := tar.NewReader(f)
	links := map[string]string{}
	for {
		h, err := r.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			return fmt.Errorf("%w: it is not a tar archive: %w", ErrInvalid, err)
		}

		name := path.Clean("/" + h.Name)[1:]
		if len(a.files)+len(links) == maxArchiveFiles {
			return fmt.Errorf("%w: the archive has more than %d files", ErrLimit, maxArchiveFiles)
		}
		switch h.Typeflag {
		case tar.TypeReg:
			offset, err := f.Seek(0, io.SeekCurrent) // the reader has read the header, and no more
			if err != nil {
				return err
			}
			a.files[name] = section{offset, h.Size}
		case tar.TypeSymlink: // older versions of Docker link equal layers
			links[name] = path.Join("/", path.Dir(name), h.Linkname)[1:]
		}
	}

	for name, target := range links {
		if p, ok := a.files[target]; ok {
			a.files[name] = p
		}
	}
	return nil
}

func (a archive) openFile(name string) (*io.SectionReader, error) {
	p, ok := a.files[path.Clean("/" + name)[1:]]
	if !ok {
		return nil, fmt.Errorf("%w: the archive has no file %.200q", ErrInvalid, name)
	}
	return io.NewSectionReader(a.at, p.offset, p.size), nil
}

// readSmall reads a file of at most maxConfig bytes into memory.
func (a archive) readSmall(name string) ([]byte, error) {
	r, err := a.openFile(name)
	if err != nil {
		return nil, err
	}
	if r.Size() > maxConfig {
		return nil, fmt.Errorf("%w: %.200q has %d bytes", ErrLimit, name, r.Size())
	}
	return io.ReadAll(r)
}

func (a archive) decodeJSON(name string, to any) error {
	b, err := a.readSmall(name)
	if err == nil {
		err = json.Unmarshal(b, to)
	}
	if err != nil && !errors.Is(err, ErrInvalid) && !errors.Is(err, ErrLimit) {
		err = fmt.Errorf("%w: %s: %w", ErrInvalid, name, err)
	}
	return err
}

// readDocker reads an archive of 'docker save'.
func (a archive) readDocker(architecture string) (*Image, error) {
	var list []struct {
		Config   string
		RepoTags []string
		Layers   []string
	}
	if err := a.decodeJSON("manifest.json", &list); err != nil {
		return nil, err
	}
	if len(list) != 1 {
		return nil, fmt.Errorf("%w: the archive has %d images, and should have one", ErrInvalid, len(list))
	}

	config, err := a.readSmall(list[0].Config)
	if err != nil {
		return nil, err
	}
	i, err := newImage(config, architecture)
	if err != nil {
		return nil, err
	}
	i.References = list[0].RepoTags
	return i, a.attachLayers(i, list[0].Layers)
}

func (a archive) attachLayers(i *Image, names []string) error {
	if len(names) != len(i.layers) {
		return fmt.Errorf("%w: it has %d layers, and its configuration has %d", ErrInvalid, len(names), len(i.layers))
	}
	for n, name := range names {
		r, err := a.openFile(name)
		if err != nil {
			return err
		}
		i.Size += r.Size()
		i.layers[n].open = func(context.Context) (io.ReadCloser, error) {
			return io.NopCloser(io.NewSectionReader(r, 0, r.Size())), nil
		}
	}
	return nil
}

// readBlob reads a file by its digest, and checks it.
func (a archive) readBlob(d v1.Hash) ([]byte, error) {
	b, err := a.readSmall("blobs/" + d.Algorithm + "/" + d.Hex)
	if err != nil {
		return nil, err
	}
	if sum := sha256.Sum256(b); d.Algorithm != "sha256" || hex.EncodeToString(sum[:]) != d.Hex {
		return nil, fmt.Errorf("%w: a file of the archive does not have the digest %.80s", ErrInvalid, d)
	}
	return b, nil
}

// readLayout reads an OCI image layout.
func (a archive) readLayout(architecture string) (*Image, error) {
	var index v1.IndexManifest
	if err := a.decodeJSON("index.json", &index); err != nil {
		return nil, err
	}

	var names []string
	for depth := 0; ; depth++ {
		var fit []v1.Descriptor
		for _, d := range index.Manifests {
			if fitsHost(d, architecture) {
				fit = append(fit, d)
			}
		}
		if len(fit) != 1 || depth > 3 {
			return nil, fmt.Errorf("%w: the archive has %d images for linux/%s, and should have one", ErrInvalid, len(fit), architecture)
		}

		for _, key := range []string{"io.containerd.image.name", "org.opencontainers.image.ref.name"} {
			name := fit[0].Annotations[key]
			isReference := strings.ContainsAny(name, "/:") // and not only a tag
			if isReference && len(names) == 0 {
				names = append(names, name)
			}
		}

		b, err := a.readBlob(fit[0].Digest)
		if err != nil {
			return nil, err
		}
		if fit[0].MediaType.IsIndex() {
			index = v1.IndexManifest{}
			if err := json.Unmarshal(b, &index); err != nil {
				return nil, fmt.Errorf("%w: an index: %w", ErrInvalid, err)
			}
			continue
		}

		i, err := a.readManifest(b, architecture)
		if err != nil {
			return nil, err
		}
		i.References = names
		i.ManifestDigest = fit[0].Digest.Hex
		return i, nil
	}
}

// fitsHost reports whether an entry of an index may lead to an image for Linux on an architecture.
func fitsHost(d v1.Descriptor, architecture string) bool {
	if !d.MediaType.IsImage() && !d.MediaType.IsIndex() {
		return false
	}
	if d.Platform == nil || d.Platform.OS == "" {
		return true // newImage checks the platform in the configuration
	}
	return d.Platform.OS == "linux" && d.Platform.Architecture == architecture
}

func (a archive) readManifest(b []byte, architecture string) (*Image, error) {
	var m v1.Manifest
	if err := json.Unmarshal(b, &m); err != nil {
		return nil, fmt.Errorf("%w: its manifest: %w", ErrInvalid, err)
	}

	config, err := a.readBlob(m.Config.Digest)
	if err != nil {
		return nil, err
	}
	i, err := newImage(config, architecture)
	if err != nil {
		return nil, err
	}

	var names []string
	for _, l := range m.Layers {
		names = append(names, "blobs/"+l.Digest.Algorithm+"/"+l.Digest.Hex)
	}
	return i, a.attachLayers(i, names)
}
