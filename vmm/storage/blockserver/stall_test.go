package blockserver

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestWatchdogSeesOnlyAnOperationThatStays(t *testing.T) {
	var w watchdog
	for range 3 * hangTicks {
		start := w.begin()
		if w.tick() {
			t.Fatal("a busy disk counts as hung")
		}
		w.end(start)
	}

	stuck := w.begin()
	for range hangTicks {
		w.end(w.begin())
		w.tick()
	}
	if !w.tick() {
		t.Fatal("other operations hide the stuck one")
	}
	w.end(stuck)
	if w.tick() {
		t.Fatal("the disk counts as hung after the operation has returned")
	}
}

// newStallRig returns a rig whose writer has a disk of its own, on which the copy has holes after the first MiB.
func newStallRig(t *testing.T) (*rig, *testtier.Disk) {
	disk := testtier.NewDisk(t)
	r := newRig(t, testUser())
	r.with(func() {
		r.writer.moveTo(disk)
		check(t, os.Truncate(r.writer.disk(), 1<<20))
		check(t, os.Truncate(r.writer.disk(), sizeMiB<<20))
	})
	return r, disk
}

// fillDisk uses all free space of a disk, and returns a function that releases it.
func fillDisk(t *testing.T, disk *testtier.Disk) (release func()) {
	filler, err := os.Create(filepath.Join(disk.Dir, "filler"))
	check(t, err)
	defer filler.Close()

	var used int64
	for size := int64(1 << 30); size >= 4096; {
		if unix.Fallocate(int(filler.Fd()), 0, used, size) == nil {
			used += size
		} else {
			size /= 2
		}
	}
	return func() { check(t, os.Remove(filler.Name())) }
}

func (r *rig) awaitFault(want logv1.FileFault) {
	r.t.Helper()
	await(r.t, "the fault "+want.String(), func() bool {
		fault, _ := r.writer.daemon.Load().Stall(volume)
		return fault == want
	})
}

func TestFullDiskEndsNoSession(t *testing.T) {
	r, disk := newStallRig(t)
	g := r.activate(r.startGuest())
	g.write(0, "first")
	await(t, "the mirror is in sync", r.isInSync)

	release := fillDisk(t, disk)
	text := strings.Repeat("late", 64<<10)
	g.send(nbd.Write, 2<<20, uint32(len(text)), []byte(text))
	g.expect(nbd.ENOSPC, nil)

	release()
	g.write(2<<20, text)
	g.flush()
	await(t, "the mirror is in sync", r.isInSync)
	r.requireEqual()
}

func TestWriteToFileWaitsForSpace(t *testing.T) {
	r, disk := newStallRig(t)
	g, path := r.startServer(true)
	r.activate(g)
	write := func(seek string) *exec.Cmd {
		file := fmt.Sprintf("/proc/%d/root%s", g.server.Process.Pid, path)
		cmd := exec.Command("dd", "of="+file, "bs=64k", "seek="+seek, "conv=notrunc,fsync", "status=none")
		cmd.Stdin = strings.NewReader(strings.Repeat("late", 64<<10))
		return cmd
	}
	check(t, write("0").Run())

	release := fillDisk(t, disk)
	waiting := write("32")
	check(t, waiting.Start())
	r.awaitFault(logv1.FileFault_FILE_FAULT_FULL)

	release()
	check(t, waiting.Wait())
	r.awaitFault(logv1.FileFault_FILE_FAULT_UNSPECIFIED)
	if !bytes.HasPrefix(r.writer.content()[2<<20:], []byte("late")) {
		t.Error("the write is lost")
	}
}

func TestHungWriteIsReported(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	const (
		freeze = 0xc0045877 // FIFREEZE
		thaw   = 0xc0045878 // FITHAW
	)

	r, disk := newStallRig(t)
	g := r.activate(r.startGuest())
	g.write(0, "first")

	dir, err := os.Open(disk.Dir)
	check(t, err)
	defer dir.Close()
	check(t, unix.IoctlSetInt(int(dir.Fd()), freeze, 0))
	defer unix.IoctlSetInt(int(dir.Fd()), thaw, 0)

	g.send(nbd.Write, 0, 6, []byte("second"))
	g.expectSilence(hangTicks * time.Second)
	r.awaitFault(logv1.FileFault_FILE_FAULT_HUNG)

	check(t, unix.IoctlSetInt(int(dir.Fd()), thaw, 0))
	g.expect(nbd.OK, nil)
	r.awaitFault(logv1.FileFault_FILE_FAULT_UNSPECIFIED)
}

func TestDiskThatHangsInDaemonIsReported(t *testing.T) {
	changed := make(chan struct{}, 2)
	w := &worker{s: &Supervisor{cfg: Config{Changed: func() { changed <- struct{}{} }}}}

	wasHung := false
	check(t, w.reportHang(0, func() error {
		<-changed
		wasHung = w.status.IsHung
		return nil
	}))
	if !wasHung || w.status.IsHung {
		t.Errorf("hung during the operation: %t, and after it: %t", wasHung, w.status.IsHung)
	}
}
