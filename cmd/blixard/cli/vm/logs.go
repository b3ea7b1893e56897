package vm

import (
	"bytes"
	"cmp"
	"context"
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
	Name    string `arg:"" optional:"" help:"Name of the VM." predictor:"vm"`
	Project string `placeholder:"NAME" help:"Show the output of all VMs of this project instead."`
	LogFlags
	Starts bool `help:"Mark each start of the VM with a line. --follow then continues until the VM is deleted."`
	Build  bool `help:"Show the log of the newest Nix build instead."`

	// Services limits Project to the VMs with these names: see ReplicasOf.
	Services []string `kong:"-"`

	tailLines    int
	tailBytes    specfile.Bytes
	since, until time.Time
}

// LogFlags are the flags that 'blixard compose logs' has, too.
type LogFlags struct {
	Follow      bool   `short:"f" help:"Show new output until the VM ends."`
	Tail        string `short:"n" default:"all" placeholder:"LINES" help:"Number of lines to show from the end, or a size such as 4KiB (default: all)."`
	Timestamps  bool   `short:"t" help:"Begin each line with its time."`
	Since       string `placeholder:"TIME" help:"Only lines since a time such as 2026-01-02T13:23:37Z, or of the last 42m."`
	Until       string `placeholder:"TIME" help:"Only lines before a time, or older than 42m."`
	NoLogPrefix bool   `help:"Do not begin the lines of several VMs with their names."`
	NoColor     bool   `hidden:"" help:"The names have no colors."`
}

func (c *LogsCmd) Run(s *session.Session) error {
	if err := c.parseFlags(); err != nil {
		return err
	}

	if c.Project != "" {
		return c.showProject(s)
	}
	stdout := output.FilterEscapes(s.Out, output.ColorEscapes)
	stderr := output.FilterEscapes(s.Err, output.ColorEscapes)
	return c.show(s, c.Name, stdout, stderr)
}

func (c *LogsCmd) parseFlags() error {
	hasName := c.Name != ""
	hasProject := c.Project != ""
	if hasName == hasProject {
		return docker.Misuse{Failure: failure.Usagef("logs requires either the name of a VM or --project NAME")}
	}
	if c.Build && (hasProject || c.Starts) {
		return failure.Usagef("--build can't be combined with --project or --starts")
	}
	if err := c.parseTail(); err != nil {
		return err
	}

	needsTimes := c.Timestamps || c.Since != "" || c.Until != ""
	if needsTimes && c.readsStoredBytes() {
		return failure.Usagef("--timestamps, --since and --until can't be combined with --build, --starts or a size in --tail")
	}
	if err := docker.ParseTime(&c.since, "--since", c.Since); err != nil {
		return err
	}
	return docker.ParseTime(&c.until, "--until", c.Until)
}

func (c *LogsCmd) parseTail() error {
	c.tailLines = math.MaxInt
	if c.Tail == "all" {
		return nil
	}

	if lines, err := strconv.Atoi(c.Tail); err == nil {
		if lines >= 0 { // as in Docker, a negative number means all
			c.tailLines = lines
		}
		return nil
	}

	if err := c.tailBytes.UnmarshalText([]byte(c.Tail)); err != nil || c.tailBytes == 0 {
		return failure.Usagef("--tail %s: want a number of lines, a size such as 4KiB, or all", c.Tail)
	}
	return nil
}

// readsStoredBytes reports whether the log is read as its host stores it: with the marks of starts, and without times.
func (c *LogsCmd) readsStoredBytes() bool { return c.Build || c.Starts || c.tailBytes > 0 }

