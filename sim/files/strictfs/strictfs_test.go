package strictfs

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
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
			p.faults.SyncFails = 1
			f.Sync()
			p.faults.SyncFails = 0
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

func TestContract(t *testing.T) {
	t.Run("Linux", func(t *testing.T) { checkContract(t, vfs.OS, t.TempDir()) })
	t.Run("strictfs", func(t *testing.T) { checkContract(t, New(chance.Stream(1, "test")).Start(Faults{}, noTrace), "/") })
}

func checkContract(t *testing.T, fsys vfs.FS, dir string) {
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
	if info, err := f.Info(); info != (vfs.Info{Size: 5 * SectorBytes, IsRegular: true, IsDeleted: true}) {
		t.Errorf("the removed file is %+v (%v)", info, err)
	}
}
