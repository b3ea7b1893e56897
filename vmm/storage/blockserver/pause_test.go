package blockserver

import (
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
	"github.com/blixard/blixard/vmm/storage/replica"
	"github.com/blixard/blixard/vmm/testtier"
)

// relay forwards the streams to a mirror. After an outage, the older connections stay open and carry nothing, as if
// TCP waited for its next retransmission.
type relay struct{ outages atomic.Int64 }

// insertRelay puts a relay between the next session and its mirror.
func (r *rig) insertRelay() *relay {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(r.t, err)
	r.t.Cleanup(func() { listener.Close() })

	network := new(relay)
	go func() {
		for {
			writer, err := listener.Accept()
			if err != nil {
				return
			}
			mirror, err := net.Dial("tcp", r.mirror.port.Addr().String())
			if err != nil {
				return
			}
			go network.forward(writer, mirror)
			go network.forward(mirror, writer)
		}
	}()

	r.with(func() {
		r.desired = proto.CloneOf(r.desired)
		r.desired.Peers[0].Address = listener.Addr().String()
	})
	return network
}

func (r *relay) forward(from, to net.Conn) {
	defer from.Close()
	outages := r.outages.Load()
	buffer := make([]byte, streamBuffer)
	for {
		length, err := from.Read(buffer)
		if r.outages.Load() != outages {
			io.Copy(io.Discard, from)
			return
		}
		if err != nil {
			to.Close()
			return
		}
		to.Write(buffer[:length])
	}
}

// startSyncedGuest returns a guest whose mirror is in sync, and forgets the proposals so far.
func (r *rig) startSyncedGuest() *guest {
	g := r.activate(r.startGuest())
	g.write(0, "first")
	g.flush()
	await(r.t, "the mirror is in sync", r.isInSync)
	r.takeChanges()
	return g
}

func (r *rig) requireNoChanges() {
	r.t.Helper()
	if changes := r.takeChanges(); len(changes) > 0 {
		r.t.Fatalf("the session has proposed %v", changes)
	}
}

// suspendFor stops the block server of a guest, calls meanwhile, and lets the server continue after a time.
func (g *guest) suspendFor(duration time.Duration, meanwhile func()) {
	testtier.StopProcess(g.t, g.server.Process.Pid)
	meanwhile()
	time.Sleep(duration)
	check(g.t, g.server.Process.Signal(unix.SIGCONT))
}

// stopReceiver stops the receiver of the mirror, and returns a function that lets it continue.
func (r *rig) stopReceiver(t *testing.T) (resume func()) {
	receivers, _ := filepath.Glob(filepath.Join(r.mirror.run, "b", "*"))
	pid := pidOf(t, receivers[0])
	testtier.StopProcess(t, pid)
	return func() { check(t, unix.Kill(pid, unix.SIGCONT)) }
}

func TestSuspensionInAnOutageDropsNoMirror(t *testing.T) {
	t.Parallel()
	r := newRig(t, testUser())
	network := r.insertRelay()
	g := r.startSyncedGuest()

	network.outages.Add(1)
	g.write(1<<20, "second")
	g.send(nbd.Flush, 0, 0, nil)
	g.expectSilence(500 * time.Millisecond)
	g.suspendFor(time.Duration(replica.Timeout), func() {})

	g.expect(nbd.OK, nil)
	r.requireNoChanges()
	r.requireEqual()
}

func TestStreamSurvivesASuspensionWithoutDaemons(t *testing.T) {
	t.Parallel()
	r := newRig(t, testUser())
	g := r.startSyncedGuest()
	r.writer.daemon.Load().Close()
	r.mirror.daemon.Load().Close()

	resumeReceiver := r.stopReceiver(t)
	g.write(1<<20, "second")
	g.send(nbd.Flush, 0, 0, nil)
	g.expectSilence(500 * time.Millisecond)
	g.suspendFor(time.Duration(replica.Timeout), func() {
		resumeReceiver()
		r.restartWritersDaemon()
	})
	g.expect(nbd.OK, nil)

	// The mirror's daemon returns later, and adopts the receiver with its stream.
	r.mirror.restartDaemon()
	g.write(2<<20, "third")
	g.flush()
	r.requireNoChanges()
	r.requireEqual()
}

