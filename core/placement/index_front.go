package placement

import (
	"math"
	"math/bits"

	"github.com/blixard/blixard/core/schedule"
)

// amounts is a compact schedule.Resources. Larger values are rounded down to the maximum, so no comparison rules out a host wrongly.
type amounts [3]uint32

func amountsOf(r schedule.Resources) amounts {
	return amounts{uint32(min(r.MilliCPU, math.MaxUint32)), uint32(min(r.MemoryMiB, math.MaxUint32)), uint32(min(r.DiskMiB, math.MaxUint32))}
}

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
	var points [len(f) + 1]amounts
	points[0] = a
	count := 1
	for _, p := range f {
		if !a.covers(p) {
			points[count] = p
			count++
		}
	}
	if count == len(points) {
		keep := 0
		drop := 1
		for i := range points {
			for j := range i {
				if distance(points[j], points[i]) < distance(points[keep], points[drop]) {
					keep = j
					drop = i
				}
			}
		}
		for r := range a {
			points[keep][r] = max(points[keep][r], points[drop][r])
		}
		points[drop] = points[len(f)]
	}
	*f = front(points[:len(f)])
}

// distance returns by how many powers of two the amounts differ, over all resources.
func distance(a, b amounts) (sum int) {
	for r := range a {
		sum += bits.Len32(max(a[r], b[r])) - bits.Len32(min(a[r], b[r]))
	}
	return sum
}
