//go:build linux && amd64

package main

import (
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

	"github.com/blixard/blixard/vmm/guest/abi"
)

// standby is a launcher that waits for its program, as the first process of a new PID namespace. The start of a Go
// program is slow under emulation, so it happens before a template is saved.
//
// The agent and the launcher share a socket, on which they take turns:
//
//  1. The launcher sends one byte when it is ready.
//  2. The agent sends one byte with the descriptors of the program (standbyFiles), and then a standbyOrder.
//  3. The launcher closes the socket with its exec, or reports a failure as each other launcher does.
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
	launcherEnd := os.NewFile(uintptr(pair[1]), "agent")

	s.process, err = os.StartProcess("/init", []string{launcherName}, &os.ProcAttr{
		Env:   []string{},
		Files: []*os.File{os.Stdin, os.Stdout, os.Stderr, launcherEnd},
		Sys:   &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_NEWPID},
	})
	_ = launcherEnd.Close() // the launcher has its own descriptor
	if err != nil {
		return nil, err
	}

	ready := make([]byte, 1)
	if _, err := s.socket.Read(ready); err != nil {
		return nil, fmt.Errorf("start the launcher: %w", err)
	}
	slowMonitor(s.process.Pid)
	s.namespace, err = os.Open(fmt.Sprintf("/proc/%d/ns/pid", s.process.Pid))
	return s, err
}

// launch is startLauncher for the launcher that waits.
func (s *standby) launch(cmd *exec.Cmd, l launch) error {
	defer s.socket.Close()
	socketFD := int(s.socket.Fd())

	// The launcher has started before the agent entered the image, so it needs the new root directory.
	root, err := unix.Open("/", unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(root)
	files := standbyFiles{stdio: [3]int{descriptorOf(cmd.Stdin), descriptorOf(cmd.Stdout), descriptorOf(cmd.Stderr)}, root: root}
	if err := files.send(socketFD); err != nil {
		return err
	}

	launchJSON, _ := json.Marshal(l.forCommand(cmd)) // numbers and strings
	order := standbyOrder{launchJSON: string(launchJSON), dir: cmd.Dir, argv: cmd.Args, env: cmd.Environ()}
	text, err := order.encode()
	if err != nil {
		return err
	}
	if _, err := s.socket.WriteString(text); err != nil {
		return err
	}
	if err := unix.Shutdown(socketFD, unix.SHUT_WR); err != nil { // the launcher reads until the end
		return err
	}

	cmd.Process = s.process
	return awaitLaunch(cmd, s.socket)
}

// descriptorOf returns the descriptor of a standard stream of a command, which must be a file.
func descriptorOf(stream any) int { return int(stream.(*os.File).Fd()) }

// agentSocket is global, because the garbage collector would close the socket.
var agentSocket *os.File

// awaitOrder waits for standby.launch, and gives this process what it would have inherited from startLauncher.
func awaitOrder() (l launch, argv, env []string, err error) {
	agentSocket = os.NewFile(failureFile, "agent")
	_, _ = json.Marshal(l)              // fills the caches of package json
	_, _ = agentSocket.Write([]byte{0}) // after a failure, the reads below fail too

	files, filesErr := receiveFiles(failureFile)
	text, textErr := io.ReadAll(agentSocket) // also after a failure, so that the agent's write ends
	if filesErr != nil {
		return l, nil, nil, filesErr
	}
	if textErr != nil {
		return l, nil, nil, textErr
	}
	order, err := decodeStandbyOrder(string(text))
	if err != nil {
		return l, nil, nil, err
	}
	if err := json.Unmarshal([]byte(order.launchJSON), &l); err != nil {
		return l, nil, nil, err
	}

	if err := files.install(order.dir); err != nil {
		return l, nil, nil, err
	}
	if l.Terminal {
		if err := unix.IoctlSetInt(unix.Stdin, unix.TIOCSCTTY, 1); err != nil {
			return l, nil, nil, err
		}
	}

	if l.Init {
		return l, nil, nil, execAsInit(order)
	}
	return l, order.argv, order.env, nil
}

// execAsInit executes the launcher again, because a launcher that stays needs its name and its arguments. It returns
// only after a failure.
func execAsInit(order standbyOrder) error {
	_, _ = unix.FcntlInt(failureFile, unix.F_SETFD, 0) // the socket must stay open across this exec
	argv := append([]string{initName}, order.argv...)
	env := append(order.env, launchVariable+"="+order.launchJSON)
	return syscall.Exec(abi.AgentPath, argv, env)
}

// standbyFiles are the descriptors that a waiting launcher gets for its program.
type standbyFiles struct {
	stdio [3]int
	root  int // the root directory
}

func (f standbyFiles) send(socket int) error {
	rights := unix.UnixRights(f.stdio[0], f.stdio[1], f.stdio[2], f.root)
	return unix.Sendmsg(socket, []byte{0}, rights, nil, 0)
}

// receiveFiles waits for standbyFiles.send.
func receiveFiles(socket int) (standbyFiles, error) {
	const count = 4
	const descriptorBytes = 4
	control := make([]byte, unix.CmsgSpace(count*descriptorBytes))
	for {
		_, _, _, _, err := unix.Recvmsg(socket, make([]byte, 1), control, unix.MSG_CMSG_CLOEXEC)
		if err == nil {
			break
		}
		if err != unix.EINTR {
			return standbyFiles{}, err
		}
	}

	// The descriptors follow the header of the control message; see cmsg(3).
	var fds [count]int
	data := control[unix.CmsgLen(0):]
	for i := range fds {
		fds[i] = int(binary.NativeEndian.Uint32(data[i*descriptorBytes:]))
	}
	return standbyFiles{stdio: [3]int{fds[0], fds[1], fds[2]}, root: fds[3]}, nil
}

// install makes the files the standard streams and the root directory of this process, and changes to dir in that root.
func (f standbyFiles) install(dir string) error {
	for target, fd := range f.stdio {
		if err := unix.Dup2(fd, target); err != nil {
			return err
		}
	}

	if err := unix.Fchdir(f.root); err != nil {
		return err
	}
	if err := unix.Chroot("."); err != nil {
		return err
	}
	return unix.Chdir(dir)
}

// standbyOrder is the program for a waiting launcher. The order is sent as words that are separated by NUL, because
// JSON would change the bytes of a secret that are not UTF-8:
//
//	LAUNCH DIR ARGC ARGV... ENV...
type standbyOrder struct {
	launchJSON string
	dir        string
	argv       []string
	env        []string
}

// encode returns EINVAL if a word contains NUL, as exec would.
func (o standbyOrder) encode() (string, error) {
	header := []string{o.launchJSON, o.dir, strconv.Itoa(len(o.argv))}
	words := slices.Concat(header, o.argv, o.env)
	for _, word := range words {
		if strings.Contains(word, "\x00") {
			return "", unix.EINVAL
		}
	}
	return strings.Join(words, "\x00"), nil
}

// decodeStandbyOrder returns EINVAL if the agent has closed the socket without an order.
func decodeStandbyOrder(text string) (standbyOrder, error) {
	const headerWords = 3
	words := strings.Split(text, "\x00")
	if len(words) < headerWords {
		return standbyOrder{}, unix.EINVAL
	}

	argc, _ := strconv.Atoi(words[2]) // encode has written a number
	rest := words[headerWords:]
	return standbyOrder{launchJSON: words[0], dir: words[1], argv: rest[:argc], env: rest[argc:]}, nil
}
