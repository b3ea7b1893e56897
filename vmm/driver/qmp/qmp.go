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
	"os"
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

// Values of Event.Name.
const (
	EventShutdown      = "SHUTDOWN" // with Shutdown as its data
	EventStop          = "STOP"
	EventResume        = "RESUME"
	EventMigration     = "MIGRATION"
	EventGuestPanicked = "GUEST_PANICKED"
	EventBlockIOError  = "BLOCK_IO_ERROR"
)

// Shutdown is the data of the event SHUTDOWN.
type Shutdown struct {
	Guest  bool   `json:"guest"`
	Reason string `json:"reason"`
}

// ReasonGuestReset is the Shutdown.Reason of a guest that has reset itself, for a reboot or after a panic.
const ReasonGuestReset = "guest-reset"

// Run states that Client.Status returns. See RunState in QEMU's QMP reference.
const (
	StatusRunning       = "running"
	StatusPaused        = "paused"
	StatusIOError       = "io-error"       // paused after a failed request to a disk
	StatusInternalError = "internal-error" // KVM can't continue the guest
	StatusInMigrate     = "inmigrate"      // waiting for an incoming migration, or loading it
	StatusFinishMigrate = "finish-migrate" // paused for the last part of an outgoing migration
	StatusPostMigrate   = "postmigrate"    // paused after an outgoing migration
)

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

// Dial connects to a unix socket, and calls NewClient.
func Dial(ctx context.Context, path string, event func(Event)) (*Client, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("connect to QEMU: %w", err)
	}
	return NewClient(ctx, conn, event)
}

// NewClient takes ownership of a connection, and returns after the handshake. A goroutine calls event
// for each event, in order. event may be nil, and must not wait for the client.
func NewClient(ctx context.Context, conn net.Conn, event func(Event)) (*Client, error) {
	in := bufio.NewReaderSize(conn, maxLine)
	if err := readGreeting(ctx, conn, in); err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("QEMU's greeting: %w", err)
	}

	c := &Client{conn: conn, event: event, waiting: map[uint64]chan message{}, done: make(chan struct{})}
	go c.readLoop(in)
	if err := c.Execute(ctx, "qmp_capabilities", nil, nil); err != nil {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

// readGreeting reads QEMU's first message from in, which is the buffer of conn.
func readGreeting(ctx context.Context, conn net.Conn, in *bufio.Reader) error {
	// A deadline in the past interrupts the read when ctx ends.
	stopWatching := context.AfterFunc(ctx, func() { conn.SetReadDeadline(time.Unix(1, 0)) })
	greeting, err := readMessage(in)
	interrupted := !stopWatching()

	switch {
	case interrupted:
		return ctx.Err()
	case err != nil:
		return err
	case greeting.QMP == nil:
		return ErrProtocol
	}
	return nil
}

func readMessage(in *bufio.Reader) (message, error) {
	line, err := in.ReadSlice('\n')
	if err != nil {
		return message{}, err
	}

	var msg message
	if err := json.Unmarshal(line, &msg); err != nil {
		return message{}, fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return msg, nil
}

func (c *Client) readLoop(in *bufio.Reader) {
	defer close(c.done)
	defer c.conn.Close()

	for {
		msg, err := readMessage(in)
		if err != nil {
			return
		}

		switch {
		case msg.Event != "":
			if c.event != nil {
				c.event(Event{Name: msg.Event, Data: msg.Data})
			}
		case msg.ID != nil:
			c.deliverResponse(msg)
		}
	}
}

// deliverResponse passes a response to the call that waits for it. The response to a call that has given up is dropped.
func (c *Client) deliverResponse(response message) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if answer := c.waiting[*response.ID]; answer != nil {
		delete(c.waiting, *response.ID)
		answer <- response // never blocks, because the channel has a buffer
	}
}

// Execute runs one command, and decodes its response into result. arguments and result may be nil. The error
// wraps an *Error if QEMU rejects the command. After other errors, the command may have been executed.
func (c *Client) Execute(ctx context.Context, name string, arguments, result any) error {
	answer := make(chan message, 1)
	id, err := c.sendCommand(ctx, name, arguments, answer)
	defer c.stopWaiting(id)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}

	select {
	case <-ctx.Done():
		return fmt.Errorf("%s: QEMU does not respond: %w", name, ctx.Err())
	case response := <-answer:
		return decodeResponse(name, response, result)
	case <-c.done:
	}

	// The response may have arrived just before the end of the connection.
	select {
	case response := <-answer:
		return decodeResponse(name, response, result)
	default:
		return fmt.Errorf("%s: %w", name, ErrClosed)
	}
}

func (c *Client) stopWaiting(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.waiting, id)
}

// writeTimeout limits the write of a command whose context has no deadline.
const writeTimeout = 10 * time.Second

// sendCommand writes a command, and registers answer for its response. The id is valid even with an error.
func (c *Client) sendCommand(ctx context.Context, name string, arguments any, answer chan message) (uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.lastID++
	id := c.lastID
	line, err := json.Marshal(command{Execute: name, Arguments: arguments, ID: id})
	if err != nil {
		return id, err
	}
	c.waiting[id] = answer

	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(writeTimeout)
	}
	c.conn.SetWriteDeadline(deadline)
	written, err := c.conn.Write(append(line, '\n'))
	if written == 0 && errors.Is(err, os.ErrDeadlineExceeded) {
		// A late query for stats must not end the commands of other callers, such as a migration.
		return id, fmt.Errorf("QEMU does not respond: %w", context.DeadlineExceeded)
	}
	if err != nil {
		_ = c.conn.Close() // an incomplete line would corrupt the next command
		return id, fmt.Errorf("%w: %w", ErrClosed, err)
	}
	return id, nil
}

func decodeResponse(name string, response message, result any) error {
	if response.Error != nil {
		return fmt.Errorf("%s: %w", name, response.Error)
	}
	if result == nil {
		return nil
	}
	if err := json.Unmarshal(response.Return, result); err != nil {
		return fmt.Errorf("%s: %w: %w", name, ErrProtocol, err)
	}
	return nil
}

// Done is closed when the connection has ended and the last event was handed out.
func (c *Client) Done() <-chan struct{} { return c.done }

// Close ends the connection. The VM continues.
func (c *Client) Close() error { return c.conn.Close() }

// Status returns the run state, such as StatusRunning.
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

// SendKeys presses keys of the guest's keyboard together, by their QKeyCode. It has no effect without a keyboard.
func (c *Client) SendKeys(ctx context.Context, codes ...string) error {
	var keys []map[string]string
	for _, code := range codes {
		keys = append(keys, map[string]string{"type": "qcode", "data": code})
	}
	return c.Execute(ctx, "send-key", map[string]any{"keys": keys}, nil)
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
	// With -no-reboot, the action is "shutdown", and system_reset would end QEMU.
	if err := c.setRebootAction(ctx, "reset"); err != nil {
		return err
	}
	resetErr := c.Execute(ctx, "system_reset", nil, nil)

	// The action must be restored in any case.
	if ctx.Err() != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
	}
	restoreErr := c.setRebootAction(ctx, "shutdown")
	return errors.Join(resetErr, restoreErr)
}

func (c *Client) setRebootAction(ctx context.Context, action string) error {
	return c.Execute(ctx, "set-action", map[string]string{"reboot": action}, nil)
}

// Quit ends QEMU at once, flushing its disks.
func (c *Client) Quit(ctx context.Context) error { return c.Execute(ctx, "quit", nil, nil) }
