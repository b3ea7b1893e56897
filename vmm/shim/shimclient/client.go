package shimclient

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// Shim is a connection to one shim, safe for concurrent use. Closing it does not affect the VM.
type Shim struct {
	dir     string
	conn    net.Conn
	version int
	hello   shim.State

	mu      sync.Mutex
	lastID  uint64
	waiting map[uint64]chan shim.Message

	gone chan struct{} // closed when the connection has ended
	exit *shim.Exit    // the exit message, if received; read only after gone is closed
}

var (
	errProtocol = errors.New("no common protocol with the shim")
	// ErrGone means that the connection ended before the reply.
	ErrGone = errors.New("the shim has ended")
)

// RefusedError is a shim's refusal of a request. Text is a constant such as shim.ErrorLapsed,
// optionally followed by a colon and details.
type RefusedError struct{ Text string }

func (e *RefusedError) Error() string { return "the shim refused: " + e.Text }

// dialShim connects to the shim in dir, and reads its hello. onState may be nil, and gets the state in the hello and in
// each announcement, in order.
func dialShim(ctx context.Context, dir string, onState func(shim.State)) (*Shim, error) {
	path, err := vmdir.SocketPath(dir)
	if err != nil {
		return nil, err
	}
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "unix", path)
	if err != nil {
		return nil, err
	}

	// The end of ctx interrupts the read of the hello.
	if deadline, ok := ctx.Deadline(); ok {
		conn.SetReadDeadline(deadline)
	}
	longAgo := time.Unix(1, 0)
	stopInterrupt := context.AfterFunc(ctx, func() { conn.SetReadDeadline(longAgo) })
	defer stopInterrupt()

	in := bufio.NewReaderSize(conn, shim.MaxLine)
	hello, err := readHello(in)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("connect to the shim in %s: %w", dir, err)
	}
	version, err := shim.Negotiate(hello)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("%w: %w", errProtocol, err)
	}

	// If ctx has ended, its callback could set the deadline again after we have cleared it.
	if !stopInterrupt() {
		conn.Close()
		return nil, ctx.Err()
	}
	conn.SetReadDeadline(time.Time{})

	s := newShim(dir, conn, version)
	s.hello = *hello.State
	if onState != nil {
		onState(s.hello)
	}
	go s.readLoop(in, onState)
	return s, nil
}

func newShim(dir string, conn net.Conn, version int) *Shim {
	return &Shim{
		dir:     dir,
		conn:    conn,
		version: version,
		waiting: map[uint64]chan shim.Message{},
		gone:    make(chan struct{}),
	}
}

// endedShim returns a Shim without a connection, for a shim that has already ended. Only Wait works.
func endedShim(dir string) *Shim {
	near, far := net.Pipe()
	far.Close()

	s := newShim(dir, near, shim.ProtocolMax)
	if state, err := readState(dir); err == nil {
		s.hello = *state
	}
	close(s.gone)
	return s
}

func readHello(in *bufio.Reader) (shim.Message, error) {
	message, err := readMessage(in)
	if err != nil {
		return shim.Message{}, err
	}
	if message.Type != shim.MsgHello {
		return shim.Message{}, fmt.Errorf("%w: its first message is not a hello", errProtocol)
	}
	return message, nil
}

func readMessage(in *bufio.Reader) (shim.Message, error) {
	line, err := in.ReadSlice('\n')
	if err != nil {
		return shim.Message{}, err
	}
	return shim.DecodeMessage(line)
}

// readLoop passes replies to the waiting calls, until the connection ends.
func (s *Shim) readLoop(in *bufio.Reader, onState func(shim.State)) {
	defer close(s.gone)
	defer s.conn.Close()

	for {
		message, err := readMessage(in)
		if err != nil {
			return
		}
		switch message.Type {
		case shim.MsgExit:
			s.exit = message.Exit
		case shim.MsgReply:
			s.deliverReply(message)
		case shim.MsgState:
			if onState != nil && message.State != nil {
				onState(*message.State)
			}
		}
	}
}

// deliverReply passes a reply to its call, if that still waits.
func (s *Shim) deliverReply(reply shim.Message) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if answer := s.waiting[reply.ID]; answer != nil {
		delete(s.waiting, reply.ID)
		answer <- reply
	}
}

// Dir returns the VM's directory.
func (s *Shim) Dir() string { return s.dir }

// Hello returns the state of the shim at the time of the connection.
func (s *Shim) Hello() shim.State { return s.hello }

