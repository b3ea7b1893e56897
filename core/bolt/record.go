package bolt

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/blixard/blixard/core"
)

const (
	// version is the format that this program writes and reads: see docs/dev/compatibility.md.
	version = 14
	// crcLen is the length of the checksum after every value.
	crcLen = 4
	// ownTable is the table byte in the checksums of our own bucket.
	ownTable = core.Table(255)
)

var (
	ownBucket  = []byte("blixard")
	versionKey = []byte("version")
	summaryKey = []byte("summary")

	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

func bucketName(t core.Table) []byte { return []byte(t.String()) }

func checksum(t core.Table, key, value []byte) uint32 {
	var head [5]byte
	head[0] = byte(t)
	binary.BigEndian.PutUint32(head[1:], uint32(len(key)))
	crc := crc32.Update(0, castagnoli, head[:])
	crc = crc32.Update(crc, castagnoli, key)
	return crc32.Update(crc, castagnoli, value)
}

// sealValue returns value with its checksum appended, and the checksum.
func sealValue(t core.Table, key, value []byte) ([]byte, uint32) {
	crc := checksum(t, key, value)
	sealed := append(make([]byte, 0, len(value)+crcLen), value...)
	return binary.BigEndian.AppendUint32(sealed, crc), crc
}

// crcOf returns the checksum that a stored value carries.
func crcOf(stored []byte) (uint32, error) {
	if len(stored) < crcLen {
		return 0, corruptionError("a record of %d bytes is shorter than its checksum", len(stored))
	}
	return binary.BigEndian.Uint32(stored[len(stored)-crcLen:]), nil
}

// unsealValue checks a stored value. The result shares its memory.
func unsealValue(t core.Table, key, stored []byte) ([]byte, uint32, error) {
	crc, err := crcOf(stored)
	if err != nil {
		return nil, 0, err
	}
	n := len(stored) - crcLen
	value := stored[:n:n]
	if checksum(t, key, value) != crc {
		return nil, 0, corruptionError("the record with key %.64q does not match its checksum", key)
	}
	return value, crc, nil
}

// summary is the number of records in a table, and the sum of their checksums. Neither depends on
// the order of changes.
type summary struct{ count, sum uint64 }

func (s *summary) add(crc uint32) {
	s.count++
	s.sum += uint64(crc)
}

func (s *summary) drop(crc uint32) {
	s.count--
	s.sum -= uint64(crc)
}

// summaries describe the content of the database at a checkpoint.
type summaries struct {
	tables [core.Tables]summary
	// checkpoint is the id in the frames of the write-ahead log that follow. 0: the database has no such log.
	checkpoint uint64
}

func (s *summaries) encode() []byte {
	var b []byte
	for _, t := range s.tables {
		b = binary.BigEndian.AppendUint64(b, t.count)
		b = binary.BigEndian.AppendUint64(b, t.sum)
	}
	return binary.BigEndian.AppendUint64(b, s.checkpoint)
}

func decodeSummaries(b []byte) (summaries, error) {
	const (
		numberLen  = 8
		summaryLen = 2 * numberLen
	)

	var s summaries
	if len(b) != len(s.tables)*summaryLen+numberLen {
		return s, corruptionError("the summary of the tables has %d bytes", len(b))
	}

	for i := range s.tables {
		s.tables[i].count = binary.BigEndian.Uint64(b)
		s.tables[i].sum = binary.BigEndian.Uint64(b[numberLen:])
		b = b[summaryLen:]
	}
	s.checkpoint = binary.BigEndian.Uint64(b)
	return s, nil
}
