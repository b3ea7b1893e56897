package strictfs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// sectors returns a sector full of each letter.
func sectors(letters string) (data []byte) {
	for _, letter := range []byte(letters) {
		data = append(data, bytes.Repeat([]byte{letter}, SectorBytes)...)
	}
	return data
}

// describe undoes sectors. A sector of zeros is "0".
func describe(content []byte) (letters string) {
	if content == nil {
		return "missing"
	}
	for sector := range slices.Chunk(content, SectorBytes) {
		letters += string(max(sector[0], '0'))
	}
	return letters
}

func noTrace(string) {}

// Each case begins with the durable file "aa", and lists all that a power cut can leave.
func TestOutcomesOfPowerCut(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*Process, vfs.File)
		want   string
	}{
		{"a write tears", func(_ *Process, f vfs.File) { f.WriteAt(sectors("bb"), 0) }, "aa ab ba bb"},
		{"a growth lacks its data", func(_ *Process, f vfs.File) { f.WriteAt(sectors("b"), 2*SectorBytes) }, "aa aa0 aab"},
		{"a truncation is lost", func(_ *Process, f vfs.File) { f.Truncate(SectorBytes) }, "a aa"},
		{"a removal is lost", func(p *Process, _ vfs.File) { p.Remove("/file") }, "aa missing"},
		{"a durable replacement stays", func(p *Process, _ vfs.File) { durable.WriteFileIn(p, "/file", sectors("b"), 0) }, "b"},
		{"a synced write stays", func(_ *Process, f vfs.File) {
			f.WriteAt(sectors("bb"), 0)
			f.Sync()
		}, "bb"},
		{"a rename overtakes the data", func(p *Process, _ vfs.File) {
			f, _ := p.Open("/new", os.O_CREATE)
			f.WriteAt(sectors("b"), 0)
			p.Rename("/new", "/file")
		}, " 0 aa b"},
		{"a second sync does not repeat a failed one", func(p *Process, f vfs.File) {
			f.WriteAt(sectors("b"), 0)
			p.Faults.SyncFails = 1
			f.Sync()
			p.Faults.SyncFails = 0
			f.Sync()
		}, "aa ba"},
		{"a killed process changes nothing", func(p *Process, f vfs.File) {
			p.IsKilled = true
			f.WriteAt(sectors("bb"), 0)
		}, "aa"},
	} {
		outcomes := map[string]bool{}
		for seed := range uint64(200) {
			disk := New(chance.Stream(seed, "test"))
			disk.SetContent("/file", sectors("aa"))
			process := disk.Start(Faults{}, noTrace)
			f, _ := process.Open("/file", 0)

			c.change(process, f)
			disk.CutPower()
			outcomes[describe(disk.Content("/file"))] = true
		}

		if got := strings.Join(slices.Sorted(maps.Keys(outcomes)), " "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// Each case begins with the durable file /a/file and the directory /b, and lists the names that a power cut can leave to the file.
func TestNamesAfterPowerCut(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*Process)
		want   string
	}{
		{"a rename is atomic", func(p *Process) { p.Rename("/a/file", "/b/file") }, "[/a/file] [/b/file]"},
		{"a removal overtakes a link", func(p *Process) {
			p.Link("/a/file", "/b/file")
			p.Remove("/a/file")
		}, "[/a/file /b/file] [/a/file] [/b/file] []"},
		{"a lost directory loses its files", func(p *Process) {
			p.Mkdir("/c", 0)
			durable.RenameIn(p, "/a/file", "/c/file")
		}, "[/c/file] []"},
		{"a directory takes its files along", func(p *Process) { p.Rename("/a", "/b/a") }, "[/a/file] [/b/a/file]"},
		{"two renames keep their order", func(p *Process) {
			p.Rename("/a/file", "/file")
			p.Rename("/file", "/b/file")
		}, "[/a/file] [/b/file] [/file]"},
		{"a directory is removed after its entries", func(p *Process) {
			p.Rename("/a/file", "/b/file")
			p.Remove("/a")
		}, "[/a/file] [/b/file]"},
	} {
		outcomes := map[string]bool{}
		for seed := range uint64(200) {
			disk := New(chance.Stream(seed, "test"))
			disk.SetDir("/a")
			disk.SetDir("/b")
			disk.SetContent("/a/file", sectors("a"))

			c.change(disk.Start(Faults{}, nil))
			disk.CutPower()
			outcomes[fmt.Sprint(slices.DeleteFunc(disk.Paths(), func(path string) bool { return filepath.Base(path) != "file" }))] = true
		}

		if got := strings.Join(slices.Sorted(maps.Keys(outcomes)), " "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestContract(t *testing.T) {
	t.Run("Linux", func(t *testing.T) { checkContract(t, vfs.OS, t.TempDir()) })
	t.Run("strictfs", func(t *testing.T) { checkContract(t, New(chance.Stream(1, "test")).Start(Faults{}, noTrace), "/") })
}

func checkContract(t *testing.T, fsys vfs.FS, dir string) {
	checkLocks(t, fsys, dir)

	want := func(got, want error) {
		t.Helper()
		if !errors.Is(got, want) {
			t.Fatalf("got the error %v, want %v", got, want)
		}
	}
	path := filepath.Join(dir, "file")

	_, err := fsys.Open(path, 0)
	want(err, os.ErrNotExist)
	want(durable.WriteFileIn(fsys, path, sectors("abcd"), 0o600), nil)
	_, err = fsys.Open(path, os.O_CREATE|os.O_EXCL)
	want(err, os.ErrExist)
	want(fsys.Link(path, path), os.ErrExist)

	f, err := fsys.Open(path, os.O_CREATE)
	want(err, nil)
	defer f.Close()
	want(f.Truncate(3*SectorBytes), nil)
	want(f.PunchHole(SectorBytes, SectorBytes), nil)
	_, err = f.WriteAt(sectors("e"), 4*SectorBytes)
	want(err, nil)
	f.DropCache(0, 0)

	content := make([]byte, 6*SectorBytes)
	length, err := f.ReadAt(content, 0)
	want(err, io.EOF)
	if got := describe(content[:length]); got != "a0c0e" {
		t.Errorf("the file has %q", got)
	}

	want(fsys.Remove(path), nil)
	if info, err := f.Info(); info.Size != 5*SectorBytes || !info.IsRegular || info.Links != 0 {
		t.Errorf("the removed file is %+v (%v)", info, err)
	}
}

// Both file systems get the same random calls, and must return the same errors and end with the same tree.
func TestNamesBehaveAsOnLinux(t *testing.T) {
	for seed := range uint64(100) {
		linux := applyRandomCalls(seed, vfs.OS, t.TempDir())
		disk := New(chance.Stream(seed, "disk"))
		disk.SetDir("/test")
		simulated := applyRandomCalls(seed, disk.Start(Faults{}, nil), "/test")

		for i := range min(len(linux), len(simulated)) {
			if linux[i] != simulated[i] {
				t.Fatalf("seed %d: Linux has %q, and strictfs has %q", seed, linux[i], simulated[i])
			}
		}
		if len(linux) != len(simulated) {
			t.Fatalf("seed %d: Linux has\n%q\nand strictfs has\n%q", seed, linux, simulated)
		}
	}
}

func applyRandomCalls(seed uint64, fsys vfs.FS, root string) (results []string) {
	random := chance.Stream(seed, "calls")
	names := []string{"/a", "/b", "/a/a", "/a/b", "/b/a"}
	for range 40 {
		from := chance.Pick(random, names...)
		to := chance.Pick(random, names...)
		call := chance.Pick(random, "mkdir", "write", "write", "link", "rename", "rename", "remove", "remove all", "sync")

		var err error
		switch call {
		case "mkdir":
			if err = fsys.Find(filepath.Dir(root + from)); err == nil {
				err = fsys.Mkdir(root+from, 0o700)
			}
		case "write":
			err = durable.WriteFileIn(fsys, root+from, []byte(to), 0o600)
		case "link":
			err = fsys.Link(root+from, root+to)
		case "rename":
			err = fsys.Rename(root+from, root+to)
		case "remove":
			err = fsys.Remove(root + from)
		case "remove all":
			err = fsys.RemoveAll(root + from)
		case "sync":
			err = fsys.SyncTree(root + from)
		}
		results = append(results, fmt.Sprint(call, " ", from, " ", to, ": ", err == nil))
	}

	vfs.Walk(fsys, root, func(path string, info vfs.Info) error {
		result := strings.TrimPrefix(path, root)
		if content, _ := vfs.ReadFile(fsys, path, 10); info.IsRegular {
			result += fmt.Sprint(" ", info.Links, " ", string(content))
		}
		results = append(results, result)
		return nil
	})
	return results
}

func checkLocks(t *testing.T, fsys vfs.FS, dir string) {
	var files [2]vfs.File
	for i := range files {
		files[i], _ = fsys.Open(filepath.Join(dir, "lock"), os.O_CREATE)
	}
	holder := files[0]
	other := files[1]
	defer other.Close()
	want := func(when string, isLocked, areBytesLocked bool) {
		t.Helper()
		gotFile, fileErr := other.IsLocked()
		gotBytes, bytesErr := other.AreBytesLocked()
		if err := errors.Join(fileErr, bytesErr); err != nil || gotFile != isLocked || gotBytes != areBytesLocked {
			t.Errorf("%s: the file is locked: %v; its bytes: %v (%v)", when, gotFile, gotBytes, err)
		}
	}

	holder.TryLock()
	want("after TryLock", true, false)
	holder.TryLockBytes()
	if !errors.Is(other.TryLock(), syscall.EWOULDBLOCK) || !errors.Is(other.TryLockBytes(), syscall.EWOULDBLOCK) {
		t.Error("two files have a lock")
	}
	holder.Unlock()
	want("after Unlock", false, true)
	holder.Close()
	want("after Close", false, false)
}
