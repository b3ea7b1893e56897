package shimclient

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// Errors of Spawn. exit.json also has the reason, except for ErrLocked.
var (
	ErrLocked = vmdir.ErrLocked // a process of a VM still uses the directory
	ErrPage   = shim.ErrPage    // missing, corrupt, or another host's
	ErrLapsed = errors.New("the lease has ended before the VM was started")
	ErrStart  = shim.ErrStart
	ErrExec   = errors.New("the VM could not be executed")
)

// Spawner starts shims. The zero value is valid.
type Spawner struct {
	// Binary is the shim; empty: see the package's doc.
	Binary string
	// Cgroup is a cgroup2 directory for the shims, so that they survive a kill of the daemon's
	// cgroup; empty: that of the daemon.
	Cgroup string
	// Nice is added to the nice value of each program.
	Nice int
}

// IsReexec reports whether this process was started as a shim.
func IsReexec() bool { return len(os.Args) > 0 && filepath.Base(os.Args[0]) == shimproc.Name }

// Main runs a shim that the daemon has spawned from its own program (see IsReexec), and returns the exit code.
func Main() int { return shimproc.Main(os.Args[1:]) }

// Spawn starts a VM with the default Spawner.
func Spawn(ctx context.Context, dir string, start shim.Start) (*Shim, error) {
	return Spawner{}.Spawn(ctx, dir, start)
}

// Spawn creates dir if necessary, starts a VM there, and returns once the VM has started. After an
// error the VM does not run, unless ctx has ended: then Adopt returns its state.
func (s Spawner) Spawn(ctx context.Context, dir string, start shim.Start) (*Shim, error) {
	if _, err := vmdir.SocketPath(dir); err != nil {
		return nil, err
	}
	start.Version = shim.StartVersion
	start.Nice = s.Nice
	if err := start.Validate(); err != nil {
		return nil, err
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the run directory of the VM: %w", err)
	}
	if err := writeStart(dir, start); err != nil {
		return nil, err
	}

	cmd, ready, err := s.startShim(s.findBinary(), dir)
	if err != nil {
		return nil, err
	}

	// The shim writes to the pipe once the VM runs. If the start fails, the pipe ends without data.
	vmStarted := make(chan bool, 1)
	shimEnded := make(chan error, 1)
	go func() {
		message, _ := io.ReadAll(ready)
		_ = ready.Close() // only read
		vmStarted <- len(message) > 0
		shimEnded <- cmd.Wait() // reaps the shim, also long after Spawn has returned
	}()

	select {
	case <-ctx.Done():
		return nil, fmt.Errorf("start VM in %s: %w", dir, ctx.Err())
	case started := <-vmStarted:
		if !started {
			return nil, startError(dir, <-shimEnded)
		}
		return connectStarted(ctx, dir)
	}
}

// Command returns the command for an argv that begins with shim.Self, to run it outside of a VM.
func (s Spawner) Command(ctx context.Context, argv []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, s.findBinary(), argv[1:]...)
	cmd.Args[0] = shimproc.Name
	return cmd
}

// connectStarted connects to a shim that has started its VM. If the shim has already ended, the result has no
// connection.
func connectStarted(ctx context.Context, dir string) (*Shim, error) {
	for {
		s, err := dialShim(ctx, dir, nil)
		if err == nil || errors.Is(err, errProtocol) {
			return s, err
		}
		if dead, _ := checkDead(dir); dead {
			return endedShim(dir), nil
		}

		if !ctxtime.Sleep(ctx, 10*time.Millisecond) {
			return nil, fmt.Errorf("start VM in %s: it is running, but: %w", dir, err)
		}
	}
}

