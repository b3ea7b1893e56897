package replica

import (
	"math/bits"
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	// maxRegions keeps the activity log so small that it is a part of the label, and is replaced atomically with it.
	maxRegions = 2048 * 8
	// maxRegionBytes is far more than the largest volume needs, and keeps offsets from overflowing.
	maxRegionBytes = 1 << 40
)

func isValidLog(log *logv1.ActivityLog) bool {
	if log.GetRegionBytes() == 0 {
		return len(log.GetBitmap()) == 0
	}
	return log.RegionBytes <= maxRegionBytes && len(log.Bitmap)*8 <= maxRegions
}

// hasRegion reports whether bit i of a bitmap is set. The lowest bit of a byte comes first.
func hasRegion(bitmap []byte, i uint64) bool {
	if i/8 >= uint64(len(bitmap)) {
		return false
	}
	return bitmap[i/8]&(1<<(i%8)) != 0
}

// addRegion sets bit i of a bitmap, which grows if necessary.
func addRegion(bitmap []byte, i uint64) []byte {
	for uint64(len(bitmap)) <= i/8 {
		bitmap = append(bitmap, 0)
	}
	bitmap[i/8] |= 1 << (i % 8)
	return bitmap
}

// isLogged reports whether a log, which may be nil, has all regions of a range.
func isLogged(log *logv1.ActivityLog, offset, length uint64) bool {
	region := log.GetRegionBytes()
	if region == 0 {
		return length == 0
	}

	for i := offset / region; i*region < offset+length; i++ {
		if !hasRegion(log.Bitmap, i) {
			return false
		}
	}
	return true
}

// withRange returns a log that has a range, and each byte of another log, which may be nil.
func withRange(log *logv1.ActivityLog, offset, length uint64, config Config) *logv1.ActivityLog {
	next := &logv1.ActivityLog{RegionBytes: config.Region}
	proto.Merge(next, log) // the size of the regions in log takes precedence

	// The bitmap is bounded, so a large volume needs larger regions.
	for offset+length > maxRegions*next.RegionBytes {
		doubleRegions(next)
	}

	for i := offset / next.RegionBytes; i*next.RegionBytes < offset+length; i++ {
		next.Bitmap = addRegion(next.Bitmap, i)
	}

	// Each new region costs a sync, so a crowded log gets larger ones. An untrusted writer may have sent the largest.
	for countRegions(next) > config.MaxLogged && 2*next.RegionBytes <= maxRegionBytes {
		doubleRegions(next)
	}
	return next
}

func countRegions(log *logv1.ActivityLog) (count int) {
	for _, b := range log.Bitmap {
		count += bits.OnesCount8(b)
	}
	return count
}

// doubleRegions merges each pair of neighbouring regions.
func doubleRegions(log *logv1.ActivityLog) {
	var merged []byte
	for i := range uint64(len(log.Bitmap)) * 8 {
		if hasRegion(log.Bitmap, i) {
			merged = addRegion(merged, i/2)
		}
	}
	log.Bitmap = merged
	log.RegionBytes *= 2
}

func isEmptyLog(log *logv1.ActivityLog) bool {
	return !slices.ContainsFunc(log.GetBitmap(), func(b byte) bool { return b != 0 })
}

// addLogged adds the regions of a log to a set of chunks.
func (s *chunkSet) addLogged(log *logv1.ActivityLog) {
	for i := range uint64(len(log.GetBitmap())) * 8 {
		if hasRegion(log.Bitmap, i) {
			s.add(i*log.RegionBytes, log.RegionBytes)
		}
	}
}
