// Package chance derives random streams from a seed, and draws delays and choices from them.
//
// Each part of a simulation has a stream with its own name. So an extra draw in one part doesn't change
// the others, and most seeds keep their runs when the simulator changes.
package chance

import (
	"math/rand/v2"
	"time"
)

// Stream derives a named stream from a seed. An extra draw from one stream doesn't change the others.
func Stream(seed uint64, name string) *rand.Rand { return rand.New(rand.NewPCG(seed, hashName(name))) }

// A Family is the streams of one seed, which can all be varied in the middle of a run.
type Family struct {
	Seed    uint64
	streams []stream
}

type stream struct {
	source *rand.PCG
	name   uint64
}

// Stream is like the function [Stream], with the present seed of the family.
func (f *Family) Stream(name string) *rand.Rand {
	hash := hashName(name)
	source := rand.NewPCG(f.Seed, hash)
	f.streams = append(f.streams, stream{source, hash})
	return rand.New(source)
}

// Vary derives a new seed from the present one and a salt, and restarts each stream with it.
func (f *Family) Vary(salt uint64) {
	f.Seed = Scramble(f.Seed + Scramble(salt))
	for _, m := range f.streams {
		m.source.Seed(f.Seed, m.name)
	}
}

// hashName is 64-bit FNV-1a, scrambled.
func hashName(name string) uint64 {
	const offsetBasis = 0xcbf29ce484222325
	const prime = 0x100000001b3
	hash := uint64(offsetBasis)
	for i := range len(name) {
		hash = (hash ^ uint64(name[i])) * prime
	}
	return Scramble(hash)
}

// Scramble is the finalizer of SplitMix64: every bit of x affects every bit of the result.
func Scramble(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// Occurs returns true with probability p. It draws nothing from r if p is 0.
func Occurs(r *rand.Rand, p float64) bool { return p > 0 && r.Float64() < p }

// Uniform returns a random duration in [lo, hi], in nanoseconds. If hi <= lo, it returns lo without a draw.
func Uniform(r *rand.Rand, lo, hi time.Duration) int64 {
	if hi <= lo {
		return int64(lo)
	}
	return int64(lo) + r.Int64N(int64(hi-lo)+1)
}

// Exponential returns an exponentially distributed duration in nanoseconds, capped at most.
func Exponential(r *rand.Rand, mean, most time.Duration) int64 {
	return min(int64(r.ExpFloat64()*float64(mean)), int64(most))
}

// Pick returns a random argument.
func Pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }
