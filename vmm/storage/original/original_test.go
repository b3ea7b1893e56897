package original

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/ext4"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/testtier"
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func newDirectory(t *testing.T) string {
	if _, ok := ext4.FindMke2fs(); !ok {
		t.Skip("the test needs e2fsprogs")
	}
	return must(filepath.EvalSymlinks(t.TempDir()))
}

func skipUnlessCanFill(t *testing.T) {
	if err := ext4.CheckCanFill(); err != nil {
		t.Skip(err)
	}
}

// copyOf copies an original into a disk with the smallest size that its survey allows, and returns the path of the disk.
func copyOf(t *testing.T, path string) string {
	t.Helper()
	survey := must(Inspect(t.Context(), path, Options{}))
	disk := must(os.Create(filepath.Join(t.TempDir(), "disk")))
	defer disk.Close()

	if err := Copy(t.Context(), path, survey, disk, survey.MinSize(), func(int64) {}); err != nil {
		t.Fatal(err)
	}
	if after := must(Inspect(t.Context(), path, Options{})); after.Version != survey.Version {
		t.Error("the copy has changed the original")
	}
	return disk.Name()
}

// mount mounts something until the end of the test, or skips the test.
func mount(t *testing.T, args ...string) {
	testtier.SkipIfQuick(t, "root")
	if out, err := exec.Command("mount", args...).CombinedOutput(); err != nil {
		t.Skipf("the test needs root and loop devices: %v: %s", err, out)
	}
	t.Cleanup(func() { check(unix.Unmount(args[len(args)-1], 0)) })
}

// describeTree returns what a guest sees of each file.
func describeTree(root string) map[string]string {
	tree := map[string]string{}
	firstNames := map[uint64]string{}
	check(filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		check(err)
		name := strings.TrimPrefix(path, root)
		var stat unix.Stat_t
		check(unix.Lstat(path, &stat))
		if _, isSeen := firstNames[stat.Ino]; !isSeen {
			firstNames[stat.Ino] = name
		}

		text := fmt.Sprintf("mode %o owner %d:%d device %x modified %v same as %q", stat.Mode, stat.Uid, stat.Gid, stat.Rdev, stat.Mtim, firstNames[stat.Ino])
		switch entry.Type() {
		case 0:
			sum := sha256.New()
			opened := must(os.Open(path))
			defer opened.Close()
			check(hostfs.EachBlock(context.Background(), vfs.OSFile{File: opened}, stat.Size, func(at int64, block []byte) error {
				fmt.Fprint(sum, at)
				_, err := sum.Write(block)
				return err
			}))
			text += fmt.Sprintf(" size %d links %d content %x", stat.Size, stat.Nlink, sum.Sum(nil))
		case fs.ModeSymlink:
			text += fmt.Sprintf(" links %d to %s", stat.Nlink, must(os.Readlink(path)))
		}

		buffer := make([]byte, 64<<10)
		names := strings.Split(string(buffer[:must(unix.Llistxattr(path, buffer))]), "\x00")
		for _, attribute := range slices.Sorted(slices.Values(names))[1:] { // the first is empty
			text += fmt.Sprintf(" %s=%x", attribute, buffer[:must(unix.Lgetxattr(path, attribute, buffer))])
		}
		tree[name] = text
		return nil
	}))
	return tree
}

// wantSameTree compares a directory with the file system in a disk, as Linux reads it. It returns the mount point.
func wantSameTree(t *testing.T, dir, disk string) string {
	t.Helper()
	mounted := t.TempDir()
	mount(t, "-o", "loop", disk, mounted)

	want := describeTree(dir)
	got := describeTree(mounted)
	if want["/lost+found"] == "" {
		delete(got, "/lost+found")
	}
	for _, name := range slices.Sorted(maps.Keys(want)) {
		if got[name] != want[name] {
			t.Errorf("%q:\n got %.300s\nwant %.300s", name, got[name], want[name])
		}
	}
	if len(got) != len(want) {
		t.Errorf("the disk has %d files, want %d", len(got), len(want))
	}
	return mounted
}

// aclForUser returns an ACL that also lets one other user read.
func aclForUser(uid uint32) []byte {
	const noID = ^uint32(0)
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	for _, entry := range [][3]uint32{{0x01, 7, noID}, {0x02, 5, uid}, {0x04, 5, noID}, {0x10, 5, noID}, {0x20, 0, noID}} {
		acl = binary.LittleEndian.AppendUint32(acl, entry[0]|entry[1]<<16)
		acl = binary.LittleEndian.AppendUint32(acl, entry[2])
	}
	return acl
}

func TestCopyKeepsAllThatAGuestSees(t *testing.T) {
	skipUnlessCanFill(t)
	dir := newDirectory(t)
	in := func(name string) string { return filepath.Join(dir, name) }
	check(os.MkdirAll(in("a/b"), 0o750))
	check(os.Mkdir(in("lost+found"), 0o711))
	for _, name := range []string{"program", "old", "future", "lost+found/#12", "a/b/line\nbreak \xff", strings.Repeat("n", 255)} {
		check(os.WriteFile(in(name), []byte(name), 0o640))
	}

	check(os.Chown(dir, 12, 13))
	check(unix.Chmod(dir, 0o3750))
	check(os.Chown(in("program"), 100_000, 70_000))
	check(unix.Chmod(in("program"), 0o6755))
	check(os.Chtimes(in("old"), time.Time{}, time.Unix(-5, 7)))
	check(os.Chtimes(in("future"), time.Time{}, time.Date(2100, 1, 1, 0, 0, 0, 123456789, time.UTC)))

	check(os.Symlink("/etc/shadow", in("link")))
	check(os.Lchown(in("link"), 5, 6))
	check(os.Symlink(strings.Repeat("x", 60), in("long-link")))
	check(unix.Mkfifo(in("pipe"), 0o600))
	check(unix.Mknod(in("socket"), unix.S_IFSOCK|0o600, 0))
	check(unix.Mknod(in("null"), unix.S_IFCHR|0o666, int(unix.Mkdev(1, 3))))
	check(unix.Mknod(in("device"), unix.S_IFBLK|0o600, int(unix.Mkdev(300, 70_000))))
	for _, name := range []string{"program", "link", "pipe"} {
		check(os.Link(in(name), in("a/second-"+name)))
	}

	for _, name := range []string{".", "a"} {
		check(unix.Setxattr(in(name), "system.posix_acl_access", aclForUser(1234), 0))
		check(unix.Setxattr(in(name), "system.posix_acl_default", aclForUser(99_999), 0))
	}
	bindService := append([]byte{1, 0, 0, 2, 0, 4}, make([]byte, 14)...)
	check(unix.Setxattr(in("program"), "security.capability", bindService, 0))
	check(unix.Setxattr(in("program"), "user.long", bytes.Repeat([]byte("x"), 3001), 0))
	check(unix.Setxattr(in("program"), "user.größe", nil, 0))
	check(unix.Lsetxattr(in("link"), "trusted.note", []byte("1"), 0))

	sparse := must(os.Create(in("sparse")))
	for i := range int64(1500) {
		must(sparse.WriteAt([]byte{1, byte(i)}, i<<22))
	}
	check(errors.Join(sparse.Truncate(7<<30), sparse.Close()))

	disk := copyOf(t, dir)
	if used := hostfs.Usage(vfs.OS, disk); used > 32<<20 {
		t.Errorf("the disk uses %d bytes", used)
	}
	wantSameTree(t, dir, disk)
}

func TestCopyOfMuchDataCanBeWritten(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	skipUnlessCanFill(t)
	dir := newDirectory(t)

	// These are more files than a group of a small disk usually has inodes.
	check(os.Mkdir(dir+"/mail", 0o700))
	for i := range 10_000 {
		check(os.WriteFile(fmt.Sprintf("%s/mail/%d.M1P2.host:2,S", dir, i), nil, 0o600))
	}
	large := must(os.Create(dir + "/large"))
	for i := range 270 {
		must(large.Write(bytes.Repeat([]byte{1, byte(i)}, 1<<19)))
	}
	check(large.Close())

	disk := copyOf(t, dir)
	mke2fs, _ := ext4.FindMke2fs()
	e2fsck := filepath.Join(filepath.Dir(mke2fs), "e2fsck")
	if out, err := exec.Command(e2fsck, "-fn", disk).CombinedOutput(); err != nil || bytes.Contains(out, []byte("journal")) {
		t.Errorf("e2fsck: %v\n%s", err, out)
	}

	t.Run("mounted", func(t *testing.T) {
		mounted := wantSameTree(t, dir, disk)
		check(os.WriteFile(mounted+"/mail/new", bytes.Repeat([]byte("x"), 1<<20), 0o600))
		check(os.Remove(mounted + "/large"))
	})
}

func TestImageIsCopiedAsItIsAndStaysSparse(t *testing.T) {
	image := must(os.Create(newDirectory(t) + "/data.img"))
	must(image.WriteAt([]byte("data"), 5<<20))
	check(errors.Join(image.Truncate(64<<20), image.Close()))

	disk := copyOf(t, image.Name())
	if !bytes.Equal(must(os.ReadFile(disk)), must(os.ReadFile(image.Name()))) {
		t.Error("the copy differs")
	}
	if used := hostfs.Usage(vfs.OS, disk); used > 1<<20 {
		t.Errorf("the disk uses %d bytes", used)
	}
}

func TestCopyFailsIfTheDataHaveOutgrownTheDisk(t *testing.T) {
	skipUnlessCanFill(t)
	dir := newDirectory(t)
	survey := must(Inspect(t.Context(), dir, Options{}))
	check(os.WriteFile(dir+"/new", bytes.Repeat([]byte("x"), int(survey.MinSize())), 0o600))

	disk := must(os.Create(filepath.Join(t.TempDir(), "disk")))
	defer disk.Close()
	if err := Copy(t.Context(), dir, survey, disk, survey.MinSize(), func(int64) {}); !errors.Is(err, ErrTooSmall) {
		t.Errorf("got %v", err)
	}
}

