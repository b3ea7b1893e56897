package blockserver

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Config configures a Supervisor.
type Config struct {
	// Dir has the control sockets. Only the daemon's user can write to it.
	Dir string
	// Cgroup and User are for the processes without a guest. Both are optional. For root, the default user is 65534.
	Cgroup string
	User   *shim.User
	Log    *slog.Logger
	// Changed is called when a Report or a label may have changed, and must not block.
	Changed func()
}

// Want is a block server that should have a copy.
type Want struct {
	Volume string // the uid
	Dir    string // of the copy
	// Saved is the path of the tar archive for the versions that the copy loses. Without it, they can't be overwritten.
	Saved string
	// Order is the newest order for the copy, or nil for a guest that an earlier daemon has started.
	Order *logv1.VolumeOrder
	// Guest is the name from NewGuestName, for a process under a shim. Otherwise the order decides the role.
	Guest string
	// IsIdle is set if the copy needs no block server. The order is then only for one that is closing.
	IsIdle bool
}

func (w Want) isMirror() bool { return w.Guest == "" && !w.Order.GetReplication().GetWriter() }

// socketName identifies the process.
func (w Want) socketName() string {
	if w.Guest != "" {
		return w.Guest
	}
	return hostfs.ShortHash(16, w.Volume, fmt.Sprint(w.Order.Copy), strconv.FormatBool(w.isMirror()))
}

const guestPrefix = "g"

// NewGuestName returns a name for the block server of one disk in one start of a VM.
func NewGuestName() string { return guestPrefix + rand.Text()[:15] }

// failureTime is how long a failure of a writer's disk is reported.
const failureTime = 2 * time.Minute

type failure struct {
	message string
	until   time.Time
	isFull  bool
}

// Supervisor keeps the block servers of a host running, and connects them with the cluster.
type Supervisor struct {
	cfg        Config
	ctx        context.Context
	cancel     context.CancelFunc
	running    sync.WaitGroup
	handshakes handshakes
	// Tests change these times.
	stopTimeout, handshakeTimeout time.Duration

	mu       sync.Mutex
	workers  map[string]*worker // by socket name, including those that are stopping
	failures map[string]failure // by volume
}

// NewSupervisor returns a Supervisor without processes. Set adopts those of an earlier daemon.
func NewSupervisor(cfg Config) (*Supervisor, error) {
	s := &Supervisor{cfg: cfg, workers: map[string]*worker{}, failures: map[string]failure{}, stopTimeout: stopTimeout, handshakeTimeout: handshakeTimeout}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s, os.MkdirAll(cfg.Dir, 0o700)
}

// Close disconnects from all processes. Guests and streams continue.
func (s *Supervisor) Close() {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.running.Wait()
}

// GuestDisk is a disk that a block server under a shim gives to its hypervisor.
type GuestDisk struct {
	// Name is from NewGuestName. The disk answers nothing until Set has a Want with that name.
	Name string
	// Path is in the VM's run directory. With IsFile, it is a file instead of an NBD socket, which requires root.
	Path   string
	IsFile bool
	Size   uint64     // in bytes
	User   *shim.User // the hypervisor's, or nil
}

// AddStep adds the block server of a disk to the steps of a shim.
func (s *Supervisor) AddStep(steps *shim.Steps, d GuestDisk) error {
	self, err := os.Readlink("/proc/self") // differs from Getpid with the /proc of another namespace
	pid, _ := strconv.Atoi(self)
	if err := errors.Join(err, hostfs.RemoveStale(filepath.Dir(d.Path), filepath.Base(d.Path))); err != nil {
		return err
	}
	o := options{Control: filepath.Join(s.cfg.Dir, d.Name), Disk: d.Path, IsFile: d.IsFile, Size: d.Size, User: d.User}
	steps.Programs = map[string]shim.Process{"/" + Name: vmdir.Identify(pid)}
	steps.Beside = append(steps.Beside, []string{"/" + Name, o.String()})
	steps.Sockets = append(steps.Sockets, o.Control)
	steps.FinishSeconds = uint32(closeTimeout/time.Second) + 1
	steps.PrivateMounts = steps.PrivateMounts || d.IsFile
	return nil
}

