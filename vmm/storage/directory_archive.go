package storage

import (
	"archive/tar"
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"syscall"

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

// tarKinds has the type of file for each type of entry.
var tarKinds = map[byte]uint32{
	tar.TypeReg: unix.S_IFREG, tar.TypeDir: unix.S_IFDIR, tar.TypeSymlink: unix.S_IFLNK, tar.TypeChar: unix.S_IFCHR, tar.TypeBlock: unix.S_IFBLK,
}

// newHeader returns the header of an entry, without the target of a link and extended attributes.
func (a Archiver) newHeader(entry *copiedEntry) *tar.Header {
	stat := entry.info.Sys().(*syscall.Stat_t)
	header := &tar.Header{
		Format:     tar.FormatPAX,
		Name:       entry.name,
		Mode:       int64(stat.Mode & 0o7777),
		Uid:        int(stat.Uid),
		Gid:        int(stat.Gid),
		ModTime:    entry.info.ModTime(),
		Devmajor:   int64(unix.Major(stat.Rdev)),
		Devminor:   int64(unix.Minor(stat.Rdev)),
		PAXRecords: map[string]string{},
	}
	for flag, kind := range tarKinds {
		if stat.Mode&unix.S_IFMT == kind {
			header.Typeflag = flag
		}
	}

	if entry.linkTo != "" {
		header.Typeflag = tar.TypeLink
		header.Linkname = entry.linkTo
	}
	if header.Typeflag == tar.TypeReg {
		header.Size = stat.Size
		isAtTop := filepath.Dir(entry.name) == "."
		if isAtTop && a.Hypervisor != nil && stat.Uid == a.Hypervisor.UID {
			header.Uname = hypervisorName
		}
	}
	return header
}

// archiveDisk shows a DirectoryCopy as an archive, without writing its data again.
type archiveDisk struct {
	scratch SparseFile
	members []member
}

// member is an entry with its offsets in the archive.
type member struct {
	*copiedEntry
	headerAt, dataAt, end int64
}

// Archive returns the archive of a finished copy, and its size.
func (c *DirectoryCopy) Archive() (_ RawDisk, size int64, _ error) {
	disk := archiveDisk{scratch: Sparse(c.Scratch)}
	for _, entry := range c.entries {
		header, err := encodeHeaderAt(entry.header, size)
		if err != nil {
			return nil, 0, fmt.Errorf("%.200q: %w", entry.name, err)
		}
		dataAt := size + int64(len(header))
		end := dataAt + entry.header.Size
		disk.members = append(disk.members, member{copiedEntry: entry, headerAt: size, dataAt: dataAt, end: end})
		size = end + gapTo(tarBlockBytes, end)
	}
	return disk, size + 2*tarBlockBytes, nil // two empty blocks end an archive
}

// membersFrom returns the members that end after an offset.
func (d archiveDisk) membersFrom(offset int64) []member {
	return d.members[sort.Search(len(d.members), func(i int) bool { return d.members[i].end > offset }):]
}

func (d archiveDisk) ReadAt(buf []byte, offset int64) (int, error) {
	clear(buf)
	end := offset + int64(len(buf))
	for _, m := range d.membersFrom(offset) {
		if m.headerAt >= end {
			break
		}

		if from := max(offset, m.headerAt); from < m.dataAt {
			header, err := encodeHeaderAt(m.header, m.headerAt)
			if err != nil {
				return 0, err
			}
			copy(buf[from-offset:], header[from-m.headerAt:])
		}
		if from := max(offset, m.dataAt); from < end {
			if _, err := d.scratch.ReadAt(buf[from-offset:min(end, m.end)-offset], m.scratchAt+from-m.dataAt); err != nil {
				return 0, err
			}
		}
	}
	return len(buf), nil
}

func (d archiveDisk) SkipHole(offset int64) (int64, error) {
	members := d.membersFrom(offset)
	if len(members) == 0 || offset < members[0].dataAt {
		return offset, nil
	}
	m := members[0]
	data, err := shiftedDisk{d.scratch, m.scratchAt - m.dataAt}.SkipHole(offset)
	return min(data, m.end), err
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

// encodeHeaderAt encodes a header for an offset of the archive, if necessary with a comment that makes it end with a piece.
func encodeHeaderAt(header *tar.Header, offset int64) ([]byte, error) {
	if !beginsPiece(header) {
		return encodeTarHeader(header)
	}
	defer delete(header.PAXRecords, "comment")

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
func unpackArchive(ctx context.Context, archive *os.File, size int64, dir string, hypervisor *shim.User, leftOut func(what, name string)) error {
	position := io.NewSectionReader(archive, 0, size) // lets the reader skip the data, which would fill their holes
	reader := tar.NewReader(position)

	return createEntries(dir, func() (*logv1.VolumeHeader, func(*os.File) error, error) {
		header, err := nextExceptDevices(reader, leftOut)
		if err == io.EOF {
			return nil, nil, nil
		}
		if err != nil {
			return nil, nil, fmt.Errorf("%w: the data are not the archive of a directory: %w", ErrTransfer, err)
		}

		start, err := position.Seek(0, io.SeekCurrent)
		fill := func(file *os.File) error {
			_, err := copyContent(ctx, file, 0, shiftedDisk{Sparse(archive), start}, header.Size)
			return err
		}
		return entryOfArchive(header, hypervisor), fill, err
	})
}

// nextExceptDevices skips devices, because they would give a guest access to the host.
func nextExceptDevices(reader *tar.Reader, leftOut func(what, name string)) (*tar.Header, error) {
	for {
		header, err := reader.Next()
		if err != nil || (header.Typeflag != tar.TypeChar && header.Typeflag != tar.TypeBlock) {
			return header, err
		}
		leftOut("the device", header.Name)
	}
}

func entryOfArchive(header *tar.Header, hypervisor *shim.User) *logv1.VolumeHeader {
	attributes := &logv1.FileAttributes{
		Mode:       tarKinds[header.Typeflag] | uint32(header.Mode&0o7777),
		Uid:        uint32(header.Uid),
		Gid:        uint32(header.Gid),
		ModifiedNs: header.ModTime.UnixNano(),
		LinkTarget: header.Linkname,
	}
	if header.Typeflag == tar.TypeLink {
		attributes.Mode |= unix.S_IFREG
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
