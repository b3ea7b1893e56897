package executor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/testtier"
)

func captureOf(uid string) *hostv1.CaptureDisksRequest {
	return &hostv1.CaptureDisksRequest{Volumes: []*hostv1.CaptureVolume{{Uid: uid}}}
}

// savedVolume is what a server has after a backup of one volume.
type savedVolume struct {
	*hostv1.CapturedVolume
	moment    *hostv1.CaptureMoment
	content   []byte
	readBytes uint64
}

// tryBackUp calls afterMoment, unless it is nil, before any data are read. The parent may be empty.
func (b *bench) tryBackUp(uid string, parent savedVolume, afterMoment func()) (saved savedVolume, _ error) {
	req := captureOf(uid)
	req.Volumes[0].ParentToken = parent.GetToken()
	err := b.h.CaptureDisks(b.t.Context(), req, func(message *hostv1.CaptureDisksResponse) error {
		switch part := message.Part.(type) {
		case *hostv1.CaptureDisksResponse_Moment:
			saved.moment = part.Moment
			if afterMoment != nil {
				afterMoment()
			}
		case *hostv1.CaptureDisksResponse_Volume:
			saved.CapturedVolume = part.Volume
			saved.content = make([]byte, saved.Bytes)
			for index := range saved.Pieces() {
				if at := index * hostv1.PieceBytes; saved.IsUnchanged(index) {
					copy(saved.content[at:], parent.content[at:at+saved.PieceLength(index)])
				}
			}
		case *hostv1.CaptureDisksResponse_Piece:
			copy(saved.content[part.Piece.Index*hostv1.PieceBytes:], part.Piece.Data)
		case *hostv1.CaptureDisksResponse_End:
			saved.readBytes = part.End.ReadBytes
		}
		return nil
	})
	return saved, err
}

func (b *bench) backUp(uid string, parent savedVolume, afterMoment func()) savedVolume {
	b.t.Helper()
	saved, err := b.tryBackUp(uid, parent, afterMoment)
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Logf("read %d bytes; %v", saved.readBytes, saved.moment)
	return saved
}

func (b *bench) overwrite(path string, offset int64, data []byte) {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	b.check(err)
	defer file.Close()
	_, err = file.WriteAt(data, offset)
	b.check(err)
}

func (b *bench) contentOf(path string) []byte {
	content, err := os.ReadFile(path)
	b.check(err)
	return content
}

// restoreVolume creates the only volume of a host from the content of a backup.
func (b *bench) restoreVolume(desired *logv1.DesiredVolume, content []byte) {
	path := filepath.Join(b.t.TempDir(), "content")
	b.check(os.WriteFile(path, content, 0o600))
	var parts []*logv1.VolumeData
	collect := func(part *logv1.VolumeData) error { parts = append(parts, part); return nil }
	b.check(storage.SendDisk(b.t.Context(), vfs.OS, path, func() error { return nil }, collect))

	desired.Written = true
	b.reconcileOnly(desired)
	_, err := b.h.WriteVolume(b.t.Context(), desired.Uid, streamOf(parts))
	b.check(err)
}

func (b *bench) hasProxies() bool { return b.h.canMountDisks() && !b.h.volumes.HasReflinks() }

func testBackup(t *testing.T, r rig) { r.checkBackups(t, desiredVolume("9-1", 16, rawFormat)) }

func testBackupWithCopies(t *testing.T, r rig) {
	if needsDiskFiles(r.kind.Hypervisor) && !r.h.canMountDisks() {
		t.Skip("this host can't mount FUSE file systems")
	}
	desired := desiredVolume("9-1", 16, rawFormat)
	desired.Replication = &logv1.DesiredReplication{Generation: 1, Version: 1, Ref: &logv1.CopyRef{NodeId: 1}, Writer: true}
	r.checkBackups(t, desired)
}

