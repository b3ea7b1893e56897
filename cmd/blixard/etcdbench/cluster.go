package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
)

const serverCount = 3

// A cluster has the processes of one system.
type cluster struct {
	dir string
	// processes begins with the servers.
	processes []*exec.Cmd
	// dial returns the client with a number. Client 0 begins at the leader, and the others begin evenly spread.
	dial func(i int) (conn, error)
	// names counts the creates, and flushed those before the last call of awaitIdle.
	names   atomic.Int64
	flushed int64
}

// A conn is one client with its own connection.
type conn struct {
	create, read func(ctx context.Context, name string) error
	// createAll sends one request, and is nil if the system has no batches.
	createAll func(ctx context.Context, names []string) error
	close     func()
}

// startProcess starts a program whose output goes to NAME.log in the cluster's directory.
func (c *cluster) startProcess(name, program string, args ...string) error {
	log, err := os.Create(filepath.Join(c.dir, name+".log"))
	if err != nil {
		return err
	}
	defer log.Close() // only the program writes, to its own descriptor

	cmd := exec.Command(program, args...)
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	c.processes = append(c.processes, cmd)
	return nil
}

func (c *cluster) kill() {
	for _, p := range c.processes {
		_ = p.Process.Kill() // fails only if the process has ended
		_ = p.Wait()
	}
}

// usage returns the CPU seconds and the resident bytes of the servers together.
func (c *cluster) usage() (cpu, resident float64, err error) {
	for _, p := range c.processes[:serverCount] {
		proc, err := procfs.NewProc(p.Process.Pid)
		if err != nil {
			return 0, 0, err
		}
		stat, err := proc.Stat()
		if err != nil {
			return 0, 0, err
		}
		cpu += stat.CPUTime()
		resident += float64(stat.ResidentMemory())
	}
	return cpu, resident, nil
}

// awaitIdle returns the CPU seconds of the servers, once they use less than a quarter of a core.
func (c *cluster) awaitIdle(ctx context.Context) (float64, error) {
	if created := c.names.Load(); created > c.flushed {
		time.Sleep(500 * time.Millisecond) // Blixard writes its state that long after a change
		c.flushed = created
	}

	idleSeconds := retryInterval.Seconds() / 4 // a quarter of a core between two tries
	cpuSeconds := -1.0                         // so that the first try finds the servers busy
	err := await(ctx, "idle servers", func(context.Context) error {
		now, _, err := c.usage()
		if err != nil {
			return err
		}
		used := now - cpuSeconds
		cpuSeconds = now
		if used > idleSeconds {
			return errors.New("the servers are busy")
		}
		return nil
	})
	return cpuSeconds, err
}

// freeAddresses returns n different loopback addresses.
func freeAddresses(n int) (addresses []string, err error) {
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		defer l.Close() // only at the end, so that no port is returned twice
		addresses = append(addresses, l.Addr().String())
	}
	return addresses, nil
}

const retryInterval = 100 * time.Millisecond

// await repeats try until it succeeds, for at most a minute.
func await(ctx context.Context, what string, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	var cause error
	for {
		err := try(ctx)
		if err == nil {
			return nil
		}
		if cause == nil || ctx.Err() == nil { // an interrupted try does not show the cause
			cause = err
		}

		select {
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w", what, errors.Join(cause, ctx.Err()))
		case <-time.After(retryInterval):
		}
	}
}
