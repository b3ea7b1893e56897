package archive

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// listTree returns the modes, names and contents below a directory.
func listTree(dir string) string {
	var lines []string
	filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && path != dir {
			content, _ := os.Readlink(path)
			if info.Mode().IsRegular() {
				b, _ := os.ReadFile(path)
				content = string(b)
			}
			lines = append(lines, strings.TrimSpace(info.Mode().String()+" "+path[len(dir)+1:]+" "+content))
		}
		return nil
	})
	return strings.Join(lines, ", ")
}

func TestCopyFollowsTheRulesOfDocker(t *testing.T) {
	src := t.TempDir()
	os.Mkdir(src+"/d", 0o700)
	os.WriteFile(src+"/d/f", []byte("text"), 0o600)
	os.Chmod(src+"/d", 0o750)
	os.Chmod(src+"/d/f", 0o751)
	os.Symlink("f", src+"/d/l")
	syscall.Mknod(src+"/d/socket", syscall.S_IFSOCK|0o600, 0)
	for _, c := range []struct {
		from, to string
		follow   bool
		want     string
	}{
		{"/d/f", "", false, "-rwxr-x--x f text"},
		{"/d/f", "/g", false, "-rwxr-x--x g text"},
		{"/d/f", "/g/", false, ""},
		{"/d/f", "/none/g", false, ""},
		{"/d/l", "", false, "Lrwxrwxrwx l f"},
		{"/d/l", "", true, "-rwxr-x--x l text"},
		{"/d", "", false, "drwxr-x--- d, -rwxr-x--x d/f text, Lrwxrwxrwx d/l f"},
		{"/d/", "/e", false, "drwxr-x--- e, -rwxr-x--x e/f text, Lrwxrwxrwx e/l f"},
		{"/d/.", "/e/", false, "drwxr-x--- e, -rwxr-x--x e/f text, Lrwxrwxrwx e/l f"},
		{"/d/.", "", false, "-rwxr-x--x f text, Lrwxrwxrwx l f"},
	} {
		for _, top := range []string{"", TopName(c.from)} {
			var b bytes.Buffer
			if err := Pack(&b, src+c.from, c.follow, nil); err != nil {
				t.Fatal(err)
			}
			dest := t.TempDir()
			err := Unpack(&b, dest+c.to, Options{Top: top})
			if got := listTree(dest); got != c.want || (err != nil) != (c.want == "") {
				t.Errorf("%+v with top %q: got %q, %v", c, top, got, err)
			}
		}
	}
}

// archiveOf returns an archive with the entries DIR/, FILE, SYMLINK>TARGET and HARDLINK=TARGET.
func archiveOf(entries string) *bytes.Buffer {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for entry := range strings.FieldsSeq(entries) {
		h := &tar.Header{Name: entry, Mode: 0o6777}
		if name, target, ok := strings.Cut(entry, ">"); ok {
			h.Typeflag = tar.TypeSymlink
			h.Name = name
			h.Linkname = target
		} else if name, target, ok := strings.Cut(entry, "="); ok {
			h.Typeflag = tar.TypeLink
			h.Name = name
			h.Linkname = target
		} else if !strings.HasSuffix(entry, "/") {
			h.Size = 4
		}
		w.WriteHeader(h)
		w.Write([]byte("evil"))
	}
	w.Close()
	return &b
}

// FuzzUnpack checks that copies of "top" change nothing else. A semicolon separates two copies.
func FuzzUnpack(f *testing.F) {
	for _, entries := range []string{
		"top", "secret", "../secret", "top/ secret", "top/ top/../secret", "top/ top/../../secret", "./ secret",
		"top>. top/secret", "top>..;top/ top/secret", "top>.;top/ top/secret", "top>secret;top", "top=secret",
		"top/ top/l>.. top/l/secret", "top/ top/l>../secret top/l", "top/ top/l>.. top/l/", "top/ top/h=secret",
		"top/ top/l>.. top/h=top/l/secret", "top/ top/d/ top/d>..", "top/ top>.. top/secret",
	} {
		f.Add(entries)
	}
	f.Fuzz(func(t *testing.T, entries string) {
		outer := t.TempDir()
		dest := outer + "/dest"
		os.Mkdir(dest, 0o700)
		os.WriteFile(outer+"/secret", []byte("PRIVATE TEXT"), 0o600)
		os.WriteFile(dest+"/secret", []byte("PRIVATE TEXT"), 0o600)
		before := listTree(outer)
		for one := range strings.SplitSeq(entries, ";") {
			_ = Unpack(archiveOf(one), dest, Options{Top: "top"})
		}
		if got := listTree(outer); strings.Count(got, "PRIVATE TEXT") != 2 || strings.Contains(got, "grwxrwxrwx dest/") {
			t.Errorf("a hard link or a set-ID bit: %s", got)
		}
		os.RemoveAll(dest + "/top")
		if after := listTree(outer); after != before {
			t.Errorf("before: %s\nafter: %s", before, after)
		}
	})
}

func TestInterruptedCopyKeepsOldFile(t *testing.T) {
	dest := t.TempDir()
	os.WriteFile(dest+"/top", []byte("old"), 0o600)
	b := archiveOf("top")
	b.Truncate(514)
	if err := Unpack(b, dest, Options{}); err == nil || listTree(dest) != "-rw------- top old" {
		t.Error(err, listTree(dest))
	}
}

func TestExistingDirectoryKeepsItsMode(t *testing.T) {
	dest := t.TempDir()
	os.Mkdir(dest+"/private", 0o700)
	_ = Unpack(archiveOf("./ a/ l>a l/private/ l>."), dest, Options{})
	if got := listTree(dest); !strings.Contains(got, "drwx------ private") {
		t.Error(got)
	}
}

func TestCopyDropsSetIDBits(t *testing.T) {
	for _, owners := range []bool{false, true} {
		dest := t.TempDir()
		if owners && os.Geteuid() != 0 {
			continue
		}
		err := Unpack(archiveOf("top"), dest, Options{Top: "top", KeepOwners: owners})
		if got := listTree(dest); err != nil || got != "-rwxrwxrwx top evil" {
			t.Errorf("with owners %t: %s, %v", owners, got, err)
		}
	}
}

func TestOwnersAreCopiedOnlyOnRequest(t *testing.T) {
	file := t.TempDir() + "/f"
	if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Chown(file, 71, 72)); err != nil {
		t.Skip("only root can change owners:", err)
	}
	for owners, want := range map[bool][2]int{false: {os.Geteuid(), os.Getegid()}, true: {71, 72}} {
		var b bytes.Buffer
		var st syscall.Stat_t
		dest := t.TempDir()
		err := errors.Join(Pack(&b, file, false, nil), Unpack(&b, dest, Options{KeepOwners: owners}), syscall.Stat(dest+"/f", &st))
		if got := [2]int{int(st.Uid), int(st.Gid)}; err != nil || got != want {
			t.Errorf("with owners %t: got %v (%v), want %v", owners, got, err, want)
		}
	}
}

// A file that grows after its Stat stands in for one of /proc, which reports the size 0.
func TestPackRejectsLargeFileOfUnknownSize(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	empty, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}

	for size, fits := range map[int64]bool{16 << 20: true, 16<<20 + 1: false} {
		if err := os.Truncate(path, size); err != nil {
			t.Fatal(err)
		}
		p := packer{Writer: tar.NewWriter(io.Discard)}
		if err := p.packFile(path, "file", empty); (err == nil) != fits {
			t.Errorf("with %d bytes, the error is %v", size, err)
		}
	}
}
