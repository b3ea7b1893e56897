package memrestic_test

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/sim/files/memrestic"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestContract(t *testing.T) {
	t.Run("in memory", func(t *testing.T) {
		target := memrestic.NewTarget(rand.New(rand.NewPCG(1, 1)))
		testContract(t, &memrestic.Client{Target: target, Files: vfs.OS, Now: time.Now})
	})

	t.Run("real", func(t *testing.T) {
		testtier.SkipIfQuick(t, "restic")
		directory := backuptest.Directory(t)
		target, err := restic.ParseTarget(directory.Location)
		must(t, err)
		client, err := restic.NewClient(target, directory.Credentials, t.TempDir(), t.TempDir())
		must(t, err)
		testContract(t, client)
	})
}

// testContract has one repository for all rules, because each command of the real restic takes about a second.
func testContract(t *testing.T, client repository.Restic) {
	ctx := t.Context()
	must(t, client.Init(ctx))
	dir := t.TempDir()

	t.Log("a snapshot has the files of a directory")
	stage(t, dir, "a/1", "one")
	stage(t, dir, "a/2", "two")
	first, err := client.StoreDir(ctx, dir, "", "first", "tag")
	must(t, err)
	firstID, err := client.FullID(ctx, first.ShortID)
	must(t, err)
	wantOutput(t, client.Paths(ctx, firstID), "/a\n/a/1\n/a/2\n")

	t.Log("a file with the path, size and time of the parent is not read, and one with another size is neither new nor skipped")
	stage(t, dir, "a/1", "\x00\x00\x00")
	stage(t, dir, "a/2", "longer")
	stage(t, dir, "b/3", "three")
	second, err := client.StoreDir(ctx, dir, first.ShortID, "second")
	must(t, err)
	if second.SkippedFiles != 1 || second.NewFiles != 1 || second.AddedBytes == 0 {
		t.Errorf("the second snapshot is %+v", second)
	}

	t.Log("a writer excludes the removal of snapshots, but no reader")
	export := func(_ context.Context, w io.Writer) error {
		_, err := w.Write(make([]byte, 1<<20)) // returns when restic reads, which is after it has locked
		wantCause(t, client.Forget(ctx, []string{firstID}), restic.ErrLocked)
		wantOutput(t, client.Dump(ctx, firstID, "/a/2"), "two")
		return err
	}
	_, err = client.StoreStream(ctx, export, "stream", "third")
	must(t, err)

	t.Log("a file is stored from its beginning")
	file := strings.NewReader("whole")
	_, _ = file.ReadByte() // the file is not empty
	fourth, err := client.StoreFile(ctx, file, "file", "fourth")
	must(t, err)
	wantOutput(t, client.Dump(ctx, fourth.ShortID, "/file"), "whole")

	t.Log("a missing snapshot does not fail the removal of others, and a pruning keeps the data that a child shares")
	must(t, client.Forget(ctx, []string{strings.Repeat("0", 64), firstID}))
	must(t, client.PruneAll(ctx))
	must(t, client.Check(ctx))
	wantSnapshots(t, client, "fourth", "second", "third")

	t.Log("a pattern selects files, or directories with their files")
	restored := filepath.Join(t.TempDir(), "new")
	must(t, client.Restore(ctx, second.ShortID, restored, []string{"/a/1*", "/b*"}))
	for name, want := range map[string]string{"a/1": "one", "a/2": "", "b/3": "three"} {
		if got, _ := os.ReadFile(filepath.Join(restored, name)); string(got) != want { // a/2 must not exist
			t.Errorf("the restored %s has %q, want %q", name, got, want)
		}
	}

	t.Log("a missing snapshot or file is damage")
	_, err = client.ReadFile(ctx, second.ShortID, "/absent")
	wantCause(t, err, restic.ErrDamaged)
	_, err = client.ReadFile(ctx, firstID, "/a/1")
	wantCause(t, err, restic.ErrDamaged)
	_, err = client.FullID(ctx, first.ShortID)
	wantCause(t, err, restic.ErrDamaged)
	_, err = client.StoreDir(ctx, dir, firstID, "orphan")
	wantCause(t, err, restic.ErrDamaged)
	wantCause(t, client.Restore(ctx, firstID, t.TempDir(), []string{"/a"}), restic.ErrDamaged)

	t.Log("a missing snapshot has no paths, but only some versions of restic report an error")
	if paths, _ := io.ReadAll(client.Paths(ctx, firstID)); len(paths) > 0 {
		t.Errorf("the paths are %q", paths)
	}

	t.Log("the error of a stream's writer is the result")
	_, err = client.StoreStream(ctx, func(context.Context, io.Writer) error { return io.ErrUnexpectedEOF }, "stream", "cut")
	wantCause(t, err, io.ErrUnexpectedEOF)
}

// stage writes a file, which always has the same time.
func stage(t *testing.T, dir, name, content string) {
	t.Helper()
	path := filepath.Join(dir, name)
	must(t, os.MkdirAll(filepath.Dir(path), 0o700))
	must(t, os.WriteFile(path, []byte(content), 0o600))
	must(t, repository.Linux.SetModTime(path, time.Unix(1e9, 0)))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantCause(t *testing.T, err, cause error) {
	t.Helper()
	if !errors.Is(err, cause) {
		t.Errorf("got the error %v, want %q", err, cause)
	}
}

func wantOutput(t *testing.T, output io.ReadCloser, want string) {
	t.Helper()
	defer output.Close()
	if got, err := io.ReadAll(output); string(got) != want || err != nil {
		t.Errorf("got %q and the error %v, want %q", got, err, want)
	}
}

// wantSnapshots checks the first tags of all snapshots, sorted.
func wantSnapshots(t *testing.T, client repository.Restic, want ...string) {
	t.Helper()
	snapshots, err := client.Snapshots(t.Context())
	must(t, err)

	var got []string
	for _, snapshot := range snapshots {
		got = append(got, snapshot.Tags[0])
	}
	if !slices.Equal(slices.Sorted(slices.Values(got)), want) {
		t.Errorf("the snapshots are %v, want %v", got, want)
	}
}
