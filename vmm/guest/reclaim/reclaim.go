// Package reclaim frees the cold page cache of a guest, so that its balloon can report the pages to the host.
//
// A guest with free memory never evicts its cache, and has no exact record of which pages are in use. So the agent
// probes: it has the kernel evict a few of the least recently used pages, and watches whether they are read again.
//
//	wait for quietRounds without refaults ──► evict, twice as much in each round
//	  ▲                                          │
//	  └──────────────── refaults ◄───────────────┘
//
// A program that uses all its cache therefore reads a few MiB again every two minutes. An unused cache halves in that time.
package reclaim

import "time"

const (
	roundInterval = 10 * time.Second
	quietRounds   = 12
	// toleratedRefaults is the number of pages in a round that don't count as a use of the cache, such as those of a timer job.
	toleratedRefaults = 64

	firstStepKiB = 2 << 10
	// largestStepDivisor limits a step to a fraction of the cache, because the last step of a series evicts pages in use.
	largestStepDivisor = 16
	// keptKiB of the cache are not worth a probe.
	keptKiB = 16 << 10
)

// sample is the state of the page cache at the beginning of a round.
type sample struct {
	cacheKiB uint64 // clean pages of files that no process has mapped
	refaults uint64 // pages that were read again after their eviction, since the boot
}

// policy decides how much to evict. The zero value is that of a guest that has just booted.
type policy struct {
	refaults uint64 // of the previous sample
	quiet    int    // rounds in a row without refaults
	stepKiB  uint64 // of the previous round
}

// nextStepKiB returns how much cache to evict in this round, or 0.
func (p *policy) nextStepKiB(now sample) uint64 {
	p.quiet++
	if now.refaults-p.refaults > toleratedRefaults {
		p.quiet = 0
	}
	p.refaults = now.refaults

	if p.quiet < quietRounds || now.cacheKiB < keptKiB+firstStepKiB {
		p.stepKiB = 0
		return 0
	}
	p.stepKiB = max(min(2*p.stepKiB, now.cacheKiB/largestStepDivisor), firstStepKiB)
	return p.stepKiB
}