// checkBackups saves a volume while its guest runs, is paused and is stopped. Each backup is the parent of the next.
func (r rig) checkBackups(t *testing.T, desired *logv1.DesiredVolume) {
	i := newInstance("c-backup", 1)
	a := r.vm(i.UID, "")
	a.Spec.GetBoot().Cmdline += " blixard.note=data"
	a.Volumes = volumeMount(desired, false)
	a.Volumes[0].BackedUp = true
	r.must(vmm.Start, i, a)
	if desired.Replication != nil {
		r.grant(desired, openChange)
	}
	r.awaitConsole(i.UID, "tick 1 ")

	var saved savedVolume
	backUp := func(state string, afterMoment func()) {
		t.Helper()
		saved = r.backUp(desired.Uid, saved, afterMoment)
		if !bytes.Contains(saved.content, []byte("1-")) || !bytes.Equal(saved.content, r.contentOf(r.h.volumes.DiskPath(desired.Uid))) {
			t.Fatalf("%s: the backup lacks the guest's mark, or differs from the disk", state)
		}
		if saved.readBytes > 3*hostv1.PieceBytes { // the marks, and both ends of the new file system
			t.Errorf("%s: holes are among the %d bytes that were read", state, saved.readBytes)
		}
	}
	backUp("running", func() { r.awaitTicks(i.UID, r.lastTick(i.UID)+3) })

	r.reopenHost()
	backUp("under the next daemon", nil)
	wantTracked := desired.Replication != nil || r.hasProxies() || r.kind.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_QEMU
	if saved.Tracked != wantTracked || (wantTracked && saved.readBytes > 0) {
		t.Errorf("read %d bytes of the unchanged volume %v", saved.readBytes, saved.CapturedVolume)
	}

	r.must(vmm.Pause, i, a)
	backUp("paused", nil)
	r.assertSilent(t, i.UID)

	r.must(vmm.Kill, i, a)
	r.awaitDown(i)
	backUp("stopped", nil)
}

// backUpBusyFile saves a disk with 32 MiB of data, which is overwritten after the moment. The hypervisor can't help.
func (b *diskBench) backUpBusyFile() *hostv1.CaptureMoment {
	b.a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 32 << 20}}
	b.startVM()
	data := bytes.Repeat([]byte("old!"), 8<<20)
	b.overwrite(b.diskFile("data"), 0, data)

	saved := b.backUp(b.desiredVolume().Uid, savedVolume{}, func() {
		const write = `echo new | dd bs=1M seek=5 conv=notrunc of="$0" && fallocate --punch-hole -o 9M -l 2M "$0"`
		b.check(exec.Command("sh", "-c", write, b.diskFile("data")).Run())
	})
	if !bytes.Equal(saved.content, data) {
		b.t.Error("the backup does not have the data of its moment")
	}
	return saved.moment
}

// moveVolumesTo gives the volumes of a host that has none a file system of their own.
func (b *bench) moveVolumesTo(mountArgs ...string) {
	dir := b.h.volumes.Dir()
	if out, err := exec.Command("mount", append(mountArgs, dir)...).CombinedOutput(); err != nil {
		b.t.Skipf("can't mount a file system: %v: %s", err, out)
	}
	b.t.Cleanup(func() { syscall.Unmount(dir, syscall.MNT_DETACH) })
}

func TestBackupReportsItsPauseForACopy(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t)
	b.moveVolumesTo("-t", "tmpfs", "-o", "size=100m", "tmpfs")
	if why := b.backUpBusyFile().WhyLongPause; !strings.Contains(why, "32 MiB of the disk data") || !strings.Contains(why, "XFS") {
		t.Errorf("the pause is explained as %q", why)
	}

	// Without space for the copy, only the backup fails.
	b.check(os.WriteFile(filepath.Join(b.h.volumes.Dir(), "filler.new"), make([]byte, 50<<20), 0o600))
	_, err := b.tryBackUp(b.desiredVolume().Uid, savedVolume{}, nil)
	wantErrorWith(t, err, "a temporary copy needs 30 MiB")
	b.awaitTicks(b.i.UID, b.lastTick(b.i.UID)+3)
}

