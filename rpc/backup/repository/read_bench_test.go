package repository

import (
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
)

// BenchmarkRestore compares a reader with 'restic restore' of the same snapshot, at 50 ms of latency. Both begin with an
// empty cache, and end with synced files. With BLIXARD_BENCH_DUMP=1, it also runs 'restic dump'.
func BenchmarkRestore(b *testing.B) {
	const mib = 2 // pieces
	for _, c := range []struct {
		name string
		save func(*testing.B, *Repository) saved
	}{
		{"volume-64MiB", volumeOf(64*mib, 1, 0)},
		{"volume-1GiB", volumeOf(1024*mib, 1, 0)},
		{"sparse-512MiB-of-500GiB", volumeOf(512*mib, 1000, 0)},
		{"512MiB-from-13-backups", volumeOf(512*mib, 1, 12)},
		{"image-256MiB", imageOf(256 << 20)},
	} {
		b.Run(c.name, func(b *testing.B) {
			line := backuptest.RESTBehindLine(b)
			writer := openFor(b, line.Target)
			_, _, err := writer.Init(b.Context())
			must(b, err)
			content := c.save(b, writer)

			line.Latency.Store(int64(50 * time.Millisecond))
			for _, mbit := range []int64{1000, 0} {
				line.BytesPerSecond.Store(mbit * 1e6 / 8)
				b.Run(fmt.Sprintf("Mbit=%d", mbit), func(b *testing.B) { compareWithRestic(b, line, content) })
			}
		})
	}
}

// saved is a snapshot, with its only entry, and a function that copies its content to a file.
type saved struct {
	snapshot, path string
	read           func(*testing.B, *Repository, *os.File)
}

func openFor(b *testing.B, target backuptest.Target) *Repository {
	r, err := Open(Config{Target: target.Location, Credentials: target.Credentials, Dir: b.TempDir()})
	must(b, err)
	b.Cleanup(func() { r.Close() })
	return r
}

func compareWithRestic(b *testing.B, line *backuptest.Line, content saved) {
	measure := func(name string, run func(dir string)) float64 {
		dir := b.TempDir()
		defer os.RemoveAll(dir)
		before := line.Requests.Load()
		start := time.Now()
		run(dir)
		syncFileSystem(b, dir)

		seconds := time.Since(start).Seconds()
		b.ReportMetric(seconds, name+"-s")
		b.ReportMetric(float64(line.Requests.Load()-before), name+"-requests")
		return seconds
	}

	syncFileSystem(b, b.TempDir())
	for b.Loop() {
		resticTime := measure("restic", func(dir string) { line.Restic(b, "restore", "--no-lock", "--target", dir, content.snapshot) })
		blixardTime := measure("blixard", func(dir string) {
			file, err := os.Create(filepath.Join(dir, "disk"))
			must(b, err)
			defer file.Close()
			content.read(b, openFor(b, line.Target), file)
		})
		b.ReportMetric(blixardTime/resticTime, "ratio")

		if os.Getenv("BLIXARD_BENCH_DUMP") != "" && line.BytesPerSecond.Load() != 0 {
			measure("dump", func(string) {
				dump := openFor(b, line.Target).parts.Restic.Dump(b.Context(), content.snapshot, content.path)
				defer dump.Close()
				_, err := io.Copy(io.Discard, dump)
				must(b, err)
			})
		}
	}
}

func syncFileSystem(b *testing.B, dir string) {
	file, err := os.Open(dir)
	must(b, err)
	defer file.Close()
	must(b, unix.Syncfs(int(file.Fd())))
}

// volumeOf saves a volume with random pieces at a distance. Each further backup changes a tenth of them.
func volumeOf(pieces, distance uint64, laterBackups int) func(*testing.B, *Repository) saved {
	return func(b *testing.B, r *Repository) saved {
		random := rand.NewChaCha8([32]byte{})
		data := make([]byte, PieceBytes)
		content := Content{Name: "data", Bytes: pieces * distance * PieceBytes}
		for backup := range 1 + laterBackups {
			w, err := r.WriteVolume(content)
			must(b, err)
			for i := range pieces {
				if backup == 0 || random.Uint64()%10 == 0 {
					random.Read(data)
					must(b, w.Write(b.Context(), i*distance, data))
				}
			}
			content.Parent, _, err = w.Finish(b.Context())
			must(b, err)
			must(b, w.Close())
			content.IsUnchanged = func(uint64) bool { return true }
		}

		volume := &logv1.SavedVolume{}
		content.Parent.Describe(volume)
		return saved{snapshot: volume.Snapshot, path: "/" + piecesDir, read: func(b *testing.B, r *Repository, file *os.File) {
			reader := r.OpenVolume(b.Context(), volume)
			defer reader.Close()
			for {
				part, err := reader.Next()
				if err == io.EOF {
					return
				}
				must(b, err)
				_, err = file.WriteAt(part.GetChunk().GetData(), int64(part.GetChunk().GetOffset()))
				must(b, err)
			}
		}}
	}
}

func imageOf(size int64) func(*testing.B, *Repository) saved {
	return func(b *testing.B, r *Repository) saved {
		file, err := os.Create(filepath.Join(b.TempDir(), "image"))
		must(b, err)
		defer file.Close()
		sum := sha256.New()
		_, err = io.CopyN(io.MultiWriter(file, sum), rand.NewChaCha8([32]byte{}), size)
		must(b, err)

		digest := fmt.Sprintf("%x", sum.Sum(nil))
		_, err = r.WriteImage(b.Context(), digest, file)
		must(b, err)
		listing, err := r.List(b.Context())
		must(b, err)

		return saved{snapshot: listing.images[digest], path: "/" + imageFile, read: func(b *testing.B, r *Repository, file *os.File) {
			image, err := r.OpenImage(b.Context(), listing, digest, uint64(size), func(uint64) {})
			must(b, err)
			defer image.Close()
			_, err = io.Copy(file, image)
			must(b, err)
		}}
	}
}
