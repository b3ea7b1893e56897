package peer

import (
	"cmp"
	"context"
	"net"
	"syscall"
	"time"

	"github.com/blixard/blixard/proto/segment"
)

// TCP doubles its pause after each retransmission, so a connection may stay silent for as long again as the
// network was down. Suspended VMs wait for that. So the kernel ends a connection whose data is not acknowledged, and
// a peer then sends a new SYN several times a second.

const (
	// connectTimeout limits a TCP connection attempt, with its DNS lookup.
	connectTimeout = 2 * time.Second
	// quickAttempt is the time between the additional attempts, and the limit of each.
	quickAttempt = 250 * time.Millisecond
	// handshakeTimeout limits TLS and the upgrade, which need CPU time on both machines.
	handshakeTimeout = 5 * time.Second
	// keepAliveInterval is the silence after which the kernel tests a connection.
	keepAliveInterval = 5 * time.Second
)

// open returns a connection for the peer's messages.
func (o *peer) open() (net.Conn, error) {
	// A leader calls each absent host at a tentative address, and there may be thousands. No renewal waits for that.
	if o.tentative != "" {
		return o.peers.dial(o.ctx, o.id, o.address, o.key, forMessages)
	}

	raw, err := o.connectSoon()
	if err != nil {
		return nil, err
	}

	o.resolved = raw.RemoteAddr().String()
	conn, err := o.peers.handshake(o.ctx, raw, o.id, o.address, o.key, forMessages)
	if err != nil {
		o.resolved = "" // another machine may have that address now
	}
	return conn, err
}

// connectSoon opens a TCP connection. One attempt has the time that a distant node or a slow DNS server needs.
// While it waits, quick attempts go to the last IP address, so that neither a lost SYN nor a lost DNS query delays the result.
func (o *peer) connectSoon() (net.Conn, error) {
	ctx, cancel := context.WithCancel(o.ctx)
	defer cancel()

	quickAddress := cmp.Or(o.resolved, o.address)
	quickResult := make(chan net.Conn, 1)
	go func() {
		quickResult <- connectRepeatedly(ctx, quickAddress, o.lane)
		cancel()
	}()

	conn, err := connect(ctx, o.address, o.lane, connectTimeout)
	cancel()

	quickConn := <-quickResult
	if quickConn == nil {
		return conn, err
	}
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return quickConn, nil
}

// connectRepeatedly makes an attempt after each quickAttempt. The result is nil if ctx ends first.
func connectRepeatedly(ctx context.Context, address string, l lane) net.Conn {
	ticker := time.NewTicker(quickAttempt)
	defer ticker.Stop()

	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}

		if conn, err := connect(ctx, address, l, quickAttempt); err == nil {
			return conn
		}
	}
}

// connect makes one attempt to open a TCP connection for a lane.
func connect(ctx context.Context, address string, l lane, timeout time.Duration) (net.Conn, error) {
	dialer := net.Dialer{
		Timeout:   timeout,
		KeepAlive: keepAliveInterval,
		Control: func(network, address string, socket syscall.RawConn) error {
			if err := segment.Limit(network, address, socket); err != nil {
				return err
			}
			return socket.Control(func(fd uintptr) { configureSocket(int(fd), l) })
		},
	}
	return dialer.DialContext(ctx, "tcp", address)
}
