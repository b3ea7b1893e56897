package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/loop"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// 'blixard node stop-vms' and the daemon share two files in the run directory. NODE stands for the data
// directory, because nodes may share a run directory.
//
//	shutdown-NODE.BOOT   exists during a shutdown, so that it outlasts the daemon, but not the boot
//	shutdown-NODE.sock   sends a line of core.ShutdownStatus whenever the node has made progress

const (
	// shutdownPoll is how often the daemon looks for a shutdown, and reports its progress.
	shutdownPoll = 100 * time.Millisecond
	// hungAfter is how long a daemon may report nothing before it is killed.
	hungAfter = 10 * time.Second
	// restartDelay is how long a service manager gets to restart the daemon.
	restartDelay = 2 * time.Second
	// shutdownLimit adds time for restarts of the daemon and for kills to the longest grace period.
	shutdownLimit = vmspec.MaxGraceMs*time.Millisecond + 2*time.Minute
)

// shutdownFiles has the paths of these files.
type shutdownFiles struct{ marker, socket string }

func newShutdownFiles(cfg *Config) (shutdownFiles, error) {
	bootID, err := lease.BootID()
	if err != nil {
		return shutdownFiles{}, err
	}

	const hashLength = 12
	base := filepath.Join(cfg.RunDir, "shutdown-"+hostfs.ShortHash(hashLength, cfg.DataDir))
	return shutdownFiles{marker: base + "." + bootID, socket: base + ".sock"}, nil
}

// request creates the marker. The error is fs.ErrNotExist if the run directory is missing.
func (f shutdownFiles) request() error {
	marker, err := os.OpenFile(f.marker, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_ = marker.Close() // the marker has no content
	return nil
}

func (f shutdownFiles) isRequested() bool {
	_, err := os.Lstat(f.marker)
	return err == nil
}

// followShutdown passes each change of the marker to the node, until ctx ends.
func (f shutdownFiles) followShutdown(ctx context.Context, in *loop.Inbox, requested bool) {
	for ctxtime.Sleep(ctx, shutdownPoll) {
		if f.isRequested() != requested {
			requested = !requested
			in.Put(core.Shutdown{Cancel: !requested})
		}
	}
}

// serveShutdown opens the socket that reports the progress. The caller must have locked the database.
func (d *daemon) serveShutdown() (net.Listener, error) {
	if err := os.Remove(d.shutdown.socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	listener, err := net.Listen("unix", d.shutdown.socket)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(d.shutdown.socket, 0o600); err != nil {
		return nil, errors.Join(err, listener.Close())
	}

	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go d.reportShutdown(conn)
		}
	}()
	return listener, nil
}

// reportShutdown sends the progress until the reader or the node is gone. A node that hangs causes no line.
func (d *daemon) reportShutdown(conn net.Conn) {
	defer conn.Close()
	out := json.NewEncoder(conn)

	var sent *core.Status
	for ; ; time.Sleep(shutdownPoll) {
		live := d.live.Load()
		if live == nil { // the node is starting, or in no cluster
			if err := out.Encode(core.ShutdownStatus{Done: !hasLiveVMs(d.cfg.RunDir)}); err != nil {
				return
			}
			continue
		}

		select {
		case <-live.loop.done:
			return
		default:
		}

		// The loop publishes another pointer after each batch of inputs, so the same pointer means no progress.
		status := live.loop.status.Load()
		if status == sent {
			continue
		}
		sent = status
		if err := out.Encode(status.Shutdown); err != nil {
			return
		}
	}
}

// IsShutDown reports whether Shutdown keeps the node's VMs from starting.
func IsShutDown(cfg *Config) bool {
	files, err := newShutdownFiles(cfg)
	return err == nil && files.isRequested()
}

// CancelShutdown lets the node start its VMs again after Shutdown. The daemon need not be running.
func CancelShutdown(cfg *Config, stderr io.Writer) error {
	files, err := newShutdownFiles(cfg)
	if err != nil {
		return err
	}

	err = os.Remove(files.marker)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cancel the shutdown: %w", err)
	}
	fmt.Fprintln(stderr, "The shutdown is cancelled, and the VMs of this machine start again.")
	return nil
}

// Shutdown stops the guests of the node with their grace periods, prints the progress, and returns
// when no guest runs. The node starts no VM until the next boot or CancelShutdown.
//
// A daemon that hangs is killed. If guests run without a daemon, this process acts as the daemon until
// they have ended, because systemd restarts no service during a shutdown.
func Shutdown(ctx context.Context, cfg *Config, stderr io.Writer) error {
	files, err := newShutdownFiles(cfg)
	if err != nil {
		return err
	}

	err = files.request()
	if errors.Is(err, fs.ErrNotExist) {
		fmt.Fprintf(stderr, "No node has run in %s, so no VM is stopped.\n", cfg.RunDir)
		return nil
	}
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "cannot request the shutdown",
			Why:  err.Error(),
			Next: "run the command as the user of the daemon",
		}
	}

	ctx, cancel := context.WithTimeoutCause(ctx, shutdownLimit, fmt.Errorf("they still run after %v", shutdownLimit))
	defer cancel()
	s := &shutdown{cfg: cfg, files: files, stderr: stderr}
	if err := s.run(ctx); err != nil {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "the VMs of this machine were not stopped",
			Why:  err.Error(),
			Next: "repeat the command with the flags of the node's 'blixard serve'; 'blixard node stop-vms --cancel' starts the VMs again",
		}
	}

	fmt.Fprintln(stderr, "No VM runs on this machine. VMs start again at the next boot, or after 'blixard node stop-vms --cancel'.")
	return nil
}

