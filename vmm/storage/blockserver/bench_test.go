package blockserver

import (
	"math/rand/v2"
	"os"
	"strings"
	"testing"
)

const benchMiB = 4096

// BenchmarkWrites measures two real block servers on loopback, without a guest, whose emulation would hide their cost.
func BenchmarkWrites(b *testing.B) {
	inOneRegion := func(i int) uint64 { return uint64(i % 256 * 4096) }
	atRandom := func(int) uint64 { return rand.Uint64N(benchMiB<<8) * 4096 }
	inSequence := func(i int) uint64 { return uint64(i%benchMiB) << 20 }

	cases := []struct {
		name             string
		bytes, syncEvery int
		offset           func(i int) uint64
	}{
		{"synced-one-region", 4096, 1, inOneRegion},
		{"synced-random", 4096, 1, atRandom},
		{"random", 4096, 256, atRandom},
		{"sequential", 1 << 20, 256, inSequence},
	}
	for _, c := range cases {
		b.Run(c.name, func(b *testing.B) {
			r := newRig(b, testUser())
			check(b, os.Truncate(r.writer.disk(), benchMiB<<20))
			r.with(func() { r.mib = benchMiB })
			g := r.activate(r.startGuest())
			g.write(0, strings.Repeat("x", 1<<20))
			g.flush()
			await(b, "the mirror is in sync", r.isInSync)
			r.takeChanges()

			data := strings.Repeat("n", c.bytes)
			for i := 0; b.Loop(); i++ {
				g.write(c.offset(i), data)
				if (i+1)%c.syncEvery == 0 {
					g.flush()
				}
			}

			b.ReportMetric(float64(len(r.takeChanges())), "in-sync-changes")
		})
	}
}
