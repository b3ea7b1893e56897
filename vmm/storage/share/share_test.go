package share

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

const (
	nobody = 65534
	team   = 65533
	plenty = 1 << 30
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// newShare returns the directory data of the user nobody, in a parent of that user.
func newShare(t *testing.T) Share {
	if os.Geteuid() != 0 {
		t.Skip("only root can take the rights of another user")
	}
	parent := t.TempDir()
	must(0, os.Chmod(filepath.Dir(parent), 0o755))
	must(0, os.Mkdir(parent+"/data", 0o750))
	must(0, os.Chown(parent, nobody, nobody))
	must(0, os.Chown(parent+"/data", nobody, nobody))

	user := &shim.User{UID: nobody, GID: nobody, Groups: []uint32{team}}
	return Share{Path: parent + "/data", Owner: user, Writer: user}
}

func put(path, content string, uid, gid int) {
	must(0, os.WriteFile(path, []byte(content), 0o640))
	must(0, os.Chown(path, uid, gid))
}

// save returns the archive of a share.
func save(t *testing.T, s Share, spareBytes int64) ([]byte, error) {
	scratch := must(storage.CreateScratch(t.TempDir()))
	defer scratch.Close()
	files, err := s.NewCopy(scratch)
	if err != nil {
		return nil, err
	}
	defer files.Close()

	if _, err := files.Measure(t.Context(), spareBytes); err != nil {
		return nil, err
	}
	must(0, files.Prepare(t.Context()))
	if _, err := files.Finish(t.Context()); err != nil {
		return nil, err
	}
	disk, size, err := files.Archive()
	must(0, err)
	return io.ReadAll(io.NewSectionReader(disk, 0, size))
}

func restore(s Share, archive []byte) (leftOut []string, _ error) {
	if err := s.Stage(7, bytes.NewReader(archive), func(what, name string) { leftOut = append(leftOut, what+" "+name) }); err != nil {
		return nil, errors.Join(err, s.Discard(7))
	}
	return leftOut, s.Swap(7, ".old")
}

func forge(headers ...tar.Header) []byte {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, header := range slices.Concat([]tar.Header{{Typeflag: tar.TypeDir, Name: ".", Mode: 0o755}}, headers) {
		must(0, w.WriteHeader(&header))
	}
	must(0, w.Close())
	return archive.Bytes()
}

func wantContent(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); string(got) != want {
		t.Errorf("%s has %q (%v), want %q", path, got, err, want)
	}
}

func wantEntries(t *testing.T, dir string, want ...string) {
	t.Helper()
	var got []string
	for _, entry := range must(os.ReadDir(dir)) {
		got = append(got, entry.Name())
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s has %q, want %q", dir, got, want)
	}
}

func TestRestoreBringsBackFilesAndLinksAndKeepsTheOldOnes(t *testing.T) {
	s := newShare(t)
	put(s.Path+"/a", "monday", nobody, team)
	must(0, os.Link(s.Path+"/a", s.Path+"/b"))
	must(0, os.Symlink("../elsewhere", s.Path+"/link"))
	archive := must(save(t, s, plenty))
	put(s.Path+"/a", "tuesday", nobody, team)

	must(restore(s, archive))
	wantContent(t, s.Path+"/b", "monday")
	wantContent(t, s.Path+".old/b", "tuesday")
	wantEntries(t, filepath.Dir(s.Path), "data", "data.old")

	file := must(os.Stat(s.Path + "/a"))
	if !os.SameFile(file, must(os.Stat(s.Path+"/b"))) {
		t.Error("the hard link has become a file of its own")
	}
	if stat := file.Sys().(*syscall.Stat_t); stat.Uid != nobody || stat.Gid != team {
		t.Errorf("the file belongs to %d:%d", stat.Uid, stat.Gid)
	}
	if mode := must(os.Stat(s.Path)).Mode().Perm(); mode != 0o750 {
		t.Errorf("the share has the mode %v", mode)
	}
	if target := must(os.Readlink(s.Path + "/link")); target != "../elsewhere" {
		t.Errorf("the link leads to %s", target)
	}
}

func TestFileIsRestoredAfterItsDeletion(t *testing.T) {
	s := newShare(t)
	s.Path += "/app.db"
	put(s.Path, "rows", nobody, nobody)
	put(s.Path+"-of-root", "secret", 0, 0)
	archive := must(save(t, s, plenty))
	must(0, os.Remove(s.Path))

	must(restore(s, archive))
	wantContent(t, s.Path, "rows")
	wantEntries(t, filepath.Dir(s.Path), "app.db", "app.db-of-root")
}

