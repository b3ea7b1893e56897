package bolt

import (
	"bytes"
	"fmt"

	"github.com/blixard/blixard/core"
	"go.etcd.io/bbolt"
)

// maxKeyLen is the limit that core.Op documents.
const maxKeyLen = 1 << 10

// validateOp returns an error if op exceeds the limits of a disk.
func validateOp(op core.Op) error {
	switch {
	case op.Table >= core.Tables:
		return fmt.Errorf("table %d does not exist", op.Table)
	case len(op.Key) > maxKeyLen || len(op.End) > maxKeyLen:
		return fmt.Errorf("a key has more than %d bytes", maxKeyLen)
	case !isRange(op) && len(op.Key) == 0:
		return fmt.Errorf("the key is empty")
	case int64(len(op.Value)) > bbolt.MaxValueSize-crcLen:
		return fmt.Errorf("the value has %d bytes", len(op.Value))
	}
	return nil
}

func isRange(op core.Op) bool { return op.Range || len(op.End) > 0 }

// applyOps applies the operations to tx in order, and updates the summaries.
func applyOps(tx *bbolt.Tx, s *summaries, lists ...[]core.Op) error {
	var tables [core.Tables]openTable
	for table := range core.Table(core.Tables) {
		tables[table] = openTable{cursor: tableBucket(tx, table).Cursor(), summary: &s.tables[table]}
	}

	for _, ops := range lists {
		for _, op := range ops {
			if err := tables[op.Table].apply(op); err != nil {
				return fmt.Errorf("table %s: %w", op.Table, err)
			}
		}
	}
	return s.put(tx.Bucket(ownBucket))
}

// put stores the summaries in our own bucket.
func (s *summaries) put(b *bbolt.Bucket) error {
	stored, _ := sealValue(ownTable, summaryKey, s.encode())
	return b.Put(summaryKey, stored)
}

// An openTable is a table within a writable transaction.
type openTable struct {
	cursor  *bbolt.Cursor // serves all lookups, because each new one allocates its path
	summary *summary
}

func (t *openTable) apply(op core.Op) error {
	switch {
	case isRange(op) && len(op.Key) == 0 && len(op.End) == 0:
		return t.removeAll(op.Table)
	case isRange(op):
		return t.removeRange(op.Key, op.End)
	case op.Value == nil:
		return t.removeRecord(op.Key)
	default:
		return t.putRecord(op)
	}
}

func tableBucket(tx *bbolt.Tx, t core.Table) *bbolt.Bucket {
	b := tx.Bucket(bucketName(t))
	b.FillPercent = 0.9 // most new records of the state follow their predecessors, as events and answers do
	if t == core.Log {
		b.FillPercent = 1 // entries are only appended
	}
	return b
}

func (t *openTable) putRecord(op core.Op) error {
	if err := t.dropFromSummary(op.Key); err != nil {
		return err
	}
	stored, crc := sealValue(op.Table, op.Key, op.Value)
	t.summary.add(crc)
	return t.cursor.Bucket().Put(op.Key, stored)
}

func (t *openTable) removeRecord(key []byte) error {
	if err := t.dropFromSummary(key); err != nil {
		return err
	}
	return t.cursor.Bucket().Delete(key)
}

// dropFromSummary takes the record of key, if there is one, out of the summary.
func (t *openTable) dropFromSummary(key []byte) error {
	found, old := t.cursor.Seek(key)
	if !bytes.Equal(found, key) {
		return nil
	}
	crc, err := crcOf(old)
	if err != nil {
		return err
	}
	t.summary.drop(crc)
	return nil
}

// removeRange deletes [from, to); an empty to is the end. The keys are collected
// first: a bbolt cursor skips records when it deletes as it goes.
func (t *openTable) removeRange(from, to []byte) error {
	isInRange := func(key []byte) bool { return len(to) == 0 || bytes.Compare(key, to) < 0 }

	var keys [][]byte
	for key, stored := t.cursor.Seek(from); key != nil && isInRange(key); key, stored = t.cursor.Next() {
		crc, err := crcOf(stored)
		if err != nil {
			return err
		}
		t.summary.drop(crc)
		keys = append(keys, bytes.Clone(key))
	}

	for _, k := range keys {
		if err := t.cursor.Bucket().Delete(k); err != nil {
			return err
		}
	}
	return nil
}

// removeAll frees all pages at once instead of deleting record by record.
func (t *openTable) removeAll(table core.Table) error {
	tx := t.cursor.Bucket().Tx()
	if err := tx.DeleteBucket(bucketName(table)); err != nil {
		return err
	}
	if _, err := tx.CreateBucket(bucketName(table)); err != nil {
		return err
	}

	*t.summary = summary{}
	t.cursor = tableBucket(tx, table).Cursor()
	return nil
}
