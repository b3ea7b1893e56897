package repository

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/vmm/testtier"
)

// slow begins a test that runs restic many times. Each run spends about half a second on the password.
func slow(t *testing.T) {
	t.Helper()
	testtier.SkipUnlessSlow(t)
	t.Parallel()
}

func TestChainStoresOnlyChangedPieces(t *testing.T) {
	slow(t)
	f := create(t, backuptest.Directory(t))
	f.piecesPerRound = 2

	var parent *logv1.SavedVolume
	for _, step := range []struct {
		name       string
		sent, want disk
		newPieces  uint64
	}{
		{name: "the first backup takes several rounds", sent: "ab.cdef", want: "ab.cdef", newPieces: 6},
		{name: "the host reports no change", sent: "_______", want: "ab.cdef"},
		{name: "the host sends the same data", sent: "ab.cdef", want: "ab.cdef"},
		{name: "pieces after the first round are kept, zeroed and replaced", sent: "g_h_.i_", want: "gbhc.if", newPieces: 3},
		{name: "the volume grows", sent: "gbhc.if..", want: "gbhc.if..", newPieces: 2},
		{name: "the volume shrinks, and has only zeros", sent: "..", want: ".."},
	} {
		t.Log(step.name)
		parent = f.write(step.sent, parent)
		f.wantContent(parent, step.want)

		const forDirectories = 20_000
		if f.addedBytes > step.newPieces*PieceBytes+forDirectories {
			t.Errorf("%d new pieces have added %d bytes", step.newPieces, f.addedBytes)
		}
	}
	f.target.Restic(t, "check", "--read-data")
}

// dataPacks returns the files with pieces, in a repository that is a directory.
func (f *fixture) dataPacks() (paths []string) {
	all, _ := filepath.Glob(f.target.Location + "/data/*/*")
	for _, path := range all {
		if info, _ := os.Stat(path); info.Size() > PieceBytes/2 {
			paths = append(paths, path)
		}
	}
	return paths
}

func TestPlaceholderIsNotStoredForLostData(t *testing.T) {
	slow(t)
	f := create(t, backuptest.Directory(t))
	parent := f.write("abc", nil)
	for _, path := range f.dataPacks() {
		must(t, os.Remove(path))
	}
	_, err := f.read(parent)
	wantCause(t, err, restic.ErrDamaged)

	f.target.Restic(t, "rebuild-index")
	_, err = f.tryWrite("_d_", parent)
	wantCause(t, err, restic.ErrDamaged)

	// A backup without a parent stores the pieces again, which also repairs the old one.
	f.write("abc", nil)
	f.wantContent(parent, "abc")
}

func TestPlaceholderThatTheParentLacksIsNoticed(t *testing.T) {
	slow(t)
	f := create(t, backuptest.Directory(t))
	staging, err := f.newStaging("")
	must(t, err)
	data := disk("a").bytes()
	index := Index{snapshot: "latest", bytes: uint64(len(data)), pieceBytes: PieceBytes, pieces: []piece{newPiece(0, data)}}
	wantCause(t, staging.store(t.Context(), index.pieces, volumeTag), restic.ErrDamaged)

	// restic has stored zeros under the name of the piece.
	saved := &logv1.SavedVolume{}
	index.Describe(saved)
	_, err = f.read(saved)
	wantCause(t, err, restic.ErrDamaged)
}

func TestDamagedVolumeHasNoEnd(t *testing.T) {
	slow(t)
	f := create(t, backuptest.Directory(t))
	whole := f.write("abc", nil)
	holed := f.write("a.c", nil)

	t.Log("a piece is missing")
	whole.Snapshot = holed.Snapshot
	_, err := f.read(whole)
	wantCause(t, err, restic.ErrDamaged)
	_, err = f.ReadIndex(t.Context(), whole)
	wantCause(t, err, restic.ErrDamaged)

	t.Log("bits have flipped")
	for _, path := range f.dataPacks() {
		content, err := os.ReadFile(path)
		must(t, err)
		for i := 100; i < len(content); i += PieceBytes / 2 {
			content[i] ^= 1
		}
		must(t, os.Chmod(path, 0o600))
		must(t, os.WriteFile(path, content, 0o600))
	}
	_, err = f.read(holed)
	wantCause(t, err, restic.ErrDamaged)

	// restic chooses the part of a pack by its first byte.
	day, _ := strconv.ParseInt(filepath.Base(f.dataPacks()[0])[:2], 16, 64)
	noon := time.Date(1970, time.January, 1+scrubDays+int(day), 12, 0, 0, 0, time.UTC)
	must(t, f.Scrub(t.Context(), noon, noon.AddDate(0, 0, 1)))
	wantCause(t, f.Scrub(t.Context(), noon.AddDate(0, 0, -2), noon.AddDate(0, 0, 1)), restic.ErrDamaged)
	must(t, f.Scrub(t.Context(), noon, noon.AddDate(1, 0, 0))) // a backlog is not read at once

	t.Log("the snapshot is missing")
	f.target.Restic(t, "forget", holed.Snapshot)
	_, err = f.read(holed)
	wantCause(t, err, restic.ErrDamaged)
	_, err = f.ReadIndex(t.Context(), holed)
	wantCause(t, err, restic.ErrDamaged)
}

func TestDocsGetADiskImageWithoutBlixard(t *testing.T) {
	slow(t)
	page, err := os.ReadFile("../../../docs/spec/backup.md")
	must(t, err)
	script := regexp.MustCompile("(?s)# Without Blixard\n.*?```sh\n(.*?)```").FindSubmatch(page)
	if script == nil {
		t.Fatal("docs/spec/backup.md has no section Without Blixard with a script")
	}

	f := create(t, backuptest.Directory(t))
	first := f.write("a.......bc..", nil)
	f.backUp(first)
	f.backUp(f.write("_d__________", first))
	f.write("e", nil) // has no manifest

	shell := exec.Command("sh", "-ec", string(script[1]))
	shell.Dir = t.TempDir()
	shell.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + t.TempDir(),
		"RESTIC_REPOSITORY=" + f.target.Location, "RESTIC_PASSWORD=" + f.target.Credentials.Password,
	}
	if out, err := shell.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	image, err := os.ReadFile(filepath.Join(shell.Dir, "data.img"))
	must(t, err)
	if !bytes.Equal(image, disk("ad......bc..").bytes()) {
		t.Error("the image differs from the volume")
	}
}
