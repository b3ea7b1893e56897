package router

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// callTimeout is how long a router may take for a call, or for its start, before it is killed.
const callTimeout = 30 * time.Second

// pollInterval is the time between two looks at a router that starts or ends.
const pollInterval = 10 * time.Millisecond

// process is the connection to a running router.
type process struct {
	dir     string
	calls   *rpc.Client
	broker  *net.UnixConn // nil until offerConnections
	process *os.Process   // nil if the router is in another PID namespace
	status  Status        // the last answer
}

// dialRouter connects to the router of a directory.
func dialRouter(ctx context.Context, dir string) (*process, error) {
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: filepath.Join(dir, socketFile), Net: "unix"})
	if err != nil {
		return nil, err
	}
	p := &process{dir: dir, process: peerOf(conn), calls: rpc.NewClient(conn)}
	if err := p.call(ctx, "Status", struct{}{}); err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

// Leave makes the router of a directory remove its tables and end. Kill ends it as a crash would. Both
// are for a host whose daemon has ended, and succeed if no router runs.
func Leave(ctx context.Context, dir string) error { return endRouter(ctx, dir, (*process).leave) }
func Kill(ctx context.Context, dir string) error  { return endRouter(ctx, dir, (*process).kill) }

// LeaveAbandoned is like Leave, and does nothing if a daemon uses the router.
func LeaveAbandoned(ctx context.Context, dir string) error {
	return endRouter(ctx, dir, func(p *process, ctx context.Context) error {
		if p.status.Daemons > 1 { // this connection counts too
			return nil
		}
		return p.leave(ctx)
	})
}

func endRouter(ctx context.Context, dir string, end func(*process, context.Context) error) error {
	p, err := dialRouter(ctx, dir)
	if err != nil {
		return ctx.Err() // nil if the reason is that no router runs
	}
	defer p.close()
	return end(p, ctx)
}

// peerOf returns the process at the other end of a socket, or nil if it is unknown.
func peerOf(conn *net.UnixConn) (peer *os.Process) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil
	}
	_ = raw.Control(func(fd uintptr) {
		cred, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err == nil && cred.Pid > 0 {
			peer, _ = os.FindProcess(int(cred.Pid)) // never fails on Unix
		}
	})
	return peer
}

// startRouter starts a router as the leader of a session of its own, and connects to it. cgroup may be empty.
func startRouter(ctx context.Context, dir, cgroup string, identity Identity) (*process, error) {
	input, err := json.Marshal(identity)
	if err != nil {
		return nil, err
	}

	_ = os.Remove(filepath.Join(dir, logFile)) // the daemon has logged its end
	log, err := os.OpenFile(filepath.Join(dir, logFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()

	cmd := &exec.Cmd{
		Path:        "/proc/self/exe", // an upgrade may have replaced the file
		Args:        []string{Name, dir},
		Env:         []string{}, // the daemon's environment may have secrets
		Dir:         "/",
		Stdin:       bytes.NewReader(input),
		Stderr:      log,
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	if cgroup != "" {
		cgroupDir, err := os.Open(cgroup)
		if err != nil {
			return nil, err
		}
		defer cgroupDir.Close()
		cmd.SysProcAttr.UseCgroupFD = true
		cmd.SysProcAttr.CgroupFD = int(cgroupDir.Fd())
	}

	if err := cmd.Start(); err != nil {
		return nil, err
	}
	return awaitRouter(ctx, dir, cmd)
}

// awaitRouter connects to a router that has just started, as soon as it listens.
func awaitRouter(ctx context.Context, dir string, cmd *exec.Cmd) (*process, error) {
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()

	timeout := time.After(callTimeout)
	for {
		if p, err := dialRouter(ctx, dir); err == nil {
			return p, nil
		}
		select {
		case err := <-ended:
			return nil, fmt.Errorf("%s (%w)", lastWords(dir), err)
		case <-timeout:
			return nil, errors.Join(errors.New("the router does not respond"), cmd.Process.Kill())
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(pollInterval):
		}
	}
}

// lastWords returns the end of a router's log.
func lastWords(dir string) []byte {
	const maxBytes = 4096
	file, err := os.Open(filepath.Join(dir, logFile))
	if err != nil {
		return nil
	}
	defer file.Close()

	_, _ = file.Seek(-maxBytes, io.SeekEnd) // a shorter log is read from its start
	log, _ := io.ReadAll(io.LimitReader(file, maxBytes))
	return bytes.TrimSpace(log)
}

// call calls a method of service, and kills a router that hangs.
func (p *process) call(ctx context.Context, method string, request any) error {
	var status Status
	done := make(chan error, 1)
	go func() { done <- p.calls.Call("Router."+method, request, &status) }() // sending can block too

	select {
	case err := <-done:
		if err == nil {
			p.status = status
		}
		return err
	case <-time.After(callTimeout):
		return errors.Join(fmt.Errorf("the router has not responded for %v", callTimeout), p.kill(ctx))
	case <-ctx.Done():
		return ctx.Err()
	}
}

// kill ends the router, which leaves its tables to the next one.
func (p *process) kill(ctx context.Context) error {
	if p.process == nil {
		return errors.New("the router is in another PID namespace")
	}
	if err := p.process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("kill the router: %w", err)
	}
	return p.wait(ctx)
}

// leave makes the router remove its tables and end.
func (p *process) leave(ctx context.Context) error {
	_ = p.call(ctx, "Leave", struct{}{}) // the router may end before it answers
	return p.wait(ctx)
}

func (p *process) wait(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	for IsRunning(p.dir) {
		if ctx.Err() != nil {
			return fmt.Errorf("the router has not ended: %w", ctx.Err())
		}
		time.Sleep(pollInterval)
	}
	return nil
}

func (p *process) close() {
	_ = p.calls.Close()
	if p.broker != nil {
		_ = p.broker.Close()
	}
	if p.process != nil {
		_ = p.process.Release()
	}
}
