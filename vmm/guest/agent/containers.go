package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"time"
)

// Start identifies one start of a container of a pod. The agent only stores and reports these numbers.
type Start struct {
	// Attempt counts the starts in this guest, from 1.
	Attempt       uint32 `json:"attempt"`
	RunGeneration uint32 `json:"run_generation"`
	Restarts      uint32 `json:"restarts"`
}

// Phase is the progress of a container's newest start.
type Phase string

// The phases of a container, in their order. A start that fails skips Running.
const (
	NotStarted Phase = ""
	Starting   Phase = "starting"
	Running    Phase = "running"
	// Exited is reported only when all that the container has written is durable.
	Exited Phase = "exited"
)

// ContainerState describes the newest start of a container.
type ContainerState struct {
	Name string `json:"name"`
	Start
	Phase Phase `json:"phase,omitempty"`
	// StopRequested is set if the stop of the container or of its VM was requested before the exit.
	StopRequested bool `json:"stop_requested,omitempty"`
	// Exit is valid in the phase Exited.
	Exit Exit `json:"exit,omitzero"`
}

// Usage is what a container has used since its start. The bytes of the network count since the start of the guest.
type Usage struct {
	Age           time.Duration `json:"age"`
	CPUTime       time.Duration `json:"cpu_time"`
	MemoryBytes   uint64        `json:"memory_bytes"`
	ReceivedBytes uint64        `json:"received_bytes"`
	SentBytes     uint64        `json:"sent_bytes"`
	Tasks         uint32        `json:"tasks"` // processes and threads
}

// Container returns a client on the same connection, whose requests for programs, files, processes and sockets
// refer to one container of a pod. The empty name stands for a VM that is not a pod.
func (c *Client) Container(name string) *Client {
	return &Client{conn: c.conn, lastID: c.lastID, container: name}
}

// StartContainer begins a start, and does not wait for it. A start that fails becomes an exit with a message. The call does
// nothing if the container has not exited, if it has had this attempt or a later one, or if the VM is stopping.
func (c *Client) StartContainer(ctx context.Context, name string, start Start) error {
	_, err := c.Container(name).call(ctx, request{Op: opStartContainer, Start: start}, Output{})
	return err
}

// StopContainer asks one attempt of a container to end, and has it killed after a time. The call does not wait, and does
// nothing for another attempt. A repetition can only shorten the time.
func (c *Client) StopContainer(ctx context.Context, name string, attempt uint32, grace time.Duration) error {
	req := request{Op: opStopContainer, Start: Start{Attempt: attempt}, GraceMS: grace.Milliseconds()}
	_, err := c.Container(name).call(ctx, req, Output{})
	return err
}

// ReadUsage returns what the client's container, which must run, has used.
func (c *Client) ReadUsage(ctx context.Context) (Usage, error) {
	r, err := c.call(ctx, request{Op: opUsage}, Output{})
	return r.Usage, err
}

// WatchContainers calls report with the states of all containers, at once and after changes, and always returns an error.
// A slow caller may miss a phase, but gets the newest one. The guest chooses the names, the phases and the rate.
func (c *Client) WatchContainers(ctx context.Context, report func([]ContainerState)) error {
	if _, err := c.call(ctx, request{Op: opWatch}, Output{Stdout: &stateLines{report: report}}); err != nil {
		return err
	}
	return errors.New("the agent has ended the watch of its containers")
}

// maxStatesBytes limits one report of a watch. It suffices for 64 containers with the longest messages.
const maxStatesBytes = 512 << 10

// stateLines decodes the data of a watch, which has a line of JSON for each report.
type stateLines struct {
	report func([]ContainerState)
	line   []byte
}

func (s *stateLines) Write(p []byte) (int, error) {
	for piece := range bytes.Lines(p) {
		s.line = append(s.line, piece...)
		if len(s.line) > maxStatesBytes {
			return 0, errors.New("the agent's list of containers is too long")
		}
		if !bytes.HasSuffix(piece, []byte("\n")) {
			break
		}

		var states []ContainerState
		if err := json.Unmarshal(s.line, &states); err != nil {
			return 0, errors.New("the agent has sent an invalid list of containers")
		}
		for i := range states {
			states[i].Exit.Message = Printable(states[i].Exit.Message)
		}
		s.line = s.line[:0]
		s.report(states)
	}
	return len(p), nil
}

// Containers are the containers of a guest. A method that takes a name fails for an unknown one.
type Containers interface {
	// Find returns a container that runs, and waits for one that is starting.
	Find(ctx context.Context, name string) (ExecEnvironment, error)
	// CreateOneOff returns a temporary copy of a container, for one program. The caller removes it after that program's end,
	// which fails if the program's data is not durable.
	CreateOneOff(ctx context.Context, name string) (place ExecEnvironment, remove func() error, err error)
	// Start, Stop and ReadUsage are described at the methods of Client.
	Start(name string, start Start) error
	Stop(name string, attempt uint32, grace time.Duration) error
	ReadUsage(ctx context.Context, name string) (Usage, error)
	// States also returns a channel that is closed at the next change.
	States() ([]ContainerState, <-chan struct{})
}

func (s *Server) runOnContainers(st *stream, req request) (result, error) {
	switch req.Op {
	case opStartContainer:
		return result{}, s.Containers.Start(req.Container, req.Start)
	case opStopContainer:
		return result{}, s.Containers.Stop(req.Container, req.Start.Attempt, time.Duration(req.GraceMS)*time.Millisecond)
	case opWatch:
		return result{}, s.sendStates(st)
	case opUsage:
		usage, err := s.Containers.ReadUsage(st.ctx, req.Container)
		return result{Usage: usage}, err
	default:
		return s.runOneOff(st, req)
	}
}

func (s *Server) runOneOff(st *stream, req request) (result, error) {
	place, remove, err := s.Containers.CreateOneOff(st.ctx, req.Container)
	if err != nil {
		return result{}, err
	}
	if req.Op == opSpawnOneOff {
		return result{Exit: spawnCommand(req.Command, place, func() { _ = remove() })}, nil // no client waits for the end
	}

	exit := runCommand(st, req.Command, place)
	return result{Exit: exit}, remove()
}

// sendStates serves a watch until its stream ends.
func (s *Server) sendStates(st *stream) error {
	lines := streamWriter{st, kindData}
	for {
		states, changed := s.Containers.States()
		if _, err := lines.Write(append(encodeJSON(states), '\n')); err != nil {
			return err
		}

		select {
		case <-changed:
		case <-st.ctx.Done():
			return context.Cause(st.ctx)
		}
	}
}
