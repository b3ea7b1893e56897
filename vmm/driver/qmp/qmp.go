// Package qmp is a small client of the QEMU Machine Protocol.
//
// # The model
//
// QEMU sends a greeting, and the client responds with qmp_capabilities. Each message is one line of
// JSON. A command and its response have the same id, and events can arrive at any time.
//
//	qemu  -> {"QMP":{...}}
//	us    -> {"execute":"qmp_capabilities","id":1}
//	qemu  -> {"return":{},"id":1}
//	qemu  -> {"event":"SHUTDOWN","data":{"guest":true,"reason":"guest-shutdown"}}
//
// QEMU serves one client at a time, and greets the next one when the first has disconnected. QEMU
// is not trusted: every call ends with its context, and lines have a maximum length.
package qmp

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"
)

var (
	// ErrClosed means that the connection ended before the response.
	ErrClosed = errors.New("QMP connection closed")
	// ErrProtocol means that a message is not valid QMP.
	ErrProtocol = errors.New("not QMP")
)

// Error is QEMU's refusal of a command.
type Error struct {
	Class string `json:"class"`
	Desc  string `json:"desc"`
}

func (e *Error) Error() string { return "QEMU refused: " + e.Desc }

// Event is something that happened to the machine.
type Event struct {
	Name string
	Data json.RawMessage
}

// Shutdown is the data of the event SHUTDOWN.
type Shutdown struct {
	Guest  bool   `json:"guest"`
	Reason string `json:"reason"`
}

// maxLine bounds one object. query-qmp-schema, the longest, has 200 KB.
const maxLine = 1 << 20

// Client is one connection. The methods may be called from any goroutine.
type Client struct {
	conn  net.Conn
	event func(Event)

	mu      sync.Mutex // also orders the writes
	lastID  uint64
	waiting map[uint64]chan message
	done    chan struct{}
}

type message struct {
	QMP    json.RawMessage `json:"QMP"`
	Return json.RawMessage `json:"return"`
	Error  *Error          `json:"error"`
	ID     *uint64         `json:"id"`
	Event  string          `json:"event"`
	Data   json.RawMessage `json:"data"`
}

type command struct {
	Execute   string `json:"execute"`
	Arguments any    `json:"arguments,omitempty"`
	ID        uint64 `json:"id"`
}

// Dial connects to a unix socket, and calls Talk.
func Dial(ctx context.Context, path string, event func(Event)) (*Client, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("connect to QEMU: %w", err)
	}
	return NewClient(ctx, conn, event)
}

