package main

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

var errVMBackup = errors.New("the file is not a complete VM backup")

// backupWriter writes the backup file of a VM.
type backupWriter struct {
	to  *bufio.Writer
	sum hash.Hash
	all io.Writer
}

func newBackupWriter(w io.Writer, h *blixardv1.VMBackup) (*backupWriter, error) {
	b := &backupWriter{to: bufio.NewWriter(w), sum: sha256.New()}
	b.all = io.MultiWriter(b.to, b.sum)
	if _, err := io.WriteString(b.all, vmBackupMagic); err != nil {
		return nil, err
	}
	return b, b.writeMessage(h)
}

func (b *backupWriter) writeMessage(m proto.Message) error {
	_, err := protodelim.MarshalTo(b.all, m)
	return err
}

func (b *backupWriter) writeDiskPart(p *blixardv1.DiskData) error {
	return b.writeMessage(&blixardv1.VMBackupPart{Part: &blixardv1.VMBackupPart_Disk{Disk: p}})
}

func (b *backupWriter) writeFilePart(p *blixardv1.DiskData) error {
	return b.writeMessage(&blixardv1.VMBackupPart{Part: &blixardv1.VMBackupPart_File{File: p}})
}

func (b *backupWriter) writeTrailer() error {
	err := b.writeMessage(&blixardv1.VMBackupPart{Part: &blixardv1.VMBackupPart_End{End: true}})
	if err == nil {
		_, err = b.to.Write(b.sum.Sum(nil))
	}
	if err == nil {
		err = b.to.Flush()
	}
	return err
}

// backupReader reads the backup file of a VM.
type backupReader struct {
	r      *cluster.Summed
	head   *blixardv1.VMBackup
	inDisk bool // the current snapshot file is the requested disk
}

func newBackupReader(r io.Reader) (*backupReader, error) {
	b := &backupReader{r: cluster.NewSummed(r), head: &blixardv1.VMBackup{}}
	if !b.r.Begins(vmBackupMagic) {
		return nil, fmt.Errorf("%w: the header is missing or of another version", errVMBackup)
	}
	if err := b.r.Message(b.head, 4<<20); err != nil {
		return nil, fmt.Errorf("%w: decode its header: %w", errVMBackup, err)
	}
	return b, nil
}

// nextPart returns the next part. After the last one, it verifies the checksum and returns io.EOF.
func (b *backupReader) nextPart() (*blixardv1.VMBackupPart, error) {
	p := &blixardv1.VMBackupPart{}
	if err := b.r.Message(p, 1<<20); err != nil {
		return nil, fmt.Errorf("%w: decode a part: %w", errVMBackup, err)
	}
	if p.Part == nil {
		return nil, fmt.Errorf("%w: a part has an unknown type", errVMBackup)
	}
	if !p.GetEnd() {
		return p, nil
	}
	if !b.r.Ends() {
		return nil, fmt.Errorf("%w: the checksum does not match", errVMBackup)
	}
	return nil, io.EOF
}

// nextDiskPart returns the next part of a disk. In a backup with memory, it skips the snapshot's
// other files.
func (b *backupReader) nextDiskPart(disk string) (*blixardv1.DiskData, error) {
	for {
		p, err := b.nextPart()
		if err != nil {
			return nil, errors.Join(err, errVMBackup)
		}
		if p.GetDisk() != nil {
			return p.GetDisk(), nil
		}
		if p.GetFile() == nil {
			return nil, errVMBackup
		}
		if h := p.GetFile().GetHeader(); h != nil {
			b.inDisk = h.GetPath() == "disks/"+disk+".raw"
		}
		if b.inDisk {
			return p.GetFile(), nil
		}
	}
}

// checkVMBackup verifies a backup by reading all of it, and returns its header.
func checkVMBackup(r io.Reader) (*blixardv1.VMBackup, error) {
	b, err := newBackupReader(r)
	for err == nil {
		_, err = b.nextPart()
	}
	if !errors.Is(err, io.EOF) {
		return nil, err
	}
	return b.head, nil
}
