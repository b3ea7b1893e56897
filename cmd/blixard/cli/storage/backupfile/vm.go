package backupfile

import (
	"bufio"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"

	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// vmBackupMagic begins the backup file of a VM, which has this format:
//
//	magic  VMBackup  VMBackupPart ... VMBackupPart  SHA-256 of all before
//
// Messages are prefixed with their length, and the last part is an end marker. The file is written
// and read one part at a time, so it can have any size.
const vmBackupMagic = "blixard vm backup 2\n"

// The largest messages that a Reader accepts.
const (
	maxHeaderBytes = 4 << 20
	maxPartBytes   = 1 << 20
)

// ErrIncomplete means that the backup of a VM is cut off or damaged.
var ErrIncomplete = errors.New("the file is not a complete VM backup")

// Writer writes the backup file of a VM.
type Writer struct {
	to  *bufio.Writer
	sum hash.Hash
	all io.Writer // writes to both
}

// NewWriter begins a backup with its header.
func NewWriter(w io.Writer, header *blixardv1.VMBackup) (*Writer, error) {
	b := &Writer{to: bufio.NewWriter(w), sum: sha256.New()}
	b.all = io.MultiWriter(b.to, b.sum)
	if _, err := io.WriteString(b.all, vmBackupMagic); err != nil {
		return nil, err
	}
	return b, b.writeMessage(header)
}

func (b *Writer) writeMessage(m proto.Message) error {
	_, err := protodelim.MarshalTo(b.all, m)
	return err
}

// WriteImagePart writes a part of an image.
func (b *Writer) WriteImagePart(data []byte) error {
	return b.writeMessage(&blixardv1.VMBackupPart{Part: &blixardv1.VMBackupPart_Image{Image: data}})
}

// WriteDiskPart writes a part of a disk.
func (b *Writer) WriteDiskPart(p *blixardv1.DiskData) error {
	return b.writeMessage(&blixardv1.VMBackupPart{Part: &blixardv1.VMBackupPart_Disk{Disk: p}})
}

// WriteFilePart writes a part of a file of a snapshot.
func (b *Writer) WriteFilePart(p *blixardv1.DiskData) error {
	return b.writeMessage(&blixardv1.VMBackupPart{Part: &blixardv1.VMBackupPart_File{File: p}})
}

// WriteTrailer completes the backup with the end marker and the checksum.
func (b *Writer) WriteTrailer() error {
	if err := b.writeMessage(&blixardv1.VMBackupPart{Part: &blixardv1.VMBackupPart_End{End: true}}); err != nil {
		return err
	}
	if _, err := b.to.Write(b.sum.Sum(nil)); err != nil {
		return err
	}
	return b.to.Flush()
}

// Reader reads the backup file of a VM.
type Reader struct {
	r      *cluster.SummedReader
	head   *blixardv1.VMBackup
	inDisk bool // the current snapshot file is the requested disk
}

// NewReader reads the header of a backup.
func NewReader(r io.Reader) (*Reader, error) {
	b := &Reader{r: cluster.NewSummedReader(r), head: &blixardv1.VMBackup{}}
	if !b.r.Begins(vmBackupMagic) {
		return nil, fmt.Errorf("%w: the header is missing or of another version", ErrIncomplete)
	}
	if err := b.r.Message(b.head, maxHeaderBytes); err != nil {
		return nil, fmt.Errorf("%w: decode its header: %w", ErrIncomplete, err)
	}
	return b, nil
}

// NextPart returns the next part. After the last one, it verifies the checksum and returns io.EOF.
func (b *Reader) NextPart() (*blixardv1.VMBackupPart, error) {
	part := &blixardv1.VMBackupPart{}
	if err := b.r.Message(part, maxPartBytes); err != nil {
		return nil, fmt.Errorf("%w: decode a part: %w", ErrIncomplete, err)
	}
	if part.Part == nil {
		return nil, fmt.Errorf("%w: a part has an unknown type", ErrIncomplete)
	}
	if !part.GetEnd() {
		return part, nil
	}

	if !b.r.Ends() {
		return nil, fmt.Errorf("%w: the checksum does not match", ErrIncomplete)
	}
	return nil, io.EOF
}

// NextDiskPart returns the next part of a disk. In a backup with memory, it skips the snapshot's
// other files.
func (b *Reader) NextDiskPart(disk string) (*blixardv1.DiskData, error) {
	for {
		part, err := b.NextPart()
		if err != nil {
			return nil, errors.Join(err, ErrIncomplete) // even the regular end is too early here
		}
		if part.GetDisk() != nil {
			return part.GetDisk(), nil
		}

		file := part.GetFile()
		if file == nil {
			return nil, ErrIncomplete
		}
		if header := file.GetHeader(); header != nil {
			b.inDisk = header.GetPath() == "disks/"+disk+".raw"
		}
		if b.inDisk {
			return file, nil
		}
	}
}

// VerifyVM verifies a backup by reading all of it, and returns its header.
func VerifyVM(r io.Reader) (*blixardv1.VMBackup, error) {
	backup, err := NewReader(r)
	if err != nil {
		return nil, err
	}

	for {
		_, err := backup.NextPart()
		if errors.Is(err, io.EOF) {
			return backup.head, nil
		}
		if err != nil {
			return nil, err
		}
	}
}
