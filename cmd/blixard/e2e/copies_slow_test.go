package e2e

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// These tests count bytes, because times depend on the load of the machine.

func TestSlowCopyCatchesUpOnSlowDisk(t *testing.T) {
	const (
		missing = 64 * mebibyte
		limit   = missing * 3 / 2
	)
	g := startCopyHosts(t)
	g.createGuest(96)
	g.cutMirror()
	g.put("missed", missing, coldOffset)

	disk := mountSlowDisk(g.mirror)
	before := disk.bytesWritten()
	g.powerOn(g.mirror)
	g.awaitStatus("the end of the catch-up", func(s *blixardv1.VMStatus) bool {
		return hasTwoCopies(s) || disk.bytesWritten()-before > limit
	})

	written := disk.bytesWritten() - before
	if written < missing || written > limit {
		t.Fatalf("the disk has written %d MiB for %d missing ones", written/mebibyte, missing/mebibyte)
	}
	t.Logf("the disk has written %d MiB for %d missing ones", written/mebibyte, missing/mebibyte)
	g.awaitEqualCopies()
}

func TestSlowCopyStaysInSyncBehindSlowLink(t *testing.T) {
	const (
		burst = 12 * mebibyte
		// A sync has to wait for the backlog, and the link needs 2 s for each MiB.
		maxBacklog = 2 * mebibyte
	)
	g := startCopiedGuest(t)
	drops := g.countEvents("CopyDropped")
	g.slowDownLink(g.mirror)

	took := g.Must("--timeout", "4m", "exec", "db", "--", "put", "-no-sync", "-bytes", fmt.Sprint(burst), guestDevice, "burst", fmt.Sprint(coldOffset))
	backlog := diskPage * orPanic(g.differingPages(coldOffset, coldOffset+burst))
	t.Logf("%d MiB without a sync took %s, and the mirror then lacked %d KiB", burst/mebibyte, strings.TrimSpace(took), backlog>>10)
	if backlog > maxBacklog {
		t.Errorf("the guest is %d KiB ahead of its mirror, want at most %d", backlog>>10, maxBacklog>>10)
	}

	for _, length := range []int64{diskPage, diskPage, mebibyte, diskPage} {
		t.Logf("a synced write of %d KiB took %s", length>>10, g.put("synced", length, hotOffset))
	}
	if g.countEvents("CopyDropped") != drops {
		t.Error("the mirror has fallen out of sync")
	}
	g.awaitEqualCopies()
}

// The servers reach both hosts, so only the writer can tell that its mirror makes no progress.
func TestSlowCopyWithoutProgressIsReplaced(t *testing.T) {
	g := startCopiedGuest(t)
	g.put("monday", diskPage, coldOffset)
	stalled := g.mirror
	for _, n := range []*Node{g.writer, stalled} {
		g.lan.Run("ip link set port%d type bridge_slave isolated on", g.indexOf(n))
	}

	g.poll("the cause in vm explain", func() error {
		explanation := g.Must("vm", "explain", "db")
		if !strings.Contains(explanation, stalled.Name+" does not answer the writer") {
			return errors.New(explanation)
		}
		return nil
	})
	g.AwaitOutput("CopyStalled", "events")

	g.Must("cluster", "settings", "update", "--copy-absence", "10s")
	g.awaitStatus("a copy on the third host", func(s *blixardv1.VMStatus) bool { return slices.Contains(s.CopyNodes, g.third.Name) })
	g.awaitEqualCopies()
	g.checkFileHas(g.third, coldOffset, "monday")
}

