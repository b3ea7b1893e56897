package chance

import (
	crand "crypto/rand"
	"encoding/binary"
	"math/rand/v2"
)

// entropy reads from the stream that the function returns at that time.
type entropy func() *rand.Rand

func (e entropy) Read(b []byte) (int, error) {
	r := e()
	var word [8]byte
	for n := 0; n < len(b); n += 8 {
		binary.LittleEndian.PutUint64(word[:], r.Uint64())
		copy(b[n:], word[:])
	}
	return len(b), nil
}

// ReplaceEntropy makes crypto/rand.Reader, the source of Raft's election jitter, read from the stream that
// current returns. restore undoes that, and must be called once. A second replacement before that panics.
func ReplaceEntropy(current func() *rand.Rand) (restore func()) {
	original := crand.Reader
	if _, replaced := original.(entropy); replaced {
		panic("sim: another World lives in this process: Close it first")
	}
	crand.Reader = entropy(current)
	return func() { crand.Reader = original }
}
