package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

const (
	// startTimeout is how long a deploy waits for each VM that was built, in addition to its boot.
	startTimeout = 15 * time.Minute
	outputLines  = 25
)

// progress is the deploy.Observer for a terminal.
type progress struct {
	s        *session.Session
	plan     *rollout.Plan
	line     *output.Progress
	throttle output.Throttle
	width    int // of the names of VMs

	began     time.Time // of the step
	condition blixardv1.VMCondition
}

// execute carries out a plan while a session has the lock of its project. ctx ends with that session.
func execute(ctx context.Context, s *session.Session, lock uint64, plan *rollout.Plan) error {
	p := &progress{s: s, plan: plan, line: s.NewProgress()}
	r := rollout.New(plan)
	for _, c := range plan.Changes() {
		p.width = max(p.width, len(c.Name))
	}
	err := deploy.Execute(ctx, s.Client, lock, r, p)
	p.line.Clear()
	if err == nil {
		return nil
	}
	if unfinished, ok := errors.AsType[*deploy.UnfinishedError](err); ok {
		f := failure.AsFailure(unfinished.Cause)
		if s.CommandContext().Err() != nil {
			f = &failure.Failure{Code: failure.ExitInterrupted, What: "interrupted"}
		}
		return &failure.Failure{Code: f.Code, What: "the deploy has not finished", Why: f.What,
			Next: "repeat the command to complete the deploy"}
	}
	f := &failure.Failure{Code: failure.ExitError, What: r.Failure.What, Why: output.OneLine(r.Failure.Why), Next: r.Failure.Next}
	if r.Failure.Cause != nil {
		cause := failure.AsFailure(r.Failure.Cause)
		// The API has one sentence for an error. Its first clause becomes the headline, which is only a matter of layout.
		what, why, _ := strings.Cut(cause.What, ": ")
		f.Why = output.ElideLines(cmp.Or(why, cause.Why), 12)
		f.What = what
		f.Next = cmp.Or(f.Next, cause.Next)
		if cause.Code == failure.ExitTimeout || cause.Code == failure.ExitDenied {
			f.Code = cause.Code
		}
	}
	if name := r.FailedVM(); name != "" {
		fmt.Fprintf(s.Err, "The deploy has stopped at %s.\n", name)
	}
	return f
}

// textOutput returns where text for people goes.
func textOutput(s *session.Session) io.Writer {
	if s.Format.IsTable() {
		return s.Out
	}
	return s.Err
}

func (p *progress) BeginStep(req proto.Message, recovers bool) context.Context {
	wait, _ := req.(*blixardv1.WaitVMRequest)
	p.condition = wait.GetCondition()
	p.began = time.Now()
	limit := startTimeout + time.Duration(p.plan.Options.BootTimeoutMs)*time.Millisecond
	for _, g := range p.plan.Groups {
		for _, c := range g.VMs {
			if c.Name == wait.GetName() && (g.Job || c.Create && c.Spec.GetImage() == nil ||
				p.condition == session.VMBuilt || p.condition == session.VMCopied) {
				limit += session.BuildTimeout
			} else if c.Name == wait.GetName() {
				limit += time.Duration(g.Update.MonitorMs) * time.Millisecond
			}
		}
	}
	if recovers { // --timeout may be what has ended the deploy
		p.s.RestartTimeout(limit)
	} else {
		p.s.RenewTimeout(limit)
	}
	return p.s.Context()
}

func (p *progress) Event(e rollout.Event) {
	p.line.Clear()
	if e.Problem {
		fmt.Fprintln(p.s.Err, e.VM, output.OneLine(e.Text))
	} else {
		fmt.Fprintf(textOutput(p.s), "  %-*s   %s\n", p.width, e.VM, output.OneLine(e.Text))
	}
}

func (p *progress) Waiting(vm *blixardv1.VM) {
	switch {
	case p.condition == session.VMCopied:
		p.show(vm.Name + ": " + vmview.CopyProgress(vm))
	case vm.Status.Health == blixardv1.HealthState_HEALTH_STATE_UNKNOWN:
		p.show(vm.Name + ": " + vmview.Progress(vm) + ", not healthy yet")
	default:
		p.show(vm.Name + ": " + vmview.Progress(vm))
	}
}

func (p *progress) Copying(req *blixardv1.PrefetchImageRequest, m *blixardv1.PrefetchImageResponse) {
	p.show(fmt.Sprintf("copying %.40s to %s: %d%% of %s", req.Name, req.Node, 100*m.SentBytes/max(m.SizeBytes, 1), output.Bytes(m.SizeBytes)))
}

// show updates the line of a terminal. Without one, it prints the state of slow steps from time to time.
func (p *progress) show(state string) {
	took := time.Since(p.began)
	p.line.Set("%s (%ds)", state, int(took.Seconds()))
	if !p.line.IsVisible() && took > 5*time.Second && p.throttle.ShouldPrint(state, time.Now()) {
		fmt.Fprintln(p.s.Err, state)
	}
}

func (p *progress) Output(vm string, log []byte, err error) {
	p.line.Clear()
	if lines := lastLines(string(log), outputLines); len(lines) > 0 {
		fmt.Fprintf(p.s.Err, "The end of the output of %s:\n  | %s\n", vm, strings.Join(lines, "\n  | "))
	} else {
		fmt.Fprintf(p.s.Err, "The output of %s is not available: %s\n", vm, output.OneLine(failure.AsFailure(cmp.Or(err, errNoOutput)).Error()))
	}
}

var (
	errNoOutput = errors.New("the VM has no output")
	// controlSequence matches the colors and cursor movements in the output of systemd.
	controlSequence = regexp.MustCompile(`\x1b(\[[0-?]*[ -/]*[@-~]|M)`)
)

// lastLines returns the last lines of a guest's output that have text, without control characters.
func lastLines(text string, limit int) (lines []string) {
	for line := range strings.Lines(controlSequence.ReplaceAllString(text, "")) {
		if line = strings.TrimSpace(output.OneLine(line)); line != "" {
			lines = append(lines, output.Shorten(line, 400))
		}
	}
	return lines[max(0, len(lines)-limit):]
}
