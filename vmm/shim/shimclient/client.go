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

// RefusedError is a shim's refusal of a request: one of shim's Error words, and
// maybe a colon and more.
type RefusedError struct{ Text string }

func (e *RefusedError) Error() string { return "the shim refused: " + e.Text }

func dialShim(ctx context.Context, dir string) (*Shim, error) {
	path, err := vmdir.SocketPath(dir)
	if err != nil {
		return nil, err
	}
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", path)
	if err != nil {
		return nil, err
	}

	if d, ok := ctx.Deadline(); ok {
		conn.SetReadDeadline(d)
	}
	stop := context.AfterFunc(ctx, func() { conn.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()

	in := bufio.NewReaderSize(conn, shim.MaxLine)
	hello, err := readMessage(in)
	if err == nil && hello.Type != shim.MsgHello {
		err = fmt.Errorf("%w: its first message is not a hello", errProtocol)
	}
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
	if !stop() {
		conn.Close()
		return nil, ctx.Err()
	}
	conn.SetReadDeadline(time.Time{})

	s := &Shim{
		dir: dir, conn: conn, version: version, hello: *hello.State,
		waiting: map[uint64]chan shim.Message{}, gone: make(chan struct{}),
	}
	go s.readLoop(in)
	return s, nil
}

// endedShim returns a Shim without a connection, for a shim that has already ended. Only Wait works.
func endedShim(dir string) *Shim {
	near, far := net.Pipe()
	far.Close()
	s := &Shim{dir: dir, conn: near, version: shim.ProtocolMax, waiting: map[uint64]chan shim.Message{}, gone: make(chan struct{})}
	if st, err := readState(dir); err == nil {
		s.hello = *st
	}
	close(s.gone)
	return s
}

func readMessage(in *bufio.Reader) (shim.Message, error) {
	line, err := in.ReadSlice('\n')
	if err != nil {
		return shim.Message{}, err
	}
	return shim.DecodeMessage(line)
}

// readLoop passes replies to the waiting calls, until the connection ends.
func (s *Shim) readLoop(in *bufio.Reader) {
	defer close(s.gone)
	defer s.conn.Close()
	for {
		m, err := readMessage(in)
		if err != nil {
			return
		}
		switch m.Type {
		case shim.MsgExit:
			s.exit = m.Exit
		case shim.MsgReply:
			s.mu.Lock()
			if c := s.waiting[m.ID]; c != nil {
				delete(s.waiting, m.ID)
				c <- m
			}
			s.mu.Unlock()
		}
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

func (s *Shim) sendRequest(ctx context.Context, r shim.Request) (shim.State, error) {
	answer := make(chan shim.Message, 1)
	s.mu.Lock()
	s.lastID++
	r.V = s.version
	r.ID = s.lastID
	s.waiting[r.ID] = answer

	// The write blocks only if a stopped shim has many unread requests. An incomplete line would
	// corrupt the next request.
	s.conn.SetWriteDeadline(time.Now().Add(dialTimeout))
	_, err := s.conn.Write(shim.EncodeLine(r))
	if err != nil {
		s.conn.Close()
	}
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		delete(s.waiting, r.ID)
		s.mu.Unlock()
	}()
	if err != nil {
		return shim.State{}, fmt.Errorf("%w: %w", ErrGone, err)
	}

	select {
	case m := <-answer:
		return decodeReply(m)
	case <-ctx.Done():
		return shim.State{}, ctx.Err()
	case <-s.gone:
		select {
		case m := <-answer: // the reply arrived just before the end
			return decodeReply(m)
		default:
			return shim.State{}, ErrGone
		}
	}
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

	for pause := time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		dead, err := checkDead(s.dir)
		if err != nil {
			return shim.Exit{}, err
		}
		if dead {
			break
		}

		select {
		case <-ctx.Done():
			return shim.Exit{}, ctx.Err()
		case <-time.After(pause):
		}
	}

	if s.exit != nil {
		return *s.exit, nil
	}
	st, err := readEnded(s.dir)
	if err != nil {
		return shim.Exit{}, err
	}
	if st.Exit == nil {
		return shim.Exit{}, ErrVanished
	}
	return *st.Exit, nil
}
