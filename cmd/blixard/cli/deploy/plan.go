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
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// plan returns the plan for a source, and its description.
func (c *Cmd) plan(cli *cmdclient.Client, src *source) (*rollout.Plan, *blixardv1.DeployPlan, error) {
	plan, err := c.planWhenIdle(cli, src)
	if refusal, ok := errors.AsType[*rollout.Error](err); ok {
		return nil, nil, &failure.Failure{
			Code: failure.ExitConflict,
			What: output.OneLine(refusal.What),
			Why:  output.OneLine(refusal.Why),
			Next: output.OneLine(refusal.Next),
		}
	}
	if err != nil {
		return nil, nil, err
	}

	description := deploy.Describe(plan)
	if src.files != nil && c.usesServices() {
		description.Paths = src.files.Paths
		description.Notes = append(description.Notes, src.files.Notes...)
		description.Warnings = append(description.Warnings, src.files.Warnings...)
	}
	if unsent := src.edits.Err(); unsent != nil {
		description.Notes = append(description.Notes, "No deploy sends this: "+unsent.What+".")
	}
	if src.restartsBuiltIn(plan) {
		description.Warnings = append(description.Warnings, src.builtIn.RestartWarning)
	}
	if !cli.NoLocalFiles {
		warnOfDocker(cli.Context(), plan, description)
	}
	for _, name := range c.refreshedLater(src) {
		note := "The deploy pulls or builds the image of " + name + " again, and updates the service if the image differs."
		description.Notes = append(description.Notes, note)
	}
	return plan, description, nil
}

// planWhenIdle repeats a plan while it fails only because of an operation that ends by itself, such as a move or a deletion.
func (c *Cmd) planWhenIdle(cli *cmdclient.Client, src *source) (*rollout.Plan, error) {
	const patience = 10 * time.Minute // the default time limit of a move
	deadline := time.Now().Add(patience)

	shown := ""
	for {
		plan, err := deploy.Plan(cli.Context(), cli.API, src.project, c.rolloutOptions(src))
		awaited := deploy.AwaitedOperation(plan, err)
		if awaited == "" || c.DryRun || time.Now().After(deadline) {
			return plan, err
		}

		if awaited != shown {
			fmt.Fprintln(textOutput(cli), "Waiting, because "+output.OneLine(awaited)+".")
			shown = awaited
		}
		select {
		case <-cli.Context().Done():
			return plan, err
		case <-time.After(time.Second):
		}
	}
}

func (c *Cmd) rolloutOptions(src *source) rollout.Options {
	options := rollout.Options{
		Owner:               rollout.Owner{Source: src.origin, Repository: src.repository},
		Named:               c.Only,
		Down:                c.down,
		Rollback:            c.rollback,
		Backup:              c.Backup,
		Saved:               src.saved,
		Prune:               c.Prune,
		DeleteData:          c.Volumes,
		Purge:               c.Purge,
		KeepDirectories:     c.keepsDirectories,
		StartEnded:          c.up.isCompose || src.builtIn != nil,
		AllowFailedPrograms: c.up.isCompose && !c.up.Wait,
		NoDependencies:      c.up.NoDeps,
		RenewUnnamed:        c.up.RenewAnonVolumes,
		Reboot:              c.Reboot,
		NoBootCheck:         !c.BootCheck,
		AllowFailedUnits:    c.AllowFailedUnits,
		BootTimeoutMs:       c.BootTimeout.Milliseconds(),
		ReuseOriginals:      c.Originals(),
	}
	if c.Copies != nil {
		options.CopyCount = *c.Copies
	}
	if c.DefaultMemory != nil {
		options.DefaultMemory = rollout.MemoryRange(*c.DefaultMemory)
	}
	return options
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
		f.Next += "; --skip " + strings.Join(names, ",") + " deploys the others"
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
func (c *Cmd) printItems(w io.Writer, src *source, items []*blixardv1.DeployItem) {
	const padding = 3
	var table strings.Builder
	columns := tabwriter.NewWriter(&table, 0, 0, padding, ' ', 0)
	for _, item := range items {
		isService := vocab.KindOf(item) == vocab.KindService
		name := item.Name
		if !isService {
			name = item.Kind + " " + name
		}

		state := item.State
		isRemovedService := isService && vocab.StateOf(item) == vocab.ItemRemoved
		if isRemovedService && !c.down {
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

// printPlan prints a plan. isComplete means that the command has no shortfall.
func (c *Cmd) printPlan(w io.Writer, src *source, plan *blixardv1.DeployPlan, isComplete bool) {
	if c.lacksProject(plan) {
		return
	}

	c.printItems(w, src, plan.Items)
	if c.down && len(plan.Items) == 0 && !c.needsProject {
		fmt.Fprintf(w, "The cluster has no project %q.\n", src.project.Name)
	}
	if !plan.Changes && isComplete {
		fmt.Fprintln(w, "Nothing to change.")
	}

	for _, path := range plan.Paths {
		fmt.Fprintln(w, "The deploy reads", output.OneLine(path))
	}
	for _, note := range plan.Notes {
		fmt.Fprintln(w, output.OneLine(note))
	}
	for _, warning := range plan.Warnings {
		fmt.Fprintln(w, "Warning:", output.OneLine(warning))
	}
}

// confirm asks on a terminal. Without one, a plan with warnings requires --yes.
func (c *Cmd) confirm(cli *cmdclient.Client, plan *blixardv1.DeployPlan) error {
	if len(plan.Warnings) > 0 && !cli.CanConfirm() {
		next := "add --yes"
		if slices.ContainsFunc(plan.Warnings, isEmptyStartWarning) {
			next = "run the commands in the plan, or add --yes to start without the data"
		}
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "the deploy requires a confirmation; nothing was changed",
			Why:  output.OneLine(strings.Join(plan.Warnings, " ")),
			Next: next,
		}
	}

	switch {
	case c.down:
		return cli.Confirm(c.DeletionQuestion("the project " + plan.Project))
	case c.rollback:
		return cli.Confirm("Roll back?")
	case c.Purge:
		return cli.Confirm("Deploy? The data that the plan deletes are lost permanently.")
	}
	return cli.Confirm("Deploy?")
}
