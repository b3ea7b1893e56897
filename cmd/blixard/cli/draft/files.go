package draft

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/oci/erofs"
)

// packFiles writes a file or a directory to a temporary file, as the EROFS file system of a MountedFiles. The note
// tells the user about files that are left out.
func packFiles(path string) (f *os.File, note string, err error) {
	if path, err = filepath.EvalSymlinks(path); err != nil {
		return nil, "", err
	}
	return writeFiles(path, func(p *filePacker) (*erofs.Inode, error) { return p.pack(unix.AT_FDCWD, path, path) })
}

// packFile is packFiles for a file in memory.
func packFile(file *specfile.File) (*os.File, string, error) {
	return writeFiles("", func(p *filePacker) (*erofs.Inode, error) {
		data, err := p.w.Write(bytes.NewReader(file.Content))
		return &erofs.Inode{Mode: unix.S_IFREG | file.Mode, UID: file.UID, GID: file.GID, Data: data}, err
	})
}

func writeFiles(path string, pack func(*filePacker) (*erofs.Inode, error)) (f *os.File, note string, err error) {
	if f, err = ScratchFile(); err != nil {
		return nil, "", err
	}
	p := filePacker{w: erofs.NewWriter(f), seen: map[[2]uint64]*erofs.Inode{}}
	content, err := pack(&p)
	if err == nil && content == nil {
		err = fmt.Errorf("%s is not a regular file or a directory", path)
	}
	if err == nil {
		err = p.w.Finish(&erofs.Inode{Mode: erofs.TypeDir | 0o755, Entries: map[string]*erofs.Inode{container.ContentName: content}}, [16]byte{})
	}
	if err != nil {
		f.Close()
		return nil, "", err
	}
	if len(p.leftOut) > 0 {
		note = fmt.Sprintf("The copy of %s lacks %d sockets, FIFOs or devices, such as %q", path, len(p.leftOut), p.leftOut[0])
	}
	return f, note, nil
}

type filePacker struct {
	w       *erofs.Writer
	seen    map[[2]uint64]*erofs.Inode // files, by their device and inode numbers
	leftOut []string
}

// pack returns the inode for a name in an open directory, or nil for a kind of file that can't be copied. Another user may be
// replacing the files, so each is opened only once, and never through a symbolic link.
func (p *filePacker) pack(dir int, name, path string) (*erofs.Inode, error) {
	fd, err := unix.Openat(dir, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	var st unix.Stat_t
	if err == nil {
		defer unix.Close(fd)
		err = unix.Fstat(fd, &st)
	}
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	id := [2]uint64{st.Dev, st.Ino}
	if p.seen[id] != nil {
		return p.seen[id], nil
	}
	i := &erofs.Inode{Mode: st.Mode, UID: st.Uid, GID: st.Gid, MtimeSec: max(st.Mtim.Sec, 0), MtimeNs: uint32(st.Mtim.Nsec)}
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFREG, unix.S_IFDIR:
	case unix.S_IFLNK:
		target := make([]byte, unix.PathMax)
		n, err := unix.Readlinkat(fd, "", target)
		i.Target = string(target[:max(n, 0)])
		return i, err
	default:
		p.leftOut = append(p.leftOut, path)
		return nil, nil
	}
	opened, err := unix.Open(fmt.Sprint("/proc/self/fd/", fd), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	f := os.NewFile(uintptr(opened), path)
	defer f.Close()
	if st.Mode&unix.S_IFMT == unix.S_IFDIR {
		i.Entries, err = p.packEntries(f)
	} else {
		p.seen[id] = i
		i.Data, err = p.w.Write(f)
	}
	return i, err
}

func (p *filePacker) packEntries(dir *os.File) (map[string]*erofs.Inode, error) {
	names, err := dir.Readdirnames(0)
	if err != nil {
		return nil, err
	}
	entries := map[string]*erofs.Inode{}
	for _, name := range slices.Sorted(slices.Values(names)) { // the same files must have the same digest
		if i, err := p.pack(int(dir.Fd()), name, filepath.Join(dir.Name(), name)); err != nil {
			return nil, err
		} else if i != nil {
			entries[name] = i
		}
	}
	return entries, nil
}
