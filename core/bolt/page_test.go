package bolt

import (
	"bytes"
	"strings"
	"testing"
)

// The offsets of fields in the header of a page.
const (
	flagsAt    = 8
	overflowAt = 12
)

func TestOversizedPageReportsBothSizes(t *testing.T) {
	const pages = firstPage + 2
	content := make([]byte, pages*minPageSize)
	emptyLeaf := content[firstPage*minPageSize:]
	native.PutUint64(emptyLeaf, firstPage)
	native.PutUint16(emptyLeaf[flagsAt:], leafFlag)
	native.PutUint32(emptyLeaf[overflowAt:], 1)
	f := &file{r: bytes.NewReader(content), meta: meta{pageSize: minPageSize, pages: pages}, seen: make([]bool, pages)}

	_, err := f.readNode(firstPage)

	const want = "page 2 has 2048 bytes, but its content needs 16"
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}

func TestOversizedSmallBucketReportsBothSizes(t *testing.T) {
	const extraBytes = 4
	bucket := make([]byte, bucketLen+headerLen+extraBytes)
	native.PutUint16(bucket[bucketLen+flagsAt:], leafFlag)

	err := new(file).walkBucket(bucket, func(element) error { return nil })

	const want = "a small bucket has 20 bytes, but its content needs 16"
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %q", err, want)
	}
}