// Close ends the connection. The shim and its VM continue.
func (s *Shim) Close() error { return s.conn.Close() }

// Status asks the shim for its state.
func (s *Shim) Status(ctx context.Context) (shim.State, error) {
	return s.sendRequest(ctx, shim.Request{Type: shim.MsgStatus})
}

// Kill sends a signal to the VM. SIGKILL also reaches its namespace and cgroup.
func (s *Shim) Kill(ctx context.Context, sig syscall.Signal) error {
	_, err := s.sendRequest(ctx, shim.Request{Type: shim.MsgKill, Signal: int(sig)})
	return err
}

// Rebind switches the VM to another lease page, or to none if page is empty. Rebind fails without a
// change if the old or the new deadline has passed.
func (s *Shim) Rebind(ctx context.Context, page string) error {
	_, err := s.sendRequest(ctx, shim.Request{Type: shim.MsgRebind, Page: page})
	return err
}

// sendRequest sends a request, and waits for its reply.
func (s *Shim) sendRequest(ctx context.Context, request shim.Request) (shim.State, error) {
	answer := make(chan shim.Message, 1)
	id, err := s.writeRequest(request, answer)
	defer s.stopWaiting(id)
	if err != nil {
		return shim.State{}, fmt.Errorf("%w: %w", ErrGone, err)
	}

	select {
	case reply := <-answer:
		return decodeReply(reply)
	case <-ctx.Done():
		return shim.State{}, ctx.Err()
	case <-s.gone:
	}

	// The reply may have arrived just before the end of the connection.
	select {
	case reply := <-answer:
		return decodeReply(reply)
	default:
		return shim.State{}, ErrGone
	}
}

// writeRequest writes a request, and registers answer for the reply. It returns the id of the request, also
// after an error.
func (s *Shim) writeRequest(request shim.Request, answer chan shim.Message) (id uint64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.lastID++
	request.V = s.version
	request.ID = s.lastID
	s.waiting[request.ID] = answer

	// The write blocks only if a stopped shim has many unread requests.
	s.conn.SetWriteDeadline(time.Now().Add(dialTimeout))
	if _, err := s.conn.Write(shim.EncodeLine(request)); err != nil {
		s.conn.Close() // an incomplete line would corrupt the next request
		return request.ID, err
	}
	return request.ID, nil
}

func (s *Shim) stopWaiting(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.waiting, id)
}

func decodeReply(m shim.Message) (shim.State, error) {
	if m.Error != "" {
		return shim.State{}, &RefusedError{m.Error}
	}
	if m.State == nil {
		return shim.State{}, fmt.Errorf("%w: reply without state", shim.ErrMessage)
	}
	return *m.State, nil
}

// Wait blocks until all processes of the VM have ended, also after a lost connection. Wait returns
// the shim's report, or ErrVanished if the shim was killed.
func (s *Shim) Wait(ctx context.Context) (shim.Exit, error) {
	select {
	case <-ctx.Done():
		return shim.Exit{}, ctx.Err()
	case <-s.gone:
	}
	if err := awaitDead(ctx, s.dir); err != nil {
		return shim.Exit{}, err
	}

	if s.exit != nil {
		return *s.exit, nil
	}

	// The connection has ended without an exit message, but exit.json may exist.
	state, err := readEnded(s.dir)
	if err != nil {
		return shim.Exit{}, err
	}
	if state.Exit == nil {
		return shim.Exit{}, ErrVanished
	}
	return *state.Exit, nil
}

// Watch calls onState with the state of the shim in dir, and again after each freeze and thaw. It returns when ctx
// ends, or the VM has. Watch has a connection of its own, which it restores if necessary.
func Watch(ctx context.Context, dir string, onState func(shim.State)) {
	const redialInterval = 200 * time.Millisecond

	for !Dead(dir) {
		if s, err := dialShim(ctx, dir, onState); err == nil {
			stopClosing := context.AfterFunc(ctx, func() { _ = s.Close() }) // nothing was written
			<-s.gone
			stopClosing()
		}

		if !ctxtime.Sleep(ctx, redialInterval) {
			return
		}
	}
}

// awaitDead polls until all processes of the VM in dir have ended.
func awaitDead(ctx context.Context, dir string) error {
	const maxPause = 100 * time.Millisecond

	pause := time.Millisecond
	for {
		dead, err := checkDead(dir)
		if err != nil {
			return err
		}
		if dead {
			return nil
		}

		if !ctxtime.Sleep(ctx, pause) {
			return ctx.Err()
		}
		pause = min(2*pause, maxPause)
	}
}
