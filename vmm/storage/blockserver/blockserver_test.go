package blockserver

import (
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
	"github.com/blixard/blixard/vmm/storage/replica"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestGuestWritesBothCopiesAndClosesCleanly(t *testing.T) {
	r := newRig(t, testUser())
	g := r.startGuest()
	g.flush() // as QEMU does on the target of a move
	g.send(nbd.Read, 0, 4, nil)
	g.expectSilence(200 * time.Millisecond)
	r.activate(g)
	data := make([]byte, 4)
	g.expect(nbd.OK, data)
	if string(data) != "old!" {
		t.Fatalf("read %q", data)
	}
	g.write(5<<20, strings.Repeat("x", nbd.MaxData))
	for _, before := range []int{1, 0, 4096} { // the first range has more pages than the pipe
		large := make([]byte, nbd.MaxData)
		g.send(nbd.Read, uint64(5<<20-before), nbd.MaxData, nil)
		g.expect(nbd.OK, large)
		if !bytes.Equal(large, r.writer.content()[5<<20-before:][:nbd.MaxData]) {
			t.Fatalf("a large read from %d bytes before the write has other data", before)
		}
	}
	g.send(nbd.Trim, 100, 200_000, nil)
	g.expect(nbd.OK, nil)
	g.send(nbd.Write, sizeMiB<<20-1, 2, []byte("no"))
	g.expect(nbd.EINVAL, nil)
	g.flush()
	await(t, "the mirror is in sync", r.isInSync)
	r.requireEqual()
	if got := r.mirror.content(); got[100] != 0 || got[5<<20] != 'x' || len(got) != sizeMiB<<20 || r.mirror.isSettled() {
		t.Fatal("the mirror lacks a write, or its activity log is empty")
	}
	g.write(0, "not flushed")
	g.send(nbd.Disconnect, 0, 0, nil)
	check(t, g.server.Wait())
	r.requireEqual()
	if !r.writer.isSettled() || !r.mirror.isSettled() {
		t.Fatal("the labels are not settled")
	}
}

func TestFlushWaitsForTheDropOfALostMirror(t *testing.T) {
	t.Parallel()
	r := newRig(t, testUser())
	g := r.activate(r.startGuest())
	g.write(0, "first")
	g.flush()
	await(t, "the mirror is in sync", r.isInSync)
	r.with(func() { r.noQuorum = true })
	r.mirror.crash()
	g.write(1<<20, "second")
	g.send(nbd.Flush, 0, 0, nil)
	await(t, "the writer proposes a drop", func() bool {
		report := &logv1.ReplicationReport{}
		r.writer.daemon.Load().Report(volume, report)
		return report.Change.GetKind() == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP
	})
	r.restartWritersDaemon() // the proposal must outlast it
	g.expectSilence(200 * time.Millisecond)
	r.with(func() { r.noQuorum = false })
	g.expect(nbd.OK, nil)
	if r.isInSync() {
		t.Fatal("the flush was answered while the lost mirror counted as in sync")
	}
	r.mirror.restartDaemon()
	await(t, "the mirror returns", r.isInSync)
	r.requireEqual()
}

func TestStreamSurvivesDaemonsAndStrangers(t *testing.T) {
	r := newRig(t, testUser())
	g := r.activate(r.startGuest())
	g.write(0, "first")
	g.flush()
	await(t, "the mirror is in sync", r.isInSync)
	key := r.mirror.report().Key
	epoch := r.mirror.label().Epoch
	dial := func() net.Conn {
		c, err := net.Dial("tcp", r.mirror.port.Addr().String())
		check(t, err)
		t.Cleanup(func() { c.Close() })
		c.SetDeadline(time.Now().Add(testTimeout))
		c.Write(append([]byte{Marker}, key...))
		return c
	}
	for range 3 * maxHandshakes {
		dial()
	}
	_, private, _ := ed25519.GenerateKey(nil)
	certificate, err := certificateOf(private)
	check(t, err)
	await(t, "the receiver rejects another key", func() bool {
		stranger := tls.Client(dial(), pinnedTLS(certificate, key))
		writeHello(stranger, epoch, sizeMiB<<20)
		_, err := readWelcome(stranger)
		if err == nil {
			t.Fatal("the receiver has accepted a stranger")
		}
		return strings.Contains(err.Error(), "bad certificate")
	})
	if err := tls.Client(dial(), pinnedTLS(certificate, private.Public().(ed25519.PublicKey))).Handshake(); !errors.Is(err, errWrongKey) {
		t.Fatalf("the handshake with a mirror that has another key gives %v", err)
	}
	r.writer.daemon.Load().Close()
	r.mirror.daemon.Load().Close() // so only the first stream can answer
	g.write(1<<20, "second")
	g.flush()
	r.requireEqual()
}

func TestHandOverClosesTheSessionAndKeepsTheProcess(t *testing.T) {
	r := newRig(t, testUser())
	g := r.activate(r.startGuest())
	g.write(0, "last")
	await(t, "the mirror is in sync", r.isInSync)
	r.with(func() { r.guest = ""; r.step() })
	r.writer.daemon.Load().AwaitClosed(g.name)
	r.requireEqual()
	if !r.writer.isSettled() || !r.mirror.isSettled() {
		t.Fatal("the labels are not settled")
	}
	g.send(nbd.Write, 0, 4, []byte("late"))
	g.expectSilence(200 * time.Millisecond)
	r.takeChanges()
	next := r.activate(r.startGuest())
	next.write(8, "next")
	next.flush()
	if changes := r.takeChanges(); len(changes) != 1 || !bytes.HasPrefix(r.mirror.content(), []byte("lastold!next")) {
		t.Fatalf("the next session has proposed %v, and the mirror has %.12q", changes, r.mirror.content())
	}
}

// The end of the process would end the VM, whose guest the target of the move has not received yet.
func TestHandOverKeepsAStalledProcess(t *testing.T) {
	r := newRig(t, testUser())
	g := r.activate(r.startGuest())
	g.write(0, "last")
	s := r.writer.daemon.Load()
	s.mu.Lock()
	s.stopTimeout = 50 * time.Millisecond
	s.mu.Unlock()
	testtier.StopProcess(t, g.server.Process.Pid)
	r.with(func() { r.guest = ""; r.step() })
	s.AwaitClosed(g.name)
	g.expectSilence(200 * time.Millisecond)
	check(t, g.server.Process.Signal(unix.SIGCONT))
	await(t, "the session closes", func() bool { return r.writer.isSettled() })
}

// The pid of a connection that has ended may belong to any process. Here the block server plays that process.
func TestKillSparesThePidOfAnEndedConnection(t *testing.T) {
	r := newRig(t, testUser())
	g := r.activate(r.startGuest())
	g.write(0, "first")
	c, err := dialControl(filepath.Join(r.writer.run, "b", g.name))
	check(t, err)
	defer c.Close()
	c.Write([]byte("not a command"))
	io.Copy(io.Discard, c)
	check(t, killPeer(c))
	g.write(0, "second")
}

func TestBlockServersOfRootAreNotRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can change the user")
	}
	r := newRig(t, nil)
	writer := r.startSyncedGuest().server.Process.Pid
	receivers, _ := filepath.Glob(filepath.Join(r.mirror.run, "b", "*"))

	testtier.WantUnprivileged(t, pidOf(t, receivers[0]))
	testtier.WantUnprivileged(t, writer)
}

