package storage

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// The entries of a snapshot's directory.
const (
	ManifestName = "manifest.json"
	MemoryFile   = "memory" // QEMU's migration stream
	VMDir        = "vm"     // the files that other hypervisors write themselves
	DisksDir     = "disks"  // also in a VM's directory
)

// maxManifestSize limits manifest.json, in bytes.
const maxManifestSize = 1 << 20

// Manifest is manifest.json.
type Manifest struct {
	Instance   shim.Instance        `json:"instance"`
	Hypervisor blixardv1.Hypervisor `json:"hypervisor"`
	Version    string               `json:"version"`
	Machine    string               `json:"machine"`
	// Token is that of the guest's container.Config, which a restored guest keeps.
	Token    string `json:"token,omitempty"`
	PausedMs uint32 `json:"pausedMs"`
	// TSC is the TSC frequency that the guest depends on, as a shape entry. The field is empty under
	// KVM.
	TSC   string      `json:"tsc,omitempty"`
	Files []SavedFile `json:"files"`

	// Runner is the store path of a Nix VM's runner, which contains the hypervisor. Shape then replaces Version, Machine and TSC.
	Runner string `json:"runner,omitempty"`
	Shape  string `json:"shape,omitempty"`
	// Boot is the newest report of a guest that reports its boot.
	Boot *logv1.BootReport `json:"boot,omitempty"`
	// WhyNoMemory is set if the snapshot has only disks.
	WhyNoMemory string `json:"whyNoMemory,omitempty"`
}

// SavedFile is one file of a snapshot. Sum covers the non-zero blocks and their offsets.
type SavedFile struct {
	Name string `json:"name"`
	Size int64  `json:"size"`
	Sum  string `json:"sha256"`
}

var (
	errNoSnapshot = errors.New("the files of the snapshot are missing")
	// ErrSnapshotFull means that the host has no space for a snapshot.
	ErrSnapshotFull = errors.New("not enough disk space: free space on the host")
)

// ReadManifest returns the manifest of the snapshot in dir, and its summary for the cluster.
func ReadManifest(fsys vfs.FS, dir string) (*Manifest, *logv1.SnapshotImage, error) {
	content, err := vfs.ReadFile(fsys, filepath.Join(dir, ManifestName), maxManifestSize)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil, errNoSnapshot
	}
	if err != nil {
		return nil, nil, err
	}

	manifest := new(Manifest)
	if err := json.Unmarshal(content, manifest); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", ManifestName, err)
	}

	sum := sha256.Sum256(content)
	summary := &logv1.SnapshotImage{
		SizeBytes:   uint64(hostfs.Usage(fsys, dir)),
		Sha256:      hex.EncodeToString(sum[:]),
		Version:     manifest.Version,
		Machine:     manifest.Machine,
		PausedMs:    manifest.PausedMs,
		WhyNoMemory: manifest.WhyNoMemory,
	}
	return manifest, summary, nil
}

// checksumFile returns the size and checksum of the file with a name relative to dir.
func checksumFile(ctx context.Context, fsys vfs.FS, dir, name string) (SavedFile, error) {
	file, err := fsys.OpenRead(filepath.Join(dir, name))
	if err != nil {
		return SavedFile{}, err
	}
	defer file.Close()

	info, err := file.Info()
	if err != nil {
		return SavedFile{}, err
	}

	sum := sha256.New()
	err = hostfs.EachBlock(ctx, file, info.Size, func(at int64, block []byte) error {
		sum.Write(binary.BigEndian.AppendUint64(nil, uint64(at)))
		sum.Write(block)
		return nil
	})
	if err != nil {
		return SavedFile{}, err
	}
	return SavedFile{Name: name, Size: info.Size, Sum: hex.EncodeToString(sum.Sum(nil))}, nil
}

// checksumFiles returns the size and checksum of each file below dir, sorted by name.
func checksumFiles(ctx context.Context, fsys vfs.FS, dir string) (list []SavedFile, err error) {
	err = vfs.Walk(fsys, dir, func(path string, info vfs.Info) error {
		if info.IsDir {
			return nil
		}

		name, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		saved, err := checksumFile(ctx, fsys, dir, name)
		if err != nil {
			return err
		}
		list = append(list, saved)
		return nil
	})

	slices.SortFunc(list, func(a, b SavedFile) int { return strings.Compare(a.Name, b.Name) })
	return list, err
}

// Verify returns an error unless the files in dir match the manifest.
func (m *Manifest) Verify(ctx context.Context, fsys vfs.FS, dir string) error {
	for _, want := range m.Files {
		if !filepath.IsLocal(want.Name) {
			return fmt.Errorf("%s has a path outside of the snapshot: %.80q", ManifestName, want.Name)
		}

		got, err := checksumFile(ctx, fsys, dir, want.Name)
		if err != nil {
			return fmt.Errorf("the snapshot is damaged: %w", err)
		}
		if got != want {
			return fmt.Errorf("the snapshot is damaged, because %s has changed: delete the snapshot, and take another", want.Name)
		}
	}
	return nil
}

// Finalize records the size and checksum of each file below dir, and writes the manifest there.
func (m *Manifest) Finalize(ctx context.Context, fsys vfs.FS, dir string) (err error) {
	m.Files, err = checksumFiles(ctx, fsys, dir)
	if err != nil {
		return fmt.Errorf("compute the checksums of the snapshot: %w", err)
	}
	return vfs.WriteJSON(fsys, filepath.Join(dir, ManifestName), m)
}
