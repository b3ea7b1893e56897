package vm

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"math"
	"slices"
	"strconv"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// LogsCmd is 'blixard logs'.
type LogsCmd struct {
	Name       string `arg:"" optional:"" help:"Name of the VM." predictor:"vm"`
	Project    string `placeholder:"NAME" help:"Show the output of all VMs of this project instead."`
	Follow     bool   `short:"f" help:"Show new output until the VM ends."`
	Tail       string `short:"n" default:"all" placeholder:"LINES" help:"Number of lines to show from the end (default: all)."`
	Timestamps bool   `short:"t" help:"Begin each line with its time."`
	Since      string `placeholder:"TIME" help:"Only lines since a time such as 2026-01-02T13:23:37Z, or of the last 42m."`
	Until      string `placeholder:"TIME" help:"Only lines before a time, or older than 42m."`

	lines        int
	since, until time.Time
}

func (c *LogsCmd) Run(s *session.Session) error {
	if (c.Name == "") == (c.Project == "") {
		return docker.Misuse{Failure: failure.Usagef("logs requires either the name of a VM or --project NAME")}
	}
	tail, err := strconv.Atoi(c.Tail)
	if c.Tail == "all" || tail < 0 {
		tail = math.MaxInt
	} else if err != nil {
		return failure.Usagef("--tail %s: want a number or all", c.Tail)
	}
	if err := cmp.Or(docker.ParseTime(&c.since, "--since", c.Since), docker.ParseTime(&c.until, "--until", c.Until)); err != nil {
		return err
	}
	if c.lines = tail; c.Project != "" {
		return c.showProject(s)
	}
	return c.show(s, c.Name, output.FilterEscapes(s.Out, output.ColorEscapes), output.FilterEscapes(s.Err, output.ColorEscapes))
}

func (c *LogsCmd) show(s *session.Session, name string, stdout, stderr io.Writer) error {
	out := &docker.LogWriter{Stdout: stdout, Stderr: stderr, Timestamps: c.Timestamps, Since: c.since, Until: c.until}
	var log bytes.Buffer // a host keeps only some MiB of a log
	req := &blixardv1.StreamVMLogsRequest{Name: name, Timestamps: true, MarkStderr: true}
	if err := copyLog(s.Context(), s, &log, req); connect.CodeOf(err) == connect.CodeFailedPrecondition && wasNeverStarted(s, name) {
		return nil
	} else if err != nil {
		return err
	}
	lines := slices.Collect(bytes.Lines(log.Bytes()))
	out.Skip(bytes.Join(lines[:max(len(lines)-c.lines, 0)], nil))
	if _, err := out.Write(bytes.Join(lines[max(len(lines)-c.lines, 0):], nil)); err != nil || !c.Follow {
		return err
	}
	running, ended := context.WithCancel(s.CommandContext())
	defer ended()
	if !out.Until.IsZero() {
		defer time.AfterFunc(time.Until(out.Until), ended).Stop()
	}
	go func() {
		for ; running.Err() == nil && c.Project == ""; time.Sleep(time.Second) { // WaitVM fails at once for a VM that always restarts
			if _, err := s.WaitVM(running, &blixardv1.WaitVMRequest{Name: name, Condition: session.VMStopped}); err == nil {
				ended()
			}
		}
	}()
	err := s.FollowLogs(running, req, func(m *blixardv1.StreamVMLogsResponse) error { return writeLogChunk(out, req, m) })
	if running.Err() == nil || s.CommandContext().Err() != nil {
		return cmp.Or(s.CommandContext().Err(), err)
	}
	if err := copyLog(s.CommandContext(), s, out, req); connect.CodeOf(err) != connect.CodeNotFound { // the last output
		return err
	}
	return nil
}

func wasNeverStarted(s *session.Session, name string) bool {
	vm, err := s.GetVM(name)
	return err == nil && docker.HasEnded(vm) && vm.Status.StartCount == 0
}

// copyLog writes the existing part of a log, and moves the position of the request to its end.
func copyLog(ctx context.Context, s *session.Session, w io.Writer, req *blixardv1.StreamVMLogsRequest) error {
	stream, err := s.API.VM.StreamVMLogs(ctx, req)
	if err != nil {
		return err
	}
	defer stream.Close()
	for err == nil && stream.Receive() {
		err = writeLogChunk(w, req, stream.Msg())
	}
	return cmp.Or(err, stream.Err())
}

func writeLogChunk(w io.Writer, req *blixardv1.StreamVMLogsRequest, m *blixardv1.StreamVMLogsResponse) error {
	req.Position = cmp.Or(m.Position, req.Position)
	_, err := w.Write(m.Data)
	return err
}

type consoleLogCmd struct {
	Name   string         `arg:"" help:"Name of the VM." predictor:"vm"`
	Follow bool           `short:"f" help:"Show new output as it arrives."`
	Tail   specfile.Bytes `placeholder:"SIZE" help:"Amount to show from the end, such as 4KiB (default: all)."`
	Build  bool           `help:"Show the log of the newest build."`
}

func (c *consoleLogCmd) Run(s *session.Session) error {
	req := &blixardv1.StreamVMLogsRequest{Name: c.Name, Follow: c.Follow, TailBytes: uint64(c.Tail), Build: c.Build}
	if c.Follow {
		return followLogs(s.CommandContext(), s, req)
	}
	return copyLog(s.Context(), s, output.FilterEscapes(s.Out, output.ColorEscapes), req)
}

// followLogs prints a log until it ends, or ctx does.
func followLogs(ctx context.Context, s *session.Session, req *blixardv1.StreamVMLogsRequest) error {
	out := output.FilterEscapes(s.Out, output.ColorEscapes)
	err := s.FollowLogs(ctx, req, func(m *blixardv1.StreamVMLogsResponse) error { return writeLogChunk(out, req, m) })
	if ctx.Err() != nil {
		return errors.Join(ctx.Err(), err)
	}
	return err
}
