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
func applyOps(tx *bbolt.Tx, s *summaries, values *sealer, lists ...[]core.Op) error {
	for _, ops := range lists {
		for _, op := range ops {
			if err := applyOp(tx, &s.tables[op.Table], values, op); err != nil {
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

func applyOp(tx *bbolt.Tx, s *summary, values *sealer, op core.Op) error {
	switch {
	case isRange(op) && len(op.Key) == 0 && len(op.End) == 0:
		return clearTable(tx, s, op.Table)
	case isRange(op):
		return removeRange(tableBucket(tx, op.Table), s, op.Key, op.End)
	case op.Value == nil:
		return removeRecord(tableBucket(tx, op.Table), s, op.Key)
	default:
		return putRecord(tableBucket(tx, op.Table), s, values, op)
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

func putRecord(b *bbolt.Bucket, s *summary, values *sealer, op core.Op) error {
	if err := dropFromSummary(b, s, op.Key); err != nil {
		return err
	}
	stored, crc := values.seal(op.Table, op.Key, op.Value)
	s.add(crc)
	return b.Put(op.Key, stored)
}

func removeRecord(b *bbolt.Bucket, s *summary, key []byte) error {
	if err := dropFromSummary(b, s, key); err != nil {
		return err
	}
	return b.Delete(key)
}

// dropFromSummary takes the record of key, if there is one, out of the summary.
func dropFromSummary(b *bbolt.Bucket, s *summary, key []byte) error {
	old := b.Get(key)
	if old == nil {
		return nil
	}
	crc, err := crcOf(old)
	if err != nil {
		return err
	}
	s.drop(crc)
	return nil
}

// removeRange deletes [from, to); an empty to is the end. The keys are collected
// first: a bbolt cursor skips records when it deletes as it goes.
func removeRange(b *bbolt.Bucket, s *summary, from, to []byte) error {
	isInRange := func(key []byte) bool { return len(to) == 0 || bytes.Compare(key, to) < 0 }

	var keys [][]byte
	cursor := b.Cursor()
	for key, stored := cursor.Seek(from); key != nil && isInRange(key); key, stored = cursor.Next() {
		crc, err := crcOf(stored)
		if err != nil {
			return err
		}
		s.drop(crc)
		keys = append(keys, bytes.Clone(key))
	}

	for _, k := range keys {
		if err := b.Delete(k); err != nil {
			return err
		}
	}
	return nil
}

// clearTable frees all pages at once instead of deleting record by record.
func clearTable(tx *bbolt.Tx, s *summary, t core.Table) error {
	*s = summary{}
	if err := tx.DeleteBucket(bucketName(t)); err != nil {
		return err
	}
	_, err := tx.CreateBucket(bucketName(t))
	return err
}
