package cluster

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/rehearse"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// RehearseCmd is 'blixard rehearse'.
type RehearseCmd struct {
	Lose      []string `placeholder:"NODE|KEY=VALUE|any" predictor:"node" help:"Nodes that fail together. any and KEY=any try each in turn (exit code 7)."`
	Drain     []string `placeholder:"NODE" predictor:"node" help:"Nodes that are drained together."`
	StopLocal bool     `help:"With --drain: as in 'blixard node drain'."`
}

func (c *RehearseCmd) checkFlags() error {
	switch {
	case len(c.Lose) > 0 == (len(c.Drain) > 0):
		return failure.Usagef("use either --lose or --drain, for example 'blixard rehearse --lose any'")
	case c.StopLocal && len(c.Drain) == 0:
		return failure.Usagef("--stop-local requires --drain")
	case len(c.Lose) > 1 && slices.ContainsFunc(c.Lose, isAny):
		return failure.Usagef("--lose %s: any can't be combined with other nodes", strings.Join(c.Lose, ","))
	}
	return nil
}

func isAny(what string) bool { return what == "any" || strings.HasSuffix(what, "=any") }

func (c *RehearseCmd) Run(open session.Opener) error {
	if err := c.checkFlags(); err != nil {
		return err
	}
	s, err := open()
	if err != nil {
		return err
	}
	if len(c.Drain) > 0 {
		return printDrainPlan(s, slices.Compact(slices.Sorted(slices.Values(c.Drain))), c.StopLocal)
	}
	req := &blixardv1.RehearseLossRequest{}
	for _, what := range c.Lose {
		switch key, _, isLabel := strings.Cut(what, "="); {
		case isAny(what) && isLabel:
			req.Each = true
			req.EachLabel = key
		case isAny(what):
			req.Each = true
		case isLabel:
			req.Labels = append(req.Labels, what)
		default:
			req.Names = append(req.Names, what)
		}
	}
	all := &blixardv1.RehearseLossResponse{}
	for more := true; more; more = req.PageToken != "" {
		s.RenewTimeout(s.TimeLimit()) // a large cluster has many pages
		page, err := s.API.Node.RehearseLoss(s.Context(), req)
		if err != nil {
			return err
		}
		all.Losses = append(all.Losses, page.Losses...)
		all.Revision = cmp.Or(all.Revision, page.Revision)
		req.PageToken = page.NextPageToken
	}
	switch {
	case s.Format != output.FormatTable:
		err = s.Print(all, lossTable(all.Losses))
	case req.Each:
		printEachLoss(s.Out, all.Losses)
	case len(all.Losses) == 1:
		printLoss(s.Out, all.Losses[0])
		printAbsent(s.Out, all.Losses[0])
	}
	if err != nil || !req.Each {
		return err
	}
	return checkLosses(all.Losses)
}

// checkLosses returns an error unless the cluster survives each loss.
func checkLosses(losses []*blixardv1.Loss) error {
	var names []string
	hasProcesses := false
	hasOthers := false
	hasVMs := false
	for _, l := range losses {
		if l.Survives {
			continue
		}
		names = append(names, l.Name)
		hasVMs = hasVMs || l.Quorum && len(l.Vms) > 0
		for _, vm := range l.Vms {
			isProcess := vm.Message == rehearse.OnlyDirectoryMessage
			hasProcesses = hasProcesses || isProcess
			hasOthers = hasOthers || rehearse.Reason(vm.Reason) == rehearse.OneCopy && !isProcess
		}
	}
	next := "'blixard node invite' adds a machine"
	if hasOthers {
		next += "; 'blixard vm update NAME --copies 2' protects a VM's disks"
	}
	if hasProcesses {
		next += "; 'blixard vm update NAME --on-host-loss replace' lets a process start elsewhere"
	}
	if hasVMs {
		next += "; 'blixard vm update NAME --on-host-loss wait' accepts that it waits"
	}
	if len(names) == 0 {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitPartial, What: fmt.Sprintf("the cluster would not survive %d of %d losses", len(names), len(losses)),
		Why:  "VMs, a floating address or the quorum depend on " + abbreviateNames(names),
		Next: next,
	}
}

// lossTable lists each VM. The names are those of the started VMs that would not run.
func lossTable(losses []*blixardv1.Loss) output.Table {
	t := output.Table{Head: []string{"LOSS", "VM", "FROM", "OUTCOME", "TO", "AFTER", "WHY"}}
	for _, l := range losses {
		for _, vm := range l.Vms {
			outcome := output.KebabCase(vm.Outcome.String(), "LOSS_OUTCOME_")
			t.Rows = append(t.Rows, []string{l.Name, vm.Vm, vm.Node, outcome, vm.Target, delayText(vm), vm.Message})
			if vm.Reason != "" && vm.Outcome != blixardv1.LossOutcome_LOSS_OUTCOME_STOPPED {
				t.Names = append(t.Names, vm.Vm)
			}
		}
		for _, note := range lossNotes(l) {
			t.Notes = append(t.Notes, l.Name+": "+note)
		}
	}
	t.Names = slices.Compact(slices.Sorted(slices.Values(t.Names)))
	return t
}

func delayText(vm *blixardv1.LossVM) string {
	switch d := vm.Delay.AsDuration(); {
	case d == 0:
		return ""
	case d < 2*time.Minute:
		return fmt.Sprintf("%.0f s", d.Seconds())
	default:
		return fmt.Sprintf("%.0f min", d.Minutes())
	}
}

