//go:build linux && amd64

package main

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/container"
)

// standby is a launcher that waits for its program, as the first process of a new PID namespace. The start of a Go
// program is slow under emulation, so it happens before a template is saved.
type standby struct {
	process   *os.Process
	socket    *os.File // the launcher's failureFile
	namespace *os.File
}

func startStandby() (*standby, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	s := &standby{socket: os.NewFile(uintptr(pair[0]), "launcher")}
	other := os.NewFile(uintptr(pair[1]), "agent")
	s.process, err = os.StartProcess("/init", []string{launcherName}, &os.ProcAttr{
		Env: []string{}, Files: []*os.File{os.Stdin, os.Stdout, os.Stderr, other}, Sys: &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_NEWPID},
	})
	other.Close()
	if err != nil {
		return nil, err
	}
	if _, err := s.socket.Read(make([]byte, 1)); err != nil {
		return nil, fmt.Errorf("start the launcher: %w", err)
	}
	slowMonitor(s.process.Pid)
	s.namespace, err = os.Open(fmt.Sprintf("/proc/%d/ns/pid", s.process.Pid))
	return s, err
}

// launch is startLauncher for the launcher that waits.
func (s *standby) launch(cmd *exec.Cmd, l launch) error {
	defer s.socket.Close()
	l.Path = cmd.Path
	l.User = cmd.SysProcAttr.Credential
	l.Terminal = cmd.SysProcAttr.Setctty
	root, err := unix.Open("/", unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(root)
	fd := func(f any) int { return int(f.(*os.File).Fd()) }
	if err := unix.Sendmsg(fd(s.socket), []byte{0}, unix.UnixRights(fd(cmd.Stdin), fd(cmd.Stdout), fd(cmd.Stderr), root), nil, 0); err != nil {
		return err
	}
	order, _ := json.Marshal(l) // numbers and strings
	// JSON would change the bytes of a secret that are not UTF-8.
	words := slices.Concat([]string{string(order), cmd.Dir, strconv.Itoa(len(cmd.Args))}, cmd.Args, cmd.Environ())
	text := strings.Join(words, "\x00")
	if strings.Count(text, "\x00") >= len(words) {
		return unix.EINVAL
	}
	_, err = s.socket.WriteString(text)
	if err := cmp.Or(err, unix.Shutdown(fd(s.socket), unix.SHUT_WR)); err != nil {
		return err
	}
	cmd.Process = s.process
	return awaitLaunch(cmd, s.socket)
}

// agentSocket is never collected, which would close it.
var agentSocket *os.File

// awaitOrder waits for standby.launch, and gives this process what it would have inherited from startLauncher.
func awaitOrder() (l launch, argv, env []string, err error) {
	agentSocket = os.NewFile(failureFile, "agent")
	_, _ = json.Marshal(l) // fills the caches of package json
	_, _ = agentSocket.Write([]byte{0})
	control := make([]byte, unix.CmsgSpace(4*4))
	for err = unix.EINTR; err == unix.EINTR; {
		_, _, _, _, err = unix.Recvmsg(failureFile, make([]byte, 1), control, unix.MSG_CMSG_CLOEXEC)
	}
	text, readErr := io.ReadAll(agentSocket)
	words := strings.Split(string(text), "\x00")
	if err := cmp.Or(err, readErr, json.Unmarshal([]byte(words[0]), &l)); err != nil {
		return l, nil, nil, err
	}
	fd := func(i int) int { return int(binary.NativeEndian.Uint32(control[unix.CmsgLen(4*i):])) }
	err = cmp.Or(unix.Dup2(fd(0), 0), unix.Dup2(fd(1), 1), unix.Dup2(fd(2), 2), unix.Fchdir(fd(3)), unix.Chroot("."), unix.Chdir(words[1]))
	if err == nil && l.Terminal {
		err = unix.IoctlSetInt(0, unix.TIOCSCTTY, 1)
	}
	count, _ := strconv.Atoi(words[2])
	argv = words[3 : 3+count]
	env = words[3+count:]
	if err == nil && l.Init { // the launcher stays, so it needs its name and arguments
		_, _ = unix.FcntlInt(failureFile, unix.F_SETFD, 0)
		err = syscall.Exec(container.AgentPath, append([]string{initName}, argv...), append(env, launchVariable+"="+words[0]))
	}
	return l, argv, env, err
}
