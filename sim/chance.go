package sim

import (
	crand "crypto/rand"
	"encoding/binary"
	"io"
	"math/rand/v2"
	"time"
)

// chance derives named random streams from one seed. An extra draw from one stream doesn't change
// the others.
type chance struct{ seed uint64 }

func (c chance) newStream(name string) *rand.Rand {
	h := uint64(0xcbf29ce484222325)
	for i := range len(name) {
		h = (h ^ uint64(name[i])) * 0x100000001b3
	}
	return rand.New(rand.NewPCG(c.seed, mixBits(h)))
}

// mixBits is the finalizer of SplitMix64: every bit of x affects every bit of the result.
func mixBits(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// withChance returns true with probability p.
func withChance(r *rand.Rand, p float64) bool { return p > 0 && r.Float64() < p }

// uniformDelay returns a random duration in [lo, hi], in nanoseconds.
func uniformDelay(r *rand.Rand, lo, hi time.Duration) int64 {
	if hi <= lo {
		return int64(lo)
	}
	return int64(lo) + r.Int64N(int64(hi-lo)+1)
}

// expDelay returns an exponentially distributed duration in nanoseconds, capped at most.
func expDelay(r *rand.Rand, mean, most time.Duration) int64 {
	return min(int64(r.ExpFloat64()*float64(mean)), int64(most))
}

// pickOne returns a random argument.
func pickOne[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

// entropy replaces crypto/rand.Reader, the source of Raft's election jitter. The bytes come from the
// stream of the machine that is taking a step.
type entropy struct{ w *World }

func (e entropy) Read(b []byte) (int, error) {
	r := e.w.entropy
	if e.w.stepping != nil {
		r = e.w.stepping.entropy
	}
	var word [8]byte
	for n := 0; n < len(b); n += 8 {
		binary.LittleEndian.PutUint64(word[:], r.Uint64())
		copy(b[n:], word[:])
	}
	return len(b), nil
}

// entropyOwner holds the World that has replaced crypto/rand.Reader, and the original reader.
var entropyOwner struct {
	w    *World
	real io.Reader
}

// takeEntropy makes w the one World of this process.
func takeEntropy(w *World) {
	if entropyOwner.w != nil {
		panic("sim: another World lives in this process: Close it first")
	}
	entropyOwner.w, entropyOwner.real = w, crand.Reader
	crand.Reader = entropy{w}
}

// releaseEntropy restores crypto/rand.Reader, and reports whether w had replaced it.
func releaseEntropy(w *World) bool {
	if entropyOwner.w != w {
		return false
	}
	crand.Reader = entropyOwner.real
	entropyOwner.w, entropyOwner.real = nil, nil
	return true
}
