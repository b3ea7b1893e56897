package container

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/spawn"
)

// The contract with the init of a container, which is the agent's program under another name.
const (
	InitName = "blixard-init"
	// InitChild is the process id of the program.
	InitChild = 2
	// InitReadyFile is the descriptor that the init closes when it handles signals. The program starts only then.
	InitReadyFile = 3
)

// StartMain starts the main program, once. In a PID namespace of its own, the program or its init is process 1, which
// systemd requires. When that exits, the kernel kills all other processes of the namespace.
func (s *Sandbox) StartMain(cmd *exec.Cmd) error {
	defer s.markStarted()
	l := s.newLaunch(cmd)
	defer l.close()

	start := l.startFirst
	if s.options.PIDOwner != nil {
		start = l.startBesideOwner
	}
	if err := start(); err != nil {
		return err
	}

	dir := "/proc/" + strconv.Itoa(cmd.Process.Pid) + "/ns/"
	s.pidNamespace = s.files.add(os.Open(dir + "pid"))
	s.cgroupNamespace = s.files.add(os.Open(dir + "cgroup"))
	if isAlive := s.files.err == nil; isAlive {
		s.mainPID = cmd.Process.Pid
	}
	return nil
}

// Start starts a command beside the main program, as soon as that runs.
func (s *Sandbox) Start(cmd *exec.Cmd) error {
	if err := s.awaitMain(); err != nil {
		return err
	}

	return s.whileOpen(func() error {
		l := s.newLaunch(cmd)
		defer l.close()
		return l.startCommand()
	})
}

// launch writes the script of one process. The files must stay open until that runs.
type launch struct {
	*spawn.Script
	openFiles
	sandbox *Sandbox
	cmd     *exec.Cmd
}

// newLaunch begins a script with the namespaces and the standard streams.
func (s *Sandbox) newLaunch(cmd *exec.Cmd) *launch {
	memory := spawn.SharedMemory
	if s.InPod() {
		memory = spawn.PrivateMemory
	}
	l := &launch{Script: spawn.NewScript(memory), sandbox: s, cmd: cmd}

	// Some threads of the agent have another slack.
	const defaultSlack = 50 * time.Microsecond
	l.Try(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, int(defaultSlack))

	for _, namespace := range s.namespaces {
		l.enter(namespace)
	}
	for number, stream := range []any{cmd.Stdin, cmd.Stdout, cmd.Stderr} {
		l.Call("connect the standard streams", unix.SYS_DUP3, stream, number, 0)
	}
	return l
}

// startFirst starts the main program in a new PID namespace.
func (l *launch) startFirst() error {
	s := l.sandbox
	if s.InPod() {
		l.createCgroupNamespace()
	}
	l.finishMounts(l.createProc())
	l.createSession()

	if s.Init {
		l.forkFromInit()
	}
	l.join(s.cgroup)
	l.limitResources()
	l.confine(standardFiles)
	return l.execute(unix.CLONE_NEWPID)
}

// startBesideOwner starts the main program in the PID namespace of another container, whose process 1 reaps orphans.
func (l *launch) startBesideOwner() error {
	owner := l.sandbox.options.PIDOwner
	var proc, namespace *os.File
	err := owner.WithProc(func(dir string) error {
		proc = l.add(cloneTree(dir, 0)) // only a process of the namespace could mount a new one
		namespace = l.add(os.Open(dir + "/1/ns/pid"))
		return l.err
	})
	if err != nil {
		return fmt.Errorf("share the processes of %s: %v", owner.Name, err)
	}

	l.createCgroupNamespace()
	l.finishMounts(int(proc.Fd()))
	l.confineAndEnter(namespace)
	return l.execute(0)
}

func (l *launch) startCommand() error {
	s := l.sandbox
	if s.InPod() {
		l.join(s.cgroup)
		l.enter(s.cgroupNamespace)
		l.confineAndEnter(s.pidNamespace)
		return l.execute(0)
	}

	// Here the cgroup protects nobody. It can come last, so the command also starts if Limits.Pids forbids a fork.
	l.confineAndEnter(s.pidNamespace)
	l.join(s.cgroup)
	return l.execute(0)
}

