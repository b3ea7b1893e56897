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

// readArchive returns the images in an uncompressed archive, which must stay open while they are used.
func readArchive(f io.ReadSeeker, at io.ReaderAt) ([]*Image, error) {
	a := archive{at: at, files: map[string]section{}, jsonBytes: new(int64)}
	if err := a.indexFiles(f); err != nil {
		return nil, err
	}

	if _, ok := a.files["index.json"]; ok {
		return a.readLayout()
	}
	if _, ok := a.files["manifest.json"]; ok {
		return a.readDocker()
	}
	return nil, fmt.Errorf("%w: the archive has neither manifest.json (docker save) nor index.json (OCI image layout)", ErrInvalid)
}

// archive is a tar archive whose files can be read in any order.
type archive struct {
	at    io.ReaderAt
	files map[string]section
	// jsonBytes is the sum of what readSmall has read.
	jsonBytes *int64
}

type section struct{ offset, size int64 }

const (
	maxArchiveFiles  = 10_000
	maxArchiveImages = 256
	// maxArchiveJSON limits the manifests and configurations together, because each image can name the same large one.
	maxArchiveJSON = 16 << 20
	maxImageNames  = 1000
)

// checkImageCount rejects an archive without images, or with too many.
func checkImageCount(count int) error {
	if count == 0 {
		return fmt.Errorf("%w: the archive has no image for linux/%s", ErrInvalid, Architecture)
	}
	if count > maxArchiveImages {
		return fmt.Errorf("%w: the archive has more than %d images", ErrLimit, maxArchiveImages)
	}
	return nil
}

// indexFiles records the offset and size of each file in the archive.
func (a archive) indexFiles(f io.ReadSeeker) error {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return fmt.Errorf("seek to the start of the archive: %w", err)
	}

	entries := tar.NewReader(f)
	links := map[string]string{}
	for {
		header, err := entries.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			return fmt.Errorf("%w: it is not a tar archive: %w", ErrInvalid, err)
		}

		if len(a.files)+len(links) == maxArchiveFiles {
			return fmt.Errorf("%w: the archive has more than %d files", ErrLimit, maxArchiveFiles)
		}

		if len(header.Name) > maxPath || len(header.Linkname) > maxPath {
			return fmt.Errorf("%w: the path %.80q or its target has more than %d bytes", ErrLimit, header.Name, maxPath)
		}

		name := cleanPath(header.Name)
		switch header.Typeflag {
		case tar.TypeReg:
			offset, err := f.Seek(0, io.SeekCurrent) // the reader has read the header, and no more
			if err != nil {
				return fmt.Errorf("locate %.200q in the archive: %w", name, err)
			}
			a.files[name] = section{offset, header.Size}
		case tar.TypeSymlink: // older versions of Docker link equal layers
			links[name] = cleanPath(path.Dir(name) + "/" + header.Linkname)
		}
	}

	for name, target := range links {
		if file, ok := a.files[target]; ok {
			a.files[name] = file
		}
	}
	return nil
}

// cleanPath returns the shortest form of a path in an archive, relative to its root. The result never leaves the root.
func cleanPath(name string) string {
	return strings.TrimPrefix(path.Clean("/"+name), "/")
}

func (a archive) openFile(name string) (*io.SectionReader, error) {
	file, ok := a.files[cleanPath(name)]
	if !ok {
		return nil, fmt.Errorf("%w: the archive has no file %.200q", ErrInvalid, name)
	}
	return io.NewSectionReader(a.at, file.offset, file.size), nil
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

	*a.jsonBytes += r.Size()
	if *a.jsonBytes > maxArchiveJSON {
		return nil, fmt.Errorf("%w: the manifests and configurations of the archive have more than %d MiB", ErrLimit, maxArchiveJSON>>20)
	}
	return io.ReadAll(r)
}

// decodeJSON decodes a small file. Each error wraps ErrInvalid or ErrLimit.
func (a archive) decodeJSON(name string, to any) error {
	content, err := a.readSmall(name)
	if errors.Is(err, ErrInvalid) || errors.Is(err, ErrLimit) {
		return err
	}
	if err != nil {
		return fmt.Errorf("%w: %s: %w", ErrInvalid, name, err)
	}

	if err := json.Unmarshal(content, to); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrInvalid, name, err)
	}
	return nil
}

// readDocker reads an archive of 'docker save'.
func (a archive) readDocker() ([]*Image, error) {
	var manifests []struct {
		Config   string
		RepoTags []string
		Layers   []string
	}
	if err := a.decodeJSON("manifest.json", &manifests); err != nil {
		return nil, err
	}
	if err := checkImageCount(len(manifests)); err != nil {
		return nil, err
	}

	var images []*Image
	for _, manifest := range manifests {
		if len(manifest.RepoTags) > maxImageNames {
			return nil, fmt.Errorf("%w: it has more than %d names", ErrLimit, maxImageNames)
		}
		config, err := a.readSmall(manifest.Config)
		if err != nil {
			return nil, err
		}
		image, err := newImage(config)
		if err != nil {
			return nil, err
		}
		if err := a.attachLayers(image, manifest.Layers); err != nil {
			return nil, err
		}
		image.References = manifest.RepoTags
		images = append(images, image)
	}
	return images, nil
}

