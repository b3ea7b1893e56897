package storage

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

func shellIn(t *testing.T, dir, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

func newArchiveFile(t *testing.T) *os.File {
	file, err := os.Create(filepath.Join(t.TempDir(), "archive"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	return file
}

func archiveDirectory(t *testing.T, archiver Archiver, dir string) *os.File {
	directory := &DirectoryCopy{Archiver: archiver, Dir: dir, Scratch: newArchiveFile(t)}
	directory.Prepare(t.Context())
	archive, _ := finishArchive(t, directory)
	return archive
}

func finishArchive(t *testing.T, directory *DirectoryCopy) (archive *os.File, copied int64) {
	copied, err := directory.Finish(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	disk, size, err := directory.Archive()
	if err != nil {
		t.Fatal(err)
	}
	archive = newArchiveFile(t)
	if _, err := copyContent(t.Context(), archive, 0, disk, size); err != nil {
		t.Fatal(err)
	}
	return archive, copied
}

func unpackDirectory(t *testing.T, archive *os.File, hypervisor *shim.User) (string, error) {
	dir := t.TempDir()
	return dir, unpackArchive(t.Context(), archive, fileSize(archive.Name()), dir, hypervisor, func(what, name string) { t.Errorf("%s %s was left out", what, name) })
}

func TestArchiveIsReadByTarAndByTheHost(t *testing.T) {
	source := t.TempDir()
	shellIn(t, source, `mkdir -m 750 share "$(printf 'latin\351')"; echo odd >"$(printf 'latin\351/\377')"
		echo text >share/`+strings.Repeat("long", 50)+`; touch empty; chmod 4711 empty; ln -s /etc/passwd share/link
		truncate -s 20M image; echo end >>image`)
	hasAttribute := unix.Setxattr(filepath.Join(source, "image"), "user.note", []byte("a\x00b"), 0) == nil
	const describe = `(find . -mindepth 1 -type l -printf '%p %l\n' -o -printf '%p %y %m %T@\n'; find . -type f -exec cksum {} +) | LC_ALL=C sort`
	want := shellIn(t, source, describe)

	shellIn(t, source, "mkfifo pipe; echo secret >key")
	archive := archiveDirectory(t, Archiver{Omit: []string{"key"}}, source)
	if got := shellIn(t, t.TempDir(), "tar xpf "+archive.Name()+"; "+describe); got != want {
		t.Errorf("tar has extracted:\n%s\nwant:\n%s", got, want)
	}

	restored, err := unpackDirectory(t, archive, nil)
	if got := shellIn(t, restored, describe); err != nil || got != want {
		t.Errorf("the host has extracted (%v):\n%s\nwant:\n%s", err, got, want)
	}
	if used := hostfs.Usage(vfs.OS, restored) + hostfs.Usage(vfs.OS, archive.Name()); used > 4<<20 {
		t.Errorf("the holes were filled: %d bytes are used", used)
	}
	note := make([]byte, 3)
	if _, err := unix.Getxattr(filepath.Join(restored, "image"), "user.note", note); hasAttribute && string(note) != "a\x00b" {
		t.Errorf("the extended attribute is %q: %v", note, err)
	}
}

func TestArchiveKeepsHardLinksOnRequest(t *testing.T) {
	source := t.TempDir()
	shellIn(t, source, "mkdir share; echo mail >share/a; ln share/a share/b")

	for hardLinks, want := range map[bool]string{true: "mail\n2\n", false: "mail\n1\n"} {
		restored, err := unpackDirectory(t, archiveDirectory(t, Archiver{HardLinks: hardLinks}, source), nil)
		if got := shellIn(t, restored, "cat share/b; stat -c %h share/a"); err != nil || got != want {
			t.Errorf("with HardLinks %t, the content and the number of links are %q: %v", hardLinks, got, err)
		}
	}
}

func TestArchiveGivesImagesToTheHypervisorOfTheNewHost(t *testing.T) {
	if !maySetOwners() {
		t.Skip("only root can change owners")
	}
	source := t.TempDir()
	shellIn(t, source, "mkdir share; touch image share/file; chown 901:901 image share/file")

	archive := archiveDirectory(t, Archiver{Hypervisor: &shim.User{UID: 901}}, source)
	restored, err := unpackDirectory(t, archive, &shim.User{UID: 77, GID: 78})
	if got := shellIn(t, restored, "stat -c %u:%g image share/file"); err != nil || got != "77:78\n901:901\n" {
		t.Errorf("the owners are %q: %v", got, err)
	}
}

func TestGrownFileLeavesMostPiecesOfArchive(t *testing.T) {
	source := t.TempDir()
	for n := range 300 {
		os.WriteFile(filepath.Join(source, fmt.Sprint("file", n)), bytes.Repeat(fmt.Appendf(nil, "%5d", n), 20_000), 0o600)
	}
	pieces := func() [][]byte {
		content, _ := os.ReadFile(archiveDirectory(t, Archiver{}, source).Name())
		return slices.Collect(slices.Chunk(content, hostv1.PieceBytes))
	}

	before := pieces()
	shellIn(t, source, "seq 1000 >>file0")
	isStored := func(piece []byte) bool {
		return slices.ContainsFunc(before, func(old []byte) bool { return bytes.Equal(old, piece) })
	}
	if changed := len(slices.DeleteFunc(pieces(), isStored)); changed == 0 || changed > len(before)/3 {
		t.Errorf("%d of %d pieces have changed", changed, len(before))
	}
}

func TestHostileArchiveIsRefused(t *testing.T) {
	outside := t.TempDir()
	for name, headers := range map[string][]*tar.Header{
		"parent directory": {{Name: "../" + filepath.Base(outside) + "/file"}},
		"through a link":   {{Name: "link", Typeflag: tar.TypeSymlink, Linkname: outside}, {Name: "link/file"}},
		"hard link":        {{Name: "link", Typeflag: tar.TypeLink, Linkname: "/etc/passwd"}},
		"missing data":     {{Name: "file", Size: 1 << 20}},
	} {
		archive := newArchiveFile(t)
		for _, header := range headers {
			if err := tar.NewWriter(archive).WriteHeader(header); err != nil {
				t.Fatal(err)
			}
		}
		_, err := unpackDirectory(t, archive, nil)
		if _, statErr := os.Lstat(filepath.Join(outside, "file")); err == nil || !errors.Is(statErr, os.ErrNotExist) {
			t.Errorf("%s: the error is %v, or a file was created outside", name, err)
		}
	}
}

func TestDeviceIsArchivedButNotRestored(t *testing.T) {
	source := t.TempDir()
	if err := unix.Mknod(filepath.Join(source, "device"), unix.S_IFBLK, int(unix.Mkdev(8, 1))); err != nil {
		t.Skip(err)
	}
	shellIn(t, source, "touch file")

	archive := archiveDirectory(t, Archiver{}, source)
	restored := t.TempDir()
	leftOut := ""
	err := unpackArchive(t.Context(), archive, fileSize(archive.Name()), restored, nil, func(what, name string) { leftOut += what + " " + name })
	if leftOut != "the device device" {
		t.Errorf("the restore has reported %q", leftOut)
	}
	if got := shellIn(t, restored, "echo $(tar tf "+archive.Name()+"); ls"); err != nil || got != "device file\nfile\n" {
		t.Errorf("the archive and the restored directory have %q: %v", got, err)
	}
}

func TestPauseCopiesOnlyTheChangedFilesOfDirectory(t *testing.T) {
	was := settleTime
	settleTime = 20 * time.Millisecond
	defer func() { settleTime = was }()

	source := t.TempDir()
	shellIn(t, source, "yes | head -c 5000000 >large; for name in deleted backdated mapped renamed; do echo old >$name; done; touch -d 2020-01-01 *")
	file, _ := os.OpenFile(filepath.Join(source, "mapped"), os.O_RDWR, 0)
	defer file.Close()
	mapped, err := unix.Mmap(int(file.Fd()), 0, 4, unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(mapped)
	copy(mapped, "dry")
	time.Sleep(2 * settleTime)

	directory := &DirectoryCopy{Dir: source, Scratch: newArchiveFile(t)}
	directory.Prepare(t.Context())
	if isInMemory(source) {
		t.Skip("tmpfs does not show each write")
	}
	copy(mapped, "new")
	shellIn(t, source, "rm deleted; echo new >backdated; touch -d 2020-01-01 backdated; mv renamed moved; echo new >added")

	archive, copied := finishArchive(t, directory)
	if copied != 16 {
		t.Errorf("copied %d bytes, want those of the four small files", copied)
	}
	shellIn(t, t.TempDir(), "tar xf "+archive.Name()+"; diff -r . "+source)
}
