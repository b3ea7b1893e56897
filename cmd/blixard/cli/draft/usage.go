package draft

import (
	"archive/tar"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
)

// Usage is what some files need in a volume.
type Usage struct {
	Files uint64 // including directories and symbolic links
	Bytes uint64 // in whole blocks, including holes
	// AllocatedBytes is the space that the files of a directory use now, without holes.
	AllocatedBytes uint64
}

// The file system of a volume has these blocks, and a fixed number of inodes for its size.
const (
	blockBytes    = 4 << 10
	bytesPerInode = 16 << 10
)

func (u *Usage) add(size int64) {
	blocks := (uint64(max(size, 0)) + blockBytes - 1) / blockBytes
	u.Files++
	u.Bytes += max(blocks, 1) * blockBytes
}

// AddEntry counts an entry of an archive.
func (u *Usage) AddEntry(header *tar.Header) {
	if header.Typeflag != tar.TypeLink {
		u.add(header.Size)
	}
}

// VolumeBytes returns the size of a new volume with space for twice the files: whole GiB, and at least NewVolumeBytes.
func (u Usage) VolumeBytes() uint64 {
	const gib = 1 << 30
	wanted := 2 * max(u.Bytes, u.Files*bytesPerInode)
	return max(NewVolumeBytes, (wanted+gib-1)/gib*gib)
}

// MeasureDirectory returns the usage of a directory, and shows the progress. It follows no symbolic link below dir.
func MeasureDirectory(t *output.Terminal, dir string) (Usage, error) {
	progress := t.NewProgress()
	defer progress.Clear()

	var usage Usage
	linked := map[fileID]bool{}
	err := filepath.Walk(dir+"/", func(_ string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}

		if !isFirstLink(linked, info) {
			return nil
		}

		usage.add(info.Size())
		usage.AllocatedBytes += allocatedBytes(info)
		if usage.Files%1000 == 0 {
			progress.Set("measuring %s: %d files", dir, usage.Files)
		}
		return nil
	})
	return usage, err
}

// MeasureShare returns the space that a directory or a file uses, as a host measures it for a backup.
func MeasureShare(t *output.Terminal, path string) (uint64, error) {
	if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
		return allocatedBytes(info), nil
	}
	usage, err := MeasureDirectory(t, path)
	return usage.AllocatedBytes, err
}

func allocatedBytes(info fs.FileInfo) uint64 {
	const statBlockBytes = 512
	return uint64(info.Sys().(*syscall.Stat_t).Blocks) * statBlockBytes
}

// isFirstLink reports whether a file is not another name for one in linked, and adds the file if it has several names.
func isFirstLink(linked map[fileID]bool, info fs.FileInfo) bool {
	st := info.Sys().(*syscall.Stat_t)
	if st.Nlink <= 1 || info.IsDir() {
		return true
	}

	id := fileID{device: uint64(st.Dev), inode: st.Ino} //nolint:unconvert // Dev has 32 bits on macOS
	isFirst := !linked[id]
	linked[id] = true
	return isFirst
}