func TestVersionShowsEachChange(t *testing.T) {
	for name, change := range map[string]func(file string) error{
		"a write that restores the time": func(file string) error {
			modified := must(os.Stat(file)).ModTime()
			return errors.Join(os.WriteFile(file, []byte("new"), 0o600), os.Chtimes(file, time.Time{}, modified))
		},
		"a deletion":   os.Remove,
		"another name": func(file string) error { return os.Rename(file, file+"2") },
		"another mode": func(file string) error { return os.Chmod(file, 0o644) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := newDirectory(t)
			check(os.WriteFile(dir+"/a", []byte("old"), 0o600))
			before := must(Inspect(t.Context(), dir, Options{}))

			time.Sleep(20 * time.Millisecond) // the clock of files is coarse
			check(change(dir + "/a"))
			if must(Inspect(t.Context(), dir, Options{})).Version == before.Version {
				t.Error("the version is the same")
			}
		})
	}
}

func TestInspectionFindsOtherUsers(t *testing.T) {
	for name, use := range map[string]func(cmd *exec.Cmd, dir string){
		"a descriptor":        func(cmd *exec.Cmd, dir string) { cmd.Stdin = must(os.Open(dir + "/sub/sleep")) },
		"a working directory": func(cmd *exec.Cmd, dir string) { cmd.Dir = dir + "/sub" },
		"a program":           func(cmd *exec.Cmd, dir string) { cmd.Path = dir + "/sub/sleep" },
		"another name": func(cmd *exec.Cmd, dir string) {
			check(os.Link(dir+"/sub/sleep", dir+"-link"))
			cmd.Stdin = must(os.Open(dir + "-link"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := newDirectory(t)
			cmd := exec.Command("sleep", "1000000")
			check(os.Mkdir(dir+"/sub", 0o700))
			check(os.WriteFile(dir+"/sub/sleep", must(os.ReadFile(cmd.Path)), 0o700))
			use(cmd, dir)
			check(cmd.Start())
			defer func() { _ = errors.Join(cmd.Process.Kill(), cmd.Wait()) }()

			if inUse := must(Inspect(t.Context(), dir, Options{})).InUse; !strings.Contains(inUse, fmt.Sprint("process ", cmd.Process.Pid)) {
				t.Errorf("got %q", inUse)
			}
			if inUse := must(Inspect(t.Context(), dir, Options{IgnoredPIDs: []int{cmd.Process.Pid}})).InUse; inUse != "" {
				t.Errorf("with an ignored process: %s", inUse)
			}
		})
	}
}

func TestMappedFileIsInUse(t *testing.T) {
	path := newDirectory(t) + "/db"
	check(os.WriteFile(path, []byte("x"), 0o600))
	opened := must(os.Open(path))
	mapping := must(unix.Mmap(int(opened.Fd()), 0, 1, unix.PROT_READ, unix.MAP_SHARED))
	defer func() { check(unix.Munmap(mapping)) }()
	check(opened.Close())

	open := &openFiles{byID: map[fileID]string{}, byPath: map[string]string{}}
	open.addMappings("/proc/self/maps", "the test")
	root := must(openRoot(path))
	defer root.close()
	if open.describe(root) == "" {
		t.Error("the mapping was not found")
	}
}

func TestInspectionRefuses(t *testing.T) {
	for _, c := range []struct {
		name, want string
		prepare    func(t *testing.T, dir string)
	}{
		{"the attributes of mapped-xattr", "other owners", func(t *testing.T, dir string) {
			if err := unix.Setxattr(dir+"/sub", "user.virtfs.uid", []byte{0, 0, 0, 0}, 0); err != nil {
				t.Skip(err)
			}
		}},
		{"the files of mapped-file", "other owners", func(_ *testing.T, dir string) { check(os.Mkdir(dir+"/sub/.virtfs_metadata", 0o700)) }},
		{"another file system", "mount point", func(t *testing.T, dir string) { mount(t, "-t", "tmpfs", "none", dir+"/sub") }},
		{"a bind mount of the same file system", "mount point", func(t *testing.T, dir string) { mount(t, "--bind", t.TempDir(), dir+"/sub") }},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := newDirectory(t)
			check(os.Mkdir(dir+"/sub", 0o700))
			c.prepare(t, dir)

			if _, err := Inspect(t.Context(), dir, Options{}); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

func TestLinkInThePathOfAnOriginalIsNotFollowed(t *testing.T) {
	dir := newDirectory(t)
	check(os.Symlink("/", dir+"/link"))
	for _, path := range []string{dir + "/link", dir + "/link/etc"} {
		if _, err := Inspect(t.Context(), path, Options{}); err == nil {
			t.Errorf("%s is accepted", path)
		}
	}
}