// show prints the log of one VM.
func (c *LogsCmd) show(s *session.Session, name string, stdout, stderr io.Writer) error {
	req := &blixardv1.StreamVMLogsRequest{
		Name:       name,
		Build:      c.Build,
		TailBytes:  uint64(c.tailBytes),
		Timestamps: !c.readsStoredBytes(),
		MarkStderr: true,
	}
	out := &docker.LogWriter{
		Stdout:     stdout,
		Stderr:     stderr,
		Timestamps: c.Timestamps,
		Since:      c.since,
		Until:      c.until,
		LacksTimes: !req.Timestamps,
	}

	var log bytes.Buffer // a host keeps only some MiB of a log
	err := copyLog(s.Context(), s, &log, req)
	if hasNoLog := connect.CodeOf(err) == connect.CodeFailedPrecondition; hasNoLog {
		if !c.Build && wasNeverStarted(s, name) {
			return nil
		}
		if c.Follow { // the host waits for the first output
			return c.follow(s, out, req)
		}
	}
	if err != nil {
		return err
	}

	lines := slices.Collect(bytes.Lines(log.Bytes()))
	firstShown := max(len(lines)-c.tailLines, 0)
	out.Skip(bytes.Join(lines[:firstShown], nil))
	if _, err := out.Write(bytes.Join(lines[firstShown:], nil)); err != nil {
		return err
	}

	if !c.Follow {
		return nil
	}
	return c.follow(s, out, req)
}

// follow prints new output from the position of a request. The cluster ends the stream when the build has
// ended or the VM is deleted; the command ends it earlier at --until, or when the VM has ended.
func (c *LogsCmd) follow(s *session.Session, out io.Writer, req *blixardv1.StreamVMLogsRequest) error {
	following, stop := context.WithCancel(s.CommandContext())
	defer stop()
	if !c.until.IsZero() {
		timer := time.AfterFunc(time.Until(c.until), stop)
		defer timer.Stop()
	}
	endsWithVM := c.Project == "" && !c.Build && !c.Starts
	if endsWithVM {
		go func() {
			awaitEnd(following, s, c.Name)
			stop()
		}()
	}

	err := s.FollowLogs(following, req, func(chunk *blixardv1.StreamVMLogsResponse) error {
		return writeLogChunk(out, req, chunk)
	})
	if interrupted := s.CommandContext().Err(); interrupted != nil {
		return interrupted
	}
	if following.Err() == nil {
		return err
	}

	// The command has ended the stream, so the last output may not have arrived.
	err = copyLog(s.CommandContext(), s, out, req)
	if connect.CodeOf(err) == connect.CodeNotFound {
		return nil
	}
	return err
}

// awaitEnd returns when a VM has ended, or ctx has.
func awaitEnd(ctx context.Context, s *session.Session, name string) {
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		if _, err := s.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: name, Condition: session.VMStopped}); err != nil {
			continue // WaitVM fails at once for a VM that always restarts
		}

		// A move also stops a VM, and its log then continues on the next host.
		vm, err := s.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: name})
		if docker.HasEnded(vm) || connect.CodeOf(err) == connect.CodeNotFound {
			return
		}
	}
}

func wasNeverStarted(s *session.Session, name string) bool {
	vm, err := s.GetVM(name)
	if err != nil {
		return false
	}
	return docker.HasEnded(vm) && vm.Status.StartCount == 0
}

// copyLog writes the existing part of a log, and moves the position of the request to its end.
func copyLog(ctx context.Context, s *session.Session, w io.Writer, req *blixardv1.StreamVMLogsRequest) error {
	stream, err := s.API.VM.StreamVMLogs(ctx, req)
	if err != nil {
		return err
	}
	defer stream.Close()

	for stream.Receive() {
		if err := writeLogChunk(w, req, stream.Msg()); err != nil {
			return err
		}
	}
	return stream.Err()
}

// writeLogChunk writes a part of a log, and moves the position of the request behind it.
func writeLogChunk(w io.Writer, req *blixardv1.StreamVMLogsRequest, chunk *blixardv1.StreamVMLogsResponse) error {
	req.Position = cmp.Or(chunk.Position, req.Position)
	_, err := w.Write(chunk.Data)
	return err
}