// attachLayers lets an image read its layers from the files with these names, in that order.
func (a archive) attachLayers(image *Image, names []string) error {
	if len(names) != len(image.layers) {
		return fmt.Errorf("%w: it has %d layers, and its configuration has %d", ErrInvalid, len(names), len(image.layers))
	}

	for index, name := range names {
		file, err := a.openFile(name)
		if err != nil {
			return err
		}
		image.Size += file.Size()
		image.layers[index] = layerIn(a.at, a.files[cleanPath(name)], image.layers[index].diffID)
	}
	return nil
}

// layerIn returns the layer in a section of an archive.
func layerIn(at io.ReaderAt, stored section, diffID string) layer {
	open := func(context.Context) (io.ReadCloser, error) {
		return io.NopCloser(io.NewSectionReader(at, stored.offset, stored.size)), nil
	}
	return layer{diffID: diffID, stored: stored, open: open}
}

// readBlob reads a file by its digest, and checks it.
func (a archive) readBlob(d v1.Hash) ([]byte, error) {
	content, err := a.readSmall(blobPath(d))
	if err != nil {
		return nil, err
	}

	sum := sha256.Sum256(content)
	if d.Algorithm != "sha256" || hex.EncodeToString(sum[:]) != d.Hex {
		return nil, fmt.Errorf("%w: a file of the archive does not have the digest %.80s", ErrInvalid, d)
	}
	return content, nil
}

// blobPath returns the name of the file with a digest in an OCI image layout.
func blobPath(d v1.Hash) string { return "blobs/" + d.Algorithm + "/" + d.Hex }

// maxIndexDepth limits how deeply the indexes below index.json are nested.
const maxIndexDepth = 3

// readLayout reads an OCI image layout.
func (a archive) readLayout() ([]*Image, error) {
	var index v1.IndexManifest
	if err := a.decodeJSON("index.json", &index); err != nil {
		return nil, err
	}

	entries := fittingEntries(index)
	if err := checkImageCount(len(entries)); err != nil {
		return nil, err
	}

	// An image with several names has an entry for each.
	var images []*Image
	byManifest := map[string]*Image{}
	for _, entry := range entries {
		image, err := a.readEntry(entry)
		if err != nil {
			return nil, err
		}
		if same := byManifest[image.ManifestDigest]; same != nil {
			same.References = append(same.References, image.References...)
			continue
		}
		byManifest[image.ManifestDigest] = image
		images = append(images, image)
	}
	return images, nil
}

// readEntry reads the image of an entry of index.json.
func (a archive) readEntry(entry v1.Descriptor) (*Image, error) {
	// An entry leads to the manifest or to another index. The outermost entry with a name names the image.
	var references []string
	for depth := 0; ; depth++ {
		if len(references) == 0 {
			references = referencesOf(entry)
		}

		content, err := a.readBlob(entry.Digest)
		if err != nil {
			return nil, err
		}
		if entry.MediaType.IsIndex() {
			var index v1.IndexManifest
			if err := json.Unmarshal(content, &index); err != nil {
				return nil, fmt.Errorf("%w: an index: %w", ErrInvalid, err)
			}
			fitting := fittingEntries(index)
			if len(fitting) != 1 || depth == maxIndexDepth {
				return nil, fmt.Errorf("%w: an index has %d images for linux/%s, and should have one", ErrInvalid, len(fitting), Architecture)
			}
			entry = fitting[0]
			continue
		}

		image, err := a.readManifest(content)
		if err != nil {
			return nil, err
		}
		image.References = references
		image.ManifestDigest = entry.Digest.Hex
		return image, nil
	}
}

// referencesOf returns the name that the annotations of an entry give its image, as a list of at most one.
func referencesOf(entry v1.Descriptor) []string {
	for _, key := range []string{"io.containerd.image.name", "org.opencontainers.image.ref.name"} {
		name := entry.Annotations[key]
		isReference := strings.ContainsAny(name, "/:") // and not only a tag
		if isReference {
			return []string{name}
		}
	}
	return nil
}

// fittingEntries returns the entries of an index for which fitsGuests is true.
func fittingEntries(index v1.IndexManifest) []v1.Descriptor {
	var fitting []v1.Descriptor
	for _, entry := range index.Manifests {
		if fitsGuests(entry) {
			fitting = append(fitting, entry)
		}
	}
	return fitting
}

// fitsGuests reports whether an entry of an index may lead to an image that guests can run.
func fitsGuests(d v1.Descriptor) bool {
	if !d.MediaType.IsImage() && !d.MediaType.IsIndex() {
		return false
	}
	if d.Platform == nil || d.Platform.OS == "" {
		return true // newImage checks the platform in the configuration
	}
	return d.Platform.OS == "linux" && d.Platform.Architecture == Architecture
}

func (a archive) readManifest(content []byte) (*Image, error) {
	var manifest v1.Manifest
	if err := json.Unmarshal(content, &manifest); err != nil {
		return nil, fmt.Errorf("%w: its manifest: %w", ErrInvalid, err)
	}

	config, err := a.readBlob(manifest.Config.Digest)
	if err != nil {
		return nil, err
	}
	image, err := newImage(config)
	if err != nil {
		return nil, err
	}

	var names []string
	for _, l := range manifest.Layers {
		names = append(names, blobPath(l.Digest))
	}
	return image, a.attachLayers(image, names)
}
