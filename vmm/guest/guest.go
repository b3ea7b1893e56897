// Package guest packs the initramfs of a guest: for container images, or for the tests.
//
// A microVM starts from a kernel and an initramfs. The kernel comes unchanged from a distribution.
// The initramfs is the guest's whole user space: one static program as /init, and kernel modules,
// because distributions build virtio as modules.
//
//	/init                  cmd/blixard-guest, or cmd/blixard-testguest
//	/modules/00-NAME.ko    in the order in which they must be loaded
//	/dev /proc /sys ...    empty, mounted by init
//
// Only this package selects and orders the modules: init loads all files, sorted by name. A module
// that is built in or missing has no file.
//
// The same input gives the same bytes, so hosts can cache an initramfs by its sha256. The archive is
// not compressed, because an emulated CPU copies 4 MB faster than it unpacks them.
//
// Package boot defines the guest's parameters, and package agent its protocol with the host.
package guest

import (
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/cavaliergopher/cpio"
)

// File is one entry of an initramfs. A directory has a path that ends in "/"
// and no data. Directories above a file need not be listed.
type File struct {
	Path string // relative to the guest's root, clean
	Exec bool   // mode 0755 rather than 0644
	Data []byte
}

// Errors of Write.
var (
	ErrPath      = errors.New("not a path inside the initramfs")
	ErrDuplicate = errors.New("occurs twice")
)

// Files returns the guest's user space: init, and modules in load order.
func Files(init []byte, modules []Module) []File {
	files := []File{
		{Path: "init", Exec: true, Data: init},
		{Path: "dev/"},
		{Path: "proc/"},
		{Path: "sys/"},
		{Path: "run/"},
		{Path: "tmp/"},
	}
	for i, m := range modules {
		files = append(files, File{Path: fmt.Sprintf("modules/%02d-%s.ko", i, m.Name), Data: m.Data})
	}
	return files
}

// Padding returns the zeros that extend an initrd of a size to whole pages. The kernel skips them.
//
// On QEMU's microvm, the firmware of Debian 13 has the ACPI tables in the last page of the memory. QEMU loads a last,
// partial page of an initrd over them, and the guest then hangs without a message. Whole pages end below the tables.
func Padding(size int64) []byte {
	const page = 4096
	return make([]byte, (page-size%page)%page)
}

// Write writes files as an initramfs (cpio, "newc"), with its Padding. The bytes depend on
// nothing but the files: not on their order, the clock, or the machine.
func Write(w io.Writer, files []File) error {
	all, err := withParents(files)
	if err != nil {
		return fmt.Errorf("pack initramfs: %w", err)
	}

	archive := &countingWriter{w: w}
	cw := cpio.NewWriter(archive)
	for i, f := range all {
		if err := cw.WriteHeader(cpioHeader(f, i+1)); err != nil {
			return fmt.Errorf("pack initramfs: %s: %w", f.Path, err)
		}
		if _, err := cw.Write(f.Data); err != nil {
			return fmt.Errorf("pack initramfs: %s: %w", f.Path, err)
		}
	}
	if err := cw.Close(); err != nil {
		return fmt.Errorf("pack initramfs: %w", err)
	}

	if _, err := w.Write(Padding(archive.size)); err != nil {
		return fmt.Errorf("pack initramfs: %w", err)
	}
	return nil
}

// countingWriter counts the bytes that it passes on.
type countingWriter struct {
	w    io.Writer
	size int64
}

func (c *countingWriter) Write(p []byte) (int, error) {
	n, err := c.w.Write(p)
	c.size += int64(n)
	return n, err
}

func (f File) isDir() bool { return strings.HasSuffix(f.Path, "/") }

// name returns the path without the final slash of a directory.
func (f File) name() string { return strings.TrimSuffix(f.Path, "/") }

func cpioHeader(f File, inode int) *cpio.Header {
	h := &cpio.Header{Name: f.name(), Inode: int64(inode), Links: 1, Size: int64(len(f.Data))}
	switch {
	case f.isDir():
		h.Mode = cpio.TypeDir | 0o755
		h.Links = 2
	case f.Exec:
		h.Mode = cpio.TypeReg | 0o755
	default:
		h.Mode = cpio.TypeReg | 0o644
	}
	return h
}

// withParents validates the files, adds missing directories, and sorts each directory before its
// contents. The kernel unpacks in order and does not create parents.
func withParents(files []File) ([]File, error) {
	byName := map[string]File{}
	for _, f := range files {
		if err := validateFile(f); err != nil {
			return nil, fmt.Errorf("%q: %w", f.Path, err)
		}
		if _, ok := byName[f.name()]; ok {
			return nil, fmt.Errorf("%q: %w", f.Path, ErrDuplicate)
		}
		byName[f.name()] = f
	}

	for _, f := range files {
		for dir := path.Dir(f.name()); dir != "."; dir = path.Dir(dir) {
			if existing, ok := byName[dir]; ok && !existing.isDir() {
				return nil, fmt.Errorf("%q: %w: %s is a file", f.Path, ErrPath, dir)
			}
			byName[dir] = File{Path: dir + "/"}
		}
	}

	all := make([]File, 0, len(byName))
	for _, f := range byName {
		all = append(all, f)
	}
	slices.SortFunc(all, func(a, b File) int { return strings.Compare(a.Path, b.Path) })
	return all, nil
}

// validateFile rejects a path that would leave the guest's root, end the archive early, or be
// truncated by the kernel.
func validateFile(f File) error {
	const longest = 4095 // PATH_MAX less its NUL: the kernel skips longer ones

	name := f.name()
	isRelativeAndClean := path.Clean("/"+name) == "/"+name
	switch {
	case name == "" || !isRelativeAndClean:
		return fmt.Errorf("%w: want it relative and clean", ErrPath)
	case strings.ContainsRune(name, 0):
		return fmt.Errorf("%w: the path has a NUL", ErrPath)
	case name == "TRAILER!!!":
		return fmt.Errorf("%w: that name ends an archive", ErrPath)
	case len(name) > longest:
		return fmt.Errorf("%w: %d bytes, at most %d", ErrPath, len(name), longest)
	case f.isDir() && len(f.Data) > 0:
		return fmt.Errorf("%w: a directory with data", ErrPath)
	}
	return nil
}