func TestBackupAsksForRestartInsteadOfLongPause(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t)
	if !b.hasProxies() {
		t.Skip("this host has no proxies")
	}
	b.a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 300 << 20}}
	b.startVM()
	b.check(exec.Command("fallocate", "-l", "300M", b.diskFile("data")).Run())

	_, err := b.tryBackUp(b.desiredVolume().Uid, savedVolume{}, nil)
	wantErrorWith(t, err, "restart the VM once")
}

func TestBackupCopiesNothingWithReflinks(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	medium := filepath.Join(t.TempDir(), "medium")
	if out, err := exec.Command("sh", "-c", `truncate -s 1G "$0" && mkfs.btrfs -q "$0"`, medium).CombinedOutput(); err != nil {
		t.Skipf("%v: %s", err, out)
	}
	b := newDiskBench(t)
	b.moveVolumesTo("-o", "loop", medium)
	if b.hasProxies() {
		t.Error("the host would slow its disks down with proxies")
	}
	if why := b.backUpBusyFile().WhyLongPause; why != "" {
		t.Error(why)
	}

	dir := filepath.Join(b.h.volumes.Dir(), "directory.new")
	b.check(os.Mkdir(dir, 0o700))
	b.check(os.WriteFile(filepath.Join(dir, "image"), bytes.Repeat([]byte("odd"), 7<<20+1), 0o600))
	archive, err := storage.CreateScratch(b.h.volumes.Dir())
	b.check(err)
	defer archive.Close()
	directory := storage.DirectoryCopy{Dir: dir, Scratch: archive}
	directory.Prepare(t.Context())
	if copied, err := directory.Finish(t.Context()); err != nil || copied > 0 {
		t.Errorf("the archive of a directory has copied %d bytes: %v", copied, err)
	}
}

func TestInterruptedBackupResumesVM(t *testing.T) {
	t.Parallel()
	b := startWithMarkedDisk(t)
	interruptPause := func(ctx context.Context, interrupt func()) {
		source, err := b.h.backupSource(ctx, captureOf(b.desiredVolume().Uid))
		b.check(err)
		err = source.Guest.WhilePaused(ctx, func(ctx context.Context) error {
			b.assertSilent(t, b.i.UID)
			interrupt()
			<-ctx.Done()
			return ctx.Err()
		})
		if !errors.Is(err, context.Canceled) {
			t.Errorf("the pause has ended with %v", err)
		}
	}

	ctx, loseServer := context.WithCancel(t.Context())
	interruptPause(ctx, loseServer)
	b.awaitTicks(b.i.UID, b.lastTick(b.i.UID)+3)

	// A stop does not wait for the copy.
	interruptPause(t.Context(), func() { b.sendAction(vmm.Action{ID: 999, Verb: vmm.Stop, Instance: b.i, Assignment: b.a}) })
	b.awaitDown(b.i)
}

func TestBackupOfUnusedVolume(t *testing.T) {
	t.Parallel()
	b := newBench(t, onlyHypervisor(blixardv1.Hypervisor_HYPERVISOR_PROCESS))
	want := make([]byte, 8<<20)
	copy(want[3<<20-2:], "two pieces")
	b.restoreVolume(desiredVolume("9-1", 8, rawFormat), want[:4<<20]) // the volume has grown since its backup

	first := b.backUp("9-1", savedVolume{}, nil)
	if !bytes.Equal(first.content, want) || first.readBytes != 2*hostv1.PieceBytes {
		t.Errorf("the content differs, or holes are among the %d bytes that were read", first.readBytes)
	}
	if again := b.backUp("9-1", first, nil); !again.Tracked || again.readBytes > 0 {
		t.Errorf("read %d bytes of an untouched file", again.readBytes)
	}

	path := b.h.volumes.DiskPath("9-1")
	write := func() { b.overwrite(path, int64(bytes.Index(b.contentOf(path), []byte("pieces"))), []byte("PIECES")) }
	if _, err := b.tryBackUp("9-1", first, write); !errors.Is(err, storage.ErrWritten) {
		t.Errorf("a write during the backup: %v", err)
	}
	if next := b.backUp("9-1", first, nil); !bytes.Contains(next.content, []byte("two PIECES")) {
		t.Error("the next backup lacks that write")
	}
}

