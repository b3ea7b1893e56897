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
	freezer int // cgroup.freeze, if the VM can be suspended
	logs    []*copier
}

var noVM = vm{pidfd: -1, ctl: -1, freezer: -1}

const (
	inheritedLock = 100 // the lowest descriptor for the lock; programs may reuse low numbers
	sweepTimeout  = 30 * time.Second
)

// startVM starts the VM from this thread, after the timer was set. The descriptors that the VM inherits must be
// open until the fork, so they are all closed when this function returns. state is for shim.json.
func (p *process) startVM(state shim.State) error {
	start := p.start
	p.vm = noVM
	attr := p.childAttributes()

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
	lockCopy, err := unix.FcntlInt(uintptr(p.lockFD), unix.F_DUPFD, inheritedLock)
	if err != nil {
		return fmt.Errorf("keep the lock: %w", err)
	}
	defer unix.Close(lockCopy)

	// The VM inherits the locks of its disks, too.
	for _, dir := range start.Locks {
		fd, err := lockForProgram(dir)
		if err != nil {
			p.vm.abortStart()
			return fmt.Errorf("lock the disks: %w", err)
		}
		defer unix.Close(fd)
	}

	for i, file := range start.Inherit {
		if err := openInherited(file, shim.InheritedFD+i); err != nil {
			p.vm.abortStart()
			return fmt.Errorf("open %s: %w", file.Path, err)
		}
		defer unix.Close(shim.InheritedFD + i)
	}

	if start.Cgroup != "" {
		fd, err := freshCgroup(start.Cgroup)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		p.vm.cgroup = start.Cgroup
		attr.Sys.UseCgroupFD = true
		attr.Sys.CgroupFD = fd

		// If the shim is killed, the daemon must be able to find the cgroup.
		if err := p.writeState(state); err != nil {
			p.vm.abortStart()
			return fmt.Errorf("write shim.json: %w", err)
		}
	}

	if start.Suspends {
		p.vm.freezer, err = unix.Open(start.Cgroup+"/cgroup.freeze", unix.O_WRONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			p.vm.abortStart()
			return fmt.Errorf("open the freezer of the cgroup %s: %w", start.Cgroup, err)
		}
	}

	if err := p.forkChild(attr, state); err != nil {
		p.vm.abortStart()
		return fmt.Errorf("start %s: %w", start.Argv[0], err)
	}
	p.vm.process = vmdir.Identify(p.vm.pid)
	return nil
}

// childAttributes returns the attributes of a child that ends with this thread. The fork sets p.vm.pidfd.
func (p *process) childAttributes() *syscall.ProcAttr {
	dir := p.start.Dir
	if dir == "" {
		dir = p.dir
	}
	return &syscall.ProcAttr{
		Dir: dir,
		Env: p.start.Env,
		Sys: &syscall.SysProcAttr{
			Pdeathsig: syscall.SIGKILL,
			Setsid:    true, // the priority of the shim's session is not for the VM
			PidFD:     &p.vm.pidfd,
		},
	}
}

