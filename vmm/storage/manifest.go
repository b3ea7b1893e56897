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

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

var ErrSuperseded = errors.New("it is not needed any more")

const (
	NewSuffix    = ".new"
	ManifestFile = "manifest.json"
	MemoryFile   = "memory"
	VMFolder     = "vm"
	DisksFolder  = "disks"
	DisksNew     = "disks.new"
	DisksBefore  = "disks.before"
)

// Manifest is manifest.json.
type Manifest struct {
	Instance   shim.Instance    `json:"instance"`
	Hypervisor logv1.Hypervisor `json:"hypervisor"`
	Version    string           `json:"version"`
	Machine    string           `json:"machine"`
	PausedMs   uint32           `json:"pausedMs"`
	// Counter is the TSC frequency that the guest depends on, as a shape entry. The field is empty under
	// KVM, and in older snapshots.
	Counter string      `json:"counter,omitempty"`
	Files   []SavedFile `json:"files"`
	// Key of a saved boot: see warm.go.
	Key string `json:"key,omitempty"`
}

// SavedFile is one file of a snapshot. Sum covers the non-zero blocks and their offsets.
type SavedFile struct {
	Name string `json:"name"`
	Size int64  `json:"size"`
	Sum  string `json:"sha256"`
}

var (
	ErrNoSnapshot   = errors.New("the files of the snapshot are missing")
	ErrSnapshotFull = errors.New("not enough disk space: free space on the host")
)

// ReadManifest returns the manifest of the snapshot in dir, and its summary for the cluster.
func ReadManifest(dir string) (*Manifest, *logv1.SnapshotImage, error) {
	b, err := vmdir.ReadFile(filepath.Join(dir, ManifestFile), 1<<20)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil, ErrNoSnapshot
	}
	if err != nil {
		return nil, nil, err
	}
	m := new(Manifest)
	if err := json.Unmarshal(b, m); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", ManifestFile, err)
	}
	sum := sha256.Sum256(b)
	return m, &logv1.SnapshotImage{
		SizeBytes: uint64(Usage(dir)), Sha256: hex.EncodeToString(sum[:]), Version: m.Version, Machine: m.Machine, PausedMs: m.PausedMs,
	}, nil
}

func WriteManifest(dir string, m *Manifest) error { return vmdir.WriteJSON(dir, ManifestFile, m) }

func checksumFile(ctx context.Context, path string) (SavedFile, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return SavedFile{}, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return SavedFile{}, err
	}
	h := sha256.New()
	err = eachBlock(ctx, f, st.Size(), func(at int64, b []byte) error {
		h.Write(binary.BigEndian.AppendUint64(nil, uint64(at)))
		h.Write(b)
		return nil
	})
	return SavedFile{Size: st.Size(), Sum: hex.EncodeToString(h.Sum(nil))}, err
}

// ChecksumFiles returns the size and checksum of each file below dir, sorted by name.
func ChecksumFiles(ctx context.Context, dir string) (list []SavedFile, err error) {
	err = filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		f, err := checksumFile(ctx, path)
		if err == nil {
			f.Name, err = filepath.Rel(dir, path)
			list = append(list, f)
		}
		return err
	})
	slices.SortFunc(list, func(a, b SavedFile) int { return compareNames(a.Name, b.Name) })
	return list, err
}

func compareNames(a, b string) int {
	if a < b {
		return -1
	}
	return 1
}

func VerifyChecksums(ctx context.Context, dir string, m *Manifest) error {
	for _, want := range m.Files {
		if !filepath.IsLocal(want.Name) {
			return fmt.Errorf("%s has a path outside of the snapshot: %.80q", ManifestFile, want.Name)
		}
		got, err := checksumFile(ctx, filepath.Join(dir, want.Name))
		if err != nil {
			return fmt.Errorf("the snapshot is damaged: %w", err)
		}
		if got.Name = want.Name; got != want {
			return fmt.Errorf("the snapshot is damaged, because %s has changed: delete the snapshot, and take another", want.Name)
		}
	}
	return nil
}