// The program writes each number first to a, and then to z. The file between them takes some time to copy.
func TestBackupHasDirectoryAtOneMoment(t *testing.T) {
	t.Parallel()
	onlyProcesses := onlyHypervisor(blixardv1.Hypervisor_HYPERVISOR_PROCESS)
	b := newBench(t, onlyProcesses)
	i := newInstance("1-1", 1)
	a := withOwnVolumes(scriptVM(i.UID, `yes | head -c 8000000 >middle; touch a z; echo counting; while :; do echo >>a; echo >>z; done`))
	b.must(vmm.Start, i, a)
	b.awaitConsole(i.UID, "counting")
	saved := b.backUp(a.Volumes[0].Volume.Uid, savedVolume{}, nil)
	b.must(vmm.Kill, i, a)

	other := newBench(t, onlyProcesses)
	other.restoreVolume(desiredVolume("9-1", 0, logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY), saved.content)
	size := func(name string) int {
		return len(other.contentOf(filepath.Join(other.h.volumes.DiskPath("9-1"), name)))
	}
	if lead := size("a") - size("z"); lead < 0 || lead > 1 || size("middle") != 8000000 {
		t.Errorf("the files have %d, %d and %d bytes", size("a"), size("middle"), size("z"))
	}
}

// The runner has a real QEMU under another user, with a halted CPU. As in microvm.nix, its drives have no serials.
func TestBackupOfNixRunner(t *testing.T) {
	t.Parallel()
	testtier.Program(t, "qemu-system-x86_64")
	for name, test := range map[string]struct {
		driveOptions string
		isTracked    bool
	}{
		"QEMU captures its drive":                              {"cache=none,discard=unmap", true},
		"the host captures a file that differs from its drive": {"offset=4096", false},
	} {
		t.Run(name, func(t *testing.T) {
			b, fake := nixBench(t)
			if os.Geteuid() == 0 {
				b.h.nix.User = &shim.User{UID: 65534, GID: 65533}
			}
			b.check(errors.Join(os.Chmod(filepath.Dir(fake.dir), 0o755), os.Chmod(fake.dir, 0o755)))
			fake.script = map[string]string{"share/microvm/hypervisor": "qemu\n", "microvm-run": fmt.Sprintf(`if [ ! -e 'var.img' ]; then
  yes image | head -c 1048576 >var.img
fi
# %[2]s
head -c 65536 /dev/zero | tr '\0' '\364' >bios
exec qemu-system-x86_64 -M q35 -m 16 -accel tcg -bios bios -nodefaults -display none -sandbox on \
  -drive id=vda,format=raw,file=var.img,if=none,%[1]s -device virtio-blk-pci,drive=vda -drive if=none,id=empty`, test.driveOptions, nix.ArgsEnv)}
			config := listedImage()
			config.OtherStorage = []string{"bios"}
			a := flakeWith(config)
			a.SpecGeneration = 2
			i := newInstance("1-1", 1)
			b.buildRunner(i, a)
			b.must(vmm.Start, i, a)

			overtaken := captureOf("1-1.var.img")
			overtaken.VmUid = a.Uid
			overtaken.SpecGeneration = 1
			err := b.h.CaptureDisks(t.Context(), overtaken, func(*hostv1.CaptureDisksResponse) error { return nil })
			if !strings.Contains(fmt.Sprint(err), "another version") {
				t.Errorf("a backup with an earlier system ends with %v, want a refusal", err)
			}

			first := b.backUp("1-1.var.img", savedVolume{}, nil)
			second := b.backUp("1-1.var.img", first, nil)
			if !bytes.Equal(second.content, b.contentOf(b.ownDisk("1-1", "var.img"))) || second.Tracked != test.isTracked {
				t.Errorf("the backup differs from the image, or is not as expected: %v", second.CapturedVolume)
			}

			both := captureOf("1-1.var.img")
			both.Volumes = append(both.Volumes, &hostv1.CaptureVolume{Uid: "1-1.directory"})
			var archive []byte
			b.check(b.h.CaptureDisks(t.Context(), both, func(message *hostv1.CaptureDisksResponse) error {
				if message.GetVolume() != nil {
					archive = nil
				}
				archive = append(archive, message.GetPiece().GetData()...)
				return nil
			}))
			if !bytes.Contains(archive, []byte("bios")) || bytes.Contains(archive, []byte(".img")) {
				t.Error("the archive of the directory lacks its file, or has an image that is not part of it")
			}
		})
	}
}

