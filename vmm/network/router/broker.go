package router

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// A router can't connect to Unix sockets, because those of the daemon and of the guests' agents would be among them. So in mode
// ROOTLESS the daemon connects to each hypervisor for it:
//
//	router ── the path of an attachment ──► daemon
//	       ◄── one byte, with the descriptor of the connection if there is one
//
// Such a connection outlives the daemon. Only a daemon starts hypervisors and routers, so it is there when a new one is needed.

// Dialer connects to the socket of an Attachment, and verifies that its hypervisor listens there.
type Dialer func(ctx context.Context, path string) (*net.UnixConn, error)

var errNoHypervisor = errors.New("the daemon has not connected to the hypervisor")

// broker is the router's side. It passes each request to a connected daemon.
type broker chan dialRequest

type dialRequest struct {
	path      string
	cancelled <-chan struct{}
	result    chan *net.UnixConn // receives nil after a failure
}

// dial is a Dialer that waits for a daemon.
func (b broker) dial(ctx context.Context, path string) (*net.UnixConn, error) {
	request := dialRequest{path: path, cancelled: ctx.Done(), result: make(chan *net.UnixConn)}
	select {
	case b <- request:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	select {
	case conn := <-request.result:
		if conn == nil {
			return nil, errNoHypervisor
		}
		return conn, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// forwardTo passes requests to a daemon, until one of them shows that the daemon has ended.
func (b broker) forwardTo(daemon *net.UnixConn) {
	defer daemon.Close()
	for request := range b {
		conn, err := requestConnection(daemon, request.path)
		select {
		case request.result <- conn:
		case <-request.cancelled:
			if conn != nil {
				_ = conn.Close()
			}
		}

		if errors.Is(err, errDaemonEnded) {
			return
		}
	}
}

var errDaemonEnded = errors.New("the daemon has ended")

func requestConnection(daemon *net.UnixConn, path string) (*net.UnixConn, error) {
	const descriptorBytes = 4
	if _, err := daemon.Write([]byte(path)); err != nil {
		return nil, errDaemonEnded
	}
	control := make([]byte, unix.CmsgSpace(descriptorBytes))
	_, controlSize, _, _, err := daemon.ReadMsgUnix(make([]byte, 1), control)
	if err != nil {
		return nil, errDaemonEnded
	}

	messages, err := unix.ParseSocketControlMessage(control[:controlSize])
	if err != nil || len(messages) == 0 {
		return nil, errNoHypervisor
	}
	descriptors, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(descriptors) == 0 {
		return nil, errNoHypervisor
	}

	file := os.NewFile(uintptr(descriptors[0]), path)
	defer file.Close()
	conn, err := net.FileConn(file)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

// offerConnections is the daemon's side. It answers the requests of a router until p is closed.
func (p *process) offerConnections(ctx context.Context, dial Dialer) error {
	router, err := net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: filepath.Join(p.dir, brokerFile)})
	if err != nil {
		return fmt.Errorf("connect to the router: %w", err)
	}
	p.broker = router

	go func() {
		path := make([]byte, unix.PathMax)
		for {
			size, err := router.Read(path)
			if err != nil {
				return
			}
			if err := sendConnection(ctx, router, dial, string(path[:size])); err != nil {
				_, _ = router.Write([]byte{0}) // the next read fails too
			}
		}
	}()
	return nil
}

func sendConnection(ctx context.Context, router *net.UnixConn, dial Dialer, path string) error {
	hypervisor, err := dial(ctx, path)
	if err != nil {
		return err
	}
	defer hypervisor.Close()

	raw, err := hypervisor.SyscallConn()
	if err != nil {
		return err
	}
	var sendErr error
	err = raw.Control(func(fd uintptr) { _, _, sendErr = router.WriteMsgUnix([]byte{0}, unix.UnixRights(int(fd)), nil) })
	return errors.Join(err, sendErr)
}

// dialAttached is Config.DialHypervisor for only the sockets of the attachments, because a guest may control the router.
func (c *Client) dialAttached(ctx context.Context, path string) (*net.UnixConn, error) {
	c.mu.Lock()
	isAttached := false
	for _, attachment := range c.state.Attachments {
		isAttached = isAttached || attachment.Socket == path
	}
	c.mu.Unlock()

	if !isAttached {
		return nil, fmt.Errorf("no VM is attached at %q", path)
	}
	return c.cfg.DialHypervisor(ctx, path)
}
