package draft

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/cli/sheetfile"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/oci/erofs"
)

// packFiles writes a file or a directory to a temporary file, as the EROFS file system of a MountedFiles. The note
// tells the user about files that are left out.
func packFiles(path string) (f *os.File, note string, err error) {
	return writeFiles(path, func(p *filePacker) (*erofs.Inode, error) { return p.packPath(path) })
}

// packFile is packFiles for a file in memory.
func packFile(file *specfile.File) (*os.File, string, error) {
	return writeFiles("", func(p *filePacker) (*erofs.Inode, error) { return p.packMemory(file) })
}

func (p *filePacker) packPath(path string) (*erofs.Inode, error) {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return nil, err
	}
	content, err := p.pack(unix.AT_FDCWD, path, path)
	if slices.Contains(p.sheets, path) {
		return nil, sheetfile.Refusal(path, "the upload")
	}
	if err == nil && content == nil {
		return nil, fmt.Errorf("%s is not a regular file or a directory", path)
	}
	return content, err
}

func (p *filePacker) packMemory(file *specfile.File) (*erofs.Inode, error) {
	if sheetfile.IsIn(file.Content) {
		return nil, errors.New("the file is a recovery sheet or a saved cluster state, which no guest may read")
	}
	data, err := p.w.Write(bytes.NewReader(file.Content))
	return &erofs.Inode{Mode: unix.S_IFREG | file.Mode, UID: file.UID, GID: file.GID, Data: data}, err
}

// writeFiles writes a file system whose only entry is the result of pack. path is for the note.
func writeFiles(path string, pack func(*filePacker) (*erofs.Inode, error)) (f *os.File, note string, err error) {
	f, err = ScratchFile()
	if err != nil {
		return nil, "", fmt.Errorf("create a temporary file for the upload: %w", err)
	}

	packer := filePacker{w: erofs.NewWriter(f), seen: map[fileID]*erofs.Inode{}}
	content, err := pack(&packer)
	if err != nil {
		_ = f.Close()
		return nil, "", err
	}

	root := &erofs.Inode{Mode: erofs.TypeDir | 0o755, Entries: map[string]*erofs.Inode{abi.ContentName: content}}
	var noUUID [16]byte
	if err := packer.w.Finish(root, noUUID); err != nil {
		_ = f.Close()
		return nil, "", fmt.Errorf("pack the files for the upload: %w", err)
	}

	var notes []string
	for _, leftOut := range packer.sheets {
		noun, _ := sheetfile.Describe(leftOut)
		notes = append(notes, fmt.Sprintf("The upload leaves out %s %q, which belongs in a safe place", noun, leftOut))
	}
	if leftOut := packer.leftOut; len(leftOut) > 0 {
		notes = append(notes, fmt.Sprintf("The upload of %s lacks %d sockets, FIFOs or devices, such as %q", path, len(leftOut), leftOut[0]))
	}
	return f, strings.Join(notes, ".\n"), nil
}

type filePacker struct {
	w       *erofs.Writer
	seen    map[fileID]*erofs.Inode // regular files, so that hard links share an inode
	leftOut []string
	sheets  []string // the recovery sheets, which are left out too
}

// fileID identifies a file of this machine.
type fileID struct{ device, inode uint64 }

// pack returns the inode for a name in an open directory, or nil for a file that is left out. Another user may be
// replacing the files, so each is opened only once, and never through a symbolic link.
func (p *filePacker) pack(dir int, name, path string) (*erofs.Inode, error) {
	// Opening a device can have effects, so the kind of the file is checked first.
	var st unix.Stat_t
	if err := unix.Fstatat(dir, name, &st, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	if linked := p.seen[idOf(&st)]; linked != nil {
		return linked, nil
	}

	switch st.Mode & unix.S_IFMT {
	case unix.S_IFREG, unix.S_IFDIR:
		return p.packContent(dir, name, path)
	case unix.S_IFLNK:
		target := make([]byte, unix.PathMax)
		n, err := unix.Readlinkat(dir, name, target)
		if err != nil {
			return nil, &fs.PathError{Op: "readlink", Path: path, Err: err}
		}
		link := inodeOf(&st)
		link.Target = string(target[:n])
		return link, nil
	}
	p.leftOut = append(p.leftOut, path)
	return nil, nil
}

// packContent packs a regular file or a directory. The name may have been replaced since pack checked it, so the
// owner and the mode come from the open file, and a FIFO does not block the call.
func (p *filePacker) packContent(dir int, name, path string) (*erofs.Inode, error) {
	fd, err := unix.Openat(dir, name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil && sheetfile.IsAt(path) { // of another user
		p.sheets = append(p.sheets, path)
		return nil, nil
	}
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	f := os.NewFile(uintptr(fd), path)
	defer f.Close()

	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, &fs.PathError{Op: "stat", Path: path, Err: err}
	}

	inode := inodeOf(&st)
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		inode.Entries, err = p.packEntries(f)
	case unix.S_IFREG:
		if sheetfile.Is(f) {
			p.sheets = append(p.sheets, path)
			return nil, nil
		}
		p.seen[idOf(&st)] = inode
		inode.Data, err = p.w.Write(f)
	default:
		err = fmt.Errorf("%s was replaced during the copy", path)
	}
	return inode, err
}

func idOf(st *unix.Stat_t) fileID {
	return fileID{device: uint64(st.Dev), inode: st.Ino} //nolint:unconvert // Dev has 32 bits on macOS
}

func inodeOf(st *unix.Stat_t) *erofs.Inode {
	mode := uint32(st.Mode) //nolint:unconvert // Mode has 16 bits on macOS
	return &erofs.Inode{
		Mode:     mode,
		UID:      st.Uid,
		GID:      st.Gid,
		MtimeSec: max(st.Mtim.Sec, 0),
		MtimeNs:  uint32(st.Mtim.Nsec),
	}
}

func (p *filePacker) packEntries(dir *os.File) (map[string]*erofs.Inode, error) {
	names, err := dir.Readdirnames(0)
	if err != nil {
		return nil, err
	}
	slices.Sort(names) // the same files must have the same digest

	entries := map[string]*erofs.Inode{}
	for _, name := range names {
		inode, err := p.pack(int(dir.Fd()), name, filepath.Join(dir.Name(), name))
		if err != nil {
			return nil, err
		}
		if inode != nil {
			entries[name] = inode
		}
	}
	return entries, nil
}