// printEachLoss prints the losses that the cluster would not survive, and counts the others.
func printEachLoss(w io.Writer, losses []*blixardv1.Loss) {
	var survived, waiting []string
	for _, l := range losses {
		if !l.Survives {
			heading := "If %s is lost:\n"
			if slices.Contains(l.AbsentNodes, l.Name) {
				heading = "While %s does not respond:\n"
			}
			fmt.Fprintf(w, heading, output.OneLine(l.Name))
			printLoss(w, l)
			fmt.Fprintln(w)
			continue
		}
		survived = append(survived, l.Name)
		for _, vm := range l.Vms {
			if vm.Outcome == blixardv1.LossOutcome_LOSS_OUTCOME_WAITS {
				waiting = append(waiting, vm.Vm)
			}
		}
	}
	if len(losses) == 0 {
		return
	}
	if len(survived) > 0 {
		line := "All VMs run again after the loss of "
		if len(survived) > 1 {
			line += "any one of "
		}
		line += abbreviateNames(survived)
		if len(waiting) > 0 {
			line += ", except those with on_host_loss wait: " + abbreviateNames(waiting)
		}
		fmt.Fprintln(w, output.OneLine(line)+".")
	}
	printAbsent(w, losses[0])
}

func printAbsent(w io.Writer, l *blixardv1.Loss) {
	if len(l.AbsentNodes) > 0 {
		fmt.Fprintf(w, "The forecast assumes that the nodes which do not respond now stay away: %s.\n", output.OneLine(abbreviateNames(l.AbsentNodes)))
	}
}

// lossLine describes the VMs of a loss that have the same outcome for the same reason.
type lossLine struct {
	first *blixardv1.LossVM
	names []string
}

// printLoss prints one line for each group of VMs, and then the notes.
func printLoss(w io.Writer, l *blixardv1.Loss) {
	var lines []*lossLine
	byText := map[[2]string]*lossLine{}
	for _, vm := range l.Vms {
		key := [2]string{outcomeText(vm, 1), vm.Message}
		if byText[key] == nil {
			byText[key] = &lossLine{first: vm}
			lines = append(lines, byText[key])
		}
		byText[key].names = append(byText[key].names, vm.Vm)
	}
	slices.SortStableFunc(lines, func(a, b *lossLine) int { return cmp.Compare(a.first.Outcome, b.first.Outcome) })
	width := 0
	for _, line := range lines {
		width = max(width, len(fmt.Sprint(len(line.names))))
	}
	tw := tabwriter.NewWriter(w, 0, 8, 3, ' ', 0)
	for _, line := range lines {
		n := len(line.names)
		vm := line.first
		text := strings.Repeat(" ", width-len(fmt.Sprint(n))) + output.Count(n, "VM") + " " + outcomeText(vm, n)
		if vm.Outcome != blixardv1.LossOutcome_LOSS_OUTCOME_RESTARTS {
			text += ": " + abbreviateNames(line.names)
		}
		fmt.Fprint(tw, output.OneLine(text))
		if vm.Message != "" {
			fmt.Fprint(tw, "\t", output.OneLine(vm.Message))
		}
		fmt.Fprintln(tw)
	}
	tw.Flush()
	if len(lines) == 0 {
		fmt.Fprintln(w, "No VM is affected.")
	}
	for _, note := range lossNotes(l) {
		fmt.Fprintln(w, output.OneLine(note))
	}
}

// outcomeText returns the predicate for n VMs with the outcome of vm.
func outcomeText(vm *blixardv1.LossVM, n int) string {
	verb := "stay"
	rest := "stopped"
	switch vm.Outcome {
	case blixardv1.LossOutcome_LOSS_OUTCOME_RESTARTS:
		verb = "run"
		rest = "elsewhere after about " + delayText(vm) + " and a boot"
	case blixardv1.LossOutcome_LOSS_OUTCOME_RESTARTS_EMPTY:
		verb = "run"
		rest = "elsewhere after about " + delayText(vm) + " and a boot, with empty disks"
	case blixardv1.LossOutcome_LOSS_OUTCOME_WAITS:
		verb = "wait"
		rest = "for " + vm.Node
	case blixardv1.LossOutcome_LOSS_OUTCOME_NO_HOST:
		verb = "find"
		rest = "no host"
	case blixardv1.LossOutcome_LOSS_OUTCOME_ENDS:
		verb = "end"
		rest = "on other hosts within " + delayText(vm)
	default:
		if vm.Reason != "" {
			rest += ", and can't start without " + vm.Node
		}
	}
	if n == 1 {
		verb += "s"
	}
	return verb + " " + rest
}

// lossNotes returns the sentences about the volumes, the floating addresses and the quorum.
func lossNotes(l *blixardv1.Loss) (notes []string) {
	if names := l.UnavailableVolumes; len(names) > 0 {
		notes = append(notes, "Volumes without another in-sync copy are unavailable: "+abbreviateNames(names)+".")
	}
	if names := l.DegradedVolumes; len(names) > 0 && l.Quorum {
		notes = append(notes, "Volumes and disks continue with fewer copies: "+abbreviateNames(names)+".")
	}
	for _, a := range l.Addresses {
		if a.Target == "" {
			notes = append(notes, "No host answers at the floating address "+a.Address+".")
		} else {
			notes = append(notes, "The floating address "+a.Address+" moves to "+a.Target+".")
		}
	}
	switch {
	case !l.Quorum:
		return append(notes, "The servers lose their quorum. Nothing can be changed or restarted until a server returns.")
	case len(l.CriticalServers) > 0:
		return append(notes, "The servers keep their quorum. The next loss of "+strings.Join(l.CriticalServers, " or ")+" would stop changes.")
	}
	return append(notes, "The servers keep their quorum.")
}
