// Package archive copies files as tar archives, with the rules of "docker cp".
//
// An archive has one top entry with everything else below it. The top entry is named after the
// copied file or directory, or "." for the content of a directory. Files keep their modes, times, hard links
// and extended attributes, and blocks of zeros become holes. Sockets are left out.
package archive

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// TopName returns the name of the top entry in the archive of a path.
func TopName(path string) string {
	if name := filepath.Base(path); name != "/" && name != ".." {
		return name
	}
	return "."
}

// Pack writes the archive of a path. With followLink, a path that is a symbolic link stands for its
// target. Links below the path are never followed.
func Pack(w io.Writer, path string, followLink bool) (err error) {
	top := TopName(path)
	if followLink {
		if path, err = filepath.EvalSymlinks(path); err != nil {
			return err
		}
	}

	p := packer{tar.NewWriter(w), map[fileID]string{}}
	err = filepath.Walk(path, func(file string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		if file == path && info.Mode()&(fs.ModeSocket|fs.ModeDevice) != 0 {
			return fmt.Errorf("%s is not a regular file or a directory", path)
		}
		if info.Mode()&fs.ModeSocket != 0 {
			return nil
		}
		below, err := filepath.Rel(path, file)
		if err != nil {
			return err
		}
		return p.packFile(file, filepath.Join(top, below), info)
	})
	if err != nil {
		return err
	}
	return p.Close()
}

type packer struct {
	*tar.Writer
	linked map[fileID]string // the first name of each file with hard links
}

type fileID struct{ device, inode uint64 }

func (p packer) packFile(file, name string, info fs.FileInfo) (err error) {
	var target string
	if info.Mode()&fs.ModeSymlink != 0 {
		if target, err = os.Readlink(file); err != nil {
			return err
		}
	}
	h, err := tar.FileInfoHeader(info, target)
	if err != nil {
		return err
	}
	h.Name = name
	h.Format = tar.FormatPAX // only PAX has fractions of a second
	h.AccessTime = time.Time{}
	h.ChangeTime = time.Time{}
	if info.IsDir() {
		h.Name += "/"
	}

	if st := info.Sys().(*syscall.Stat_t); st.Nlink > 1 && !info.IsDir() {
		id := fileID{uint64(st.Dev), st.Ino} //nolint:unconvert // Dev has 32 bits on macOS
		if first, seen := p.linked[id]; seen {
			h.Typeflag = tar.TypeLink
			h.Linkname = first
			h.Size = 0
			return p.WriteHeader(h)
		}
		p.linked[id] = name
	}

	h.PAXRecords, err = readAttributes(file)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return p.WriteHeader(h)
	}

	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	var content io.Reader = f
	if h.Size <= int64(os.Getpagesize()) { // files in /proc and /sys report 0 or a page as their size
		data, err := readUnsized(f)
		if err != nil {
			return err
		}
		content = bytes.NewReader(data)
		h.Size = int64(len(data))
	}

	if err := p.WriteHeader(h); err != nil {
		return err
	}
	if _, err = io.CopyN(p, content, h.Size); errors.Is(err, io.EOF) {
		return fmt.Errorf("%s became shorter while it was copied", file)
	}
	return err
}

// maxUnsizedBytes limits a file that is read into memory, because its header must have the size before the content.
const maxUnsizedBytes = 16 << 20

// readUnsized returns the whole content of a file whose reported size may be wrong.
func readUnsized(f *os.File) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(f, maxUnsizedBytes+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxUnsizedBytes {
		return nil, fmt.Errorf("%s does not report its size, and has more than %d MiB", f.Name(), maxUnsizedBytes>>20)
	}
	return data, nil
}