// Connections that send nothing replace each other, and not the older connection of another address.
func TestDaemonLimitsHandshakes(t *testing.T) {
	h := newHost(t, nil, &logv1.CopyLabel{})
	s := h.daemon.Load()
	s.handshakeTimeout = 2 * testTimeout
	l, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer l.Close()
	ended := make(chan string, 2*maxHandshakes+1)
	for i := range cap(ended) {
		c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(2+min(i, 1)))}}).Dial("tcp", l.Addr().String())
		check(t, err)
		defer c.Close()
		accepted, err := l.Accept()
		check(t, err)
		go func() {
			s.Accept(accepted.(*net.TCPConn))
			ended <- c.LocalAddr().String()
		}()
		time.Sleep(time.Millisecond) // so that the first connection is the oldest
	}
	for range maxHandshakes + 1 {
		select {
		case from := <-ended:
			if !strings.HasPrefix(from, "127.0.0.3:") {
				t.Fatalf("the only connection from %s was closed", from)
			}
		case <-time.After(testTimeout):
			t.Fatalf("the daemon keeps more than %d connections", maxHandshakes)
		}
	}
}

// Each way to make a write to the file durable waits for the mirror. The client is another process, because Go
// would add the file to its poller.
func TestSyncOfTheFileReachesTheMirror(t *testing.T) {
	r := newRig(t, testUser())
	g, path := r.startServer(true)
	r.activate(g)
	file := fmt.Sprintf("/proc/%d/root%s", g.server.Process.Pid, path)
	write := func(text string, flags ...string) *exec.Cmd {
		cmd := exec.Command("dd", append([]string{"of=" + file, "bs=512", "seek=1", "conv=notrunc", "status=none"}, flags...)...)
		cmd.Stdin = strings.NewReader(text)
		cmd.Stderr = os.Stderr
		return cmd
	}
	check(t, write("first", "conv=fsync").Run())
	await(t, "the mirror is in sync", r.isInSync)
	if data, err := exec.Command("cat", file).Output(); err != nil || !bytes.Equal(data, r.mirror.content()) || !bytes.Contains(data, []byte("first")) {
		t.Fatalf("the file has %d bytes that differ from the mirror's (%v)", len(data), err)
	}
	r.with(func() { r.noQuorum = true })
	for _, flag := range []string{"conv=fsync", "conv=fdatasync", "oflag=dsync"} {
		r.mirror.crash()
		check(t, write("cached").Run())
		cmd := write(flag, flag)
		done := make(chan error, 1)
		go func() { done <- cmd.Run() }()
		select {
		case err := <-done:
			t.Fatalf("dd %s has ended without the mirror (%v)", flag, err)
		case <-time.After(300 * time.Millisecond):
		}
		r.mirror.restartDaemon()
		check(t, <-done)
		if !bytes.Contains(r.mirror.content(), []byte(flag)) {
			t.Fatalf("the mirror lacks the write of dd %s", flag)
		}
	}
}

