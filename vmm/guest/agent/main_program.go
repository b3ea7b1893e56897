package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/blixard/blixard/vmm/guest/abi"
)

// Main is the program of a container image. The output goes to a log, and to the client that has
// attached last.
type Main struct {
	// KeepInput keeps the input of the program open without a client. Set it before Run.
	KeepInput bool

	log                      io.Writer
	attached, started, ended chan struct{}
	process                  *process // set before started is closed
	exit                     Exit     // set before ended is closed

	mu     sync.Mutex
	client *attachment
}

type attachment struct {
	stream   *stream
	size     *Size
	announce func() // reports the start to the client, once
}

// isConnected reports whether the client, which may be nil, is still attached.
func (a *attachment) isConnected() bool { return a != nil && a.stream.ctx.Err() == nil }

// NewMain returns a main program that has not started.
func NewMain(log io.Writer) *Main {
	return &Main{
		log:      log,
		attached: make(chan struct{}),
		started:  make(chan struct{}),
		ended:    make(chan struct{}),
	}
}

// Attached returns a channel that is closed when the first client attaches.
func (m *Main) Attached() <-chan struct{} { return m.attached }

// Run runs the program to its end; a nil environment is the agent's own system. Without a terminal and a client, the
// program's input is empty.
func (m *Main) Run(c Command, place ExecEnvironment) Exit {
	if place == nil {
		place = ownSystem{}
	}

	client := m.currentClient()
	clientHasSize := client != nil && client.size != nil
	if c.Terminal != nil && clientHasSize {
		c.Terminal = client.size
	}

	p, err := startProcess(c, place)
	if err != nil {
		exit := startFailure(err)
		if _, isOfUser := errors.AsType[userError](err); isOfUser { // as in Docker, and only for the main program
			exit.Code = abi.ExitFailed
		}
		return exit
	}

	if m.KeepInput {
		p.keepInput = true
	}
	if !p.keepInput && !client.isConnected() {
		p.closeInput()
	}

	m.process = p
	close(m.started)
	return p.wait(mainOutput{m, kindData}, mainOutput{m, kindStderr})
}

// Finish reports the end to the client, and returns when the client has read everything, or ctx ends.
func (m *Main) Finish(ctx context.Context, exit Exit) {
	m.exit = exit
	close(m.ended)
	if client := m.currentClient(); client != nil {
		select {
		case <-client.stream.ctx.Done():
		case <-ctx.Done():
		}
	}
}

func (m *Main) currentClient() *attachment {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.client
}

// attach connects a client to the program, until the program ends, the client leaves or another one attaches.
func (m *Main) attach(request *stream, size *Size) (Exit, error) {
	// The next client cancels this copy, which also ends a blocked write. The original sends the result.
	st := new(stream)
	*st = *request
	st.ctx, st.cancel = context.WithCancelCause(request.ctx)

	client := &attachment{stream: st, size: size}
	client.announce = sync.OnceFunc(func() { _ = st.send(kindStarted, nil) }) // fails only if the client has left
	m.replaceClient(client)

	started := m.started
	for {
		select {
		case <-started:
			started = nil // handle the start only once
			client.announce()
			m.process.resize(size)
			go m.process.forwardInput(st)
			go m.process.forwardControls(st)

		case <-m.ended:
			if m.process != nil { // the program has run, even if the case above was not selected
				client.announce()
			}
			return m.exit, nil

		case <-st.ctx.Done():
			return Exit{}, context.Cause(st.ctx)
		}
	}
}

func (m *Main) replaceClient(client *attachment) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.client == nil {
		close(m.attached)
	} else {
		m.client.stream.cancel(errors.New("another client has attached to the program"))
	}
	m.client = client
}

// signal sends a signal to the program, as soon as that has started.
func (m *Main) signal(ctx context.Context, name string) error {
	signal := abi.ParseSignal(name)
	if signal == 0 {
		return fmt.Errorf("%.40q is not a signal", name)
	}

	select {
	case <-m.started:
		return m.process.cmd.Process.Signal(signal)
	case <-m.ended:
		return errors.New("the program has ended")
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// mainOutput never fails: the program continues without its log or its client.
type mainOutput struct {
	main *Main
	kind kind
}

func (o mainOutput) Write(p []byte) (int, error) {
	log := abi.LogWriter{To: o.main.log, Stderr: o.kind == kindStderr}
	_, _ = log.Write(p)

	if client := o.main.currentClient(); client.isConnected() {
		client.announce()
		_, _ = streamWriter{client.stream, o.kind}.Write(p)
	}
	return len(p), nil
}