// confineAndEnter continues in a PID namespace. The programs there may stop or trace the process as soon as they see it,
// so it first loses all that they lack.
func (l *launch) confineAndEnter(pidNamespace *os.File) {
	l.enter(pidNamespace) // affects only children
	l.limitResources()
	l.confine(standardFiles)
	l.HandOver()
	l.createSession()
}

func (l *launch) execute(cloneFlags int) (err error) {
	if l.err != nil {
		return fmt.Errorf("prepare the process: %v", l.err) // not wrapped, because a missing file is not the program
	}
	l.Exec(l.cmd.Path, l.cmd.Args, l.cmd.Environ())
	l.cmd.Process, err = l.Start(cloneFlags)
	return err
}

func (l *launch) enter(namespace *os.File) {
	l.Call("enter the container", unix.SYS_SETNS, namespace, 0)
}

func (l *launch) join(c cgroup) {
	const self = "0"
	if c != rootCgroup {
		l.Call("join the cgroup", unix.SYS_WRITE, l.add(c.openProcs()), self, len(self))
	}
}

func (l *launch) createCgroupNamespace() {
	l.join(l.sandbox.cgroup)
	l.Call("create the cgroup namespace", unix.SYS_UNSHARE, unix.CLONE_NEWCGROUP)
}

// A script gets these descriptors for the next two files that it creates after freeSpareFiles. The agent has opened them
// at its boot, so no other call of the script needs them.
const (
	firstSpareFile  = InitReadyFile
	secondSpareFile = InitReadyFile + 1
)

func (l *launch) freeSpareFiles() {
	l.Try(unix.SYS_CLOSE, firstSpareFile)
	l.Try(unix.SYS_CLOSE, secondSpareFile)
}

// createProc returns the descriptor of a tree with the processes of the script's PID namespace.
func (l *launch) createProc() int {
	const attributes = unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV | unix.MOUNT_ATTR_NOEXEC
	l.freeSpareFiles()
	l.Call("create /proc", unix.SYS_FSOPEN, "proc", unix.FSOPEN_CLOEXEC)
	l.Call("create /proc", unix.SYS_FSCONFIG, firstSpareFile, unix.FSCONFIG_SET_STRING, "source", "proc")
	l.Call("create /proc", unix.SYS_FSCONFIG, firstSpareFile, unix.FSCONFIG_CMD_CREATE)
	l.Call("create /proc", unix.SYS_FSMOUNT, firstSpareFile, unix.FSMOUNT_CLOEXEC, attributes)
	return secondSpareFile
}

// finishMounts attaches a tree as /proc, and makes the terminal of the main program the console.
func (l *launch) finishMounts(proc int) {
	l.Call("mount /proc", unix.SYS_MOVE_MOUNT, proc, "", unix.AT_FDCWD, "/proc", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_SYMLINKS)

	// The next paths are relative, because a container may redirect /proc at any time.
	l.Call("mount /proc", unix.SYS_FCHDIR, proc)
	if l.sandbox.Confined {
		l.protectProc()
	}
	if l.cmd.SysProcAttr.Setctty { // a program also runs without a console
		l.Try(unix.SYS_MOUNT, "self/fd/0", "/dev/console", "", unix.MS_BIND, "")
	}
}

func (l *launch) protectProc() {
	for path, mask := range cloneMasks(&l.openFiles, maskedInProc) {
		l.Call("mask "+path, unix.SYS_MOVE_MOUNT, mask, "", unix.AT_FDCWD, filepath.Base(path), unix.MOVE_MOUNT_F_EMPTY_PATH)
	}
	for _, path := range readOnlyInProc {
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		name := filepath.Base(path)
		l.Call("protect "+path, unix.SYS_MOUNT, name, name, "", unix.MS_BIND, "")
		l.Call("protect "+path, unix.SYS_MOUNT, "", name, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY|restricted, "")
	}
}

func (l *launch) createSession() {
	l.Call("create a session", unix.SYS_SETSID)
	if l.cmd.SysProcAttr.Setctty {
		l.Call("take the terminal", unix.SYS_IOCTL, unix.Stdin, unix.TIOCSCTTY, 0)
	}
}

