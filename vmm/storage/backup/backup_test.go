package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/drivertest"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/testtier"
)

// The disks of a machine. Only "fixed" is read-only.
var (
	writable = []string{"raw", "second", "small"}
	allDisks = append([]string{"fixed"}, writable...)
)

// machine is a real QEMU with a halted CPU. A second monitor plays the guest's requests to the disks.
type machine struct {
	*testing.T
	dir     driver.Dir
	monitor *qemu.Monitor
	guest   *qmp.Client
	devices map[string]string
	slot    Slot
	graph   string // the result of describe before any backup
}

func startMachine(t *testing.T) *machine {
	testtier.Program(t, "qemu-system-x86_64")
	files := t.TempDir()
	m := &machine{T: t, dir: driver.Dir{Run: drivertest.SocketDir(t), State: t.TempDir()}, devices: map[string]string{}}
	m.check(os.WriteFile(filepath.Join(files, "bios"), bytes.Repeat([]byte{0xf4}, 64<<10), 0o600)) // hlt
	m.check(os.WriteFile(filepath.Join(files, "fixed"), bytes.Repeat([]byte{7}, 1<<20), 0o600))
	for _, name := range writable {
		f, err := os.Create(filepath.Join(files, name))
		m.check(err)
		m.check(f.Truncate(map[string]int64{"raw": 5 << 30, "second": 5 << 30, "small": 64 << 20}[name]))
		f.Close()
	}
	m.guest = m.startQEMU(files, "guest", "-M", "q35", "-m", "16", "-accel", "tcg", "-bios", "bios",
		"-qmp", "unix:"+filepath.Join(m.dir.Run, driver.QMPSocket)+",server=on,wait=off",
		"-drive", "id=d0,file=raw,if=none,format=raw,discard=unmap,throttling.iops-total=100000", "-device", "virtio-blk-pci,drive=d0,serial=raw",
		"-drive", "id=d1,file=second,if=none,format=raw,discard=unmap", "-device", "virtio-blk-pci,drive=d1,serial=second",
		"-drive", "id=d2,file=fixed,if=none,format=raw,read-only=on", "-device", "virtio-blk-pci,drive=d2,serial=fixed",
		"-blockdev", "driver=file,node-name=d3,filename=small,discard=unmap", "-device", "virtio-blk-pci,drive=d3,serial=small")
	disks, err := m.guest.Disks(t.Context())
	m.check(err)
	for _, d := range disks {
		m.devices[d.Serial] = d.Device
	}
	m.graph = m.describe()
	m.openMonitor()
	return m
}

func (m *machine) check(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *machine) eventually(try func() error) {
	m.Helper()
	for end := time.Now().Add(90 * time.Second); try() != nil; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			m.Fatal(try())
		}
	}
}

func (m *machine) startQEMU(dir, name string, args ...string) (c *qmp.Client) {
	socket := filepath.Join(m.dir.Run, name)
	cmd := exec.Command("qemu-system-x86_64", append(args, "-nodefaults", "-display", "none", "-qmp", "unix:"+socket+",server=on,wait=off")...)
	cmd.Dir = dir
	cmd.Stderr = os.Stderr
	m.check(cmd.Start())
	m.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	m.eventually(func() (err error) {
		c, err = qmp.Dial(m.Context(), socket, nil)
		return err
	})
	return c
}

func (m *machine) openMonitor() {
	running := make(chan driver.State, 100)
	m.monitor = qemu.New(qemu.Machine{}, slog.Default()).OpenMonitor(m.dir, func(s driver.State) { running <- s }).(*qemu.Monitor)
	m.Cleanup(m.monitor.Close)
	<-running
}

// describe returns all that a backup may leave behind.
func (m *machine) describe() string {
	var nodes []struct {
		Name string `json:"node-name"`
	}
	var exports, jobs []any
	disks, err := m.guest.Disks(m.Context())
	m.check(errors.Join(err, m.guest.Execute(m.Context(), "query-named-block-nodes", map[string]bool{"flat": true}, &nodes),
		m.guest.Execute(m.Context(), "query-block-exports", nil, &exports), m.guest.Execute(m.Context(), "query-jobs", nil, &jobs)))
	for i := range disks {
		disks[i].Inserted.Bitmaps = nil // they remain for the next backup
	}
	status, _ := m.guest.Status(m.Context())
	run, _ := filepath.Glob(filepath.Join(m.dir.Run, driver.DiskSocket))
	state, _ := os.ReadDir(m.dir.State)
	return fmt.Sprint(status, disks, nodes, exports, jobs, run, state)
}

func (m *machine) awaitClean() {
	m.Helper()
	m.eventually(func() error {
		if now := m.describe(); now != m.graph {
			return fmt.Errorf("before the backup: %s\nafter it: %s", m.graph, now)
		}
		return nil
	})
}

