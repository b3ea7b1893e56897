package agent

import (
	"context"
	"errors"
	"io"
	"os/exec"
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

// NewMain returns a main program that has not started.
func NewMain(log io.Writer) *Main {
	return &Main{log: log, attached: make(chan struct{}), started: make(chan struct{}), ended: make(chan struct{})}
}

// Attached returns a channel that is closed when the first client attaches.
func (m *Main) Attached() <-chan struct{} { return m.attached }

// Run runs the program to its end; start is as in Server. Without a terminal and a client, the
// program's input is empty.
func (m *Main) Run(c Command, start func(*exec.Cmd) error) Exit {
	client := m.currentClient()
	if c.Terminal != nil && client != nil && client.size != nil {
		c.Terminal = client.size
	}
	p, err := startProcess(c, start)
	if err != nil {
		exit := startFailure(err)
		if errors.As(err, new(userError)) { // as in Docker, and only for the main program
			exit.Code = abi.ExitFailed
		}
		return exit
	}
	p.keepInput = p.keepInput || m.KeepInput
	if !p.keepInput && (client == nil || client.stream.ctx.Err() != nil) {
		p.stdin.Close()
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

func (m *Main) attach(request *stream, size *Size) (Exit, error) {
	// The next client cancels this copy, which also ends a blocked write. The original sends the result.
	st := new(*request)
	st.ctx, st.cancel = context.WithCancelCause(request.ctx)
	client := &attachment{stream: st, size: size}
	client.announce = sync.OnceFunc(func() { _ = st.send(kindStarted, nil) })
	m.mu.Lock()
	if m.client == nil {
		close(m.attached)
	} else {
		m.client.stream.cancel(errors.New("another client has attached to the program"))
	}
	m.client = client
	m.mu.Unlock()
	for started := m.started; ; started = nil {
		select {
		case <-started:
			client.announce()
			m.process.resize(size)
			go m.process.forwardInput(st)
			go m.process.forwardControls(st)
		case <-m.ended:
			if m.process != nil {
				client.announce()
			}
			return m.exit, nil
		case <-st.ctx.Done():
			return Exit{}, context.Cause(st.ctx)
		}
	}
}

// mainOutput never fails: the program continues without its log or its client.
type mainOutput struct {
	main *Main
	kind kind
}

func (o mainOutput) Write(p []byte) (int, error) {
	_, _ = abi.LogWriter{To: o.main.log, Stderr: o.kind == kindStderr}.Write(p)
	if client := o.main.currentClient(); client != nil && client.stream.ctx.Err() == nil {
		client.announce()
		_, _ = streamWriter{client.stream, o.kind}.Write(p)
	}
	return len(p), nil
}
