package draft

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/oci/erofs"
)

// packFiles writes a file or a directory to a temporary file, as the EROFS file system of a MountedFiles. The note
// tells the user about files that are left out.
func packFiles(path string) (f *os.File, note string, err error) {
	if path, err = filepath.EvalSymlinks(path); err != nil {
		return nil, "", err
	}
	if f, err = ScratchFile(); err != nil {
		return nil, "", err
	}
	p := filePacker{w: erofs.NewWriter(f), seen: map[[2]uint64]*erofs.Inode{}}
	content, err := p.pack(path)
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

// pack returns the inode for a path, or nil for a kind of file that can't be copied.
func (p *filePacker) pack(path string) (i *erofs.Inode, err error) {
	info, err := os.Lstat(path)
	if err != nil {
		return nil, err
	}
	st := info.Sys().(*syscall.Stat_t)
	id := [2]uint64{st.Dev, st.Ino}
	if p.seen[id] != nil {
		return p.seen[id], nil
	}
	i = &erofs.Inode{Mode: st.Mode, UID: st.Uid, GID: st.Gid, MtimeSec: max(info.ModTime().Unix(), 0), MtimeNs: uint32(info.ModTime().Nanosecond())}
	switch info.Mode().Type() {
	case 0:
		f, err := os.Open(path)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		p.seen[id] = i
		i.Data, err = p.w.Write(f)
		return i, err
	case fs.ModeSymlink:
		i.Target, err = os.Readlink(path)
		return i, err
	case fs.ModeDir:
		i.Entries, err = p.packEntries(path)
		return i, err
	}
	p.leftOut = append(p.leftOut, path)
	return nil, nil
}

func (p *filePacker) packEntries(dir string) (map[string]*erofs.Inode, error) {
	list, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	entries := map[string]*erofs.Inode{}
	for _, e := range list {
		if i, err := p.pack(filepath.Join(dir, e.Name())); err != nil {
			return nil, err
		} else if i != nil {
			entries[e.Name()] = i
		}
	}
	return entries, nil
}
