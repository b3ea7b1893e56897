package container

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
)

// ErrNotRunning means that a container has no main program.
var ErrNotRunning = errors.New("the container is not running")

// StartOptions has what differs between the starts of a container.
type StartOptions struct {
	Hostname string
	Nets     []boot.Net // of the VM
	Secrets  []agent.Secret
	// PIDOwner has the PID namespace; nil: the sandbox gets its own.
	PIDOwner *Sandbox
	// OneOff gives the sandbox a temporary writable layer, so that it can exist beside another one of its container.
	OneOff bool
}

// Sandbox is the surroundings of one start of a container, and the agent.Place of the commands beside its main program.
// Its methods may be called concurrently.
type Sandbox struct {
	*Container
	guest   *Guest
	options StartOptions
	created time.Time

	secretEnv          []string
	root               *overlay
	devices            []device
	cgroup, initCgroup cgroup
	// namespaces are those of the programs, except the two that only a process can create. mounts is among them.
	namespaces []*os.File
	mounts     *os.File
	// view is the mount namespace in which the agent uses the container's files; see createView.
	view      *os.File
	terminals *os.File // /dev/pts

	// The next fields are set before started is closed, unless the main program has failed to start or has ended at once.
	started                       chan struct{}
	markStarted                   func()
	mainPID                       int
	pidNamespace, cgroupNamespace *os.File

	// inUse keeps the descriptors open. After Close, their numbers may belong to another container.
	inUse    sync.RWMutex
	isClosed bool
	files    openFiles
	cleanups []func()
	syncErr  error
}

// NewSandbox prepares a start of a container. The caller closes the result, and before the next start unless that is a one-off.
func (g *Guest) NewSandbox(c *Container, options StartOptions) (*Sandbox, error) {
	defer g.restoreReserve()
	if err := g.containers[c.Name].err; err != nil {
		return nil, err
	}

	s := &Sandbox{Container: c, guest: g, options: options, created: time.Now(), root: g.containers[c.Name].root, started: make(chan struct{})}
	s.markStarted = sync.OnceFunc(func() { close(s.started) })
	if err := s.prepare(); err != nil {
		s.release()
		return nil, err
	}
	return s, nil
}

func (s *Sandbox) prepare() (err error) {
	s.secretEnv, err = agent.SecretVariables(s.options.Secrets)
	if err != nil {
		return err
	}
	if s.Confined {
		s.devices, err = s.guest.devicesOf(s.Container)
		if err != nil {
			return err
		}
	}
	if err := s.syncAtClose(); err != nil {
		return err
	}
	if s.options.OneOff {
		if err := s.mountTemporaryRoot(); err != nil {
			return err
		}
	}
	if err := s.createCgroups(); err != nil {
		return fmt.Errorf("apply the limits of the container: %w", err)
	}

	return inThread(func() error {
		if err := s.enterOwnNamespaces(); err != nil {
			return err
		}
		if err := s.configureKernel(); err != nil {
			return err
		}
		return s.buildFiles()
	})
}

// enterOwnNamespaces gives this thread the network, the IPC objects and the names of a container of a pod.
func (s *Sandbox) enterOwnNamespaces() error {
	if !s.InPod() {
		return nil
	}

	ipc := s.guest.containers[s.IPCOf].ipc
	if ipc == nil {
		ipc = s.files.add(s.guest.createNamespace(ipcNamespace))
	}
	uts := s.files.add(s.guest.createNamespace(utsNamespace))
	if s.files.err != nil {
		return s.files.err
	}

	network := s.guest.Network(s.Container)
	s.namespaces = []*os.File{network, ipc, uts}
	return errors.Join(enterNamespace(network), enterNamespace(ipc))
}

// configureKernel sets the names and parameters of this thread's namespaces, through the agent's /proc.
func (s *Sandbox) configureKernel() error {
	if err := unix.Sethostname([]byte(s.options.Hostname)); err != nil {
		return fmt.Errorf("set the host name: %w", err)
	}
	if s.DomainName != "" {
		if err := unix.Setdomainname([]byte(s.DomainName)); err != nil {
			return fmt.Errorf("set the domain name: %w", err)
		}
	}
	return setSysctls(s.Sysctls)
}