// forkChild starts the program, or an init that starts it. A child may exist also after an error.
func (p *process) forkChild(attr *syscall.ProcAttr, state shim.State) error {
	start := p.start
	var err error
	if start.PIDNamespace || start.Steps != nil {
		err = p.forkInit(attr, state)
	} else {
		p.vm.pid, err = forkProgram(start.User, start.Nice, start.Argv[0], start.Argv, attr)
	}
	if err != nil {
		return err
	}

	if p.vm.pidfd < 0 {
		_ = unix.Kill(p.vm.pid, unix.SIGKILL)
		return errors.New("the kernel does not support pidfd: use Linux 5.4 or newer")
	}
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

// openInherited opens a file as the descriptor target.
func openInherited(f shim.File, target int) error {
	fd, err := unix.Open(f.Path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	var st unix.Stat_t
	statErr := unix.Fstat(fd, &st)
	isSameFile := statErr == nil && st.Dev == f.Device && st.Ino == f.Inode
	if !isSameFile {
		return errors.New("the file was replaced")
	}

	// A descriptor with this number and without close-on-exec is not the shim's own. The shell that has started the
	// daemon has left it open.
	if flags, err := unix.FcntlInt(uintptr(target), unix.F_GETFD, 0); err == nil && flags == 0 {
		_ = unix.Close(target)
	}

	// F_DUPFD takes the lowest free number from target on, so it never replaces a descriptor.
	copied, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD, target)
	if err != nil {
		return err
	}
	if copied != target {
		_ = unix.Close(copied)
		return unix.EBUSY
	}
	return nil
}

// freshCgroup creates a cgroup, and fails if it exists. The kernel kills new processes in a cgroup
// that was killed before.
func freshCgroup(dir string) (fd int, err error) {
	if err := unix.Mkdir(dir, 0o755); err != nil {
		return -1, fmt.Errorf("create the cgroup %s: %w", dir, err)
	}
	if _, err := vmdir.CgroupEmpty(dir); err != nil { // fails if dir is not a cgroup of version 2
		_ = unix.Rmdir(dir)
		return -1, err
	}
	return unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
}

// forkInit starts an init process, in a PID namespace if requested, which starts the program.
func (p *process) forkInit(attr *syscall.ProcAttr, state shim.State) error {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	shimEnd := pair[0]
	initEnd := pair[1]

	args, err := initArgs(p.start)
	if err != nil {
		return err
	}
	if p.start.Steps != nil && p.start.Steps.PrivateMounts {
		attr.Sys.Unshareflags = unix.CLONE_NEWNS
	}
	if p.start.PIDNamespace {
		attr.Sys.Cloneflags = unix.CLONE_NEWPID
	}
	attr.Files = append(attr.Files, uintptr(initEnd)) // becomes initCtl

	p.vm.ctl = shimEnd
	p.vm.pid, err = forkExec(shim.Self, args, attr)
	_ = unix.Close(initEnd)
	if err != nil {
		return err
	}

	// The daemon must be able to find init before the program runs.
	p.vm.process = vmdir.Identify(p.vm.pid)
	state.VM = p.vm.process
	if err := p.writeState(state); err != nil {
		return fmt.Errorf("write shim.json: %w", err)
	}
	return releaseInit(p.vm.ctl)
}

// initArgs returns the command line that parseInitArgs reads.
func initArgs(start shim.Start) ([]string, error) {
	args := []string{Name, initFlag, "-nice", strconv.Itoa(start.Nice)}
	if start.User != nil {
		args = append(args, "-user", userArg(start.User))
	}
	if start.Steps != nil {
		text, err := json.Marshal(start.Steps)
		if err != nil {
			return nil, err
		}
		args = append(args, "-steps", string(text))
	}

	args = append(args, "--")
	return append(args, start.Argv...), nil
}

// releaseInit tells init to start the program, and waits for the result.
func releaseInit(ctl int) error {
	if _, err := unix.Write(ctl, []byte(initGo)); err != nil {
		return fmt.Errorf("namespace's init: %w", err)
	}

	var buf [512]byte
	n, err := readRetrying(ctl, buf[:])
	if err != nil || n == 0 {
		return fmt.Errorf("namespace's init ended: %v", err)
	}
	if answer := string(buf[:n]); answer != initStarted {
		return errors.New(answer)
	}

	// readEnd must not wait for a report that a killed init has never sent.
	return unix.SetNonblock(ctl, true)
}

// setFrozen freezes or thaws all processes of the VM. It does not wait for "frozen 1" in cgroup.events: a thread that
// is stuck in the kernel delays that, although it can't return to its program.
func (v *vm) setFrozen(isFrozen bool) error {
	value := []byte("0")
	if isFrozen {
		value = []byte("1")
	}
	_, err := unix.Write(v.freezer, value)
	return os.NewSyscallError("write cgroup.freeze", err)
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
	var cgroupErr error
	if v.cgroup != "" {
		cgroupErr = vmdir.KillCgroup(v.cgroup, sweepTimeout)
	}

	end := v.reap()
	if v.ctl >= 0 { // the child is init, which reports the program's status unless it was killed
		if sent := readEnd(v.ctl); sent != nil {
			end = *sent
		}
	}

	v.flushLogs()
	return end, cgroupErr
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
	*v = noVM
}

func (v *vm) reap() shim.Status {
	for {
		var ws unix.WaitStatus
		if _, err := unix.Wait4(v.pid, &ws, 0, nil); !errors.Is(err, unix.EINTR) {
			return statusOf(ws)
		}
	}
}