// pidOf returns the process that listens on a control socket.
func pidOf(t *testing.T, socket string) (pid int) {
	c, err := dialControl(socket)
	check(t, err)
	defer c.Close()
	withFD(c, func(fd int) {
		peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		check(t, err)
		pid = int(peer.Pid)
	})
	return pid
}

// failWrites makes the writes of a process of sameUser fail behind the first MiB of a file.
func failWrites(t *testing.T, socket string) {
	check(t, unix.Prlimit(pidOf(t, socket), unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: 1 << 20, Max: 1 << 20}, nil))
}

func TestFailedDisks(t *testing.T) {
	t.Parallel()
	r := newRig(t, sameUser())
	g := r.activate(r.startGuest())
	g.write(0, "first")
	await(t, "the mirror is in sync", r.isInSync)
	receivers, _ := filepath.Glob(filepath.Join(r.mirror.run, "b", "*"))
	failWrites(t, receivers[0])
	g.write(2<<20, "second")
	g.flush()
	if r.isInSync() || r.mirror.daemon.Load().Report(volume, nil) == "" {
		t.Fatal("the failed mirror is in sync, or reports no error")
	}
	check(t, Kill(filepath.Dir(receivers[0])))
	await(t, "a new receiver catches up", func() bool { return r.isInSync() && r.mirror.daemon.Load().Report(volume, nil) == "" })
	r.requireEqual()

	failWrites(t, filepath.Join(r.writer.run, "b", g.name))
	await(t, "the writer has seen the Add", func() bool {
		report := &logv1.ReplicationReport{}
		r.writer.daemon.Load().Report(volume, report)
		return report.Change == nil
	})
	g.send(nbd.Write, 3<<20, 5, []byte("third"))
	if result, err := g.receive(testTimeout, nil); err == nil || g.server.Wait() == nil {
		t.Fatalf("the guest got the result %d, or the server has ended without an error", result)
	}
	await(t, "the writer reports its disk", func() bool { return strings.Contains(r.writer.daemon.Load().Report(volume, nil), errDisk.Error()) })
}