// shutdown is one run of Shutdown.
type shutdown struct {
	cfg     *Config
	files   shutdownFiles
	stderr  io.Writer
	printed string // the last line of progress
}

var errCancelled = errors.New("the shutdown was cancelled")

// run returns nil when no guest runs.
func (s *shutdown) run(ctx context.Context) error {
	done, err := s.awaitDaemon(ctx)
	if done || err != nil {
		return err
	}

	// Guests run without a daemon.
	if _, err := os.Stat(filepath.Join(s.cfg.DataDir, DatabaseFile)); err != nil {
		return fmt.Errorf("the VMs in %s belong to another node: %w", s.cfg.RunDir, err)
	}
	if s.cfg.Incomplete {
		return errors.New("the daemon is not running, and can't be replaced without its configuration")
	}
	fmt.Fprintln(s.stderr, "The daemon is not running, so this process stops the VMs.")
	return s.actAsDaemon(ctx)
}

// actAsDaemon runs a daemon in this process until the shutdown is done.
func (s *shutdown) actAsDaemon(ctx context.Context) error {
	cfg := *s.cfg
	cfg.Cgroup = "none" // no VM starts, and this process is outside the daemon's cgroup

	ctx, stop := context.WithCancelCause(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		err := RunDaemon(ctx, &cfg, s.stderr)
		stop(err) // awaitDaemon returns the cause
	}()
	defer func() {
		stop(nil)
		<-ended
	}()

	for {
		done, err := s.awaitDaemon(ctx)
		if done || err != nil {
			return err
		}
	}
}

// awaitDaemon follows the daemon through its restarts until the shutdown is done. The result is false
// if guests have run without a daemon for restartDelay.
func (s *shutdown) awaitDaemon(ctx context.Context) (done bool, err error) {
	lastSeen := time.Now()
	for time.Since(lastSeen) < restartDelay {
		conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: s.files.socket, Net: "unix"})
		hasDaemon := err == nil

		if hasDaemon {
			done, err := s.readProgress(ctx, conn)
			if done || err != nil {
				return done, err
			}
			lastSeen = time.Now()
		} else if !hasLiveVMs(s.cfg.RunDir) {
			return true, EndRouters(ctx, s.cfg.RunDir, router.Leave) // a daemon does that when it stops
		}

		if !ctxtime.Sleep(ctx, shutdownPoll) {
			return false, context.Cause(ctx)
		}
	}
	return false, nil
}

// readProgress prints the progress of one daemon. The result is false if the daemon has ended, or was killed.
func (s *shutdown) readProgress(ctx context.Context, conn *net.UnixConn) (done bool, err error) {
	defer conn.Close()
	in := json.NewDecoder(conn)

	for ctx.Err() == nil {
		if err := conn.SetReadDeadline(time.Now().Add(hungAfter)); err != nil {
			return false, err
		}
		var status core.ShutdownStatus
		err := in.Decode(&status)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return false, s.killDaemon(conn)
		}
		if err != nil {
			return false, nil // the daemon has ended
		}

		if !s.files.isRequested() {
			return false, errCancelled
		}
		if status.Done {
			return true, nil
		}
		s.printRunning(status.Running)
	}
	return false, context.Cause(ctx)
}

// killDaemon kills the process at the other end of conn, unless that is this process.
func (s *shutdown) killDaemon(conn *net.UnixConn) error {
	peer, err := socket.PeerOf(conn)
	if err != nil {
		return err
	}
	if peer.PID <= 0 || peer.PID == os.Getpid() {
		return nil
	}

	fmt.Fprintf(s.stderr, "The daemon (process %d) has not responded for %v, and is killed.\n", peer.PID, hungAfter)
	err = syscall.Kill(peer.PID, syscall.SIGKILL)
	if errors.Is(err, syscall.ESRCH) {
		return nil // the daemon has ended meanwhile
	}
	return err
}

// printRunning prints the VMs that the shutdown waits for, if they have changed.
func (s *shutdown) printRunning(names []string) {
	const maxNames = 8
	line := strings.Join(names[:min(len(names), maxNames)], ", ")
	if len(names) > maxNames {
		line += fmt.Sprintf(" and %d more", len(names)-maxNames)
	}

	if line != s.printed && line != "" {
		fmt.Fprintf(s.stderr, "Waiting for VMs to stop: %s\n", line)
	}
	s.printed = line
}
