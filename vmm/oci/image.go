package oci

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"maps"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/vmm/oci/erofs"
)

// Errors of images that cannot be converted. Their texts are for users.
var (
	ErrInvalid = errors.New("the image is not valid")
	ErrLimit   = errors.New("the image is too large")
)

// Limits bound what an image can cost its host.
type Limits struct {
	Bytes int64 // total size of the unpacked files
	Files int   // entries of all layers
}

// DefaultLimits are far above the size of real images.
var DefaultLimits = Limits{Bytes: 64 << 30, Files: 4 << 20}

// maxConfig is the size of the largest configuration or manifest that is read.
const maxConfig = 4 << 20

// maxLayers is 16 times the limit of Docker.
const maxLayers = 2048

// Image is a container image that can be read.
type Image struct {
	// ID is the SHA-256 of the configuration, so equal images have equal IDs.
	ID string
	// ManifestDigest is the SHA-256 of the manifest; empty for an archive without one.
	ManifestDigest string
	// References are the names that an archive has for the image.
	References []string
	Config     Config
	// Size is the number of bytes of the layers, as they are stored.
	Size   int64
	layers []layer
}

// Config describes how to run the program of an image.
type Config struct {
	Architecture string
	Entrypoint   []string
	Command      []string
	Env          map[string]string
	WorkingDir   string
	User         string
	StopSignal   string
	Health       Health
	Volumes      []string
	ExposedPorts []string
}

type layer struct {
	diffID string  // SHA-256 of the unpacked layer
	stored section // only for a layer in an archive
	open   func(ctx context.Context) (io.ReadCloser, error)
}

// Architecture is the only architecture of guests, whichever machine reads their images.
const Architecture = "amd64"

// newImage reads the configuration of an image.
func newImage(config []byte) (*Image, error) {
	var file v1.ConfigFile
	if err := json.Unmarshal(config, &file); err != nil {
		return nil, fmt.Errorf("%w: its configuration: %w", ErrInvalid, err)
	}

	isOtherOS := file.OS != "" && file.OS != "linux"
	isOtherArchitecture := file.Architecture != "" && file.Architecture != Architecture
	if isOtherOS || isOtherArchitecture {
		return nil, fmt.Errorf("%w here: it is for %s/%s, and all guests are linux/%s", ErrInvalid, file.OS, file.Architecture, Architecture)
	}

	health, err := readHealth(config)
	if err != nil {
		return nil, fmt.Errorf("%w: its health check: %w", ErrInvalid, err)
	}
	layers, err := newLayers(file.RootFS.DiffIDs)
	if err != nil {
		return nil, err
	}

	sum := sha256.Sum256(config)
	return &Image{
		ID: hex.EncodeToString(sum[:]),
		Config: Config{
			Architecture: Architecture,
			Entrypoint:   file.Config.Entrypoint,
			Command:      file.Config.Cmd,
			Env:          parseEnv(file.Config.Env),
			WorkingDir:   file.Config.WorkingDir,
			User:         file.Config.User,
			StopSignal:   file.Config.StopSignal,
			Health:       health,
			Volumes:      slices.Sorted(maps.Keys(file.Config.Volumes)),
			ExposedPorts: slices.Sorted(maps.Keys(file.Config.ExposedPorts)),
		},
		layers: layers,
	}, nil
}

// parseEnv returns the variables of a list of NAME=VALUE, and skips other entries.
func parseEnv(entries []string) map[string]string {
	env := map[string]string{}
	for _, entry := range entries {
		name, value, hasValue := strings.Cut(entry, "=")
		if hasValue && name != "" {
			env[name] = value
		}
	}
	return env
}

// newLayers returns the layers with the digests of a configuration. The caller sets their open functions.
func newLayers(diffIDs []v1.Hash) ([]layer, error) {
	if len(diffIDs) == 0 {
		return nil, fmt.Errorf("%w: it has no layers", ErrInvalid)
	}

	if len(diffIDs) > maxLayers {
		return nil, fmt.Errorf("%w: it has more than %d layers", ErrLimit, maxLayers)
	}

	var layers []layer
	for _, digest := range diffIDs {
		if digest.Algorithm != "sha256" {
			return nil, fmt.Errorf("%w: a layer has a digest of the kind %.20q", ErrInvalid, digest.Algorithm)
		}
		layers = append(layers, layer{diffID: digest.Hex})
	}
	return layers, nil
}

// convert does the work of Write in this process.
func (i *Image) convert(ctx context.Context, f erofs.File, limits Limits) error {
	t := newTree(erofs.NewWriter(f), limits)
	for n, l := range i.layers {
		if err := t.addLayer(ctx, l); err != nil {
			return fmt.Errorf("layer %d of %d: %w", n+1, len(i.layers), err)
		}
	}

	id, err := hex.DecodeString(i.ID)
	if err != nil {
		return fmt.Errorf("decode the id of the image: %w", err)
	}
	uuid := [16]byte(id[:16]) // separates images that differ only in their configuration
	return t.w.Finish(t.root, uuid)
}

// addLayer applies a layer, and verifies its digest against the configuration.
func (t *tree) addLayer(ctx context.Context, l layer) error {
	stored, err := l.open(ctx)
	if err != nil {
		return err
	}
	defer stored.Close()

	plain, err := Decompress(stored)
	if err != nil {
		return err
	}
	defer plain.Close()

	in := &digestReader{r: plain, sum: sha256.New(), bytesLeft: &t.layerBytesLeft}
	if err := t.applyLayer(in); err != nil {
		return err
	}

	// Bytes after the end of the archive are part of the digest.
	if _, err := io.Copy(io.Discard, in); err != nil {
		return fmt.Errorf("read: %w", err)
	}
	if got := hex.EncodeToString(in.sum.Sum(nil)); got != l.diffID {
		return fmt.Errorf("%w: the layer has the digest %.12s, and the image says %.12s", ErrInvalid, got, l.diffID)
	}
	return nil
}

// digestReader is a reader that hashes its data, and fails after a limit.
type digestReader struct {
	r         io.Reader
	sum       hash.Hash
	bytesLeft *int64
}

func (m *digestReader) Read(p []byte) (int, error) {
	n, err := m.r.Read(p)
	m.sum.Write(p[:n])
	*m.bytesLeft -= int64(n)
	if *m.bytesLeft < 0 {
		return n, fmt.Errorf("%w: its layers unpack to more than the limit", ErrLimit)
	}
	return n, err
}