func TestDeletedMirrorFallsOutOfSyncBeforeTheNextFlushEnds(t *testing.T) {
	t.Parallel()
	r := newRig(t, sameUser())
	g := r.activate(r.startGuest())
	g.write(0, "first")
	await(t, "the mirror is in sync", r.isInSync)
	check(t, os.Remove(r.mirror.disk()))
	g.write(0, "second")
	g.flush()
	if r.isInSync() {
		t.Fatal("the deleted mirror is in sync")
	}
}

// confinedMain tries what a compromised receiver would, in threads from before and after the filter.
func confinedMain() int {
	runtime.LockOSThread()
	parent := os.Getppid()
	if err := dropRights(options{IsMirror: true, User: sameUser()}); err != nil {
		fmt.Println(err)
		return 1
	}
	var threads, locked sync.WaitGroup
	locked.Add(20)
	for range 20 {
		threads.Go(func() {
			runtime.LockOSThread()
			locked.Done()
			locked.Wait()
			_, opened := unix.Open("/etc/passwd", unix.O_RDONLY, 0)
			_, connected := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, 0)
			if got := []error{opened, connected, unix.Kill(parent, 0), unix.Tgkill(parent, parent, 0)}; slices.Contains(got, nil) {
				fmt.Println("allowed:", got)
			}
		})
	}
	threads.Wait()
	return 0
}

func TestReceiverCanOpenNothing(t *testing.T) {
	cmd := &exec.Cmd{Path: "/proc/self/exe", Args: []string{"confined"}}
	if out, err := cmd.CombinedOutput(); err != nil || len(out) > 0 {
		t.Fatalf("%v: %s", err, out)
	}
}

func TestTornLabelKeepsThePreviousOne(t *testing.T) {
	dir := t.TempDir()
	check(t, CreateLabel(vfs.OS, dir, &logv1.CopyLabel{}))
	f, err := os.OpenFile(filepath.Join(dir, LabelFile), os.O_RDWR, 0)
	check(t, err)
	defer f.Close()
	file, _, err := openCopy([]*os.File{f, f}, func() {})
	check(t, err)
	for index := range uint64(4) {
		check(t, file.StoreLabel(&logv1.CopyLabel{Epoch: &logv1.Incarnation{Index: index + 1}}))
	}

	// The slots are destroyed from the last to the first. One slot of a pair suffices.
	for i, want := range []uint64{4, 4, 3, 3} {
		if r, err := ReadLabel(vfs.OS, dir); err != nil || r.Epoch.Index != want {
			t.Fatalf("got %v (%v), want the epoch %d", r, err, want)
		}
		f.WriteAt([]byte("torn"), int64(3-i)*slotBytes+600)
	}
	if _, err := ReadLabel(vfs.OS, dir); !errors.Is(err, errLabelDamaged) {
		t.Fatalf("a file without a valid slot gives %v", err)
	}
}

// A file can shrink between the check of its size and the read. Zeros would then replace the data of the other copy.
func TestRangeBeyondTheEndIsNotAHole(t *testing.T) {
	disk, err := os.Create(filepath.Join(t.TempDir(), DiskFile))
	check(t, err)
	defer disk.Close()
	check(t, disk.Truncate(8192))
	file := &copyFile{disk: vfs.OSFile{File: disk}}

	_, err = file.Read(4096, 4096)
	check(t, err)
	for _, offset := range []uint64{6144, 8192} {
		if _, err := file.Read(offset, 4096); err == nil {
			t.Errorf("a file of 8192 bytes has 4096 bytes at the offset %d", offset)
		}
	}
}

func TestStatusOfAMirrorProposesNothing(t *testing.T) {
	change := &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP, SessionKey: make([]byte, 32)}
	progress := append([]*logv1.CopyProgress{nil, {Ref: &logv1.CopyRef{}, Percent: 101}}, slices.Repeat([]*logv1.CopyProgress{{Ref: &logv1.CopyRef{}}}, 99)...)
	mirror := status{Change: change, Progress: progress, Error: strings.Repeat("a\n\xff", 999)}
	session := mirror
	mirror.sanitize(true)
	session.sanitize(false)
	if mirror.Change != nil || mirror.Progress != nil || len(mirror.Error) > 300 || session.Change == nil || len(session.Progress) != replica.MaxCopies-2 {
		t.Fatalf("the mirror has %+v, and the session %+v", mirror, session)
	}
}

