package daemon

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"syscall"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/executor/isolate"
)

// openListeners opens the Unix socket, and the port if the node has one. After an error, neither is open.
func (d *daemon) openListeners() ([]net.Listener, error) {
	var listeners []net.Listener
	local, err := d.openSocket()
	if err != nil {
		return nil, err
	}
	if local != nil {
		listeners = append(listeners, local)
	}

	port, err := d.openInitialPort()
	if err != nil {
		closeListeners(listeners)
		return nil, err
	}
	if port != nil {
		listeners = append(listeners, port)
	}
	return listeners, nil
}

// openSocket opens the Unix socket. The result is nil if another daemon serves it, and this one has a port instead.
func (d *daemon) openSocket() (net.Listener, error) {
	refuseVMs, err := isolate.RefuseVMs(d.cfg.VMUsers)
	if err != nil {
		return nil, err
	}

	listener, err := socket.Listen(socket.Config{
		Dir:    d.cfg.RunDir,
		Group:  socket.Group,
		Log:    d.log,
		Refuse: func(caller socket.Peer) error { return refuseVMs(caller.PID, caller.UID) },
	})
	if errors.Is(err, socket.ErrInUse) && d.cfg.Listen != NoPort {
		d.log.Info("another daemon serves the Unix socket of this run directory; this one serves only its port", "run", d.cfg.RunDir)
		return nil, nil
	}
	if err != nil {
		return nil, &failure.Failure{
			Code: failure.ExitError,
			What: "cannot serve the Unix socket",
			Why:  err.Error(),
			Next: "stop the other daemon, or use another --run-dir",
		}
	}
	return listener, nil
}

// openInitialPort opens the port in the configuration, or else the port that a command has opened before this start.
// The result is nil if the node has neither.
func (d *daemon) openInitialPort() (net.Listener, error) {
	if d.cfg.Listen == NoPort {
		return d.reopenPort()
	}

	if problem, remedy := d.judgeAddress(cmp.Or(d.cfg.Advertise, d.cfg.Listen)); problem != "" {
		return nil, &failure.Failure{Code: failure.ExitUsage, What: problem, Next: "correct listen or advertise: " + remedy}
	}
	port, err := d.listenAt(d.cfg.Listen)
	if err != nil {
		return nil, listenError(d.cfg.Listen, err)
	}
	d.self.Address = cmp.Or(d.cfg.Advertise, port.Addr().String())
	return port, nil
}

// serveListeners serves each listener in a goroutine of its own. The channel receives their failures.
func (d *daemon) serveListeners(listeners []net.Listener) <-chan error {
	failures := make(chan error, len(listeners))
	for _, listener := range listeners {
		go func() {
			// A closed listener is not a failure, because a join can move the port.
			if err := d.server.Serve(listener); !errors.Is(err, net.ErrClosed) {
				failures <- err
			}
		}()
	}
	return failures
}

func closeListeners(listeners []net.Listener) {
	for _, listener := range listeners {
		listener.Close()
	}
}

// listenError adds the remedy to an error of listenAt.
func listenError(address string, err error) error {
	f := &failure.Failure{Code: failure.ExitError, What: "cannot listen on " + address, Why: err.Error()}
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		_, port, _ := net.SplitHostPort(address)
		f.Next = fmt.Sprintf("another program uses this port (ss -ltnp 'sport = :%s' shows it): stop it, or use another --listen HOST:PORT", advice.Word(port))
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		f.Next = "this machine does not have that address ('ip addr' shows its addresses): use another --listen HOST:PORT"
	case errors.Is(err, syscall.EACCES):
		f.Next = "only root can use ports below 1024: use another --listen HOST:PORT"
	}
	return f
}
