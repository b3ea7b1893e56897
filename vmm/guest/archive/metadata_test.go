package archive

import (
	"archive/tar"
	"bytes"
	"errors"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestCopyKeepsLinksAttributesHolesAndTimes(t *testing.T) {
	src := t.TempDir()
	dest := t.TempDir()
	content := slices.Concat([]byte("a"), make([]byte, 1<<20), []byte("b"), make([]byte, 1<<20-2))
	if err := errors.Join(os.Mkdir(src+"/d", 0o755), os.WriteFile(src+"/d/f", content, 0o644), os.Link(src+"/d/f", src+"/hard"),
		os.Symlink("none", src+"/link"), unix.Mkfifo(src+"/fifo", 0o640)); err != nil {
		t.Fatal(err)
	}
	attributeErr := errors.Join(unix.Setxattr(src+"/d", "user.a", []byte("\x00\xff"), 0), unix.Setxattr(src+"/d/f", "user.a", []byte("\x00\xff"), 0))
	names := []string{"/d", "/d/f", "/link", "/fifo"}
	then := unix.NsecToTimespec(time.Hour.Nanoseconds() + 5)
	for _, name := range names {
		unix.UtimesNanoAt(unix.AT_FDCWD, src+name, []unix.Timespec{then, then}, unix.AT_SYMLINK_NOFOLLOW)
	}
	var b bytes.Buffer
	if err := errors.Join(Pack(&b, src+"/.", false, nil), Unpack(&b, dest, Options{})); err != nil {
		t.Fatal(err)
	}
	if listTree(src) != listTree(dest) {
		t.Error("the modes or contents differ")
	}
	for i, name := range names {
		var from, to unix.Stat_t
		if err := errors.Join(unix.Lstat(src+name, &from), unix.Lstat(dest+name, &to)); err != nil || to.Mtim != from.Mtim || to.Nlink != from.Nlink || to.Blocks > 256 {
			t.Errorf("%s: %v\n got %+v\nfrom %+v", name, err, to, from)
		}
		value := make([]byte, 2)
		if _, err := unix.Lgetxattr(dest+name, "user.a", value); i < 2 && attributeErr == nil && string(value) != "\x00\xff" {
			t.Errorf("the attribute of %s: %q, %v", name, value, err)
		}
	}
}

func TestArchiveOfGuestGivesNoRights(t *testing.T) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	w.WriteHeader(&tar.Header{Name: "disk", Typeflag: tar.TypeBlock, Devmajor: 8, Mode: 0o666})
	w.WriteHeader(&tar.Header{Name: "ping", Mode: 0o755, PAXRecords: map[string]string{
		attributeRecord + "security.capability": "\x01\x00\x00\x02\x00\x20" + string(make([]byte, 14))}})
	w.Close()
	dest := t.TempDir()
	leftOut := ""
	err := Unpack(&b, dest, Options{LeftOut: func(what, name string) { leftOut += what + " " + name + ";" }})
	if _, missing := syscall.Getxattr(dest+"/ping", "security.capability", nil); err != nil || missing == nil || listTree(dest) != "-rwxr-xr-x ping" {
		t.Error(err, missing, listTree(dest))
	}
	if leftOut != `the device disk;the attribute "security.capability" of ping;` {
		t.Error(leftOut)
	}
}

func TestACLAsTextIsReported(t *testing.T) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	w.WriteHeader(&tar.Header{Name: "plain", PAXRecords: map[string]string{"SCHILY.acl.access": "user::rw-\ngroup::---\nother::---\n"}})
	w.WriteHeader(&tar.Header{Name: "shared", PAXRecords: map[string]string{"SCHILY.acl.access": "user:ann:rw-\nmask::rw-\n"}})
	w.Close()

	leftOut := ""
	err := Unpack(&b, t.TempDir(), Options{LeftOut: func(what, name string) { leftOut += what + " " + name }})
	if err != nil || leftOut != "the ACL of shared" {
		t.Error(err, leftOut)
	}
}
