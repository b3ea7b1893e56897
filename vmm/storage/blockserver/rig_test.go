package blockserver

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
	"github.com/blixard/blixard/vmm/storage/replica"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestMain(m *testing.M) {
	if IsReexec() {
		os.Exit(Main())
	}
	if os.Args[0] == "confined" {
		os.Exit(confinedMain())
	}
	os.Exit(m.Run())
}

const (
	volume      = "1-1"
	sizeMiB     = 8
	testTimeout = time.Minute
)

// rig has two hosts with real processes, and a stub of the cluster that accepts each proposal.
type rig struct {
	t              testing.TB
	writer, mirror *host
	proxied        string // the source of startServer
	probeMark      string // for startServer

	mu       sync.Mutex
	desired  *logv1.DesiredReplication // the writer's
	mib      uint64
	guest    string
	noQuorum bool
	changes  []logv1.InSyncChangeKind
}

type host struct {
	t        testing.TB
	dir, run string
	user     *shim.User
	port     net.Listener
	daemon   atomic.Pointer[Supervisor]
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func await(t testing.TB, what string, isDone func() bool) {
	t.Helper()
	for end := time.Now().Add(testTimeout); !isDone(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timeout: %s", what)
		}
	}
}

func testUser() *shim.User {
	if os.Geteuid() != 0 {
		return nil
	}
	return &shim.User{UID: 1900000001, GID: 1900000000}
}

// sameUser returns the option with which a block server keeps the user of the test.
func sameUser() *shim.User {
	if os.Geteuid() != 0 {
		return nil
	}
	return &shim.User{}
}

func newHost(t testing.TB, user *shim.User, label *logv1.CopyLabel) *host {
	testtier.SkipIfQuick(t, "real block servers")
	run, err := os.MkdirTemp("", "b") // a short path
	check(t, err)
	h := &host{t: t, dir: t.TempDir(), run: run, user: user}
	check(t, os.WriteFile(h.disk(), nil, 0o600))
	check(t, os.Truncate(h.disk(), sizeMiB<<20))
	check(t, CreateLabel(vfs.OS, h.dir, label))
	check(t, CreateKey(vfs.OS, h.dir, rand.Reader))
	h.port, err = net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	h.restartDaemon()
	go func() {
		for {
			c, err := h.port.Accept()
			if err != nil {
				return
			}
			go func() {
				c.Read(make([]byte, 1))
				h.daemon.Load().Accept(c.(*net.TCPConn))
			}()
		}
	}()
	t.Cleanup(func() {
		h.port.Close()
		h.crash()
		os.RemoveAll(run)
	})
	return h
}

func (h *host) disk() string { return filepath.Join(h.dir, DiskFile) }

func (h *host) content() []byte {
	b, err := os.ReadFile(h.disk())
	check(h.t, err)
	return b
}

func (h *host) report() *logv1.ReplicationReport {
	key, err := ReadPublicKey(vfs.OS, h.dir)
	check(h.t, err)
	return &logv1.ReplicationReport{Key: key}
}

func (h *host) label() *logv1.CopyLabel {
	label, err := ReadLabel(vfs.OS, h.dir)
	check(h.t, err)
	return label
}

// isSettled reports whether the label has a checkpoint of its session, and no region that has changed since.
func (h *host) isSettled() bool { return isSettled(h.label()) }

func isSettled(label *logv1.CopyLabel) bool {
	hasCheckpoint := label.Checkpoint != nil && proto.Equal(label.Checkpoint.Epoch, label.Session)
	return hasCheckpoint && proto.Equal(label.Log.GetSince(), label.Checkpoint) && len(label.Log.Bitmap) == 0
}

func (h *host) saved() string { return filepath.Join(h.run, "saved.tar") }

func (h *host) restartDaemon() {
	if s := h.daemon.Load(); s != nil {
		s.Close()
	}
	s, err := NewSupervisor(Config{Dir: filepath.Join(h.run, "b"), User: h.user, Log: slog.New(slog.NewTextHandler(h.t.Output(), nil)), Changed: func() {}})
	check(h.t, err)
	h.daemon.Store(s)
}

