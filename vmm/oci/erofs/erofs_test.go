package erofs

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	reader "github.com/erofs/go-erofs"
)

// writeImage writes a file system, and returns its bytes.
func writeImage(t *testing.T, build func(w *Writer, file func(string) *Inode) *Inode) []byte {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "fs"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	w := NewWriter(f)
	root := build(w, func(data string) *Inode {
		e, err := w.Write(strings.NewReader(data))
		if err != nil {
			t.Fatal(err)
		}
		return &Inode{Mode: TypeRegular | 0o644, Data: e}
	})
	if err := w.Finish(root, [16]byte{1}); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(f.Name())
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func newDir(entries map[string]*Inode) *Inode { return &Inode{Mode: TypeDir | 0o755, Entries: entries} }

// An independent implementation of EROFS reads the result.
func TestFilesCanBeRead(t *testing.T) {
	long := strings.Repeat("0123456789abcdef", 1000)
	image := writeImage(t, func(_ *Writer, file func(string) *Inode) *Inode {
		many := map[string]*Inode{}
		for i := range 1000 {
			many[fmt.Sprintf("a-file-with-a-name-%d", i)] = file(fmt.Sprint(i))
		}
		garbage := file(long + "not in the tree")
		shared := file(long)
		shared.UID = 7
		shared.MtimeSec = 1234
		shared.Xattrs = map[string]string{"security.capability": "\x01\x00", "user.a": "b"}
		_ = garbage
		return newDir(map[string]*Inode{
			"many": newDir(many), "a": shared, "-b": shared, "empty": file(""), "one": file("1"),
			"link": {Mode: TypeLink | 0o777, Target: "many/../a"}, "far": {Mode: TypeLink | 0o777, Target: long[:4095]},
			"pipe": {Mode: TypeFifo | 0o600},
		})
	})
	img, err := reader.Open(bytes.NewReader(image))
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{"a": long, "-b": long, "one": "1", "empty": "", "many/a-file-with-a-name-999": "999"} {
		if got, err := fs.ReadFile(img, name); err != nil || string(got) != want {
			t.Errorf("%s has %d bytes, %v; want %d", name, len(got), err, len(want))
		}
	}
	list, err := fs.ReadDir(img, "many")
	if err != nil || len(list) != 1000 {
		t.Errorf("%d files in a long directory, %v", len(list), err)
	}
	info, err := fs.Stat(img, "a")
	if err != nil {
		t.Fatal(err)
	}
	st := info.Sys().(*reader.Stat)
	if st.UID != 7 || st.Nlink != 2 || st.Mtime != 1234 || st.Xattrs["security.capability"] != "\x01\x00" || st.Xattrs["user.a"] != "b" {
		t.Errorf("a is %+v", st)
	}
	if target, err := img.(fs.ReadLinkFS).ReadLink("link"); err != nil || target != "many/../a" {
		t.Errorf("link leads to %q, %v", target, err)
	}
	if n := len(image); n > 1000*blockSize+10*len(long) {
		t.Errorf("the file system has %d bytes", n)
	}
	if bytes.Contains(image, []byte("not in the tree")) {
		t.Error("the file system has data of a file that is not in it")
	}
}
