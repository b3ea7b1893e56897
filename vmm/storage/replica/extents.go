package replica

import (
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// MaxExtents is the length of the longest list of differences.
const MaxExtents = 64

// UniteExtents returns at most MaxExtents ascending, disjoint extents that cover all given ones. If there are more, the
// last one also covers the gaps between the rest. No extent may end beyond 2^64.
func UniteExtents(lists ...[]*logv1.Extent) []*logv1.Extent {
	all := slices.Concat(lists...)
	slices.SortStableFunc(all, func(a, b *logv1.Extent) int { return cmp.Compare(a.GetOffset(), b.GetOffset()) })

	var united []*logv1.Extent
	for _, e := range all {
		united = appendExtent(united, e.GetOffset(), e.GetLength())
	}
	return united
}

// appendExtent adds a range that begins at or after the last extent of a list. It may modify that extent.
func appendExtent(list []*logv1.Extent, offset, length uint64) []*logv1.Extent {
	if length == 0 {
		return list
	}

	if len(list) > 0 {
		last := list[len(list)-1]
		touches := offset <= last.Offset+last.Length
		isFull := len(list) == MaxExtents
		if touches || isFull {
			last.Length = max(last.Length, offset+length-last.Offset)
			return list
		}
	}
	return append(list, &logv1.Extent{Offset: offset, Length: length})
}

// overlaps reports whether two ranges have a byte in common.
func overlaps(offset, length, otherOffset, otherLength uint64) bool {
	return offset < otherOffset+otherLength && otherOffset < offset+length
}