func (h *host) crash() {
	h.daemon.Load().Close()
	check(h.t, Kill(filepath.Join(h.run, "b")))
}

// newRig returns a rig whose mirror has caught up through a session without a guest.
func newRig(t testing.TB, user *shim.User) *rig {
	r := &rig{t: t, mib: sizeMiB, writer: newHost(t, user, &logv1.CopyLabel{}), mirror: newHost(t, user, &logv1.CopyLabel{Partial: true})}
	check(t, os.WriteFile(r.writer.disk(), append(bytes.Repeat([]byte("old!"), 1<<18), make([]byte, (sizeMiB-1)<<20)...), 0o600))
	r.desired = &logv1.DesiredReplication{
		Generation: 1, Version: 1, Ref: &logv1.CopyRef{NodeId: 1}, Writer: true, CatchUpBytesPerSecond: 1 << 30,
		Peers: []*logv1.CopyPeer{{Ref: &logv1.CopyRef{NodeId: 2, CopyId: 7}, Address: r.mirror.port.Addr().String(), Key: r.mirror.report().Key}},
	}
	stop := make(chan struct{})
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			case <-time.After(5 * time.Millisecond):
				r.with(r.step)
			}
		}
	}()
	t.Cleanup(func() { close(stop); <-stopped })
	await(t, "the first session closes", func() bool { return r.writer.isSettled() && r.mirror.isSettled() })
	r.requireEqual()
	r.takeChanges()
	return r
}

func (r *rig) with(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *rig) step() {
	report := &logv1.ReplicationReport{}
	r.writer.daemon.Load().Report(volume, report)
	if c := report.Change; c.GetVersion() == r.desired.Version && !r.noQuorum {
		r.desired = proto.CloneOf(r.desired)
		r.changes = append(r.changes, c.Kind)
		r.desired.Version++
		if c.Kind == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_OPEN {
			r.desired.Epoch = &logv1.Incarnation{Generation: 1, Index: r.desired.Version}
			r.desired.SessionKey = c.SessionKey
		} else if c.Kind == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_VERIFIED {
			r.desired.Peers[0].Verification = nil
			r.desired.Peers[0].Differences = c.Differences
		} else {
			r.desired.Peers[0].InSync = c.Kind == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD
		}
	}
	var wants []Want
	if r.guest != "" || replica.NeedsSession(r.desired) {
		wants = []Want{{Volume: volume, Dir: r.writer.dir, Saved: r.writer.saved(), Desired: &logv1.DesiredVolume{SizeMib: r.mib, Replication: r.desired}, Guest: r.guest}}
	}
	r.writer.daemon.Load().Set(wants)
	mirrors := &logv1.DesiredReplication{Generation: 1, Version: r.desired.Version, Epoch: r.desired.Epoch, SessionKey: r.desired.SessionKey}
	r.mirror.daemon.Load().Set([]Want{{Volume: volume, Dir: r.mirror.dir, Saved: r.mirror.saved(), Desired: &logv1.DesiredVolume{SizeMib: r.mib, CopyId: 7, Replication: mirrors}}})
}

// restartWritersDaemon returns when the new daemon has adopted the guest's block server, which a real one does first.
func (r *rig) restartWritersDaemon() {
	r.with(func() {
		r.writer.restartDaemon()
		r.step()
	})
}

func (r *rig) isInSync() (inSync bool) {
	r.with(func() { inSync = r.desired.Peers[0].InSync })
	return inSync
}

func (r *rig) takeChanges() (changes []logv1.InSyncChangeKind) {
	r.with(func() {
		changes = r.changes
		r.changes = nil
	})
	return changes
}

func (r *rig) requireEqual() {
	r.t.Helper()
	if !bytes.Equal(r.writer.content(), r.mirror.content()) {
		r.t.Fatal("the copies differ")
	}
}