func TestFailoverReadsOnlyRecentRegions(t *testing.T) {
	const (
		dataBytes  = 4096 * mebibyte
		areaOffset = 2048 * mebibyte
		areaBytes  = 100 * mebibyte
		limit      = 400 * mebibyte
	)
	g := startCopyHosts(t)
	disks := g.useBtrfs()
	g.createGuest(dataBytes / mebibyte)
	for n := range disks {
		fillWithClones(t, g.fileOn(n), counterEnd, dataBytes)
	}

	// The logs must forget these writes, whose regions add up to 1 GiB.
	var scattered []int64
	for offset := int64(coldOffset); offset < dataBytes; offset += 16 * mebibyte {
		scattered = append(scattered, offset)
	}
	g.put("old", diskPage, scattered...)
	g.awaitOldWrites()
	g.awaitTwoCopies()

	// The area is written again at the end, because its first writes may be old by then.
	var area []int64
	for offset := int64(areaOffset); offset < areaOffset+areaBytes; offset += mebibyte {
		area = append(area, offset)
	}
	g.put("recent", areaBytes, areaOffset)
	g.put("latest", diskPage, area...)

	oldWriter := g.writer
	before := g.status()
	g.cutPower(oldWriter)
	reads := countReads(t, oldWriter, g.mirror)
	g.awaitStatus("the failover", func(s *blixardv1.VMStatus) bool {
		reads.update()
		return s.Node != before.Node && s.Phase == blixardv1.VMPhase_VM_PHASE_RUNNING
	})
	disks[oldWriter].mount()
	g.powerOn(oldWriter)
	g.awaitStatus("the return of the old writer", func(s *blixardv1.VMStatus) bool {
		reads.update()
		isBack := hasTwoCopies(s) && s.CopyNodes[0] == oldWriter.Name
		return isBack || reads.total >= limit
	})

	// Less than the area means that the test has missed a process, or that the area was not compared.
	if reads.total < areaBytes || reads.total >= limit {
		t.Fatalf("the block servers have read %d MiB, want %d to %d", reads.total/mebibyte, areaBytes/mebibyte, limit/mebibyte)
	}
	t.Logf("the block servers have read %d MiB", reads.total/mebibyte)
	g.awaitTwoCopies()
	if pages := orPanic(g.differingPages(areaOffset, areaOffset+areaBytes)); pages > 0 {
		t.Errorf("%d pages of the area differ", pages)
	}
	g.checkGuestReads(areaOffset, "latest")
}

// fillWithClones fills a range of a file on btrfs with data. All parts share the blocks of the first one, which saves
// the test from writing them. A reader can't tell, and gets no holes.
func fillWithClones(t testing.TB, path string, from, to int64) {
	t.Helper()
	const partBytes = 16 * mebibyte
	overwrite(path, from, strings.Repeat("data", partBytes/4))

	file := orPanic(os.OpenFile(path, os.O_RDWR, 0))
	defer file.Close()
	for at := from + partBytes; at < to; at += partBytes {
		orPanic(0, unix.IoctlFileCloneRange(int(file.Fd()), &unix.FileCloneRange{
			Src_fd:      int64(file.Fd()),
			Src_offset:  uint64(from),
			Src_length:  uint64(min(partBytes, to-at)),
			Dest_offset: uint64(at),
		}))
	}
	orPanic(0, file.Sync())

	if hole := orPanic(file.Seek(from, unix.SEEK_HOLE)); hole < to {
		t.Fatalf("%s has a hole at %d", path, hole)
	}
}

// readCounter adds up what the block servers of some hosts read, from their files and from their streams.
type readCounter struct {
	hosts []*Node
	byPID map[string]int64
	total int64
}

// countReads returns a counter that begins at zero.
func countReads(t testing.TB, hosts ...*Node) *readCounter {
	if !fileExists("/proc/self/io") {
		t.Skip("the kernel does not count the reads of processes")
	}
	counter := &readCounter{hosts: hosts, byPID: map[string]int64{}}
	counter.update()
	counter.total = 0
	return counter
}

// update must be called often, because the count of a process is gone when the process ends.
func (c *readCounter) update() {
	for _, n := range c.hosts {
		for _, pid := range blockServers(n) {
			counters, err := os.ReadFile("/proc/" + pid + "/io")
			if err != nil {
				continue // the process has ended
			}
			count := orPanic(strconv.ParseInt(string(receivedBytes.FindSubmatch(counters)[1]), 10, 64))
			c.total += count - c.byPID[pid]
			c.byPID[pid] = count
		}
	}
}