func TestCopyHasOnlyTheRightsOfTheGuest(t *testing.T) {
	s := newShare(t)
	put(s.Path+"/team", "for the group", 0, team)
	must(save(t, s, plenty))

	put(s.Path+"/secret", "for root", 0, 0)
	if _, err := save(t, s, plenty); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("the copy of root's file ends with %v", err)
	}
	wantContent(t, s.Path+"/secret", "for root") // the process has kept its own rights
}

func TestLargeShareIsRefusedBeforeItsCopy(t *testing.T) {
	s := newShare(t)
	put(s.Path+"/a", strings.Repeat("x", 3<<20), nobody, nobody)
	must(0, os.Link(s.Path+"/a", s.Path+"/b"))

	must(save(t, s, 4<<20)) // the link takes no space
	if _, err := save(t, s, 2<<20); err == nil || !strings.Contains(err.Error(), "may take only 2 MiB") {
		t.Errorf("the copy ends with %v", err)
	}
}

func TestRestoreCreatesNothingThatTheGuestCouldNot(t *testing.T) {
	archive := forge(
		tar.Header{Typeflag: tar.TypeReg, Name: "program", Mode: 0o4755},
		tar.Header{Typeflag: tar.TypeChar, Name: "null", Devmajor: 1, Devminor: 3})

	for name, owner := range map[string]uint32{"a user": nobody, "root": 0} {
		s := newShare(t)
		if owner == 0 {
			s = Share{Path: s.Path}
		}

		leftOut := must(restore(s, archive))
		wantEntries(t, s.Path, "program")
		program := must(os.Stat(s.Path + "/program"))
		if uid := program.Sys().(*syscall.Stat_t).Uid; program.Mode() != 0o755 || uid != owner || len(leftOut) != 2 {
			t.Errorf("%s: the program has the mode %v and the owner %d, and the report is %q", name, program.Mode(), uid, leftOut)
		}
	}
}

func TestNoLinkIsFollowed(t *testing.T) {
	s := Share{Path: newShare(t).Path}
	outside := t.TempDir()
	put(s.Path+"/a", "present", 0, 0)

	archive := forge(tar.Header{Typeflag: tar.TypeSymlink, Name: "out", Linkname: outside}, tar.Header{Typeflag: tar.TypeReg, Name: "out/file"})
	if _, err := restore(s, archive); err == nil {
		t.Error("an entry below a link was accepted")
	}
	wantContent(t, s.Path+"/a", "present")
	wantEntries(t, filepath.Dir(s.Path), "data")

	must(0, os.Symlink(outside, s.Path+"/link"))
	for _, path := range []string{"/link", "/link/below"} {
		linked := Share{Path: s.Path + path}
		_, saveErr := save(t, linked, plenty)
		_, restoreErr := restore(linked, forge())
		if saveErr == nil || restoreErr == nil {
			t.Errorf("%s: the copy ends with %v, and the restore with %v", path, saveErr, restoreErr)
		}
	}
	wantEntries(t, outside)
}

func TestNextRestoreRemovesWhatAnInterruptedOneHasStaged(t *testing.T) {
	s := newShare(t)
	must(0, s.Stage(1, bytes.NewReader(forge(
		tar.Header{Typeflag: tar.TypeDir, Name: "read-only", Mode: 0o555},
		tar.Header{Typeflag: tar.TypeReg, Name: "read-only/file"})), nil))

	must(restore(s, forge()))
	wantEntries(t, filepath.Dir(s.Path), "data", "data.old")
	if err := s.Swap(1, ".older"); err == nil {
		t.Error("the interrupted restore has replaced the share")
	}
}

func TestShareOfAHypervisorBelowADirectoryOfRoot(t *testing.T) {
	s := newShare(t)
	s.Owner = nil
	must(0, os.Chown(filepath.Dir(s.Path), 0, 0))
	must(0, os.Chmod(filepath.Dir(s.Path), 0o700))
	put(s.Path+"/a", "mail", nobody, nobody)

	must(restore(s, must(save(t, s, plenty))))
	wantContent(t, s.Path+"/a", "mail")
	if uid := must(os.Stat(s.Path)).Sys().(*syscall.Stat_t).Uid; uid != nobody {
		t.Errorf("the share belongs to %d", uid)
	}
}
