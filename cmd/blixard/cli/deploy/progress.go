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

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

const (
	// startTimeout is how long a deploy waits for each VM that was built, in addition to its boot.
	startTimeout = 15 * time.Minute
	// slowStep is the time after which a step is reported, if the output is not a terminal.
	slowStep = 5 * time.Second

	// Limits for what is shown of a failure.
	causeLines       = 12
	outputLines      = 25
	outputLineLength = 400
)

// progress is the deploy.Observer for a terminal.
type progress struct {
	cli      *cmdclient.Client
	plan     *rollout.Plan
	line     *output.Progress
	throttle output.Throttle
	width    int // of the names of VMs

	// These describe the current step.
	began     time.Time
	condition blixardv1.VMCondition // unspecified unless the step waits for a VM
}

// execute carries out a plan while the deploy holds the lock of its project. ctx ends with that lock.
func execute(ctx context.Context, cli *cmdclient.Client, lock uint64, plan *rollout.Plan, run *rollout.Rollout) error {
	observer := &progress{cli: cli, plan: plan, line: cli.NewProgress()}
	for _, change := range plan.Changes() {
		for _, part := range append(change.Containers(), change) {
			observer.width = max(observer.width, len(part.Name))
		}
	}

	forecast, _ := cli.ForecastTrash(plan.TrashForecast()) // without a forecast, the deploy promises nothing
	err := deploy.Execute(ctx, cli.Client, lock, run, observer)
	observer.line.Clear()
	if err == nil {
		cli.MentionTrash(forecast)
		return nil
	}

	unfinished, isUnfinished := errors.AsType[*deploy.UnfinishedError](err)
	if isUnfinished && run.Failure == nil {
		return explainUnfinished(cli, unfinished)
	}
	if name := run.FailedVM(); name != "" {
		fmt.Fprintf(cli.Err, "The deploy has stopped at %s.\n", name)
	}
	f := explainFailure(run)
	if isUnfinished {
		run.AbandonRecovery()
		cause := explainUnfinished(cli, unfinished)
		f.Code = cause.Code
		fmt.Fprintf(cli.Err, "The rollback has not finished: %s.\n", cause.Why)
	}
	if command := run.RollbackCommand(); command != "" {
		addAdvice(f, "'"+command+"' brings back the earlier version, and keeps the present data")
	}
	adviseRestores(cli, f, run.RestorePoints())
	return f
}

// addAdvice adds a line to the next steps of a failure.
func addAdvice(f *failure.Failure, advice string) {
	if f.Next != "" {
		f.Next += project.NextLine
	}
	f.Next += output.OneLine(advice)
}

// explainUnfinished returns the failure of a deploy that the same command can complete.
func explainUnfinished(cli *cmdclient.Client, unfinished *deploy.UnfinishedError) *failure.Failure {
	cause := failure.AsFailure(unfinished.Cause)
	if cli.CommandContext().Err() != nil {
		cause = &failure.Failure{Code: failure.ExitInterrupted, What: "interrupted"}
	}
	return &failure.Failure{
		Code: cause.Code,
		What: "the deploy has not finished",
		Why:  cause.What,
		Next: "repeat the command to complete the deploy",
	}
}

// explainFailure returns the failure of a rollout that has failed.
func explainFailure(run *rollout.Rollout) *failure.Failure {
	f := &failure.Failure{
		Code: failure.ExitError,
		What: run.Failure.What,
		Why:  output.OneLine(run.Failure.Why),
		Next: run.Failure.Next,
	}
	if run.Failure.Cause == nil {
		return f
	}

	cause := failure.AsFailure(run.Failure.Cause)
	shown := cmdclient.WaitFailure(client.ErrorDetail(run.Failure.Cause))
	if shown.Why == "" {
		shown = cause
		f.Next = cmp.Or(f.Next, cause.Next)
	} else { // a remedy of the wait is on the host, and not in the source
		f.Next = cmp.Or(cmdclient.AdviceAfterRollback(shown), f.Next, "remove the cause, and deploy again")
	}
	f.What = shown.What
	f.Why = output.ElideLines(shown.Why, causeLines)
	if cause.Code == failure.ExitTimeout || cause.Code == failure.ExitDenied {
		f.Code = cause.Code
	}
	return f
}

// textOutput returns where text for people goes.
func textOutput(cli *cmdclient.Client) io.Writer {
	if cli.Format.IsTable() {
		return cli.Out
	}
	return cli.Err
}