// FuzzLabel gives the slots a valid checksum, as a compromised block server would.
func FuzzLabel(f *testing.F) {
	valid, _ := proto.Marshal(&logv1.CopyLabel{Partial: true, InSyncCopies: []*logv1.CopyRef{{NodeId: 1}}})
	f.Add(append(be.AppendUint16(make([]byte, 8), uint16(len(valid))), valid...))
	f.Add(append(make([]byte, 8), 0xff, 0xff))
	f.Fuzz(func(t *testing.T, content []byte) {
		file := make([]byte, 2*pairBytes)
		copy(file[4:slotBytes], content)
		sealSlot(file[:slotBytes])
		if found, err := readSlots(bytes.NewReader(file)); err == nil && proto.Size(replica.ForReport(found.label)) > 400 {
			t.Fatalf("the daemon would report a label of %d bytes", proto.Size(found.label))
		}
	})
}

// memoryFile is a mirror that panics for a range outside of it.
type memoryFile []byte

func (f memoryFile) Read(offset, length uint64) ([]byte, error) {
	return f[offset : offset+length], nil
}
func (f memoryFile) Write(offset, length uint64, data []byte) error {
	clear(f[offset : offset+length])
	copy(f[offset:][:len(data)], data)
	return nil
}
func (f memoryFile) Size() (uint64, error)                      { return uint64(len(f)), nil }
func (memoryFile) HoleLength(offset uint64) uint64              { return offset % 200 }
func (memoryFile) LoadLabel() (*logv1.CopyLabel, error)         { return &logv1.CopyLabel{}, nil }
func (memoryFile) SaveBeforeImage(uint64, uint64, []byte) error { return nil }
func (memoryFile) DropCache(uint64, uint64)                     {}
func (memoryFile) StoreLabel(*logv1.CopyLabel) error            { return nil }
func (memoryFile) Sync() error                                  { return nil }
func (memoryFile) Grow(uint64) error                            { return nil }

func FuzzStream(f *testing.F) {
	var seed bytes.Buffer
	for _, m := range []replica.Message{
		{Kind: replica.Adopt}, {Kind: replica.Write, Offset: 990, Length: 2, Data: []byte("hi")}, {Kind: replica.Write, Length: 1000},
		{Kind: replica.Check, Length: 100, Data: make([]byte, 64)}, {Kind: replica.FlushWhole}, {Kind: replica.Fetch, Length: 10},
		{Kind: replica.Verify, Offset: 128, Length: 300},
		{Kind: replica.Replace, Length: 2, Data: []byte("hi")},
	} {
		writeMessage(&seed, m)
	}
	f.Add(seed.Bytes())
	f.Fuzz(func(t *testing.T, data []byte) {
		if label, err := readWelcome(bytes.NewReader(data)); err == nil && len(label.InSyncCopies) > replica.MaxCopies {
			t.Fatalf("the label has %d in-sync copies", len(label.InSyncCopies))
		}
		if ack, err := readAck(bytes.NewReader(data)); err == nil && len(ack.Data) > replica.MaxFetch {
			t.Fatalf("an answer has %d bytes", len(ack.Data))
		}
		config := replica.Config{Block: 16, Chunk: 64, Region: 256, Run: 2, MaxLogged: 4}
		stream, _, err := replica.NewReceiver(config, make(memoryFile, 1000), &logv1.CopyLabel{}).Accept(nil, 1000)
		for messages := (messageReader{r: bytes.NewReader(data)}); err == nil; {
			var m replica.Message
			if m, err = messages.next(); err == nil {
				_, err = stream.Handle(m)
			}
			if len(messages.buffer) > nbd.MaxData {
				t.Fatalf("the reader has allocated %d bytes", len(messages.buffer))
			}
		}
	})
}