// NewClient takes ownership of a connection, and returns after the handshake. A goroutine calls event
// for each event, in order. event must not wait for the client.
func NewClient(ctx context.Context, conn net.Conn, event func(Event)) (*Client, error) {
	c := &Client{conn: conn, event: event, waiting: map[uint64]chan message{}, done: make(chan struct{})}
	in := bufio.NewReaderSize(conn, maxLine)
	stop := context.AfterFunc(ctx, func() { conn.SetReadDeadline(time.Unix(1, 0)) })
	m, err := readMessage(in)
	if !stop() {
		err = ctx.Err()
	}
	if err == nil && m.QMP == nil {
		err = ErrProtocol
	}
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("QEMU's greeting: %w", err)
	}
	go c.readLoop(in)
	if err := c.Execute(ctx, "qmp_capabilities", nil, nil); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func readMessage(in *bufio.Reader) (m message, err error) {
	line, err := in.ReadSlice('\n')
	if err != nil {
		return m, err
	}
	if err := json.Unmarshal(line, &m); err != nil {
		return m, fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return m, nil
}

func (c *Client) readLoop(in *bufio.Reader) {
	defer close(c.done)
	defer c.conn.Close()
	for {
		m, err := readMessage(in)
		if err != nil {
			return
		}
		switch {
		case m.Event != "":
			if c.event != nil {
				c.event(Event{m.Event, m.Data})
			}
		case m.ID != nil:
			c.mu.Lock()
			if answer := c.waiting[*m.ID]; answer != nil {
				delete(c.waiting, *m.ID)
				answer <- m
			}
			c.mu.Unlock()
		}
	}
}

// Execute runs one command and reads its answer into result, if that is not nil.
func (c *Client) Execute(ctx context.Context, name string, arguments, result any) error {
	answer := make(chan message, 1)
	id, err := c.sendCommand(ctx, name, arguments, answer)
	defer func() {
		c.mu.Lock()
		delete(c.waiting, id)
		c.mu.Unlock()
	}()
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	select {
	case <-ctx.Done():
		return fmt.Errorf("%s: QEMU does not respond: %w", name, ctx.Err())
	case m := <-answer:
		return decodeResponse(name, m, result)
	case <-c.done:
		select {
		case m := <-answer: // the response arrived just before the end
			return decodeResponse(name, m, result)
		default:
			return fmt.Errorf("%s: %w", name, ErrClosed)
		}
	}
}

func (c *Client) sendCommand(ctx context.Context, name string, arguments any, answer chan message) (uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastID++
	line, err := json.Marshal(command{name, arguments, c.lastID})
	if err != nil {
		return c.lastID, err
	}
	c.waiting[c.lastID] = answer
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(10 * time.Second)
	}
	c.conn.SetWriteDeadline(deadline)
	if _, err := c.conn.Write(append(line, '\n')); err != nil {
		c.conn.Close() // an incomplete line would corrupt the next command
		return c.lastID, fmt.Errorf("%w: %w", ErrClosed, err)
	}
	return c.lastID, nil
}

func decodeResponse(name string, m message, result any) error {
	if m.Error != nil {
		return fmt.Errorf("%s: %w", name, m.Error)
	}
	if result == nil {
		return nil
	}
	if err := json.Unmarshal(m.Return, result); err != nil {
		return fmt.Errorf("%s: %w: %w", name, ErrProtocol, err)
	}
	return nil
}

// Done is closed when the connection has ended and the last event was handed out.
func (c *Client) Done() <-chan struct{} { return c.done }

// Close ends the connection. The VM continues.
func (c *Client) Close() error { return c.conn.Close() }

// Status returns the run state, such as "running", "paused" or "shutdown".
func (c *Client) Status(ctx context.Context) (string, error) {
	var s struct {
		Status string `json:"status"`
	}
	err := c.Execute(ctx, "query-status", nil, &s)
	return s.Status, err
}

// Powerdown presses the power button.
func (c *Client) Powerdown(ctx context.Context) error {
	return c.Execute(ctx, "system_powerdown", nil, nil)
}

// Get reads a property of the QOM object at a path.
func (c *Client) Get(ctx context.Context, path, property string, result any) error {
	return c.Execute(ctx, "qom-get", map[string]string{"path": path, "property": property}, result)
}

// Monitor runs a command of the human monitor, for data that QMP does not offer.
func (c *Client) Monitor(ctx context.Context, command string) (string, error) {
	var output string
	err := c.Execute(ctx, "human-monitor-command", map[string]string{"command-line": command}, &output)
	return output, err
}

// Reset resets the machine. Afterwards, a reset by the guest ends QEMU again.
func (c *Client) Reset(ctx context.Context) error {
	action := func(word string) error {
		return c.Execute(ctx, "set-action", map[string]string{"reboot": word}, nil)
	}
	if err := action("reset"); err != nil {
		return err
	}
	err := c.Execute(ctx, "system_reset", nil, nil)
	if ctx.Err() != nil { // the reboot action must be restored in any case
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
	}
	return errors.Join(err, action("shutdown"))
}

// Quit ends QEMU at once, flushing its disks.
func (c *Client) Quit(ctx context.Context) error { return c.Execute(ctx, "quit", nil, nil) }
