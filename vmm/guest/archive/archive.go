// Package archive copies files as tar archives, with the rules of "docker cp".
//
// An archive has one top entry with everything else below it. The top entry is named after the
// copied file or directory, or "." for the content of a directory. Files keep their modes, times, hard links
// and extended attributes, and blocks of zeros become holes. Sockets are left out, because tar has no type for them.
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
	"slices"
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
// target. Links below the path are never followed. The archive of / has /proc, /sys and /dev as empty directories.
// leftOut, if set, is called for each socket.
func Pack(w io.Writer, path string, followLink bool, leftOut func(what, name string)) error {
	top := TopName(path)
	if followLink {
		target, err := filepath.EvalSymlinks(path)
		if err != nil {
			return err
		}
		path = target
	}

	p := packer{Writer: tar.NewWriter(w), linked: map[fileID]string{}, leftOut: leftOut}
	if err := p.packTree(path, top); err != nil {
		return err
	}
	return p.Close()
}

// Pipe runs write in the background, and returns a reader of its output and its error. The caller closes the reader.
func Pipe(write func(io.Writer) error) io.ReadCloser {
	r, w := io.Pipe()
	go func() { w.CloseWithError(write(w)) }()
	return r
}

// kernelDirs have the kernel's views of the running system, many of which can't be read.
var kernelDirs = []string{"/proc", "/sys", "/dev"}

type packer struct {
	*tar.Writer
	linked  map[fileID]string // the first name of each file with hard links
	leftOut func(what, name string)
}

type fileID struct{ device, inode uint64 }

// packTree packs path and everything below it, with top as the name of path.
func (p packer) packTree(path, top string) error {
	return filepath.Walk(path, func(file string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}

		isSocket := info.Mode()&fs.ModeSocket != 0
		isDevice := info.Mode()&fs.ModeDevice != 0
		if file == path && (isSocket || isDevice) {
			return fmt.Errorf("%s is not a regular file or a directory", path)
		}

		below, err := filepath.Rel(path, file)
		if err != nil {
			return err
		}
		name := filepath.Join(top, below)
		if isSocket {
			if p.leftOut != nil {
				p.leftOut("the socket", name)
			}
			return nil
		}
		if err := p.packFile(file, name, info); err != nil {
			return err
		}

		if file != path && info.IsDir() && slices.Contains(kernelDirs, file) {
			return filepath.SkipDir
		}
		return nil
	})
}

// packFile adds one entry with a name to the archive.
func (p packer) packFile(file, name string, info fs.FileInfo) error {
	header, err := newHeader(file, name, info)
	if err != nil {
		return err
	}

	// Of a file with hard links, only the first name gets the content.
	st := info.Sys().(*syscall.Stat_t)
	if st.Nlink > 1 && !info.IsDir() {
		id := fileID{device: uint64(st.Dev), inode: st.Ino} //nolint:unconvert // Dev has 32 bits on macOS
		if firstName, seen := p.linked[id]; seen {
			header.Typeflag = tar.TypeLink
			header.Linkname = firstName
			header.Size = 0
			return p.WriteHeader(header)
		}
		p.linked[id] = name
	}

	header.PAXRecords, err = readAttributes(file)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return p.WriteHeader(header)
	}
	return p.packContent(file, header)
}

func newHeader(file, name string, info fs.FileInfo) (*tar.Header, error) {
	var linkTarget string
	if info.Mode()&fs.ModeSymlink != 0 {
		var err error
		linkTarget, err = os.Readlink(file)
		if err != nil {
			return nil, err
		}
	}

	header, err := tar.FileInfoHeader(info, linkTarget)
	if err != nil {
		return nil, err
	}
	header.Name = name
	if info.IsDir() {
		header.Name += "/"
	}
	header.Format = tar.FormatPAX // only PAX has fractions of a second
	header.AccessTime = time.Time{}
	header.ChangeTime = time.Time{}
	return header, nil
}

// packContent writes the header and the content of a regular file.
func (p packer) packContent(file string, header *tar.Header) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()

	// Files in /proc and /sys report 0 or a page as their size.
	var content io.Reader = f
	if header.Size <= int64(os.Getpagesize()) {
		data, err := readUnsized(f)
		if err != nil {
			return err
		}
		content = bytes.NewReader(data)
		header.Size = int64(len(data))
	}

	if err := p.WriteHeader(header); err != nil {
		return err
	}
	_, err = io.CopyN(p, content, header.Size)
	if errors.Is(err, io.EOF) {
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
