package userspace

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// Without root, the host's kernel has no route to a guest. The daemon's health probes go through a socket in the router's
// directory. The daemon sends a line with ADDRESS:PORT. The router answers with a line that is empty or has an error,
// and then relays the connection.
const probeSocket = "probe.sock"

// ErrNoRouter means that a connection has failed before the router has tried it.
var ErrNoRouter = errors.New("the router does not respond")

// Dial opens a TCP connection to a VM, through the router with a directory.
func Dial(ctx context.Context, dir string, to netip.AddrPort) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", filepath.Join(dir, probeSocket))
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNoRouter, err)
	}
	stopWatching := context.AfterFunc(ctx, func() { conn.Close() })
	defer stopWatching()

	_, _ = fmt.Fprintln(conn, to) // the read fails too
	problem, err := readLine(conn)
	if err != nil && ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%w: %w", ErrNoRouter, err), conn.Close())
	}
	if problem != "" {
		return nil, errors.Join(fmt.Errorf("connect to %s: %s", to, problem), conn.Close())
	}
	return conn, nil
}

func (b *Backend) serveProbes() error {
	path := filepath.Join(b.env.Dir, probeSocket)
	_ = os.Remove(path) // of an earlier router
	l, err := net.Listen("unix", path)
	if err != nil {
		return fmt.Errorf("open the socket for health checks: %w", err)
	}
	b.workers.Go(func() {
		context.AfterFunc(b.ctx, func() { l.Close() })
		acceptAll(l, b.relayProbe)
	})
	return nil
}

func (b *Backend) relayProbe(daemon net.Conn) {
	defer daemon.Close()
	line, _ := readLine(daemon)
	to, err := netip.ParseAddrPort(line)
	if err != nil {
		fmt.Fprintln(daemon, err)
		return
	}

	ctx, cancel := context.WithTimeout(b.ctx, time.Minute) // the longest timeout of a probe
	defer cancel()
	guest, err := b.dialGuest(ctx, netplan.TCP, ownClient, to)
	if err != nil {
		fmt.Fprintln(daemon, err)
		return
	}

	fmt.Fprintln(daemon) // the empty line reports success
	relay(b.ctx, daemon, guest)
}

// readLine reads nothing beyond the end of the line.
func readLine(r io.Reader) (string, error) {
	var line strings.Builder
	b := make([]byte, 1)
	for {
		if _, err := io.ReadFull(r, b); err != nil || b[0] == '\n' {
			return line.String(), err
		}
		line.Write(b)
	}
}
