package deploy

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// A proposal is a plan with the description that the user sees and confirms.
type proposal struct {
	plan        *rollout.Plan
	description *blixardv1.DeployPlan
}

// planNow returns the plan for a project, even if a busy VM blocks it.
func planNow(cli *cmdclient.Client, project *rollout.Project, options rollout.Options) (*rollout.Plan, error) {
	plan, err := deploy.Plan(cli.Context(), cli.API, project, options)
	return plan, explainRefusal(err)
}

// planWhenIdle repeats a plan while it fails only because of an operation that ends by itself, such as a move or a deletion.
func planWhenIdle(cli *cmdclient.Client, project *rollout.Project, options rollout.Options) (*rollout.Plan, error) {
	const patience = 10 * time.Minute // the default time limit of a move
	cli.RenewTimeout(cmdclient.BuildTimeout)
	deadline := time.Now().Add(patience)

	shown := ""
	for {
		plan, err := deploy.Plan(cli.Context(), cli.API, project, options)
		awaited := deploy.AwaitedOperation(plan, err)
		if awaited == "" || time.Now().After(deadline) {
			return plan, explainRefusal(err)
		}

		if awaited != shown {
			fmt.Fprintln(textOutput(cli), "Waiting, because "+output.OneLine(awaited)+".")
			shown = awaited
		}
		if !ctxtime.Sleep(cli.Context(), time.Second) {
			return plan, explainRefusal(err)
		}
	}
}

// explainRefusal turns the refusal of a plan into a failure, and returns any other error or nil as it is.
func explainRefusal(err error) error {
	refusal, isRefusal := errors.AsType[*rollout.Error](err)
	if !isRefusal {
		return err
	}
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: output.OneLine(refusal.What),
		Why:  output.OneLine(refusal.Why),
		Next: output.OneLine(refusal.Next),
	}
}

// firstObstacle returns the error for a plan with a VM that the cluster refuses or has no host for.
func (src *source) firstObstacle(plan *rollout.Plan) error {
	var blocked []*rollout.Group
	var names []string
	for _, group := range plan.Groups {
		if deploy.Blocked(group) != nil {
			blocked = append(blocked, group)
			for _, service := range group.Services() {
				names = append(names, output.OneLine(service.Name))
			}
		}
	}
	if len(blocked) == 0 {
		return nil
	}

	// The other services are listed too, so that one round of corrections is enough.
	f := src.explainBlocked(blocked[0])
	for _, group := range blocked[1:] {
		f.Why += project.NextLine + output.OneLine(group.Name+": "+src.explainBlocked(group).Why)
	}
	if len(names) < len(plan.Services()) {
		f.Next += "; --skip " + advice.Word(strings.Join(names, ",")) + " deploys the others"
	}
	return f
}

// explainBlocked returns why a VM of a blocked group can't be deployed.
func (src *source) explainBlocked(group *rollout.Group) *failure.Failure {
	change := deploy.Blocked(group)
	subject := "the VM " + change.Name
	if group.IsPod() {
		var services []string
		for _, service := range group.Services() {
			services = append(services, service.Name)
		}
		subject += ", which runs " + strings.Join(services, ", ")
	}

	what := withPlace(group.Position, "cannot deploy "+subject+"; nothing was changed")
	f := &failure.Failure{
		Code: failure.ExitConflict,
		What: output.OneLine(what),
		Why:  change.Outcome.NoHostReason,
		Next: "add a host, or ask for less of what is missing; each volume, and the files of each container, reserve a tenth of their size limit on disk",
	}

	hypervisor := change.Spec.GetFlake().GetConfig().GetHypervisor()
	flakeNeedsKVM := hypervisor != 0 && hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU
	if flakeNeedsKVM {
		f.Next = `add a host, or ask for less of what is missing; on hosts without KVM, the flake must choose the hypervisor "qemu"`
	}

	if refusal := change.Outcome.Refusal; refusal != nil {
		f.Why = withPlace(src.keyOf(change, refusal.Field), refusal.Message)
		f.Next = cmp.Or(refusal.Advice, "change the VM")
		switch vocab.ErrorReasonOf(refusal) {
		case vocab.ErrorInvalid:
			f.Code = failure.ExitUsage
		case vocab.ErrorPermissionDenied:
			f.Code = failure.ExitDenied
		}
	}

	hasAddedCopies := change.Spec.Copies > max(group.Spec.GetCopies(), 1)
	if hasAddedCopies && change.Outcome.BlockedByCopies {
		f.Next += "; --copies 1 deploys without copies"
	}
	return f
}