// writeStart writes start.json, unless a process still uses the directory. The lock is released before
// the shim takes it, so the caller must not start one VM concurrently.
func writeStart(dir string, start shim.Start) error {
	fd, err := vmdir.Lock(dir)
	if err != nil {
		return err
	}
	defer vmdir.Unlock(fd)

	dead, err := unheldDead(dir)
	if err != nil {
		return err
	}
	if !dead {
		return fmt.Errorf("%w: %s", ErrLocked, dir)
	}

	for _, name := range []string{vmdir.ExitFile, vmdir.StateFile} {
		if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("remove a file of the previous start: %w", err)
		}
	}
	if err := vmdir.WriteJSON(dir, vmdir.StartFile, start); err != nil {
		return fmt.Errorf("write the start request: %w", err)
	}
	return nil
}

// readyFD is the shim's descriptor for the first of exec.Cmd.ExtraFiles.
const readyFD = 3

// startShim starts the shim as the leader of a session of its own. It also returns the pipe to which the shim
// writes once the VM runs.
func (s Spawner) startShim(binary, dir string) (*exec.Cmd, *os.File, error) {
	log, err := os.OpenFile(filepath.Join(dir, vmdir.LogFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, nil, fmt.Errorf("open the log of the shim: %w", err)
	}
	defer log.Close()

	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return nil, nil, fmt.Errorf("create a pipe for the shim: %w", err)
	}
	defer writeEnd.Close()

	cmd := &exec.Cmd{
		Path:        binary,
		Args:        []string{shimproc.Name, "-dir", dir, "-ready", strconv.Itoa(readyFD)},
		Env:         []string{}, // the daemon's environment may have secrets
		Dir:         "/",
		Stderr:      log,
		ExtraFiles:  []*os.File{writeEnd},
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	if s.Cgroup != "" {
		fd, err := unix.Open(s.Cgroup, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		if err != nil {
			_ = readEnd.Close()
			return nil, nil, fmt.Errorf("open the cgroup of the shims: %w", err)
		}
		defer unix.Close(fd)
		cmd.SysProcAttr.UseCgroupFD = true
		cmd.SysProcAttr.CgroupFD = fd
	}

	if err := cmd.Start(); err != nil {
		_ = readEnd.Close()
		return nil, nil, fmt.Errorf("start the shim: %w", err)
	}
	return cmd, readEnd, nil
}

// startError converts the exit code of a shim to an error.
func startError(dir string, ended error) error {
	var exit *exec.ExitError
	if !errors.As(ended, &exit) {
		return fmt.Errorf("the shim in %s ended before the VM ran: %v", dir, ended)
	}

	text := exit.String()
	if report, err := readExit(dir); err == nil && report.Error != "" {
		text = report.Error
	}

	sentinel := errorsByCode[exit.ExitCode()]
	if sentinel == nil {
		return fmt.Errorf("the shim in %s failed (see %s there): %s", dir, vmdir.LogFile, text)
	}
	return fmt.Errorf("%w: %s: %s", sentinel, dir, text)
}

var errorsByCode = map[int]error{
	shim.CodeLocked: ErrLocked,
	shim.CodePage:   ErrPage,
	shim.CodeLapsed: ErrLapsed,
	shim.CodeStart:  ErrStart,
	shim.CodeExec:   ErrExec,
}

func (s Spawner) findBinary() string {
	if s.Binary != "" {
		return s.Binary
	}
	if path := os.Getenv("BLIXARD_SHIM"); path != "" {
		return path
	}

	if path := FindInstalled(shimproc.Name); path != "" {
		return path
	}

	// Not os.Executable: that file may have been replaced by an upgrade.
	return "/proc/self/exe"
}

// FindInstalled returns the path of a program beside the daemon, or in ../libexec/blixard from there, or else "".
func FindInstalled(name string) string {
	self, err := os.Executable()
	if err != nil {
		return ""
	}

	here := filepath.Dir(self)
	for _, path := range []string{filepath.Join(here, name), filepath.Join(here, "..", "libexec", "blixard", name)} {
		if isExecutable(path) {
			return path
		}
	}
	return ""
}

func isExecutable(path string) bool {
	st, err := os.Stat(path)
	if err != nil {
		return false
	}
	return st.Mode().IsRegular() && st.Mode()&0o111 != 0
}
