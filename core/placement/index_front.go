package placement

import (
	"math"
	"math/bits"

	"github.com/blixard/blixard/core/schedule"
)

// amounts is a compact schedule.Resources. Larger values are rounded down to the maximum, so no comparison rules out a host wrongly.
type amounts [3]uint32

func amountsOf(r schedule.Resources) amounts {
	return amounts{saturate(r.MilliCPU), saturate(r.MemoryMiB), saturate(r.DiskMiB)}
}

func saturate(n uint64) uint32 { return uint32(min(n, math.MaxUint32)) }

func (a amounts) covers(b amounts) bool { return a[0] >= b[0] && a[1] >= b[1] && a[2] >= b[2] }

// front is an upper bound of the Pareto front of some hosts: one of its points covers the amounts of each host. Unused points are zero.
// A single maximum would make hosts without free memory look sufficient beside hosts without free vCPUs.
type front [3]amounts

func (f *front) covers(a amounts) bool { return f[0].covers(a) || f[1].covers(a) || f[2].covers(a) }

// include makes f cover a. If that needs a fourth point, the two most similar ones are replaced by their maximum.
func (f *front) include(a amounts) {
	if f.covers(a) {
		return
	}

	// The new points are a, and the old ones that a does not cover.
	var points [len(f) + 1]amounts
	points[0] = a
	count := 1
	for _, old := range f {
		if !a.covers(old) {
			points[count] = old
			count++
		}
	}

	if count == len(points) {
		keep, drop := closestPair(points[:])
		for resource := range a {
			points[keep][resource] = max(points[keep][resource], points[drop][resource])
		}
		points[drop] = points[count-1]
	}
	*f = front(points[:len(f)])
}

// closestPair returns the indexes of the two most similar among at least two points. first is less than second.
func closestPair(points []amounts) (first, second int) {
	second = 1
	for i := range points {
		for j := range i {
			if distance(points[j], points[i]) < distance(points[first], points[second]) {
				first = j
				second = i
			}
		}
	}
	return first, second
}

// distance returns by how many powers of two the amounts differ, over all resources.
func distance(a, b amounts) (sum int) {
	for r := range a {
		larger := max(a[r], b[r])
		smaller := min(a[r], b[r])
		sum += bits.Len32(larger) - bits.Len32(smaller)
	}
	return sum
}