// request runs a command of qemu-io on each writable disk. QEMU prints failures to its own output, so only reading shows them.
func (m *machine) request(format string, args ...any) {
	for _, disk := range writable {
		if out, err := m.guest.Monitor(m.Context(), fmt.Sprintf(`qemu-io -d %s "%s"`, m.devices[disk], fmt.Sprintf(format, args...))); err != nil || out != "" {
			m.Error(out, err)
		}
	}
}

func (m *machine) source(disks []string) Source {
	noAgent := func(context.Context, func(*agent.Client) error) error { return syscall.ENOENT }
	source := Source{
		Guest:      &Guest{Slot: &m.slot, Capturer: m.monitor, WithAgent: noAgent},
		ScratchDir: m.dir.State,
		CheckSize:  func(string) error { return nil },
	}
	for _, disk := range disks {
		source.Volumes = append(source.Volumes, Volume{UID: disk, Disk: disk})
	}
	return source
}

// received is a backup, by the name of the disk.
type received struct {
	// marks has the first byte of each MiB that was sent.
	marks     map[string]map[uint64]byte
	volumes   map[string]*hostv1.CapturedVolume
	readBytes uint64
}

func (m *machine) receive(source Source, atMoment func()) received {
	m.Helper()
	got := received{marks: map[string]map[uint64]byte{}, volumes: map[string]*hostv1.CapturedVolume{}}
	var disk string
	m.check(source.Send(m.Context(), func(message *hostv1.CaptureDisksResponse) error {
		switch part := message.Part.(type) {
		case *hostv1.CaptureDisksResponse_Moment:
			atMoment()
		case *hostv1.CaptureDisksResponse_Volume:
			disk = part.Volume.Uid
			got.volumes[disk] = part.Volume
			got.marks[disk] = map[uint64]byte{}
		case *hostv1.CaptureDisksResponse_Piece:
			if offset := part.Piece.Index * hostv1.PieceBytes; offset%(1<<20) == 0 {
				got.marks[disk][offset>>20] = part.Piece.Data[0]
			}
		case *hostv1.CaptureDisksResponse_End:
			got.readBytes = part.End.ReadBytes
		}
		return nil
	}))
	m.awaitClean()
	return got
}

// backUp returns the marks of a backup without a parent.
func (m *machine) backUp(atMoment func()) map[string]map[uint64]byte {
	m.Helper()
	return m.receive(m.source(allDisks), atMoment).marks
}

// after returns a source whose writable disks have a parent.
func (m *machine) after(parent received) Source {
	source := m.source(allDisks)
	for i, volume := range source.Volumes {
		if volume.Disk != "fixed" {
			source.Volumes[i].ParentToken = parent.volumes[volume.Disk].Token
		}
	}
	return source
}

func (m *machine) expectChanged(got received, pieces ...uint64) {
	m.Helper()
	var want hostv1.PieceSet
	for _, piece := range pieces {
		want.Add(piece)
	}
	for _, disk := range writable {
		if volume := got.volumes[disk]; !volume.Tracked || !bytes.Equal(volume.Changed, want) {
			m.Errorf("disk %s is %v, want the changed pieces %v", disk, volume, pieces)
		}
	}
}

func (m *machine) expect(got map[string]map[uint64]byte, want map[uint64]byte) {
	m.Helper()
	for _, disk := range writable {
		if !maps.Equal(got[disk], want) {
			m.Errorf("disk %s has %v, want %v", disk, got[disk], want)
		}
	}
	if got["fixed"][0] != 7 {
		m.Errorf("the read-only disk has %v", got["fixed"])
	}
}

func TestBackupIgnoresLaterWrites(t *testing.T) {
	m := startMachine(t)
	m.request("write -q -P 1 0 3M")
	m.request("write -q -P 2 63M 1M")
	m.request("write -q -P 5 20M 1M")
	m.expect(m.backUp(func() {
		m.request("write -q -P 3 0 4k") // a part of a chunk
		m.request("discard -q 20M 1M")  // between two holes
		m.request("write -q -z -u 1M 1M")
		m.request("write -q -P 4 9M 1M")
	}), map[uint64]byte{0: 1, 1: 1, 2: 1, 20: 5, 63: 2})
	m.expect(m.backUp(func() {}), map[uint64]byte{0: 3, 2: 1, 9: 4, 63: 2})
}

// The guest writes each number to one disk after the other, so the disks of one moment differ by at most 1.
func TestBackupHasOneMomentOfAllDisks(t *testing.T) {
	m := startMachine(t)
	stop := make(chan struct{})
	stopped := make(chan struct{})
	defer func() { close(stop); <-stopped }()
	m.request("write -q -P 1 0 4k")
	go func() {
		defer close(stopped)
		for n := 2; ; n++ {
			select {
			case <-stop:
				return
			default:
				m.request("write -q -P %d 0 4k", n%256)
			}
		}
	}()
	for range 10 {
		got := m.backUp(func() {})
		a := got["raw"][0]
		b := got["second"][0]
		c := got["small"][0]
		if a-b > 1 || b-c > 1 || a-c > 1 {
			t.Fatalf("the disks have the numbers %d, %d and %d", a, b, c)
		}
	}
}