// keyOf returns the place in a compose file from which a field of a VM's spec has come, or else the field.
func (src *source) keyOf(change *rollout.Change, field string) string {
	name, ownField := change.OriginOf(field)
	if service := src.files.Service(name); service != nil && service.IsFromCompose() && field != "" {
		return output.OneLine(service.KeyOf(ownField, "").String())
	}
	return field
}

// withPlace puts a position or a field before a message, unless it is empty.
func withPlace(place, message string) string {
	if place == "" {
		return message
	}
	return place + ": " + message
}

// printItems prints a line for each item of a plan, in columns.
func (p proposal) printItems(w io.Writer, src *source) {
	const padding = 3
	var table strings.Builder
	columns := tabwriter.NewWriter(&table, 0, 0, padding, ' ', 0)
	for _, item := range p.description.Items {
		isService := vocab.KindOf(item) == vocab.KindService
		name := item.Name
		if !isService {
			name = item.Kind + " " + name
		}

		state := item.State
		isRemovedService := isService && vocab.StateOf(item) == vocab.ItemRemoved
		if isRemovedService && !p.plan.Options.Down {
			state = "no longer in the " + src.noun()
		}

		differences := summarizeDifferences(item.Differences)
		fmt.Fprintf(columns, "  %s\t%s\t%s\t%s\n", output.OneLine(name), state, output.OneLine(differences), output.OneLine(item.Effect))
	}
	_ = columns.Flush() // a strings.Builder can't fail

	// Empty last columns leave spaces at the end of a line.
	for line := range strings.Lines(table.String()) {
		fmt.Fprintln(w, strings.TrimRight(line, " \n"))
	}
}

// summarizeDifferences lists the first differences, and counts the others.
func summarizeDifferences(differences []string) string {
	const shown = 3
	if len(differences) <= shown {
		return strings.Join(differences, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(differences[:shown], ", "), len(differences)-shown)
}

// show prints a plan, and returns an error if the cluster can't carry it out.
func (p proposal) show(cli *cmdclient.Client, src *source) error {
	w := textOutput(cli)
	p.printItems(w, src)
	if !p.description.Changes && src.shortfall(p.plan) == nil {
		fmt.Fprintln(w, "Nothing to change.")
	}

	for _, path := range p.description.Paths {
		fmt.Fprintln(w, "The deploy reads", output.OneLine(path))
	}
	for _, note := range p.description.Notes {
		fmt.Fprintln(w, output.OneLine(note))
	}
	for _, warning := range p.description.Warnings {
		fmt.Fprintln(w, "Warning:", output.OneLine(warning))
	}
	return src.firstObstacle(p.plan)
}

// A confirmer returns an error unless the user accepts a plan.
type confirmer func(*cmdclient.Client, *blixardv1.DeployPlan) error

// ask returns the confirmer that asks a question on a terminal. Without one, a plan with warnings requires --yes.
func ask(question string) confirmer { return askFor("the deploy", question) }

// askFor is ask for a plan that the error calls by another noun.
func askFor(noun, question string) confirmer {
	return func(cli *cmdclient.Client, plan *blixardv1.DeployPlan) error {
		if len(plan.Warnings) > 0 && !cli.CanConfirm() {
			next := "add --yes"
			if slices.ContainsFunc(plan.Warnings, isEmptyStartWarning) {
				next = "run the commands in the plan, or add --yes to start without the data"
			}
			return &failure.Failure{
				Code: failure.ExitConflict,
				What: noun + " requires a confirmation; nothing was changed",
				Why:  output.OneLine(strings.Join(plan.Warnings, " ")),
				Next: next,
			}
		}

		return cli.Confirm(question)
	}
}
