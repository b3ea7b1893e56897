package shimproc

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// vm is the child: the program itself, or the init of its PID namespace.
type vm struct {
	process shim.Process
	pid     int
	pidfd   int
	ctl     int // to the namespace's init; -1: the child is the program
	cgroup  string
	logs    []*copier
}

const (
	inheritedLock = 100 // the lowest descriptor for the lock; programs may reuse low numbers
	sweepTimeout  = 30 * time.Second
)

// startVM starts the VM from this thread, after the timer was set.
func (p *process) startVM() error {
	s := p.start
	dir := s.Dir
	if dir == "" {
		dir = p.dir
	}
	attr := &syscall.ProcAttr{Dir: dir, Env: s.Env}
	attr.Sys = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	p.vm = vm{pidfd: -1, ctl: -1}
	attr.Sys.PidFD = &p.vm.pidfd

	stdin, err := p.openStdin()
	if err != nil {
		return fmt.Errorf("standard input: %w", err)
	}
	defer unix.Close(stdin)
	if err := p.openLogs(); err != nil {
		p.vm.abortStart()
		return err
	}
	console, err := p.openConsole()
	if err != nil {
		p.vm.abortStart()
		return err
	}
	defer unix.Close(console)
	attr.Files = []uintptr{uintptr(stdin), uintptr(console), uintptr(console)}

	// The VM inherits the lock.
	held, err := unix.FcntlInt(uintptr(p.lockFD), unix.F_DUPFD, inheritedLock)
	if err != nil {
		return fmt.Errorf("keep the lock: %w", err)
	}
	defer unix.Close(held)

	// The VM inherits the locks of its disks, too.
	for _, dir := range s.Locks {
		fd, err := lockForProgram(dir)
		if err != nil {
			p.vm.abortStart()
			return fmt.Errorf("lock the disks: %w", err)
		}
		defer unix.Close(fd)
	}

	if s.Inherit.Path != "" {
		if err := openInherited(s.Inherit); err != nil {
			p.vm.abortStart()
			return fmt.Errorf("open %s: %w", s.Inherit.Path, err)
		}
		defer unix.Close(shim.InheritedFD)
	}

	if s.Cgroup != "" {
		fd, err := freshCgroup(s.Cgroup)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		p.vm.cgroup = s.Cgroup
		attr.Sys.UseCgroupFD = true
		attr.Sys.CgroupFD = fd
		// If the shim is killed, the daemon must be able to find the cgroup.
		if err := vmdir.WriteJSON(p.dir, vmdir.StateFile, p.state()); err != nil {
			p.vm.abortStart()
			return fmt.Errorf("write shim.json: %w", err)
		}
	}

	if s.PIDNamespace || s.Steps != nil {
		err = p.forkInit(attr)
	} else {
		p.vm.pid, err = forkProgram(s.User, s.Nice, s.Argv[0], s.Argv, attr)
	}
	if err == nil && p.vm.pidfd < 0 {
		_ = unix.Kill(p.vm.pid, unix.SIGKILL)
		err = errors.New("the kernel does not support pidfd: use Linux 5.4 or newer")
	}
	if err != nil {
		p.vm.abortStart()
		return fmt.Errorf("start %s: %w", s.Argv[0], err)
	}

	p.vm.process = vmdir.Identify(p.vm.pid)
	return nil
}

// lockForProgram locks a directory, and returns a descriptor that the program inherits. The shim keeps another one
// until it exits, because a program may close its descriptors, as Firecracker's jailer does.
func lockForProgram(dir string) (int, error) {
	fd, err := vmdir.Lock(dir)
	if err != nil {
		return -1, err
	}
	return unix.FcntlInt(uintptr(fd), unix.F_DUPFD, inheritedLock)
}

// openInherited opens a file as shim.InheritedFD.
func openInherited(f shim.File) error {
	fd, err := unix.Open(f.Path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil || st.Dev != f.Device || st.Ino != f.Inode {
		return errors.New("the file was replaced")
	}

	if flags, err := unix.FcntlInt(shim.InheritedFD, unix.F_GETFD, 0); err == nil && flags == 0 {
		_ = unix.Close(shim.InheritedFD) // left open by the shell that has started the daemon
	}
	copied, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD, shim.InheritedFD)
	if err == nil && copied != shim.InheritedFD {
		_ = unix.Close(copied)
		return unix.EBUSY
	}
	return err
}

