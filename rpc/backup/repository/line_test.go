package repository

import (
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// backUpBehindLine stores the disk "abcd" in four packs, and opens the repository again with an empty cache.
func backUpBehindLine(t *testing.T) (*backuptest.Line, *fixture, *logv1.SavedVolume) {
	t.Helper()
	line := backuptest.RESTBehindLine(t)
	f := create(t, line.Target)
	var volume *logv1.SavedVolume
	for _, change := range []disk{"...d", "..c_", ".b__", "a___"} {
		volume = f.write(change, volume)
	}
	f.backUp(volume)
	return line, open(t, line.Target), volume
}

func TestDownloadThatSucceedsAfterCutsIsNoFailure(t *testing.T) {
	slow(t)
	line, f, volume := backUpBehindLine(t)
	line.BytesPerSecond.Store(2 << 20)
	line.Stall.Store(int64(100 * time.Millisecond))

	for name, read := range map[string]func() error{
		"a listing": func() error { return f.list().Unreadable },
		"a restore": func() error { _, err := f.read(volume); return err },
		"a check":   func() error { return f.parts.Restic.CheckData(t.Context(), 1, 1) },
	} {
		line.Cut("/", 1)
		line.Cuts.Store(0)
		if err := read(); err != nil || line.Cuts.Load() < 4 {
			t.Errorf("%s returns %v after %d cuts", name, err, line.Cuts.Load())
		}
	}

	t.Log("each pack is cut four times in a row")
	line.Cut("/data/", 4)
	f.wantContent(volume, "abcd")
}

func TestLineThatCutsEachDownloadIsNoDamage(t *testing.T) {
	slow(t)
	line, f, volume := backUpBehindLine(t)
	f.wantContent(volume, "abcd") // fills the cache, so that restic gives up only once

	line.Cut("/data/", math.MaxInt)
	_, err := f.read(volume)
	wantCause(t, err, restic.ErrUnreachable)
}

func TestTruncatedPackBehindALineIsDamage(t *testing.T) {
	slow(t)
	line, f, volume := backUpBehindLine(t)
	packs, err := filepath.Glob(line.Dir + "/data/*/*")
	must(t, err)
	for _, pack := range packs {
		if info, _ := os.Stat(pack); info.Size() > PieceBytes/2 {
			must(t, os.Truncate(pack, PieceBytes/2))
		}
	}

	_, err = f.read(volume)
	wantCause(t, err, restic.ErrDamaged)
	wantCause(t, f.parts.Restic.Check(t.Context()), restic.ErrDamaged)
}
