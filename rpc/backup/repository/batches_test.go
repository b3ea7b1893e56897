package repository

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/restic"
)

func TestPatternsMatchExactlyTheirRange(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const most = maxVolumeBytes / PieceBytes
		first := rapid.Uint64Range(0, most-1).Draw(t, "first")
		end := rapid.Uint64Range(first+1, most).Draw(t, "end")
		patterns := patternsOf(first, end)
		if len(patterns) >= 200 {
			t.Fatalf("the range has %d patterns", len(patterns))
		}

		for _, number := range []uint64{max(first, 1) - 1, first, end - 1, end, rapid.Uint64Range(0, most).Draw(t, "number")} {
			file := "/" + piece{number: number}.path()
			isMatched := slices.ContainsFunc(patterns, func(pattern string) bool {
				matchesFile, _ := path.Match(pattern, file)
				matchesGroup, _ := path.Match(pattern, path.Dir(file))
				return matchesFile || matchesGroup
			})
			if isMatched != (first <= number && number < end) {
				t.Fatalf("%q match %s: %t", patterns, file, isMatched)
			}
		}
	})
}

func TestBatchesUseASmallPartOfTheDisk(t *testing.T) {
	const gib = 1 << 30
	for name, c := range map[string]struct{ free, wantBytes uint64 }{
		"a large disk has the limit":  {free: 1000 * gib, wantBytes: gib},
		"little space limits a batch": {free: 3 * gib, wantBytes: gib / 8},
		"a full disk has the minimum": {wantBytes: 8 << 20},
	} {
		if got := batchPieces(c.free) * PieceBytes; got != c.wantBytes {
			t.Errorf("%s: got %d bytes, want %d", name, got, c.wantBytes)
		}
	}
}

// temporaryPieces returns the number of pieces that restic has fetched, and that are not removed yet.
func (f *fixture) temporaryPieces() int {
	files, _ := filepath.Glob(f.parts.Dir + "/fetch-*/*/pieces/*/*")
	return len(files)
}

func TestSparseVolumeIsReadInFewBatches(t *testing.T) {
	slow(t)
	line := backuptest.RESTBehindLine(t)
	f := create(t, line.Target)
	const perBatch = 2
	f.parts.MaxPieces = perBatch
	content := disk("..abc" + strings.Repeat(".", 100) + "defgh.")
	volume := f.write(content, nil)

	before := line.DataRequests.Load()
	f.wantContent(volume, content)
	if got := line.DataRequests.Load() - before; got > 10 {
		t.Errorf("9 pieces have taken %d requests", got)
	}

	reader := f.OpenVolume(t.Context(), volume)
	for range 2 {
		_, err := reader.Next()
		must(t, err)
	}
	time.Sleep(5 * time.Second) // lets restic get as far ahead as it can
	if got := f.temporaryPieces(); got == 0 || got > batchesOnDisk*perBatch {
		t.Errorf("the server has %d temporary pieces", got)
	}
	reader.Close()
	if got := f.temporaryPieces(); got > 0 {
		t.Errorf("an interrupted reader has left %d pieces", got)
	}
}

func TestLostPackFailsAVolumeOfSeveralBatches(t *testing.T) {
	slow(t)
	f := create(t, backuptest.Directory(t))
	f.parts.MaxPieces = 2
	volume := f.write("abcde", nil)
	for _, pack := range f.dataPacks() {
		must(t, os.Remove(pack))
	}

	_, err := f.read(volume)
	wantCause(t, err, restic.ErrDamaged)
}

func TestReadersNeedFewRequests(t *testing.T) {
	slow(t)
	line := backuptest.RESTBehindLine(t)
	f := create(t, line.Target)
	wantFewRequests := func(what string, read func()) {
		before := line.DataRequests.Load()
		read()
		if got := line.DataRequests.Load() - before; got > 8 {
			t.Errorf("%s of 26 MiB has taken %d requests", what, got)
		}
	}

	const content disk = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	volume := f.write(content, nil)
	wantFewRequests("a volume", func() { f.wantContent(volume, content) })

	data := make([]byte, 26<<20)
	rand.NewChaCha8([32]byte{}).Read(data)
	digest := fmt.Sprintf("%x", sha256.Sum256(data))
	file, err := os.Create(filepath.Join(t.TempDir(), "image"))
	must(t, err)
	defer file.Close()
	_, err = file.Write(data)
	must(t, err)
	_, err = f.WriteImage(t.Context(), digest, file)
	must(t, err)

	// An image that is too large for a temporary file is streamed.
	for _, size := range []uint64{uint64(len(data)), 1 << 60} {
		read := func() {
			image, err := f.OpenImage(t.Context(), f.list(), digest, size, func(uint64) {})
			must(t, err)
			defer image.Close()
			got, err := io.ReadAll(image)
			if err != nil || !bytes.Equal(got, data) {
				t.Errorf("the image has %d bytes, and the error %v", len(got), err)
			}
		}
		if size == uint64(len(data)) {
			wantFewRequests("an image", read)
		} else {
			read()
		}
	}
}

func TestForgedSnapshotCreatesOnlyPlainFiles(t *testing.T) {
	slow(t)
	f := create(t, backuptest.Directory(t))
	source := t.TempDir()
	must(t, os.Symlink("/etc/passwd", filepath.Join(source, "link")))
	must(t, os.WriteFile(filepath.Join(source, "program"), []byte("text"), 0o700))
	must(t, os.Chmod(filepath.Join(source, "program"), os.ModeSetuid|0o755))
	stored, err := f.parts.Restic.StoreDir(t.Context(), source, "", imageTag)
	must(t, err)

	dir := t.TempDir()
	wantCause(t, f.parts.Restic.Restore(t.Context(), stored.ShortID, dir, []string{"/link", "/program"}), restic.ErrDamaged)
	if _, err := os.Lstat(filepath.Join(dir, "link")); err == nil {
		t.Error("restic has created the link")
	}
	if info, err := os.Stat(filepath.Join(dir, "program")); err != nil || info.Mode() != 0o600 {
		t.Errorf("the program is %v, %v", info, err)
	}
}
