package world

import (
	crand "crypto/rand"
	"encoding/binary"
	"io"
)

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