// The runner writes each number first to a.img, and then to b.img. Like crosvm, it can't be paused.
func TestProxiesHaveOneMomentWithoutAPause(t *testing.T) {
	t.Parallel()
	b, fake := nixBench(t)
	if !b.hasProxies() {
		t.Skip("this host uses no proxies")
	}
	config := &blixardv1.MicrovmConfig{}
	req := &hostv1.CaptureDisksRequest{}
	var script string
	for _, image := range []string{"a.img", "b.img"} {
		config.Volumes = append(config.Volumes, &blixardv1.MicrovmVolume{Image: image, SizeBytes: 1 << 20})
		req.Volumes = append(req.Volumes, &hostv1.CaptureVolume{Uid: "1-1." + image})
		script += fmt.Sprintf("if [ ! -e '%s' ]; then\n  echo 0 >%[1]s\nfi\n", image)
	}
	fake.script = map[string]string{"microvm-run": script + `n=0; while :; do n=$((n+1)); echo $n 1<>a.img; echo $n 1<>b.img; done`}
	a := backedUp(flakeWith(config))
	i := newInstance("1-1", 1)
	b.buildRunner(i, a)
	b.must(vmm.Start, i, a)

	for moments := map[int]bool{}; len(moments) < 20; {
		var numbers []int
		b.check(b.h.CaptureDisks(t.Context(), req, func(message *hostv1.CaptureDisksResponse) error {
			var number int
			if _, err := fmt.Sscan(string(message.GetPiece().GetData()), &number); err == nil {
				numbers = append(numbers, number)
			}
			return nil
		}))
		if lead := numbers[0] - numbers[1]; lead < 0 || lead > 1 {
			t.Fatalf("the disks have the numbers %v", numbers)
		}
		moments[numbers[0]] = true
	}
}

func backedUp(a *logv1.Assignment) *logv1.Assignment {
	for _, mount := range a.Volumes {
		mount.BackedUp = true
	}
	return a
}

func TestRunnerMayReplaceAnImageWithAProxy(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, `[ -L var.img ] || exit; [ $BLIXARD_ATTEMPT != 2 ] || rm var.img`, "var.img")
	if !r.hasProxies() {
		t.Skip("this host uses no proxies")
	}
	for _, marks := range []string{"1", "2", "23"} {
		r.wantMarks(backedUp(flakeWith(listedImage())), r.ownDisk("1-1", "var.img"), marks)
	}

	images, _ := filepath.Glob(r.workFile("*var.img"))
	sockets, _ := os.ReadDir(r.h.paths.serversDir())
	if len(images)+len(sockets) > 0 {
		t.Errorf("the proxies have left %v and %v", images, sockets)
	}
}

// Backups may be enabled or disabled between a snapshot and its revert.
func TestSnapshotDoesNotDependOnAProxy(t *testing.T) {
	t.Parallel()
	b := startWithMarkedDisk(t)
	for uid, hasProxy := range []bool{b.hasProxies(), false} {
		b.check(b.saveSnapshot(fmt.Sprint("2-", uid)))
		b.killVM()
		b.a = withOwnVolumes(b.a)
		b.a.Volumes[0].BackedUp = hasProxy
		b.check(b.restoreSnapshot(fmt.Sprint("2-", uid)))

		saved := b.backUp(b.desiredVolume().Uid, savedVolume{}, nil)
		if isTracked := saved.Token != ""; isTracked != hasProxy || !hasMark(t, b.diskFile("data")) {
			t.Errorf("with a proxy %t: the mark is lost, or the backup is %v", hasProxy, saved.CapturedVolume)
		}
	}
}
