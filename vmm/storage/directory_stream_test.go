package storage

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protodelim"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

func TestDirectoryIsCopiedWholeOrNotAtAll(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	if err := errors.Join(
		os.WriteFile(from+"/data.img", []byte("content"), 0o640), os.Truncate(from+"/data.img", 64<<20), os.WriteFile(from+"/"+nix.HostKeyImage, []byte("key"), 0o600),
		os.Mkdir(from+"/share", 0o750), os.WriteFile(from+"/share/run", []byte("script"), 0o755), os.Symlink("/etc/passwd", from+"/share/link"),
	); err != nil {
		t.Fatal(err)
	}
	_ = os.Chown(from+"/share/run", 71, 72) // where this is allowed
	hasAttribute := unix.Setxattr(from+"/share/run", "user.a", []byte("b"), 0) == nil
	var stream bytes.Buffer
	if err := SendDirectory(t.Context(), from, &stream, func() error { return nil }); err != nil {
		t.Fatal(err)
	}
	whole := stream.Bytes()
	if err := ReceiveDirectory(to, bytes.NewReader(whole), nil); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"/data.img", "/share", "/share/run"} {
		var a, b unix.Stat_t
		err := errors.Join(unix.Lstat(from+name, &a), unix.Lstat(to+name, &b))
		was, _ := os.ReadFile(from + name)
		is, _ := os.ReadFile(to + name)
		if err != nil || a.Mode != b.Mode || a.Uid != b.Uid || a.Gid != b.Gid || a.Mtim != b.Mtim || !bytes.Equal(was, is) {
			t.Errorf("%s: %+v, want %+v (%v)", name, b, a, err)
		}
	}
	if _, err := unix.Getxattr(to+"/share/run", "user.a", nil); hasAttribute && err != nil {
		t.Error(err)
	}
	if target, _ := os.Readlink(to + "/share/link"); target != "/etc/passwd" || hostfs.Exists(to+"/"+nix.HostKeyImage) || hostfs.Usage(to) > 1<<20 {
		t.Errorf("the link leads to %q, the key was copied, or the holes were filled (%d bytes)", target, hostfs.Usage(to))
	}
	for name, damaged := range map[string][]byte{
		"without its end": whole[:len(whole)-5], "cut in a file": whole[:1000], "changed": bytes.Replace(whole, []byte("content"), []byte("Content"), 1),
	} {
		if ReceiveDirectory(t.TempDir(), bytes.NewReader(damaged), nil) == nil {
			t.Errorf("a stream was accepted: %s", name)
		}
	}
	if err := errors.Join(os.Symlink("/srv/db.img", from+"/db.img"), SendDirectory(t.Context(), from, &stream, nil)); err == nil || !strings.Contains(err.Error(), "leaves the directory") {
		t.Errorf("a link to an image: %v", err)
	}
}

func TestCopiedDirectoryCannotEscape(t *testing.T) {
	for _, name := range []string{"../escaped", "link/escaped"} {
		to := t.TempDir()
		var stream bytes.Buffer
		for _, h := range []*logv1.VolumeHeader{
			{Name: "link", Attributes: &logv1.FileAttributes{Mode: unix.S_IFLNK, LinkTarget: ".."}},
			{Name: name, Attributes: &logv1.FileAttributes{Mode: unix.S_IFDIR}},
		} {
			if _, err := protodelim.MarshalTo(&stream, &logv1.VolumeData{Part: &logv1.VolumeData_Header{Header: h}}); err != nil {
				t.Fatal(err)
			}
		}
		if err := ReceiveDirectory(to, &stream, nil); err == nil || hostfs.Exists(filepath.Join(to, "../escaped")) {
			t.Errorf("%s was created: %v", name, err)
		}
	}
}