// Set replaces the list of block servers, without waiting. A process that is not in the list is closed.
func (s *Supervisor) Set(wants []Want) {
	s.mu.Lock()
	defer s.mu.Unlock()
	names := map[string]bool{}
	orders := map[string]*logv1.VolumeOrder{}
	for _, want := range wants {
		orders[want.Volume] = want.Order
		if want.IsIdle {
			continue
		}
		name := want.socketName()
		names[name] = true
		if w := s.workers[name]; w == nil || w.isStopping {
			s.startWorker(name, want, false)
		}
		if want.isMirror() {
			delete(s.failures, want.Volume)
		}
	}
	for name, w := range s.workers {
		// A session that is closing may still wait for a Drop.
		if o := orders[w.want.Volume]; o != nil && (names[name] || o.Copy == w.order.GetCopy()) {
			w.order = o
		}
		w.isStopping = !names[name]
		signal(w.wake)
	}
}

// Sweep closes the processes without a guest that an earlier daemon has started, and that Set has not listed.
func (s *Supervisor) Sweep() {
	s.mu.Lock()
	defer s.mu.Unlock()
	entries, _ := os.ReadDir(s.cfg.Dir) // a lock keeps any process that is missed from doing harm
	for _, e := range entries {
		if name := e.Name(); s.workers[name] == nil && !strings.HasPrefix(name, guestPrefix) && !strings.HasSuffix(name, "~") {
			s.startWorker(name, Want{}, true)
		}
	}
}

// AwaitClosed waits until the session for a guest has ended, after Set has omitted it. The wait is bounded.
func (s *Supervisor) AwaitClosed(guest string) {
	s.mu.Lock()
	w := s.workers[guest]
	s.mu.Unlock()
	if w != nil {
		select {
		case <-w.done:
		case <-w.overdue:
		}
	}
}

// Report adds the proposal and the progress of a volume's session to r, which may be nil. The result is the error of
// the copy, or "".
func (s *Supervisor) Report(volume string, r *logv1.ReplicationReport) (message string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	message = s.failureOf(volume)
	for _, name := range slices.Sorted(maps.Keys(s.workers)) {
		switch w := s.workers[name]; {
		case w.want.Volume != volume:
		case w.want.isMirror():
			if w.status.Error != "" && !w.isStopping {
				message = w.status.Error
			}
		case w.status.Begun && !w.status.Ended && r != nil:
			r.InSession = true
			r.Change = w.status.Change
			r.Progress = w.status.Progress
			r.Healed = w.status.Healed
		}
	}
	return message
}

// Failure returns how the disk of a volume's writer has failed within failureTime, or "".
func (s *Supervisor) Failure(volume string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failureOf(volume)
}

func (s *Supervisor) failureOf(volume string) string {
	if time.Now().After(s.failures[volume].until) {
		delete(s.failures, volume)
	}
	return s.failures[volume].message
}

// Accept passes an unauthenticated connection to the receiver that it names, or closes it. Marker was read already.
func (s *Supervisor) Accept(c *net.TCPConn) {
	defer c.Close()
	s.handshakes.add(c)
	defer s.handshakes.remove(c)
	key := make([]byte, ed25519.PublicKeySize)
	_ = c.SetDeadline(time.Now().Add(s.handshakeTimeout)) // the read fails, too
	if _, err := io.ReadFull(c, key); err != nil {
		return
	}
	var control *net.UnixConn
	s.mu.Lock()
	for _, w := range s.workers {
		if bytes.Equal(w.key, key) && !w.isStopping {
			control = w.control
		}
	}
	s.mu.Unlock()
	if control == nil {
		return
	}
	// A receiver that does not keep up loses the connection, and the writer tries again.
	withFD(c, func(fd int) {
		withFD(control, func(to int) {
			_ = unix.Sendmsg(to, []byte(`{"stream":true}`), unix.UnixRights(fd), nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		})
	})
}

// Kill ends the block servers with a control socket in dir, as a crash of their host would.
func Kill(dir string) (err error) {
	entries, _ := os.ReadDir(dir) // the directory may not exist
	for _, e := range entries {
		if c, refused := dialControl(filepath.Join(dir, e.Name())); refused == nil {
			err = errors.Join(err, killPeer(c), c.Close())
		}
	}
	return err
}
