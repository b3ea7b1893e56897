package vm

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// LogsCmd is 'blixard logs'.
type LogsCmd struct {
	Name    string `arg:"" optional:"" help:"Name of the VM." predictor:"vm"`
	Project string `placeholder:"NAME" help:"Show the output of all VMs of this project instead."`
	LogFlags
	Starts bool   `help:"Mark each start of the VM with a line. --follow then continues until the VM is deleted."`
	Build  bool   `help:"Show the log of the newest Nix build instead."`
	Unit   string `short:"u" placeholder:"UNIT" help:"Show the journal of this systemd unit instead. The VM must run."`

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
	NoSaved     bool   `help:"Leave out the saved output from former hosts, and from a host that does not respond."`
	NoLogPrefix bool   `help:"Do not begin the lines of several VMs with their names."`
	NoColor     bool   `hidden:"" help:"The names have no colors."`
}

func (c *LogsCmd) Run(cli *cmdclient.Client) error {
	if err := c.parseFlags(); err != nil {
		return err
	}

	if c.Unit != "" {
		return c.showUnit(cli)
	}
	if c.Project != "" {
		return c.showProject(cli)
	}
	stdout := output.FilterEscapes(cli.Out, output.ColorEscapes)
	stderr := output.FilterEscapes(cli.Err, output.ColorEscapes)
	return c.show(cli, c.Name, stdout, stderr)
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
	if c.Unit != "" && (hasProject || c.readsStoredBytes()) {
		return failure.Usagef("--unit can't be combined with --project, --build, --starts or a size in --tail")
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
func (c *LogsCmd) show(cli *cmdclient.Client, name string, stdout, stderr io.Writer) error {
	req := &blixardv1.StreamVMLogsRequest{
		Name:       name,
		Build:      c.Build,
		TailBytes:  uint64(c.tailBytes),
		Timestamps: !c.readsStoredBytes(),
		MarkStderr: true,
		SavedTails: !c.NoSaved,
	}
	out := &docker.LogWriter{
		Stdout:     stdout,
		Stderr:     stderr,
		Timestamps: c.Timestamps,
		Since:      c.since,
		Until:      c.until,
		LacksTimes: !req.Timestamps,
	}

	var log existingLog
	err := readLog(cli.Context(), cli, req, log.add)
	if err := log.print(out, c.tailLines); err != nil {
		return err
	}

	hasNoLog := connect.CodeOf(err) == connect.CodeFailedPrecondition
	if hasNoLog && !c.Build && wasNeverStarted(cli, name) {
		return nil
	}

	// The host waits for the first output, and a log that has begun continues when a host responds.
	canContinue := err == nil || hasNoLog || req.Position != ""
	if c.Follow && canContinue {
		return c.follow(cli, out, req)
	}
	return err
}

// follow prints new output from the position of a request. The cluster ends the stream when the build has
// ended or the VM is deleted; the command ends it earlier at --until, or when the VM has ended.
func (c *LogsCmd) follow(cli *cmdclient.Client, out *docker.LogWriter, req *blixardv1.StreamVMLogsRequest) error {
	following, stop := context.WithCancel(cli.CommandContext())
	defer stop()
	if !c.until.IsZero() {
		timer := time.AfterFunc(time.Until(c.until), stop)
		defer timer.Stop()
	}
	endsWithVM := c.Project == "" && !c.Build && !c.Starts
	if endsWithVM {
		go func() {
			awaitEnd(following, cli, c.Name)
			stop()
		}()
	}

	write := func(chunk *blixardv1.StreamVMLogsResponse) error {
		return printLogPart(out, chunk.Data, chunk.SavedTail)
	}
	err := cli.FollowLogs(following, req, func(chunk *blixardv1.StreamVMLogsResponse) error {
		req.Position = cmp.Or(chunk.Position, req.Position)
		return write(chunk)
	})
	if interrupted := cli.CommandContext().Err(); interrupted != nil {
		return interrupted
	}
	if following.Err() == nil {
		return err
	}

	// The command has ended the stream, so the last output may not have arrived.
	err = readLog(cli.CommandContext(), cli, req, write)
	if connect.CodeOf(err) == connect.CodeNotFound {
		return nil
	}
	return err
}

// awaitEnd returns when a VM has ended, or ctx has.
func awaitEnd(ctx context.Context, cli *cmdclient.Client, name string) {
	for ; ctx.Err() == nil; time.Sleep(time.Second) {
		if _, err := cli.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: name, Condition: cmdclient.VMStopped}); err != nil {
			continue // WaitVM fails at once for a VM that always restarts
		}

		// A move also stops a VM, and its log then continues on the next host.
		vm, err := cli.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: name})
		if docker.HasEnded(vm) || connect.CodeOf(err) == connect.CodeNotFound {
			return
		}
	}
}

func wasNeverStarted(cli *cmdclient.Client, name string) bool {
	vm, err := cli.GetVM(name)
	if err != nil {
		return false
	}
	return docker.HasEnded(vm) && vm.Status.StartCount == 0
}

// readLog passes the existing part of a log to take, and moves the position of the request to its end.
func readLog(ctx context.Context, cli *cmdclient.Client, req *blixardv1.StreamVMLogsRequest, take func(*blixardv1.StreamVMLogsResponse) error) error {
	stream, err := cli.API.VM.StreamVMLogs(ctx, req)
	if err != nil {
		return err
	}
	defer stream.Close()

	for stream.Receive() {
		req.Position = cmp.Or(stream.Msg().Position, req.Position)
		if err := take(stream.Msg()); err != nil {
			return err
		}
	}
	return stream.Err()
}

// existingLog collects a log, of which a host keeps only some MiB.
type existingLog struct {
	saved  []*blixardv1.StreamVMLogsResponse
	onHost []byte
}

func (l *existingLog) add(chunk *blixardv1.StreamVMLogsResponse) error {
	if chunk.SavedTail != nil {
		l.saved = append(l.saved, chunk)
	} else {
		l.onHost = append(l.onHost, chunk.Data...)
	}
	return nil
}

// print prints the last lines of the log.
func (l *existingLog) print(out *docker.LogWriter, lastLines int) error {
	parts := append(slices.Clone(l.saved), &blixardv1.StreamVMLogsResponse{Data: l.onHost})
	lines := make([][][]byte, len(parts))
	total := 0
	for i, part := range parts {
		lines[i] = slices.Collect(bytes.Lines(part.Data))
		total += len(lines[i])
	}

	toSkip := max(total-lastLines, 0)
	for i, part := range parts {
		firstShown := min(toSkip, len(lines[i]))
		toSkip -= firstShown
		out.Skip(bytes.Join(lines[i][:firstShown], nil))
		if err := printLogPart(out, bytes.Join(lines[i][firstShown:], nil), part.SavedTail); err != nil {
			return err
		}
	}
	return nil
}

// printLogPart prints output, and after a saved tail a note about it. saved is nil for other output.
func printLogPart(out *docker.LogWriter, data []byte, saved *blixardv1.SavedTail) error {
	shownBefore := out.ShownBytes
	if _, err := out.Write(data); err != nil || saved == nil {
		return err
	}

	clock := saved.SaveTime.AsTime().Local().Format(time.DateTime)
	switch {
	case !saved.Former:
		fmt.Fprintf(out.Stderr, "note: %s does not respond, so this is its output as saved at %s; the newest lines may be missing\n", saved.Node, clock)
	case out.ShownBytes > shownBefore:
		fmt.Fprintf(out.Stderr, "note: the output above was written on %s, and saved at %s; its newest lines may be missing\n", saved.Node, clock)
	}
	return nil
}
