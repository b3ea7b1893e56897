package bolt

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/core"
)

// crashed has the files of a disk that was not closed.
type crashed struct {
	db, wal []byte
	// earlierWAL and earlier are the log and the content before the last batch.
	earlierWAL       []byte
	earlier, content model
}

// crashAfterCheckpoints returns a disk whose log has sectors of an earlier checkpoint, and ends with a frame of several sectors.
func crashAfterCheckpoints(t testing.TB) (c crashed) {
	path := filepath.Join(t.TempDir(), "db")
	w := make(written, 1)
	r := rand.New(rand.NewPCG(3, 0))
	d, image := mustOpen(t, path, w.options())
	c.earlier = modelOf(image)
	c.content = modelOf(image)
	for seq := 1; seq <= 250; seq++ {
		ops := append(randomOps(r, seq), core.Op{Table: core.Meta, Key: []byte("vote"), Value: randomBytes(r, 2000)})
		c.content.apply(ops)
		if seq < 250 {
			c.earlier.apply(ops)
		} else {
			c.earlierWAL, _ = os.ReadFile(path + walSuffix)
		}
		d.Write(core.Batch{Seq: uint64(seq), Ops: ops})
		if err := <-w; err != nil {
			t.Fatal(err)
		}
	}
	c.db, _ = os.ReadFile(path)
	c.wal, _ = os.ReadFile(path + walSuffix)
	if d.wal.next < 100 {
		t.Fatalf("the log has only %d sectors", d.wal.next)
	}
	return c
}

// changedSectors returns the offsets of the sectors of the last frame.
func (c crashed) changedSectors() (offsets []int) {
	for at := 0; at < walSize; at += sectorSize {
		if !bytes.Equal(c.wal[at:][:sectorSize], c.earlierWAL[at:][:sectorSize]) {
			offsets = append(offsets, at)
		}
	}
	return offsets
}

// place writes the database with another log, and returns its path.
func (c crashed) place(t *testing.T, wal []byte) string {
	path := filepath.Join(t.TempDir(), "db")
	if err := errors.Join(os.WriteFile(path, c.db, 0o600), os.WriteFile(path+walSuffix, wal, 0o600)); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestTornFrameIsDropped(t *testing.T) {
	c := crashAfterCheckpoints(t)
	sectors := c.changedSectors()
	for _, lost := range []int{sectors[0], sectors[1], sectors[len(sectors)-1]} {
		torn := bytes.Clone(c.wal)
		copy(torn[lost:][:sectorSize], c.earlierWAL[lost:])
		path := c.place(t, torn)
		w := make(written, 1)
		d, image := mustOpen(t, path, w.options())
		if !c.earlier.equal(image) {
			t.Fatalf("without the sector at %d, the disk does not have the content before the last batch", lost)
		}
		// The rest of the torn frame must not disturb later frames.
		want := modelOf(image)
		for seq := range uint64(2) {
			ops := []core.Op{{Table: core.Log, Key: logKey(1<<30 + int(seq)), Value: []byte{}}}
			want.apply(ops)
			d.Write(core.Batch{Seq: seq + 1, Ops: ops})
			<-w
		}
		next := crashed{}
		next.db, _ = os.ReadFile(path)
		next.wal, _ = os.ReadFile(path + walSuffix)
		if _, image := mustOpen(t, next.place(t, next.wal), Options{}); !want.equal(image) {
			t.Fatal("the batches after the crash are missing")
		}
	}
}

func TestDamagedWALIsRejected(t *testing.T) {
	c := crashAfterCheckpoints(t)
	if _, image := mustOpen(t, c.place(t, c.wal), Options{}); !c.content.equal(image) {
		t.Fatal("the intact log has the wrong content")
	}
	last := c.changedSectors()[0]
	for name, damage := range map[string]func([]byte) []byte{
		"a bit of the last frame":  func(b []byte) []byte { b[last+100] ^= 1; return b },
		"a bit of its header":      func(b []byte) []byte { b[last+5] ^= 1; return b },
		"a lost earlier write":     func(b []byte) []byte { copy(b, unusedSectors(1)); return b },
		"zeros in the last frame":  func(b []byte) []byte { clear(b[last:]); return b },
		"only zeros":               func(b []byte) []byte { clear(b); return b },
		"a sector in another spot": func(b []byte) []byte { copy(b[last:][:sectorSize], b[last+sectorSize:]); return b },
		"a short file":             func(b []byte) []byte { return b[:last] },
		"no file":                  func([]byte) []byte { return nil },
	} {
		wal := damage(bytes.Clone(c.wal))
		path := c.place(t, wal)
		if wal == nil {
			os.Remove(path + walSuffix)
		}
		if _, _, err := Open(path, Options{}); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: got %v, want ErrCorrupt", name, err)
		}
		if after, _ := os.ReadFile(path + walSuffix); !bytes.Equal(after, wal) {
			t.Errorf("%s: the rejected file was changed", name)
		}
	}
}

func TestWALSurvivesRefusedDirectWrite(t *testing.T) {
	path := filepath.Join(t.TempDir(), "wal")
	w, err := createWAL(realMachine, path)
	if err != nil {
		t.Fatal(err)
	}
	defer w.file.Close()
	isDirect := func() bool { flags, _ := unix.FcntlInt(w.file.Fd(), unix.F_GETFL, 0); return flags&unix.O_DIRECT != 0 }
	if !isDirect() {
		t.Skip("the filesystem has no O_DIRECT")
	}
	if err := w.writeBlocks(0, 1); err != nil || !isDirect() {
		t.Fatalf("an aligned write has ended O_DIRECT, or failed: %v", err)
	}
	w.checkpoint = 1
	w.content = append([]byte{0}, w.content...)[1:] // the memory is not aligned
	if appended, err := w.tryAppend([]core.Op{{Table: core.Meta, Key: []byte("vote"), Value: []byte{1}}}); !appended || err != nil {
		t.Fatalf("tryAppend returned %t, %v", appended, err)
	}
	content, _ := os.ReadFile(path)
	if ops, err := readFrames(content, 1); len(ops) != 1 || err != nil {
		t.Fatalf("the log has %v, %v", ops, err)
	}
	if isDirect() {
		t.Skip("the filesystem accepts memory without alignment")
	}
}

// The operator of an outdated clone deletes only the database.
func TestWALOfDeletedDatabaseIsIgnored(t *testing.T) {
	c := crashAfterCheckpoints(t)
	path := c.place(t, c.wal)
	os.Remove(path)
	last, failure := run(t, path, 1, 0, time.Millisecond)
	if failure != "" {
		t.Fatal(failure)
	}
	prefix(t, path, core.DiskContents{}, 1, last)
}

func FuzzDecodeOps(f *testing.F) {
	f.Add(appendOp(appendOp([]byte{2}, core.Op{Key: []byte("k"), Value: []byte{}}), core.Op{Table: core.Log, Range: true}))
	f.Add([]byte{1, 0, kindDelete, 1, 'k'})
	f.Fuzz(func(t *testing.T, payload []byte) {
		ops, _ := decodeOps(nil, payload)
		for _, op := range ops {
			again, err := decodeOps(nil, appendOp([]byte{1}, op))
			if err != nil || !bytes.Equal(appendOp(nil, again[0]), appendOp(nil, op)) || (again[0].Value == nil) != (op.Value == nil) {
				t.Fatalf("%v became %v: %v", op, again, err)
			}
		}
	})
}
