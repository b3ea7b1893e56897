package cluster

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"strings"

	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file reads and writes the file format of a cluster's backups.

// BackupMagic begins a backup, which is a file with a whole state:
//
//	BackupMagic  BackupHeader  Record ... Record  SHA-256 of all preceding bytes
//
// Messages are length-delimited. A backup contains the records of VMs, but not their disks or
// memory.
const BackupMagic = "blixard backup 9\n"

// BackupFormat is the number in BackupMagic. It also covers the manifests in a repository, which contain records
// of the state: see docs/dev/compatibility.md.
const BackupFormat = 9

// ErrBackup means that a file is not a backup, or is damaged.
var ErrBackup = errors.New("this is not a complete backup")

// writeBackupFile writes a backup. records calls its argument for each of header.Records records.
func writeBackupFile(to io.Writer, header *logv1.BackupHeader, records func(func(key string, value []byte))) error {
	sum := sha256.New()
	summed := bufio.NewWriter(io.MultiWriter(to, sum))
	if _, err := summed.WriteString(BackupMagic); err != nil {
		return err
	}
	if err := writeDelimited(summed, header); err != nil {
		return err
	}

	// The callback can't stop records, so it skips those after the first error.
	var recordErr error
	records(func(key string, value []byte) {
		if recordErr == nil {
			recordErr = writeDelimited(summed, &logv1.Record{Key: []byte(key), Value: value})
		}
	})
	if recordErr != nil {
		return recordErr
	}

	if err := summed.Flush(); err != nil {
		return err
	}
	_, err := to.Write(sum.Sum(nil))
	return err
}

func writeDelimited(w io.Writer, m proto.Message) error {
	options := protodelim.MarshalOptions{MarshalOptions: proto.MarshalOptions{Deterministic: true}}
	_, err := options.MarshalTo(w, m)
	return err
}

// maxRecordBytes limits the size of one message in a backup.
const maxRecordBytes = 64 << 20

// readBackupFile reads a backup, and passes its records to load. Missing, modified or trailing data is an error that
// wraps ErrBackup, and takes precedence over the error of load.
func readBackupFile(from io.Reader, load func(records func(yield func(key, value []byte) bool)) error) (*logv1.BackupHeader, error) {
	file := newSummedReader(from)
	if err := checkBackupMagic(file.Line()); err != nil {
		return nil, err
	}
	header := &logv1.BackupHeader{}
	if err := file.Message(header, maxRecordBytes); err != nil {
		return nil, fmt.Errorf("%w: decode the header: %w", ErrBackup, err)
	}

	var decodeErr error
	loadErr := load(func(yield func(key, value []byte) bool) {
		decodeErr = readBackupRecords(file, header.Records, yield)
	})
	if decodeErr != nil {
		return nil, decodeErr
	}

	if !file.Ends() {
		return nil, fmt.Errorf("%w: the checksum does not match the content", ErrBackup)
	}
	return header, loadErr
}

// checkBackupMagic returns an error unless this version reads a file with that first line.
func checkBackupMagic(line string) error {
	if line == BackupMagic {
		return nil
	}

	prefix := strings.TrimRight(BackupMagic, "0123456789\n")
	var format int
	_, err := fmt.Sscanf(line, prefix+"%d\n", &format)
	if err == nil && format > BackupFormat {
		return &BehindError{Why: fmt.Sprintf("the backup has format %d, and this version supports formats up to %d", format, BackupFormat)}
	}
	return fmt.Errorf("%w: the file does not begin with the header of this version", ErrBackup)
}

// readBackupRecords reads count records, and passes them to yield until that returns false. The remaining
// records are still read, because the checksum covers them.
func readBackupRecords(file *summedReader, count uint64, yield func(key, value []byte) bool) error {
	wantsMore := true
	for i := range count {
		next := &logv1.Record{}
		if err := file.Message(next, maxRecordBytes); err != nil {
			return fmt.Errorf("%w: decode record %d of %d: %w", ErrBackup, i+1, count, err)
		}
		if wantsMore {
			wantsMore = yield(next.Key, next.Value)
		}
	}
	return nil
}

// summedReader reads a file of length-delimited messages that ends with the SHA-256 of all preceding
// bytes.
type summedReader struct {
	r   *bufio.Reader
	sum hash.Hash
}

// newSummedReader returns a summedReader for r, which must be at the start of the file.
func newSummedReader(r io.Reader) *summedReader {
	return &summedReader{r: bufio.NewReader(r), sum: sha256.New()}
}

func (s *summedReader) Read(p []byte) (int, error) {
	n, err := s.r.Read(p)
	s.sum.Write(p[:n])
	return n, err
}

// ReadByte implements io.ByteReader, which protodelim requires.
func (s *summedReader) ReadByte() (byte, error) {
	b, err := s.r.ReadByte()
	if err == nil {
		s.sum.Write([]byte{b})
	}
	return b, err
}

// Line reads the next line. The result lacks the newline if the line is incomplete or very long.
func (s *summedReader) Line() string {
	line, _ := s.r.ReadSlice('\n')
	s.sum.Write(line)
	return string(line)
}

// Message reads the next message into m, and fails if it is larger than most bytes.
func (s *summedReader) Message(m proto.Message, most int64) error {
	err := protodelim.UnmarshalOptions{MaxSize: most}.UnmarshalFrom(s, m)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return errors.New("the file ends here")
	}
	return err
}

// Ends reports whether the rest of the file is exactly the correct checksum.
func (s *summedReader) Ends() bool {
	want := s.sum.Sum(nil)

	// The extra byte detects trailing data. So a good file ends the read with an error, and only the length counts.
	got := make([]byte, len(want)+1)
	n, _ := io.ReadFull(s.r, got)
	return bytes.Equal(got[:n], want)
}
