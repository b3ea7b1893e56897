package blockserver

import (
	"flag"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
	"github.com/blixard/blixard/vmm/testtier"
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
			r, g := startBenchGuest(b, benchMiB)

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

// startBenchGuest returns a guest with a sparse volume, whose mirror is in sync.
func startBenchGuest(b *testing.B, mib uint64) (*rig, *guest) {
	r := newRig(b, testUser())
	check(b, os.Truncate(r.writer.disk(), int64(mib<<20)))
	r.with(func() { r.mib = mib })

	g := r.activate(r.startGuest())
	g.write(0, strings.Repeat("x", 1<<20))
	g.flush()
	await(b, "the mirror is in sync", r.isInSync)
	r.takeChanges()
	return r, g
}

const (
	scatteredMiB   = 64 << 10
	scatteredDepth = 32
)

// scatter writes blocks of 4 KiB at random places while more reports true, and then flushes.
func (g *guest) scatter(more func() bool) {
	data := []byte(strings.Repeat("n", 4096))
	inFlight := 0
	for more() {
		g.send(nbd.Write, rand.Uint64N(scatteredMiB<<8)*4096, 4096, data)
		inFlight++
		if inFlight == scatteredDepth {
			g.expect(nbd.OK, nil)
			inFlight--
		}
	}

	for range inFlight {
		g.expect(nbd.OK, nil)
	}
	g.flush()
}

var syncDelay = flag.Duration("sync-delay", 2*time.Millisecond, "what the benchmarks of scattered writes add to each sync")

// BenchmarkScatteredWrites measures random writes of 4 KiB to 64 GiB, at depth 32 and with slow syncs. The syncs of
// both copies are added.
func BenchmarkScatteredWrites(b *testing.B) {
	syncs := delaySyncs(b, *syncDelay)
	measure := func(b *testing.B, g *guest) {
		before := syncs.Delayed()
		g.scatter(b.Loop)
		b.ReportMetric(float64(syncs.Delayed()-before)/float64(b.N), "syncs/op")
	}

	b.Run("two-copies", func(b *testing.B) {
		r, g := startBenchGuest(b, scatteredMiB)
		measure(b, g)
		b.ReportMetric(float64(len(r.takeChanges())), "in-sync-changes")
	})
	b.Run("qemu-nbd", func(b *testing.B) { measure(b, startQEMUServer(b)) })
}

// startQEMUServer returns a guest whose disk is one file behind the server of qemu-nbd. qemu-storage-daemon has the
// same server, and comes with QEMU.
func startQEMUServer(b *testing.B) *guest {
	program, err := exec.LookPath("qemu-storage-daemon")
	if err != nil {
		b.Skip(err)
	}
	dir := b.TempDir()
	disk := filepath.Join(dir, DiskFile)
	socket := filepath.Join(dir, "s")
	ready := filepath.Join(dir, "pid")
	check(b, os.WriteFile(disk, nil, 0o600))
	check(b, os.Truncate(disk, scatteredMiB<<20))

	g := &guest{t: b}
	g.server = exec.Command(program, "--pidfile", ready,
		"--blockdev", "driver=file,node-name=disk,filename="+disk,
		"--nbd-server", "addr.type=unix,addr.path="+socket,
		"--export", "type=nbd,id=export,node-name=disk,name=,writable=on")
	g.server.Stderr = os.Stderr
	check(b, g.server.Start())
	b.Cleanup(func() { g.server.Process.Kill(); g.server.Wait() })

	await(b, "the server is ready", func() bool { return fileExists(ready) })
	g.connect(socket)
	return g
}

// BenchmarkStartAfterScatteredWrites kills a block server after 3,000 such writes, and measures the time until the next
// one answers a read. The other copy is on a fenced host, as in a failover, or else is compared first.
func BenchmarkStartAfterScatteredWrites(b *testing.B) {
	delaySyncs(b, *syncDelay)
	for _, other := range []string{"fenced", "compared"} {
		b.Run(other, func(b *testing.B) {
			var waited time.Duration
			for b.Loop() {
				r, g := startBenchGuest(b, scatteredMiB)
				left := 3000
				g.scatter(func() bool { left--; return left >= 0 })
				check(b, g.server.Process.Kill())
				g.server.Wait()
				r.with(func() {
					r.desired = proto.CloneOf(r.desired)
					r.desired.Version++
					r.desired.Peers[0].Fenced = other == "fenced"
				})

				begin := time.Now()
				g = r.activate(r.startGuest())
				g.send(nbd.Read, 0, 1, nil)
				g.expect(nbd.OK, make([]byte, 1))
				waited += time.Since(begin)
			}
			b.ReportMetric(float64(waited)/float64(b.N), "ns/op")
		})
	}
}

// delaySyncs makes each sync take longer until the end of a benchmark.
func delaySyncs(b *testing.B, delay time.Duration) *testtier.SlowSyncs {
	syncs := testtier.WatchSyncs(b)
	b.Cleanup(syncs.Delay(delay))
	return syncs
}

func fileExists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
