package blockserver

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/base32"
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
	// Program is the path of blixard-disk. If it is empty, the daemon's executable serves, with more memory.
	Program string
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
	// Desired is the newest desired state for the copy, or nil for a guest that an earlier daemon has started.
	Desired *logv1.DesiredVolume
	// Guest is the name from NewGuestName, for a process under a shim. Otherwise the desired state decides the role.
	Guest string
	// IsIdle is set if the copy needs no block server. The desired state is then only for one that is closing.
	IsIdle bool
}

func (w Want) isMirror() bool { return w.Guest == "" && !w.Desired.GetReplication().GetWriter() }

// socketName identifies the process. A copy that changes its role gets another process.
func (w Want) socketName() string {
	if w.Guest != "" {
		return w.Guest
	}
	return hostfs.ShortHash(socketNameLength, w.Volume, fmt.Sprint(w.Desired.CopyId), strconv.FormatBool(w.isMirror()))
}

const (
	socketNameLength = 16
	guestPrefix      = "g" // is not a hexadecimal digit, so it tells the two kinds of names apart
)

// NewGuestName returns a name for the block server of one disk in one start of a VM.
func NewGuestName(random io.Reader) string {
	var name [socketNameLength]byte
	_, _ = io.ReadFull(random, name[:]) // never fails
	return (guestPrefix + base32.StdEncoding.EncodeToString(name[:]))[:socketNameLength]
}

// failureTime is how long a failure of a writer's disk is reported.
const failureTime = 2 * time.Minute

// failure is how the disk of a writer has failed.
type failure struct {
	message string
	until   time.Time
	isFull  bool
}

// Supervisor keeps the block servers of a host running, and connects them with the cluster.
type Supervisor struct {
	cfg        Config
	program    program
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
	s := &Supervisor{
		cfg:              cfg,
		program:          findProgram(cfg.Program),
		stopTimeout:      stopTimeout,
		handshakeTimeout: handshakeTimeout,
		workers:          map[string]*worker{},
		failures:         map[string]failure{},
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())

	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return s, fmt.Errorf("create the directory for the sockets of block servers: %w", err)
	}
	return s, nil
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
	// Source is the file of a volume without copies, or "". With it, the process is a proxy, and needs no Want.
	Source string
	// ProbeMark is the path of an existing file, or "". Until that file is removed, reads return zeros: see migration.go.
	ProbeMark string
}

// AddStep adds the block server of a disk to the steps of a shim.
func (s *Supervisor) AddStep(steps *shim.Steps, disk GuestDisk) error {
	self, err := os.Readlink("/proc/self") // differs from Getpid with the /proc of another namespace
	if err != nil {
		return err
	}
	pid, _ := strconv.Atoi(self) // the kernel has written the number

	if err := hostfs.RemoveStale(filepath.Dir(disk.Path), filepath.Base(disk.Path)); err != nil {
		return err
	}

	opts := options{
		Control:   filepath.Join(s.cfg.Dir, disk.Name),
		Disk:      disk.Path,
		IsFile:    disk.IsFile,
		Size:      disk.Size,
		User:      disk.User,
		Source:    disk.Source,
		ProbeMark: disk.ProbeMark,
	}
	path := s.program.path
	if !s.program.isUsable() {
		path = "/" + Name
		steps.Programs = map[string]shim.Process{path: vmdir.Identify(pid)} // the executable of this daemon
	}
	steps.Sidecars = append(steps.Sidecars, []string{path, opts.String()})
	steps.Sockets = append(steps.Sockets, opts.Control)
	steps.FinishSeconds = uint32(closeTimeout/time.Second) + 1
	if disk.IsFile {
		steps.PrivateMounts = true // see fusedisk.Mount
	}
	return nil
}

