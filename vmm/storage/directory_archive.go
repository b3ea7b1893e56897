package storage

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// In a backup, a directory is a tar archive, which is stored in pieces like a disk. A file that grows would shift all
// later bytes, and so change all later pieces. Therefore some headers are padded with a comment, so that their data
// begin a piece.

const (
	tarBlockBytes   = 512
	attributePrefix = "SCHILY.xattr."
	// hypervisorName is the owner of the files that belong to the user of Nix runners, whose id differs between hosts.
	hypervisorName = "blixard-hypervisor"
)

// Archiver writes the archive of a directory volume. It keeps what SendDirectory keeps.
type Archiver struct {
	// Omit has names at the top of the directory that are not part of the volume.
	Omit []string
	// Hypervisor is the user of Nix runners, or nil.
	Hypervisor *shim.User
}

// listedEntry is a file, a directory or a link, with its path in the volume.
type listedEntry struct {
	name string
	info fs.FileInfo
}

// Write replaces the content of a file with the archive of dir. The number is as for AppendFile. The error is ErrWritten
// if the directory has changed meanwhile.
func (a Archiver) Write(ctx context.Context, dir string, archive *os.File) (copied int64, _ error) {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return 0, err
	}
	defer root.Close()

	before, err := a.list(ctx, root, ".")
	if err != nil {
		return 0, err
	}
	copied, writeErr := a.writeEntries(ctx, root, before, archive)

	// A change may also be the cause of writeErr.
	after, err := a.list(ctx, root, ".")
	if err != nil {
		return 0, err
	}
	isSame := func(x, y listedEntry) bool { return x.name == y.name && IsUntouched(x.info, y.info) }
	if !slices.EqualFunc(before, after, isSame) {
		return 0, ErrWritten
	}
	return copied, writeErr
}

// list returns all that is below a directory, sorted and with parents first. Unlike fs.WalkDir, it accepts names that
// are not UTF-8.
func (a Archiver) list(ctx context.Context, root *os.Root, dir string) (entries []listedEntry, _ error) {
	opened, err := root.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	names, err := opened.Readdirnames(0)
	if err := errors.Join(err, opened.Close(), ctx.Err()); err != nil {
		return nil, err
	}
	slices.Sort(names)

	for _, base := range names {
		name := filepath.Join(dir, base)
		info, err := root.Lstat(name)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, ErrWritten
		}
		if err != nil {
			return nil, err
		}
		hasNoData := info.Mode()&(fs.ModeSocket|fs.ModeNamedPipe) != 0
		if hasNoData || slices.Contains(a.Omit, name) {
			continue
		}

		entries = append(entries, listedEntry{name, info})
		if info.IsDir() {
			children, err := a.list(ctx, root, name)
			if err != nil {
				return nil, err
			}
			entries = append(entries, children...)
		}
	}
	return entries, nil
}

func (a Archiver) writeEntries(ctx context.Context, root *os.Root, entries []listedEntry, archive *os.File) (copied int64, _ error) {
	if err := archive.Truncate(0); err != nil {
		return 0, err
	}

	writer := archiveWriter{file: archive}
	for _, entry := range entries {
		if err := a.writeEntry(ctx, root, entry, &writer); err != nil {
			return 0, fmt.Errorf("%.200q: %w", entry.name, err)
		}
	}
	return writer.copied, archive.Truncate(writer.end + 2*tarBlockBytes) // two empty blocks end an archive
}

