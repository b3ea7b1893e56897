package repository

import (
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/restic"
)

func (f *fixture) writeImage(content string) (digest string) {
	f.t.Helper()
	file, err := os.CreateTemp(f.t.TempDir(), "")
	must(f.t, err)
	defer file.Close()
	file.WriteString(content)

	digest = fmt.Sprintf("%x", sha256.Sum256([]byte(content)))
	_, err = f.WriteImage(f.t.Context(), digest, file)
	must(f.t, err)
	return digest
}

func TestPruneKeepsWhatIsNeeded(t *testing.T) {
	slow(t)
	f := create(t, backuptest.Directory(t))
	f.target.Restic(t, "backup", "--tag", "foreign", "doc.go")
	kernel := f.writeImage("kernel")
	old := f.write("ab", nil)
	shared := f.write("_c", old)
	forget := []string{f.backUp(old, kernel, f.writeImage("old program")), f.backUp(shared, kernel)}
	kept := f.backUp(shared, kernel)
	unfinished := f.write("d", nil)

	must(t, f.prune(forget...))
	listing := f.list()
	if len(listing.Backups) != 1 || listing.Backups[0].Id != kept {
		t.Errorf("these backups remain: %v", listing.Backups)
	}
	wantData(t, listing, shared.Snapshot, listing.images[kernel], unfinished.Snapshot)

	must(t, f.Prune(t.Context(), listing, nil, time.Now().Add(unfinishedFor), holdsLock))
	wantData(t, f.list(), shared.Snapshot, listing.images[kernel])

	f.wantContent(shared, "ac")
	image, err := f.OpenImage(t.Context(), listing, kernel, uint64(len("kernel")), func(uint64) {})
	must(t, err)
	defer image.Close()
	if content, err := io.ReadAll(image); string(content) != "kernel" || err != nil {
		t.Errorf("the image is %q, %v", content, err)
	}
	if !strings.Contains(f.target.Restic(t, "snapshots", "--json"), "foreign") {
		t.Error("the snapshot of another program is gone")
	}
	f.target.Restic(t, "check", "--read-data")
}

func wantData(t *testing.T, listing *Listing, want ...string) {
	t.Helper()
	slices.Sort(want)
	if got := slices.Sorted(maps.Keys(listing.data)); !slices.Equal(got, want) {
		t.Errorf("the snapshots with data are %.8s, want %.8s", got, want)
	}
}

func TestPruneKeepsOldBackupIfTheNewOneIsDamaged(t *testing.T) {
	slow(t)
	f := create(t, backuptest.Directory(t))
	good := f.write("a", nil)
	old := f.backUp(good)
	goodPack := f.dataPacks()[0]
	damaged := f.write("b", nil)
	newest := f.backUp(damaged)

	t.Log("a pack is missing")
	pack := slices.DeleteFunc(f.dataPacks(), func(path string) bool { return path == goodPack })[0]
	must(t, os.Remove(pack))
	wantCause(t, f.prune(old), restic.ErrDamaged)

	t.Log("the snapshot with the pieces is missing, and restic finds no fault")
	f.target.Restic(t, "forget", damaged.Snapshot)
	f.target.Restic(t, "rebuild-index")
	wantCause(t, f.prune(old), restic.ErrDamaged)

	t.Log("the snapshot with the manifest is unreadable")
	path := filepath.Join(f.target.Location, "snapshots", newest)
	must(t, os.Remove(path))
	must(t, os.WriteFile(path, make([]byte, 500), 0o600))
	f = open(t, f.target)
	wantCause(t, f.prune(old), restic.ErrDamaged)

	if backups := f.list().Backups; len(backups) != 1 || backups[0].Id != old {
		t.Errorf("these backups are listed: %v", backups)
	}
	f.wantContent(good, "a")
}

func TestPruneStopsIfABackupVanishesAfterTheListing(t *testing.T) {
	slow(t)
	f := create(t, backuptest.Directory(t))
	oldData := f.write("a", nil)
	old := f.backUp(oldData)
	newData := f.write("b", nil)
	newest := f.backUp(newData)

	listing := f.list()
	must(t, os.Remove(filepath.Join(f.target.Location, "snapshots", newest)))
	wantCause(t, f.Prune(t.Context(), listing, []string{old}, time.Now(), holdsLock), restic.ErrDamaged)

	f.wantContent(oldData, "a")
	f.wantContent(newData, "b")
}

func TestOnlyStaleLockIsRemoved(t *testing.T) {
	slow(t)
	f := create(t, backuptest.Directory(t))
	id := f.backUp(f.write("a", nil))

	other := f.parts.Restic.(*restic.Client).Command(t.Context(), "backup", "--stdin")
	input, err := other.StdinPipe()
	must(t, err)
	must(t, other.Start())
	input.Write(make([]byte, 1<<20)) // returns when restic reads, which is after it has locked
	wantCause(t, f.prune(id), restic.ErrLocked)

	other.Process.Kill()
	other.Wait()
	must(t, f.prune(id))
}