// syncAtClose makes Close sync what the container can write. syncfs reports only the errors since the opening of its descriptor.
func (s *Sandbox) syncAtClose() error {
	dirs := []string{layerDir}
	for _, m := range s.Mounts {
		if m.sourceDir() != "" && !m.ReadOnly {
			dirs = append(dirs, m.sourceDir())
		}
	}

	for _, path := range dirs {
		dir, err := os.Open(path)
		if err != nil {
			return err
		}
		s.atClose(func() {
			defer dir.Close()
			if err := unix.Syncfs(int(dir.Fd())); err != nil {
				s.syncErr = fmt.Errorf("write the data of the container to %s: %w", filepath.Base(path), err)
			}
		})
	}
	return nil
}

// atClose adds a step to Close, which takes them in reverse order.
func (s *Sandbox) atClose(cleanup func()) { s.cleanups = append(s.cleanups, cleanup) }

// Kill kills all processes of a container of a pod, also one that has not executed its program yet.
func (s *Sandbox) Kill() {
	s.cgroup.kill()
	s.initCgroup.kill()
}

// Close returns when all processes have ended, and nil if all that they have written is durable. The main program must have exited.
func (s *Sandbox) Close() error {
	s.markStarted()
	s.Kill() // a start holds the lock for as long as the container keeps its process stopped

	s.inUse.Lock()
	s.isClosed = true
	s.inUse.Unlock()
	s.release()
	return s.syncErr
}

func (s *Sandbox) release() {
	s.files.close()
	for _, cleanup := range slices.Backward(s.cleanups) {
		cleanup()
	}
}

// whileOpen calls do unless the sandbox is closed, and delays Close meanwhile.
func (s *Sandbox) whileOpen(do func() error) error {
	s.inUse.RLock()
	defer s.inUse.RUnlock()
	if s.isClosed {
		return ErrNotRunning
	}
	return do()
}

// awaitMain returns nil when the main program has started.
func (s *Sandbox) awaitMain() error {
	<-s.started
	if s.mainPID == 0 {
		return ErrNotRunning
	}
	return nil
}

// Defaults returns the main program, without its terminal.
func (s *Sandbox) Defaults() agent.Command {
	var env []string
	if s.RunsSystemd() {
		env = append(env, "container=blixard") // systemd before version 248 ignores /.dockerenv
	}
	env = append(env, "HOSTNAME="+s.options.Hostname)
	return agent.Command{Argv: s.Argv, Env: slices.Concat(env, s.Env, s.secretEnv), Dir: s.Dir, User: s.User, Groups: s.Groups}
}

// WithFiles calls do in a thread whose root directory is that of the container.
func (s *Sandbox) WithFiles(do func() error) error { return s.inMounts(s.view, do) }

// WithProc waits for the main program, and calls do with a path of the container's /proc, which holds only in that goroutine.
func (s *Sandbox) WithProc(do func(dir string) error) error {
	if err := s.awaitMain(); err != nil {
		return err
	}

	return s.inMounts(s.mounts, func() error {
		const rootInode = 1
		var system unix.Statfs_t
		var dir unix.Stat_t
		err := errors.Join(unix.Chdir("/proc"), unix.Statfs(".", &system), unix.Stat(".", &dir))
		if err != nil || system.Type != unix.PROC_SUPER_MAGIC || dir.Ino != rootInode {
			return errors.New("the container has replaced its /proc")
		}
		return do(".")
	})
}

func (s *Sandbox) inMounts(namespace *os.File, do func() error) error {
	return inThread(func() error {
		if err := s.whileOpen(func() error { return enterNamespace(namespace) }); err != nil {
			return err
		}
		return do()
	})
}

// NetDir returns the agent's path of the container's /proc/net.
func (s *Sandbox) NetDir() (string, error) {
	if !s.InPod() {
		return "/proc/net", nil
	}
	if err := s.awaitMain(); err != nil {
		return "", err
	}
	return fmt.Sprintf("/proc/%d/net", s.mainPID), nil
}

// OpenTerminal opens the master of a new pseudoterminal in the container's /dev/pts.
func (s *Sandbox) OpenTerminal() (master *os.File, err error) {
	err = s.whileOpen(func() (err error) {
		master, err = openAt(s.terminals, "ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK)
		return err
	})
	return master, err
}

// UpdateNames rewrites the files with the names of a container, whose VM has become a clone with other addresses.
func (s *Sandbox) UpdateNames(hostname string, nets []boot.Net) error {
	return s.WithFiles(func() error {
		// In a copy of the namespace, the root stays read-only for the programs.
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return os.NewSyscallError("unshare", err)
		}
		if err := remount("/", unix.MS_NODEV); err != nil {
			return err
		}
		return s.writeNames(hostname, s.AddressedNets(nets))
	})
}
