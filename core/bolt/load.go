package bolt

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/blixard/blixard/core"
)

// loadImage reads and checks a whole database. For any content, it uses memory and time in proportion to
// size, and never panics.
func loadImage(r io.ReaderAt, size int64) (core.Image, summaries, error) {
	var image core.Image
	var found summaries
	f, err := openFile(r, size)
	if err != nil {
		return image, found, err
	}
	buckets, err := f.readBuckets()
	if err != nil {
		return image, found, err
	}
	stored, err := f.readSummaries(buckets[string(ownBucket)])
	if err != nil {
		return image, found, err
	}

	for t := range core.Table(core.Tables) {
		value, ok := buckets[t.String()]
		if !ok {
			return image, found, corruptionError("table %s is missing", t)
		}
		image[t], found.tables[t], err = f.readTable(t, value)
		if err != nil {
			return core.Image{}, found, fmt.Errorf("table %s: %w", t, err)
		}
		if found.tables[t] != stored.tables[t] {
			return core.Image{}, found, corruptionError("table %s has %d records with checksum %x, want %d with checksum %x",
				t, found.tables[t].count, found.tables[t].sum, stored.tables[t].count, stored.tables[t].sum)
		}
	}
	if len(buckets) != 1+core.Tables {
		return core.Image{}, found, corruptionError("the file has %d buckets", len(buckets))
	}
	return image, stored, nil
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
	if len(records) != 2 {
		return summaries{}, corruptionError("bucket %s has %d records", ownBucket, len(records))
	}
	s, _, err := unsealValue(ownTable, summaryKey, records[string(summaryKey)])
	if err != nil {
		return summaries{}, err
	}
	return decodeSummaries(s)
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

	format := binary.BigEndian.Uint32(value)
	switch {
	case format > version:
		return fmt.Errorf("%w: the file has format %d, and this version supports formats up to %d", ErrNewer, format, version)
	case format < version:
		return fmt.Errorf("%w: the file has format %d, and this version requires format %d", ErrOlder, format, version)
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
