package storage

import (
	"bufio"
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protodelim"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

func TestDirectoryIsCopiedWholeOrNotAtAll(t *testing.T) {
	from := t.TempDir()
	to := t.TempDir()
	if err := errors.Join(
		os.WriteFile(from+"/data.img", []byte("content"), 0o640), os.Truncate(from+"/data.img", 64<<20), os.WriteFile(from+"/"+nix.HostKeyImage, []byte("key"), 0o600),
		os.Mkdir(from+"/share", 0o750), os.WriteFile(from+"/share/run", []byte("script"), 0o755), os.Symlink("/etc/passwd", from+"/share/link"),
	); err != nil {
		t.Fatal(err)
	}
	_ = os.Chown(from+"/share/run", 71, 72) // where this is allowed
	hasAttribute := unix.Setxattr(from+"/share/run", "user.a", []byte("b"), 0) == nil
	var stream bytes.Buffer
	if err := SendDirectory(t.Context(), from, true, &stream, func() error { return nil }); err != nil {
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
	if target, _ := os.Readlink(to + "/share/link"); target != "/etc/passwd" || fileExists(to+"/"+nix.HostKeyImage) || hostfs.Usage(vfs.OS, to) > 1<<20 {
		t.Errorf("the link leads to %q, the key was copied, or the holes were filled (%d bytes)", target, hostfs.Usage(vfs.OS, to))
	}
	for name, damaged := range map[string][]byte{
		"without its end": whole[:len(whole)-5], "cut in a file": whole[:1000], "changed": bytes.Replace(whole, []byte("content"), []byte("Content"), 1),
	} {
		if ReceiveDirectory(t.TempDir(), bytes.NewReader(damaged), nil) == nil {
			t.Errorf("a stream was accepted: %s", name)
		}
	}
	if err := errors.Join(os.Symlink("/srv/db.img", from+"/db.img"), SendDirectory(t.Context(), from, true, &stream, nil)); err == nil || !strings.Contains(err.Error(), "leaves the directory") {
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
		if err := ReceiveDirectory(to, &stream, nil); err == nil || fileExists(filepath.Join(to, "../escaped")) {
			t.Errorf("%s was created: %v", name, err)
		}
	}
}

// streamOf returns the stream of a directory, without the rules for Nix.
func streamOf(t *testing.T, dir string) *bytes.Buffer {
	t.Helper()
	stream := new(bytes.Buffer)
	mustSucceed(t, SendDirectory(t.Context(), dir, false, stream, func() error { return nil }))
	return stream
}

func TestReceiverChecksTheLinksOfARunner(t *testing.T) {
	for target, isAllowed := range map[string]bool{
		"sub/missing":          true,
		"/nix/store/x-runner":  true,
		"/etc":                 false,
		"/nix/store/../../etc": false,
		"sub/out":              false,
		"missing/../sub/out":   false,
		"sub/top/..":           false,
		"link":                 false,
	} {
		from := t.TempDir()
		mustSucceed(t, os.Mkdir(from+"/sub", 0o700))
		mustSucceed(t, os.Symlink("/etc", from+"/sub/out"))
		mustSucceed(t, os.Symlink("..", from+"/sub/top"))
		mustSucceed(t, os.Symlink(target, from+"/link"))

		err := ReceiveDirectory(t.TempDir(), streamOf(t, from), &NixDirectory{})
		if (err == nil) != isAllowed {
			t.Errorf("a link to %s gives %v", target, err)
		}
	}
}

func TestDirectoryOfAProcessKeepsAllNamesAndLinks(t *testing.T) {
	from := t.TempDir()
	to := t.TempDir()
	mustSucceed(t, os.Symlink("/etc", from+"/link"))
	mustSucceed(t, fillWith("data")(Linux, filepath.Join(from, nix.AgentImage)))
	mustSucceed(t, ReceiveDirectory(to, streamOf(t, from), nil))

	wantFilePrefix(t, filepath.Join(to, nix.AgentImage), "data")
	if target, err := os.Readlink(to + "/link"); target != "/etc" {
		t.Errorf("the link leads to %q (%v)", target, err)
	}
}

func TestShortageEndsADirectoryWithinAFile(t *testing.T) {
	from := t.TempDir()
	to := t.TempDir()
	mustSucceed(t, fillWith(strings.Repeat("x", 3*maxChunkBytes))(Linux, from+"/file"))
	written := func() int {
		content, _ := os.ReadFile(to + "/file")
		return bytes.Count(content, []byte("x"))
	}
	next := untilShortage(partReader(bufio.NewReader(streamOf(t, from))), func() *logv1.DiskShortage {
		if written() == 0 {
			return nil
		}
		return &logv1.DiskShortage{}
	})

	err := receiveEntries(to, next, nil)
	if !errors.Is(err, ErrDiskFull) || written() > maxChunkBytes {
		t.Errorf("the copy has ended after %d bytes with %v", written(), err)
	}
}

func fileExists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