// forkFromInit turns this process into the init, and continues in its child.
func (l *launch) forkFromInit() {
	const (
		readEnd  = firstSpareFile
		writeEnd = secondSpareFile
	)
	l.freeSpareFiles()
	l.Call("start the init", unix.SYS_PIPE2, make([]byte, 8), unix.O_CLOEXEC)
	l.join(l.sandbox.initCgroup)

	l.Fork(func() {
		l.Call("start the init", unix.SYS_DUP3, writeEnd, InitReadyFile, 0)

		// The child still has all privileges, so the init must not come from a path that a mount can cover.
		l.Call("start the init", unix.SYS_DUP3, l.add(os.Open("/init")), secondSpareFile, unix.O_CLOEXEC)
		l.confine(secondSpareFile + 1)
		l.ExecFile(secondSpareFile, append([]string{InitName}, l.cmd.Args...), l.cmd.Environ())
	})

	l.Call("wait for the init", unix.SYS_CLOSE, writeEnd)
	l.Call("wait for the init", unix.SYS_READ, readEnd, []byte{0}, 1)
	l.Call("create a process group", unix.SYS_SETPGID, 0, 0)
	if l.cmd.SysProcAttr.Setctty {
		l.Call("take the terminal", unix.SYS_IOCTL, unix.Stdin, unix.TIOCSPGRP, encodeWords(InitChild))
	}
}

func (l *launch) limitResources() {
	const self = 0
	for resource, limit := range l.sandbox.Limits.Resources {
		what := fmt.Sprintf("set a limit to %d:%d", int64(limit.Cur), int64(limit.Max))
		values, _ := binary.Append(nil, binary.NativeEndian, limit) // has a fixed size
		l.Call(what, unix.SYS_PRLIMIT64, self, resource, values, 0)
	}
}

// standardFiles is the number of descriptors that a program inherits.
const standardFiles = 3

// confine leaves the process only its first descriptors, and the privileges of the command's user.
func (l *launch) confine(keptFiles int) {
	limits := l.sandbox.Limits
	kept := ^limits.DroppedCapabilities
	user := l.cmd.SysProcAttr.Credential

	// The exec would close them too, but /proc/self/fd could lead the working directory or the program through one.
	if l.sandbox.InPod() {
		l.CloseFilesFrom(keptFiles)
	}

	l.dropFromBoundingSet(limits.DroppedCapabilities)
	if limits.NoNewPrivileges {
		l.Call("forbid new privileges", unix.SYS_PRCTL, unix.PR_SET_NO_NEW_PRIVS, 1)
	}
	if len(limits.Filter) > 0 { // needs SYS_ADMIN
		l.Call("filter the system calls", unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, spawn.Filter(limits.Filter))
	}

	// As in Docker, the user needs no access to the working directory.
	l.keepCapabilities(kept | 1<<unix.CAP_DAC_READ_SEARCH | 1<<unix.CAP_SETGID | 1<<unix.CAP_SETUID)
	l.Call("enter the working directory", unix.SYS_CHDIR, l.cmd.Dir)
	l.Call("change the user", unix.SYS_SETGROUPS, len(user.Groups), encodeWords(user.Groups...))
	l.Call("change the user", unix.SYS_SETGID, int(user.Gid))
	l.Call("change the user", unix.SYS_SETUID, int(user.Uid))
	if user.Uid == 0 { // any other user has lost all
		l.keepCapabilities(kept)
	}
}

func (l *launch) dropFromBoundingSet(dropped uint64) {
	for capability := 0; dropped>>capability != 0; capability++ {
		if err := unix.Prctl(unix.PR_CAPBSET_READ, uintptr(capability), 0, 0, 0); err != nil {
			return // the kernel has no further capabilities
		}
		if dropped&(1<<capability) != 0 {
			l.Call("drop capabilities", unix.SYS_PRCTL, unix.PR_CAPBSET_DROP, capability)
		}
	}
}

// keepCapabilities sets the effective and the permitted capabilities; see capset(2).
func (l *launch) keepCapabilities(kept uint64) {
	if kept == math.MaxUint64 {
		return
	}

	const (
		self        = 0
		inheritable = 0
	)
	low := uint32(kept)
	high := uint32(kept >> 32)
	sets := encodeWords(low, low, inheritable, high, high, inheritable)
	l.Call("drop capabilities", unix.SYS_CAPSET, encodeWords(unix.LINUX_CAPABILITY_VERSION_3, self), sets)
}

func encodeWords(words ...uint32) (data []byte) {
	for _, word := range words {
		data = binary.NativeEndian.AppendUint32(data, word)
	}
	return data
}
