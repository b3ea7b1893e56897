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
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// 'blixard shutdown' and the daemon share two files in the run directory. NODE stands for the data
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
	boot, err := lease.BootID()
	base := filepath.Join(cfg.RunDir, "shutdown-"+hostfs.ShortHash(12, cfg.DataDir))
	return shutdownFiles{marker: base + "." + boot, socket: base + ".sock"}, err
}

func (f shutdownFiles) isRequested() bool {
	_, err := os.Lstat(f.marker)
	return err == nil
}

// followShutdown passes each change of the marker to the node, until ctx ends.
func (f shutdownFiles) followShutdown(ctx context.Context, in *inbox, requested bool) {
	for sleep(ctx, shutdownPoll) {
		if f.isRequested() != requested {
			requested = !requested
			in.put(core.Shutdown{Cancel: !requested})
		}
	}
}

// serveShutdown opens the socket that reports the progress. The caller must have locked the database.
func (d *daemon) serveShutdown() (net.Listener, error) {
	if err := os.Remove(d.shutdown.socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	l, err := net.Listen("unix", d.shutdown.socket)
	if err != nil {
		return nil, err
	}
	if err := os.Chmod(d.shutdown.socket, 0o600); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go d.reportShutdown(c)
		}
	}()
	return l, nil
}

// reportShutdown sends the progress until the reader or the node is gone. A node that hangs causes no line.
func (d *daemon) reportShutdown(c net.Conn) {
	defer c.Close()
	out := json.NewEncoder(c)
	for sent := (*core.Status)(nil); ; time.Sleep(shutdownPoll) {
		live := d.live.Load()
		if live == nil { // the node is starting, or in no cluster
			if out.Encode(core.ShutdownStatus{Done: !hasLiveVMs(d.cfg.RunDir)}) != nil {
				return
			}
			continue
		}
		select {
		case <-live.loop.done:
			return
		default:
		}
		if st := live.loop.status.Load(); st != sent {
			if sent = st; out.Encode(st.Shutdown) != nil {
				return
			}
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
	switch err := os.Remove(files.marker); {
	case err == nil:
		fmt.Fprintln(stderr, "The shutdown is cancelled, and the VMs of this machine start again.")
	case !errors.Is(err, fs.ErrNotExist):
		return err
	}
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
	marker, err := os.OpenFile(files.marker, os.O_CREATE|os.O_WRONLY, 0o600)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		fmt.Fprintf(stderr, "No node has run in %s, so no VM is stopped.\n", cfg.RunDir)
		return nil
	case err != nil:
		return &failure.Failure{Code: failure.ExitError, What: "cannot request the shutdown", Why: err.Error(),
			Next: "run the command as the user of the daemon"}
	}
	marker.Close()
	ctx, cancel := context.WithTimeoutCause(ctx, shutdownLimit, fmt.Errorf("they still run after %v", shutdownLimit))
	defer cancel()
	s := &shutdown{cfg: cfg, files: files, stderr: stderr}
	if err := s.run(ctx); err != nil {
		return &failure.Failure{Code: failure.ExitError, What: "the VMs of this machine were not stopped", Why: err.Error(),
			Next: "repeat the command with the flags of the node's 'blixard serve'; 'blixard shutdown --cancel' starts the VMs again"}
	}
	fmt.Fprintln(stderr, "No VM runs on this machine. VMs start again at the next boot, or after 'blixard shutdown --cancel'.")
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

func (s *shutdown) run(ctx context.Context) error {
	done, err := s.awaitDaemon(ctx)
	if done || err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(s.cfg.DataDir, DatabaseFile)); err != nil {
		return fmt.Errorf("the VMs in %s belong to another node: %w", s.cfg.RunDir, err)
	}
	if s.cfg.Incomplete {
		return errors.New("the daemon is not running, and can't be replaced without its configuration")
	}
	fmt.Fprintln(s.stderr, "The daemon is not running, so this process stops the VMs.")
	cfg := *s.cfg
	cfg.Cgroup = "none" // no VM starts, and this process is outside the daemon's cgroup
	ctx, stop := context.WithCancelCause(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		stop(RunDaemon(ctx, &cfg, s.stderr))
	}()
	for !done && err == nil {
		done, err = s.awaitDaemon(ctx)
	}
	stop(nil)
	<-ended
	return err
}

// awaitDaemon follows the daemon through its restarts until the shutdown is done. The result is false
// if guests have run without a daemon for restartDelay.
func (s *shutdown) awaitDaemon(ctx context.Context) (done bool, err error) {
	for seen := time.Now(); time.Since(seen) < restartDelay; {
		c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: s.files.socket, Net: "unix"})
		if err != nil && !hasLiveVMs(s.cfg.RunDir) {
			return true, EndRouters(ctx, s.cfg.RunDir, router.Leave) // a daemon does that when it stops
		}
		if err == nil {
			if done, err := s.readProgress(ctx, c); done || err != nil {
				return done, err
			}
			seen = time.Now()
		}
		if !sleep(ctx, shutdownPoll) {
			return false, context.Cause(ctx)
		}
	}
	return false, nil
}

// readProgress prints the progress of one daemon. The result is false if the daemon has ended, or was killed.
func (s *shutdown) readProgress(ctx context.Context, c *net.UnixConn) (done bool, err error) {
	defer c.Close()
	for in := json.NewDecoder(c); ctx.Err() == nil; {
		var st core.ShutdownStatus
		if err := c.SetReadDeadline(time.Now().Add(hungAfter)); err != nil {
			return false, err
		}
		switch err := in.Decode(&st); {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return false, s.killDaemon(c)
		case err != nil:
			return false, nil
		case !s.files.isRequested():
			return false, errCancelled
		case st.Done:
			return true, nil
		}
		s.printRunning(st.Running)
	}
	return false, context.Cause(ctx)
}

// killDaemon kills the process at the other end of c, unless that is this process.
func (s *shutdown) killDaemon(c *net.UnixConn) error {
	peer, err := socket.PeerOf(c)
	if err != nil || peer.PID <= 0 || peer.PID == os.Getpid() {
		return err
	}
	fmt.Fprintf(s.stderr, "The daemon (process %d) has not responded for %v, and is killed.\n", peer.PID, hungAfter)
	if err := syscall.Kill(peer.PID, syscall.SIGKILL); !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return nil
}

// printRunning prints the VMs that the shutdown waits for, if they have changed.
func (s *shutdown) printRunning(names []string) {
	const most = 8
	line := strings.Join(names[:min(len(names), most)], ", ")
	if len(names) > most {
		line += fmt.Sprintf(" and %d more", len(names)-most)
	}
	if line != s.printed && line != "" {
		fmt.Fprintf(s.stderr, "Waiting for VMs to stop: %s\n", line)
	}
	s.printed = line
}

func hasLiveVMs(runDir string) bool {
	return slices.ContainsFunc(VMDirs(runDir), func(dir string) bool { return !shimclient.Dead(dir) })
}

// sleep waits for d, and reports whether ctx is still active.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
