package bolt

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/blixard/blixard/core"
)

// loadImage reads and checks a whole database. For any content, it uses memory and time in proportion to
// size, and never panics.
func loadImage(r io.ReaderAt, size int64) (core.DiskContents, summaries, error) {
	f, err := openFile(r, size)
	if err != nil {
		return core.DiskContents{}, summaries{}, err
	}
	buckets, err := f.readBuckets()
	if err != nil {
		return core.DiskContents{}, summaries{}, err
	}
	stored, err := f.readSummaries(buckets[string(ownBucket)])
	if err != nil {
		return core.DiskContents{}, summaries{}, err
	}

	var image core.DiskContents
	for table := range core.Table(core.Tables) {
		image[table], err = f.loadTable(table, buckets, stored.tables[table])
		if err != nil {
			return core.DiskContents{}, summaries{}, err
		}
	}

	if len(buckets) != core.Tables+1 { // the tables and ownBucket
		return core.DiskContents{}, summaries{}, corruptionError("the file has %d buckets", len(buckets))
	}
	return image, stored, nil
}

// loadTable returns the records of a table, if they match its stored summary.
func (f *file) loadTable(table core.Table, buckets map[string][]byte, want summary) ([]core.KV, error) {
	header, exists := buckets[table.String()]
	if !exists {
		return nil, corruptionError("table %s is missing", table)
	}

	records, found, err := f.readTable(table, header)
	if err != nil {
		return nil, fmt.Errorf("table %s: %w", table, err)
	}
	if found != want {
		return nil, corruptionError("table %s has %d records with checksum %x, want %d with checksum %x",
			table, found.count, found.sum, want.count, want.sum)
	}
	return records, nil
}

// readBuckets returns the header of each bucket by its name.
func (f *file) readBuckets() (map[string][]byte, error) {
	all := map[string][]byte{}
	err := f.walkTree(f.root, func(e element) error {
		if !e.bucket {
			return corruptionError("the record %.64q is not in a table", e.key)
		}
		all[string(e.key)] = e.value
		return nil
	})
	return all, err
}

// readSummaries returns the summaries in the bucket blixard. The version is checked first, because other
// formats may differ in everything else.
func (f *file) readSummaries(header []byte) (summaries, error) {
	if header == nil {
		return summaries{}, corruptionError("bucket %s is missing: this is not a database of blixard", ownBucket)
	}

	records := map[string][]byte{}
	err := f.walkBucket(header, func(e element) error {
		records[string(e.key)] = e.value
		return nil
	})
	if err != nil {
		return summaries{}, err
	}

	if err := checkVersion(records[string(versionKey)]); err != nil {
		return summaries{}, err
	}
	if len(records) != 2 { // the version and the summary
		return summaries{}, corruptionError("bucket %s has %d records", ownBucket, len(records))
	}

	encoded, _, err := unsealValue(ownTable, summaryKey, records[string(summaryKey)])
	if err != nil {
		return summaries{}, err
	}
	return decodeSummaries(encoded)
}

// checkVersion returns an error unless the stored record has the format version of this program.
func checkVersion(stored []byte) error {
	value, _, err := unsealValue(ownTable, versionKey, stored)
	if err != nil {
		return err
	}
	if len(value) != 4 {
		return corruptionError("the format version has %d bytes", len(value))
	}

	if format := binary.BigEndian.Uint32(value); format != version {
		return fmt.Errorf("%w: the file has format %d, and this version supports format %d", ErrUnknownFormat, format, version)
	}
	return nil
}

func (f *file) readTable(t core.Table, header []byte) ([]core.KV, summary, error) {
	var records []core.KV
	var found summary
	err := f.walkBucket(header, func(e element) error {
		if e.bucket {
			return corruptionError("the record %.64q is a bucket", e.key)
		}
		value, crc, err := unsealValue(t, e.key, e.value)
		if err != nil {
			return err
		}
		found.add(crc)
		records = append(records, core.KV{Key: e.key, Value: value})
		return nil
	})
	return records, found, err
}