// guest is an NBD client with its block server.
type guest struct {
	t      testing.TB
	name   string
	conn   net.Conn
	server *exec.Cmd
}

// startServer starts the block server of a guest as a shim would. The guest may not run before activate.
func (r *rig) startServer(isFile bool) (g *guest, path string) {
	g = &guest{t: r.t, name: NewGuestName(rand.Reader)}
	path = filepath.Join(r.writer.run, "disk")
	var steps shim.Steps
	check(r.t, r.writer.daemon.Load().AddStep(&steps, GuestDisk{g.name, path, isFile, r.mib << 20, r.writer.user, r.proxied, r.probeMark}))
	g.server = &exec.Cmd{Path: "/proc/self/exe", Args: steps.Sidecars[0]}
	g.server.Stderr = os.Stderr
	if steps.PrivateMounts {
		g.server.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	}
	err := g.server.Start()
	if steps.PrivateMounts && (errors.Is(err, syscall.EPERM) || !fileExists(fusedisk.Device)) {
		r.t.Skip("this machine can't mount FUSE file systems")
	}
	check(r.t, err)
	r.t.Cleanup(func() { g.server.Process.Kill(); g.server.Wait() })
	await(r.t, "the control socket", func() bool { return fileExists(steps.Sockets[0]) })
	return g, path
}

// startGuest connects to a new block server.
func (r *rig) startGuest() *guest {
	g, socket := r.startServer(false)
	g.connect(socket)
	return g
}

// connect opens the default export of an NBD server.
func (g *guest) connect(socket string) {
	var err error
	g.conn, err = net.Dial("unix", socket)
	check(g.t, err)
	g.t.Cleanup(func() { g.conn.Close() })

	read := func(length uint32) []byte {
		data := make([]byte, length)
		_, err := io.ReadFull(g.conn, data)
		check(g.t, err)
		return data
	}
	read(18) // the greeting
	g.conn.Write([]byte("\x00\x00\x00\x03IHAVEOPT\x00\x00\x00\x07\x00\x00\x00\x06\x00\x00\x00\x00\x00\x00"))

	const replyAck = 1
	for kind := uint32(0); kind != replyAck; {
		header := read(20)
		kind = be.Uint32(header[12:])
		read(be.Uint32(header[16:]))
	}
}

func (r *rig) activate(g *guest) *guest {
	r.with(func() { r.guest = g.name })
	return g
}

func (g *guest) send(command nbd.Command, offset uint64, length uint32, data []byte) {
	b := be.AppendUint16(be.AppendUint16(be.AppendUint32(nil, 0x25609513), 0), uint16(command))
	_, err := g.conn.Write(append(be.AppendUint32(be.AppendUint64(be.AppendUint64(b, 1), offset), length), data...))
	check(g.t, err)
}

func (g *guest) receive(timeout time.Duration, data []byte) (nbd.Errno, error) {
	g.conn.SetReadDeadline(time.Now().Add(timeout))
	var b [16]byte
	_, err := io.ReadFull(g.conn, b[:])
	if err == nil {
		_, err = io.ReadFull(g.conn, data)
	}
	return nbd.Errno(be.Uint32(b[4:])), err
}

func (g *guest) expect(want nbd.Errno, data []byte) {
	g.t.Helper()
	if got, err := g.receive(testTimeout, data); err != nil || got != want {
		g.t.Fatalf("the result is %d (%v), want %d", got, err, want)
	}
}

func (g *guest) expectSilence(wait time.Duration) {
	g.t.Helper()
	if got, err := g.receive(wait, nil); !os.IsTimeout(err) {
		g.t.Fatalf("the result is %d (%v), want no answer yet", got, err)
	}
}

func (g *guest) write(offset uint64, text string) {
	g.t.Helper()
	g.send(nbd.Write, offset, uint32(len(text)), []byte(text))
	g.expect(nbd.OK, nil)
}

func (g *guest) flush() {
	g.t.Helper()
	g.send(nbd.Flush, 0, 0, nil)
	g.expect(nbd.OK, nil)
}