func TestSuspensionDoesNotCutACloseShort(t *testing.T) {
	t.Parallel()
	r := newRig(t, testUser())
	g := r.startSyncedGuest()

	resumeReceiver := r.stopReceiver(t)
	g.write(1<<20, "last")
	g.send(nbd.Disconnect, 0, 0, nil)
	time.Sleep(500 * time.Millisecond)
	g.suspendFor(closeTimeout, func() {})
	time.Sleep(100 * time.Millisecond)
	resumeReceiver()

	check(t, g.server.Wait())
	if !r.writer.isSettled() || !r.mirror.isSettled() {
		t.Fatal("the labels are not settled")
	}
}

// newCgroup returns a cgroup of version 2 with some processes, or skips the test.
func newCgroup(t *testing.T, processes ...*os.Process) string {
	for _, root := range []string{"/sys/fs/cgroup/unified", "/sys/fs/cgroup"} {
		var fs unix.Statfs_t
		if unix.Statfs(root, &fs) != nil || fs.Type != unix.CGROUP2_SUPER_MAGIC {
			continue
		}
		dir, err := os.MkdirTemp(root, "blixard-test")
		if err != nil {
			continue
		}

		t.Cleanup(func() { check(t, vmdir.KillCgroup(dir, testTimeout)) })
		for _, process := range processes {
			check(t, os.WriteFile(filepath.Join(dir, "cgroup.procs"), []byte(strconv.Itoa(process.Pid)), 0))
		}
		return dir
	}
	t.Skip("this machine can't create cgroups of version 2")
	return ""
}

// A thread that waits for the answer of a FUSE server ignores even SIGKILL, until that server has ended.
func TestFrozenFileServerHoldsItsCopyAndCanBeKilled(t *testing.T) {
	r := newRig(t, testUser())
	g, path := r.startServer(true)
	r.activate(g)
	newHypervisor := func() *exec.Cmd {
		file := fmt.Sprintf("/proc/%d/root%s", g.server.Process.Pid, path)
		cmd := exec.Command("dd", "of="+file, "conv=notrunc,fsync", "status=none")
		cmd.Stdin = strings.NewReader("data")
		return cmd
	}
	check(t, newHypervisor().Run())

	r.with(func() { r.noQuorum = true })
	r.mirror.crash()
	hypervisor := newHypervisor()
	check(t, hypervisor.Start())
	await(t, "the sync waits for a Drop", func() bool {
		report := &logv1.ReplicationReport{}
		r.writer.daemon.Load().Report(volume, report)
		return report.Change != nil
	})
	cgroup := newCgroup(t, g.server.Process, hypervisor.Process)
	check(t, os.WriteFile(filepath.Join(cgroup, "cgroup.freeze"), []byte("1"), 0))

	// The daemon does not see the mount, and does not wait for the server.
	_, err := os.Stat(path)
	check(t, err)
	r.restartWritersDaemon()
	if _, stall := r.writer.daemon.Load().Stall(volume); stall != "" {
		t.Errorf("the daemon reports: %s", stall)
	}

	disk, err := os.Open(r.writer.disk())
	check(t, err)
	defer disk.Close()
	tryLock := func() error { return unix.Flock(int(disk.Fd()), unix.LOCK_EX|unix.LOCK_NB) }
	if err := tryLock(); err != unix.EWOULDBLOCK {
		t.Fatalf("locking the copy of a frozen server gives %v", err)
	}

	check(t, vmdir.KillCgroup(cgroup, testTimeout))
	if hypervisor.Wait() == nil {
		t.Error("the sync has succeeded without the mirror")
	}
	await(t, "the lock is free", func() bool { return tryLock() == nil })
}