func (a Archiver) writeEntry(ctx context.Context, root *os.Root, entry listedEntry, writer *archiveWriter) error {
	attributes := entryHeader(entry.name, entry.info).Attributes
	header := &tar.Header{
		Format:     tar.FormatPAX,
		Name:       entry.name,
		Mode:       int64(attributes.Mode & 0o7777),
		Uid:        int(attributes.Uid),
		Gid:        int(attributes.Gid),
		ModTime:    entry.info.ModTime(),
		PAXRecords: map[string]string{},
	}

	switch entry.info.Mode().Type() {
	case fs.ModeSymlink:
		target, err := root.Readlink(entry.name)
		if err != nil {
			return err
		}
		header.Typeflag = tar.TypeSymlink
		header.Linkname = target
		return writer.add(ctx, header, nil)
	case fs.ModeDir:
		header.Typeflag = tar.TypeDir
	case 0:
		header.Typeflag = tar.TypeReg
		header.Size = entry.info.Size()
		isAtTop := filepath.Dir(entry.name) == "."
		if isAtTop && a.Hypervisor != nil && attributes.Uid == a.Hypervisor.UID {
			header.Uname = hypervisorName
		}
	default:
		return errors.New("a device can't be copied")
	}

	file, err := root.OpenFile(entry.name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer file.Close()

	extended, err := readExtendedAttributes(file)
	if err != nil {
		return fmt.Errorf("read the extended attributes: %w", err)
	}
	for _, attribute := range extended {
		header.PAXRecords[attributePrefix+attribute.Name] = string(attribute.Value)
	}
	return writer.add(ctx, header, file)
}

// archiveWriter is like a tar.Writer, but keeps holes and shares blocks.
type archiveWriter struct {
	file        *os.File
	end, copied int64
}

func (w *archiveWriter) add(ctx context.Context, header *tar.Header, content *os.File) error {
	encoded, err := encodeTarHeader(header)
	if beginsPiece(header) {
		encoded, err = padTarHeader(header, w.end)
	}
	if err != nil {
		return err
	}
	if _, err := w.file.WriteAt(encoded, w.end); err != nil {
		return err
	}
	w.end += int64(len(encoded))
	w.copied += int64(len(encoded))
	if header.Size == 0 {
		return nil
	}

	copied, err := AppendFile(ctx, w.file, w.end, content)
	w.copied += copied
	w.end += header.Size + gapTo(tarBlockBytes, header.Size)
	return err
}

// beginsPiece reports whether the data of an entry are aligned. That is true of each large file, and of about one in each
// 4 MiB of smaller ones. The choice does not depend on other entries, so it is the same in the next backup.
func beginsPiece(header *tar.Header) bool {
	const spacing = 8 * hostv1.PieceBytes
	const headerBytes = 3 * tarBlockBytes
	return int64(crc32.ChecksumIEEE([]byte(header.Name))%spacing) < headerBytes+header.Size
}

// gapTo returns the distance from an offset to the next multiple of a unit, which is 0 for a multiple.
func gapTo(unit, offset int64) int64 { return (unit - offset%unit) % unit }

func encodeTarHeader(header *tar.Header) ([]byte, error) {
	var encoded bytes.Buffer
	err := tar.NewWriter(&encoded).WriteHeader(header)
	return encoded.Bytes(), err
}

// padTarHeader encodes a header for an offset, with a comment that makes it end with a piece.
func padTarHeader(header *tar.Header, offset int64) ([]byte, error) {
	// The length of the comment is encoded too, so each step stays half a block short of the gap.
	for length := int64(1); ; {
		header.PAXRecords["comment"] = strings.Repeat(" ", int(length))
		encoded, err := encodeTarHeader(header)
		gap := gapTo(hostv1.PieceBytes, offset+int64(len(encoded)))
		if err != nil || gap == 0 {
			return encoded, err
		}
		length += gap - tarBlockBytes/2
	}
}

// unpackArchive fills an empty directory from the untrusted archive in a file. hypervisor is as in Archiver.
func unpackArchive(ctx context.Context, archive *os.File, size int64, dir string, hypervisor *shim.User) error {
	position := io.NewSectionReader(archive, 0, size) // lets the reader skip the data, which would fill their holes
	reader := tar.NewReader(position)

	return createEntries(dir, func() (*logv1.VolumeHeader, func(*os.File) error, error) {
		header, err := reader.Next()
		if err == io.EOF {
			return nil, nil, nil
		}
		if err != nil {
			return nil, nil, fmt.Errorf("%w: the data are not the archive of a directory: %w", ErrTransfer, err)
		}

		start, err := position.Seek(0, io.SeekCurrent)
		fill := func(file *os.File) error {
			_, err := copyContent(ctx, file, 0, shiftedDisk{SparseFile{archive}, start}, header.Size)
			return err
		}
		return entryOfArchive(header, hypervisor), fill, err
	})
}

var tarKinds = map[byte]uint32{tar.TypeReg: unix.S_IFREG, tar.TypeDir: unix.S_IFDIR, tar.TypeSymlink: unix.S_IFLNK}

func entryOfArchive(header *tar.Header, hypervisor *shim.User) *logv1.VolumeHeader {
	attributes := &logv1.FileAttributes{
		Mode:       tarKinds[header.Typeflag] | uint32(header.Mode&0o7777),
		Uid:        uint32(header.Uid),
		Gid:        uint32(header.Gid),
		ModifiedNs: header.ModTime.UnixNano(),
		LinkTarget: header.Linkname,
	}
	if header.Uname == hypervisorName && hypervisor != nil {
		attributes.Uid = hypervisor.UID
		attributes.Gid = hypervisor.GID
	}

	for _, key := range slices.Sorted(maps.Keys(header.PAXRecords)) {
		if name, isAttribute := strings.CutPrefix(key, attributePrefix); isAttribute {
			attributes.Extended = append(attributes.Extended, &logv1.ExtendedAttribute{Name: name, Value: []byte(header.PAXRecords[key])})
		}
	}
	return &logv1.VolumeHeader{Name: header.Name, Attributes: attributes}
}

// shiftedDisk is the part of a disk from start on.
type shiftedDisk struct {
	disk  RawDisk
	start int64
}

func (d shiftedDisk) ReadAt(buf []byte, offset int64) (int, error) {
	return d.disk.ReadAt(buf, d.start+offset)
}

func (d shiftedDisk) SkipHole(offset int64) (int64, error) {
	data, err := d.disk.SkipHole(d.start + offset)
	return data - d.start, err
}