func (p *progress) BeginStep(req proto.Message, recovers bool) context.Context {
	wait, _ := req.(*blixardv1.WaitVMRequest)
	p.condition = wait.GetCondition()
	p.began = time.Now()

	limit := p.stepTimeout(wait.GetName())
	if recovers { // --timeout may be what has ended the deploy
		p.cli.RestartTimeout(limit)
	} else {
		p.cli.RenewTimeout(limit)
	}
	return p.cli.Context()
}

// stepTimeout returns the time limit of the current step. vm is the VM that it waits for, or "".
func (p *progress) stepTimeout(vm string) time.Duration {
	limit := startTimeout + time.Duration(p.plan.Options.BootTimeoutMs)*time.Millisecond
	isSlowCondition := p.condition == cmdclient.VMBuilt || p.condition == blixardv1.VMCondition_VM_CONDITION_PREBUILT || p.condition == cmdclient.VMCopied

	for _, group := range p.plan.Services() {
		for _, change := range group.VMs {
			if change.Name != vm && change.VM().Name != vm {
				continue
			}

			mayNeedBuild := change.Creates() && !rollout.RunsImages(change.Spec)
			if group.Job || mayNeedBuild || isSlowCondition {
				return limit + cmdclient.BuildTimeout
			}
			return limit + time.Duration(group.Update.MonitorMs)*time.Millisecond
		}
	}
	return limit
}

func (p *progress) Event(e rollout.Event) {
	p.line.Clear()
	if e.Problem {
		fmt.Fprintln(p.cli.Err, e.VM, output.OneLine(e.Text))
	} else {
		fmt.Fprintf(textOutput(p.cli), "  %-*s   %s\n", p.width, e.VM, output.OneLine(e.Text))
	}
}

func (p *progress) Waiting(vm *blixardv1.VM) {
	switch {
	case p.condition == cmdclient.VMCopied:
		p.show(vm.Name + ": " + vmview.CopyProgress(vm))
	case vm.Status.Health == blixardv1.HealthState_HEALTH_STATE_UNKNOWN:
		p.show(vm.Name + ": " + vmview.Progress(vm) + ", not healthy yet")
	default:
		p.show(vm.Name + ": " + vmview.Progress(vm))
	}
}

func (p *progress) Copying(req *blixardv1.PrefetchImageRequest, sent *blixardv1.PrefetchImageResponse) {
	percent := 100 * sent.SentBytes / max(sent.SizeBytes, 1)
	p.show(fmt.Sprintf("copying %.40s to %s: %d%% of %s", req.Name, req.Node, percent, output.Bytes(sent.SizeBytes)))
}

// show updates the line of a terminal. Without one, it prints the state of slow steps from time to time.
func (p *progress) show(state string) {
	took := time.Since(p.began)
	p.line.Set("%s (%ds)", state, int(took.Seconds()))

	if p.line.IsVisible() || took <= slowStep {
		return
	}
	if p.throttle.ShouldPrint(state, time.Now()) {
		fmt.Fprintln(p.cli.Err, state)
	}
}

func (p *progress) Output(vm string, log []byte, err error) {
	p.line.Clear()
	if lines := lastLines(string(log), outputLines); len(lines) > 0 {
		fmt.Fprintf(p.cli.Err, "The end of the output of %s:\n  | %s\n", vm, strings.Join(lines, "\n  | "))
		return
	}

	if err == nil {
		err = errNoOutput
	}
	fmt.Fprintf(p.cli.Err, "The output of %s is not available: %s\n", vm, output.OneLine(failure.AsFailure(err).Error()))
}

var (
	errNoOutput = errors.New("the VM has no output")
	// controlSequence matches the colors, cursor movements and commands for the terminal in the output of systemd.
	controlSequence = regexp.MustCompile(`\x1b(\[[0-?]*[ -/]*[@-~]|[\]P][^\x07\x1b\n]*(\x07|\x1b\\)|[78M])`)
)

// lastLines returns the last lines of a guest's output that have text, without control characters.
func lastLines(text string, limit int) (lines []string) {
	for line := range strings.Lines(controlSequence.ReplaceAllString(text, "")) {
		line = strings.TrimSpace(output.OneLine(line))
		if line != "" {
			lines = append(lines, output.Shorten(line, outputLineLength))
		}
	}
	return lines[max(0, len(lines)-limit):]
}
