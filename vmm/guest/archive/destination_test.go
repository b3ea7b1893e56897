package archive

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

func TestCopyChecksKindOfDestination(t *testing.T) {
	for _, c := range []struct {
		entries, to     string
		follow, written bool
	}{
		{entries: "top", to: "/pipe"},
		{entries: "top>x", to: "/pipe"},
		{entries: "pipe", to: ""},
		{entries: "./ pipe", to: ""},
		{entries: "top", to: "/to-pipe"},
		{entries: "top>x", to: "/to-pipe"},
		{entries: "top", to: "/to-pipe", follow: true},
		{entries: "top", to: "/to-file"},
		{entries: "top", to: "/to-file", follow: true, written: true},
	} {
		dest := t.TempDir()
		err := errors.Join(syscall.Mkfifo(dest+"/pipe", 0o600), os.WriteFile(dest+"/file", []byte("old"), 0o600),
			os.Symlink("pipe", dest+"/to-pipe"), os.Symlink("file", dest+"/to-file"))
		if err != nil {
			t.Fatal(err)
		}
		want := listTree(dest)
		if c.written {
			want = "ugrwxrwxrwx file evil" + want[len("-rw------- file old"):]
		}
		err = Unpack(archiveOf(c.entries), dest+c.to, Options{Privileged: c.follow})
		if got := listTree(dest); got != want || (err == nil) != c.written {
			t.Errorf("%+v: %v\n got %s\nwant %s", c, err, got, want)
		}
	}
}