// Set replaces the list of block servers, without waiting. A process that is not in the list is closed.
func (s *Supervisor) Set(wants []Want) {
	s.mu.Lock()
	defer s.mu.Unlock()

	isWanted := map[string]bool{} // by socket name
	desiredVolumes := map[string]*logv1.DesiredVolume{}
	for _, want := range wants {
		desiredVolumes[want.Volume] = want.Desired
		if want.IsIdle {
			continue
		}

		name := want.socketName()
		isWanted[name] = true
		if existing := s.workers[name]; existing == nil || existing.isStopping {
			s.startWorker(s.newWorker(name, want))
		}
		if want.isMirror() { // failures are only about writers
			delete(s.failures, want.Volume)
		}
	}

	for name, w := range s.workers {
		// An unwanted process gets the desired state for its copy too, because a session that is closing may wait for a Drop.
		desired := desiredVolumes[w.want.Volume]
		if desired != nil && (isWanted[name] || desired.CopyId == w.desired.GetCopyId()) {
			w.desired = desired
		}
		w.isStopping = !isWanted[name]
		signal(w.wake)
	}
}

// Sweep closes the processes without a guest that an earlier daemon has started, and that Set has not listed.
func (s *Supervisor) Sweep() {
	s.mu.Lock()
	defer s.mu.Unlock()

	entries, _ := os.ReadDir(s.cfg.Dir) // a lock keeps any process that is missed from doing harm
	for _, entry := range entries {
		name := entry.Name()
		isForGuest := strings.HasPrefix(name, guestPrefix)
		isReady := !strings.HasSuffix(name, freshSuffix)
		isUnknown := s.workers[name] == nil
		if isUnknown && isReady && !isForGuest {
			w := s.newWorker(name, Want{})
			w.isStopping = true
			s.startWorker(w)
		}
	}
}

// AwaitClosed waits until the session for a guest has ended, after Set has omitted it. The wait is bounded.
func (s *Supervisor) AwaitClosed(guest string) {
	s.mu.Lock()
	w := s.workers[guest]
	s.mu.Unlock()
	if w == nil {
		return
	}

	select {
	case <-w.done:
	case <-w.overdue:
	}
}

// Report adds the proposal and the progress of a volume's session to a report, which may be nil. The result is the
// error of the copy, or "".
func (s *Supervisor) Report(volume string, report *logv1.ReplicationReport) (message string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	message = s.failureOf(volume)
	for _, name := range slices.Sorted(maps.Keys(s.workers)) {
		w := s.workers[name]
		if w.want.Volume != volume {
			continue
		}

		if w.want.isMirror() {
			if w.status.Error != "" && !w.isStopping {
				message = w.status.Error
			}
			continue
		}

		isInSession := w.status.Begun && !w.status.Ended
		if isInSession && report != nil {
			report.InSession = true
			report.Change = w.status.Change
			report.Progress = w.status.Progress
			report.Healed = w.status.Healed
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
func (s *Supervisor) Accept(conn *net.TCPConn) {
	defer conn.Close() // the receiver gets its own descriptor
	s.handshakes.add(conn)
	defer s.handshakes.remove(conn)

	key := make([]byte, ed25519.PublicKeySize)
	_ = conn.SetDeadline(time.Now().Add(s.handshakeTimeout)) // the read fails, too
	if _, err := io.ReadFull(conn, key); err != nil {
		return
	}

	if control := s.controlOfMirror(key); control != nil {
		passStream(control, conn)
	}
}

// controlOfMirror returns the control connection of the receiver with a public key, or nil.
func (s *Supervisor) controlOfMirror(key []byte) (control *net.UnixConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.workers {
		if bytes.Equal(w.key, key) && !w.isStopping {
			control = w.control
		}
	}
	return control
}

// passStream sends command.Stream with a connection, and never waits. A receiver that does not keep up loses the
// connection, and the writer tries again.
func passStream(control *net.UnixConn, stream *net.TCPConn) {
	packet := []byte(`{"stream":true}`)
	withFD(stream, func(streamFD int) {
		withFD(control, func(controlFD int) {
			_ = unix.Sendmsg(controlFD, packet, unix.UnixRights(streamFD), nil, unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL)
		})
	})
}

// Supervises reports whether s has a block server for a volume, even one that is closing.
func (s *Supervisor) Supervises(volume string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.workers {
		if w.want.Volume == volume {
			return true
		}
	}
	return false
}
