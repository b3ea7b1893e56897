package deploy

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/deploy"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// plan returns the plan for a source, and its description.
func (c *Cmd) plan(s *session.Session, src *source) (*rollout.Plan, *blixardv1.DeployPlan, error) {
	p, err := deploy.Plan(s.Context(), s.API, src.project, rollout.Options{
		Owner: rollout.Owner{Source: src.origin}, Down: c.Down, Rollback: c.Rollback, Prune: c.Prune, DeleteData: c.Volumes,
		Copies: *cmp.Or(c.Copies, new(uint32)), BuildHere: c.BuildHere,
		NoBootCheck: !c.BootCheck, AllowFailedUnits: c.AllowFailedUnits, BootTimeoutMs: c.BootTimeout.Milliseconds(),
	})
	if e, ok := errors.AsType[*rollout.Error](err); ok {
		err = &failure.Failure{Code: failure.ExitConflict, What: output.OneLine(e.What), Why: output.OneLine(e.Why), Next: output.OneLine(e.Next)}
	}
	if err != nil {
		return nil, nil, err
	}
	text := deploy.Describe(p)
	if src.files != nil && c.usesServices() {
		text.Paths = src.files.Paths
		text.Notes = append(text.Notes, src.files.Notes...)
	}
	for _, name := range c.refreshedLater(src) {
		text.Notes = append(text.Notes, "Each deploy pulls or builds the image of "+name+" again, and updates the service if the image differs.")
	}
	return p, text, nil
}

// firstObstacle returns the error for a plan with a VM that the cluster refuses or has no host for.
func firstObstacle(p *rollout.Plan) error {
	blocked := slices.DeleteFunc(slices.Clone(p.Groups), func(g *rollout.Group) bool { return deploy.Blocked(g) == nil })
	if len(blocked) == 0 {
		return nil
	}
	var names []string
	for _, g := range blocked {
		names = append(names, output.OneLine(g.Name))
	}
	g := blocked[0]
	c := deploy.Blocked(blocked[0])
	f := &failure.Failure{Code: failure.ExitConflict, Why: c.Outcome.NoHostReason, Next: "change the VM or the hosts",
		What: output.OneLine(strings.TrimPrefix(g.Position+": cannot deploy the VM "+c.Name+"; nothing was changed", ": "))}
	if r := c.Outcome.Refusal; r != nil {
		f.Why = strings.TrimPrefix(r.Field+": "+r.Message, ": ")
		f.Next = cmp.Or(r.Advice, "change the VM")
		switch vocab.ErrorReasonOf(r) {
		case vocab.ErrorInvalid:
			f.Code = failure.ExitUsage
		case vocab.ErrorPermissionDenied:
			f.Code = failure.ExitDenied
		}
	}
	// The API has only a sentence for why no host fits, and one reason for many refusals. A wrong match only adds advice.
	if c.Spec.Copies > max(g.Spec.GetCopies(), 1) && strings.Contains(f.Why, "cop") {
		f.Next += "; --copies 1 deploys without copies"
	}
	if len(blocked) < len(p.Groups) {
		f.Next += "; --skip " + strings.Join(names, ",") + " deploys the others"
	}
	return f
}

func (c *Cmd) printPlan(w io.Writer, src *source, plan *blixardv1.DeployPlan) {
	const maxDifferences = 3
	var text strings.Builder
	columns := tabwriter.NewWriter(&text, 0, 0, 3, ' ', 0)
	for _, item := range plan.Items {
		name := strings.TrimPrefix(item.Kind+" "+item.Name, "service ")
		state := item.State
		if vocab.StateOf(item) == vocab.ItemRemoved && vocab.KindOf(item) == vocab.KindService && !c.Down {
			state = "no longer in the " + src.noun()
		}
		differences := strings.Join(item.Differences[:min(len(item.Differences), maxDifferences)], ", ")
		if more := len(item.Differences) - maxDifferences; more > 0 {
			differences += fmt.Sprintf(" and %d more", more)
		}
		fmt.Fprintf(columns, "  %s\t%s\t%s\t%s\n", output.OneLine(name), state, output.OneLine(differences), output.OneLine(item.Effect))
	}
	columns.Flush()
	for line := range strings.Lines(text.String()) {
		fmt.Fprintln(w, strings.TrimRight(line, " \n"))
	}
	if c.Down && len(plan.Items) == 0 {
		fmt.Fprintf(w, "The cluster has no project %q.\n", src.project.Name)
	}
	if !plan.Changes {
		fmt.Fprintln(w, "Nothing to change.")
	}
	for _, path := range plan.Paths {
		fmt.Fprintln(w, "Reads", output.OneLine(path))
	}
	for _, note := range plan.Notes {
		fmt.Fprintln(w, output.OneLine(note))
	}
	for _, warning := range plan.Warnings {
		fmt.Fprintln(w, "Warning:", output.OneLine(warning))
	}
}

// confirm asks on a terminal. Without one, a plan with warnings requires --yes.
func confirm(s *session.Session, plan *blixardv1.DeployPlan) error {
	if len(plan.Warnings) > 0 && !s.CanConfirm() {
		return &failure.Failure{Code: failure.ExitConflict, What: "the deploy requires a confirmation; nothing was changed",
			Why: output.OneLine(strings.Join(plan.Warnings, " ")), Next: "add --yes"}
	}
	return s.Confirm("Deploy?")
}