// freshCgroup creates a cgroup, and fails if it exists. The kernel kills new processes in a cgroup
// that was killed before.
func freshCgroup(dir string) (fd int, err error) {
	if err := unix.Mkdir(dir, 0o755); err != nil {
		return -1, fmt.Errorf("create the cgroup %s: %w", dir, err)
	}
	if _, err := vmdir.CgroupEmpty(dir); err != nil {
		_ = unix.Rmdir(dir)
		return -1, err
	}
	return unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
}

// forkInit starts an init process, in a PID namespace if requested, which starts the program.
func (p *process) forkInit(attr *syscall.ProcAttr) error {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}

	args := []string{Name, initFlag, "-nice", strconv.Itoa(p.start.Nice)}
	if u := p.start.User; u != nil {
		args = append(args, "-user", userArg(u))
	}
	if steps := p.start.Steps; steps != nil {
		text, err := json.Marshal(steps)
		if err != nil {
			return err
		}
		args = append(args, "-steps", string(text))
		if steps.PrivateMounts {
			attr.Sys.Unshareflags = unix.CLONE_NEWNS
		}
	}
	args = append(append(args, "--"), p.start.Argv...)
	if p.start.PIDNamespace {
		attr.Sys.Cloneflags = unix.CLONE_NEWPID
	}

	attr.Files = append(attr.Files, uintptr(pair[1]))
	p.vm.ctl = pair[0]
	p.vm.pid, err = syscall.ForkExec("/proc/self/exe", args, attr)
	_ = unix.Close(pair[1])
	if err != nil {
		return err
	}

	p.vm.process = vmdir.Identify(p.vm.pid)
	if err := vmdir.WriteJSON(p.dir, vmdir.StateFile, p.state()); err != nil {
		return fmt.Errorf("write shim.json: %w", err)
	}
	if _, err := unix.Write(p.vm.ctl, []byte("go")); err != nil {
		return fmt.Errorf("namespace's init: %w", err)
	}

	var b [512]byte
	n, err := readRetrying(p.vm.ctl, b[:])
	if err != nil || n == 0 {
		return fmt.Errorf("namespace's init ended: %v", err)
	}
	if word := string(b[:n]); word != "started" {
		return errors.New(word)
	}
	return unix.SetNonblock(p.vm.ctl, true)
}

// sendSignal sends a signal to the program. SIGKILL also reaches its whole cgroup.
func (v *vm) sendSignal(s syscall.Signal) error {
	if v.cgroup != "" && s == unix.SIGKILL {
		if err := os.WriteFile(v.cgroup+"/cgroup.kill", []byte("1"), 0); err == nil {
			return nil
		}
	}
	err := unix.PidfdSendSignal(v.pidfd, s, nil, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	return err
}

// killRemaining kills the remaining processes, and returns how the program ended. The program is reaped
// only afterwards, so its process group id can't have been reused. Processes outside the group are
// ended by the namespace or cgroup, or keep the directory locked.
func (v *vm) killRemaining() (shim.Status, error) {
	_ = unix.Kill(-v.pid, unix.SIGKILL) // the group may be empty
	var err error
	if v.cgroup != "" {
		err = vmdir.KillCgroup(v.cgroup, sweepTimeout)
	}

	end := v.reap()
	if v.ctl >= 0 { // the child is init, which reports the program's status unless it was killed
		if sent := readEnd(v.ctl); sent != nil {
			end = *sent
		}
	}
	v.flushLogs()
	return end, err
}

// abortStart kills a child that did not become a VM.
func (v *vm) abortStart() {
	if v.pid > 0 {
		_ = unix.Kill(v.pid, unix.SIGKILL)
		v.reap()
	}
	if v.cgroup != "" {
		_ = vmdir.KillCgroup(v.cgroup, sweepTimeout) // the caller reports why the start has failed
	}
	v.flushLogs()
	*v = vm{pidfd: -1, ctl: -1}
}

func (v *vm) reap() shim.Status {
	for {
		var ws unix.WaitStatus
		if _, err := unix.Wait4(v.pid, &ws, 0, nil); !errors.Is(err, unix.EINTR) {
			return statusOf(ws)
		}
	}
}