// In each case, the receiver is blocked until QEMU is as before, and the guest's writes must survive.
func TestFailedBackupLeavesNothing(t *testing.T) {
	smallDisk := func(m *machine, mib int) {
		if err := syscall.Mount("tmpfs", m.dir.State, "tmpfs", 0, fmt.Sprintf("size=%dm", mib)); err != nil {
			m.Skipf("only root can mount a small disk: %v", err)
		}
		m.Cleanup(func() { syscall.Unmount(m.dir.State, syscall.MNT_DETACH) })
	}
	for name, c := range map[string]struct {
		before func(*machine)
		during func(m *machine, cancel func())
		err    string
	}{
		"lost client": {during: func(_ *machine, cancel func()) { cancel() }, err: "canceled"},
		"slow reader": {before: func(m *machine) {
			was := stallTimeout
			stallTimeout = time.Second
			m.Cleanup(func() { stallTimeout = was })
		}, err: "has read nothing"},
		"nearly full disk": {before: func(m *machine) { smallDisk(m, 25) }, err: "nearly full"},
		"full disk":        {before: func(m *machine) { smallDisk(m, 1) }, err: "full"},
		"new daemon":       {during: func(m *machine, _ func()) { m.monitor.Close(); m.openMonitor() }, err: "closed the connection"},
		"migration": {during: func(m *machine, _ func()) {
			if m.monitor.StartMirror(m.Context(), "missing", "d0") == nil {
				m.Error("a mirror has started without a target")
			}
		}, err: "migrate"},
		"second backup": {during: func(m *machine, _ func()) { m.backUp(func() {}) }, err: "another backup"},
	} {
		t.Run(name, func(t *testing.T) {
			m := startMachine(t)
			if c.before != nil {
				c.before(m)
			}
			m.request("write -q -P 1 0 8M")
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			err := m.source(writable).Send(ctx, func(message *hostv1.CaptureDisksResponse) error {
				if message.GetMoment() != nil {
					return nil
				}
				if message.GetVolume() == nil {
					t.Fatal("the backup continues")
				}
				m.request("write -q -P 2 0 8M")
				if c.during != nil {
					c.during(m, cancel)
				}
				m.awaitClean()
				return nil
			})
			if err == nil || !strings.Contains(err.Error(), c.err) {
				t.Errorf("got the error %v, want %q", err, c.err)
			}
			m.expect(m.backUp(func() {}), map[uint64]byte{0: 2, 1: 2, 2: 2, 3: 2, 4: 2, 5: 2, 6: 2, 7: 2})
		})
	}
}

func TestCaptureOfUnknownDiskLeavesNothing(t *testing.T) {
	m := startMachine(t)
	_, err := m.monitor.PrepareCapture(t.Context(), []driver.CaptureDisk{{Name: "raw"}, {Name: "unknown"}}, nil)
	if !errors.Is(err, driver.ErrNoSuchDisk) {
		t.Error(err)
	}
	m.awaitClean()
}

func TestQEMUTracksChangesSinceTheParent(t *testing.T) {
	m := startMachine(t)
	m.request("write -q -P 1 0 4M")
	first := m.receive(m.source(allDisks), func() { m.request("write -q -P 2 1M 4k") })

	// This backup never becomes complete, so the next one has the same parent. It also has another daemon.
	m.request("discard -q 2M 512k")
	lost := m.receive(m.after(first), func() {})
	m.monitor.Close()
	m.openMonitor()

	m.request("write -q -P 3 9M 4k")
	second := m.receive(m.after(first), func() {})
	m.expectChanged(second, 2, 4, 18)
	m.expect(second.marks, map[uint64]byte{1: 2, 9: 3})

	unchanged := m.receive(m.after(second), func() {})
	m.expectChanged(unchanged)
	if unchanged.readBytes != 1<<20 {
		t.Errorf("read %d bytes, want only the disk without a parent", unchanged.readBytes)
	}

	m.request("write -q -P 4 3M 4k")
	everything := map[uint64]byte{0: 1, 1: 2, 3: 4, 9: 3}
	source := m.after(unchanged)
	source.ReadAll = true
	monthly := m.receive(source, func() {})
	m.expectChanged(monthly, 6)
	m.expect(monthly.marks, everything)

	// QEMU keeps only the bitmaps of the newest backup and its parent.
	m.expect(m.receive(m.after(lost), func() {}).marks, everything)
}
