package cluster

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/rehearse"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type rehearseCmd struct {
	Lose []string `placeholder:"NODE|KEY=VALUE|any" predictor:"node" help:"Nodes that fail together. any and KEY=any try each in turn (exit code 7)."`
}

// Help returns the details for --help.
func (*rehearseCmd) Help() string {
	return "For a planned move instead of a loss, use 'blixard node drain --dry-run'."
}

func (c *rehearseCmd) checkFlags() error {
	switch {
	case len(c.Lose) == 0:
		return failure.Usagef("--lose is missing: use for example 'blixard cluster rehearse --lose any'")
	case len(c.Lose) > 1 && slices.ContainsFunc(c.Lose, isAny):
		return failure.Usagef("--lose %s: any can't be combined with other nodes", strings.Join(c.Lose, ","))
	}
	return nil
}

func isAny(what string) bool { return what == "any" || strings.HasSuffix(what, "=any") }

func (c *rehearseCmd) Run(open cmdclient.Opener) error {
	if err := c.checkFlags(); err != nil {
		return err
	}
	cli, err := open()
	if err != nil {
		return err
	}

	request := c.lossRequest()
	all, err := rehearseLosses(cli, request)
	if err != nil {
		return err
	}

	switch {
	case cli.Format != output.FormatTable:
		if err := cli.Print(all, lossTable(all.Losses)); err != nil {
			return err
		}
	case request.Each:
		printEachLoss(cli.Out, all.Losses)
	case len(all.Losses) == 1: // without Each, the server returns one loss of all selected nodes
		printLoss(cli.Out, all.Losses[0])
		printAbsent(cli.Out, all.Losses[0])
	}

	if request.Each {
		return checkLosses(all.Losses)
	}
	return nil
}

// lossRequest returns the request for the values of --lose.
func (c *rehearseCmd) lossRequest() *blixardv1.RehearseLossRequest {
	request := &blixardv1.RehearseLossRequest{}
	for _, what := range c.Lose {
		key, _, isLabel := strings.Cut(what, "=")
		switch {
		case isAny(what) && isLabel:
			request.Each = true
			request.EachLabel = key
		case isAny(what):
			request.Each = true
		case isLabel:
			request.Labels = append(request.Labels, what)
		default:
			request.Names = append(request.Names, what)
		}
	}
	return request
}

// rehearseLosses returns all pages of a forecast, with the revision of the first.
func rehearseLosses(cli *cmdclient.Client, request *blixardv1.RehearseLossRequest) (*blixardv1.RehearseLossResponse, error) {
	all := &blixardv1.RehearseLossResponse{}
	for {
		cli.RenewTimeout(cli.TimeLimit()) // a large cluster has many pages
		page, err := cli.API.Node.RehearseLoss(cli.Context(), request)
		if err != nil {
			return nil, err
		}

		all.Losses = append(all.Losses, page.Losses...)
		all.Revision = cmp.Or(all.Revision, page.Revision)
		if page.NextPageToken == "" {
			return all, nil
		}
		request.PageToken = page.NextPageToken
	}
}

// checkLosses returns an error unless the cluster survives each loss.
func checkLosses(losses []*blixardv1.Loss) error {
	var fatal []*blixardv1.Loss
	var names []string
	for _, loss := range losses {
		if !loss.Survives {
			fatal = append(fatal, loss)
			names = append(names, loss.Name)
		}
	}
	if len(fatal) == 0 {
		return nil
	}

	return &failure.Failure{
		Code: failure.ExitPartial,
		What: fmt.Sprintf("the cluster would not survive %d of %d losses", len(fatal), len(losses)),
		Why:  "VMs, a floating address or the quorum depend on " + abbreviateNames(names),
		Next: lossAdvice(fatal),
	}
}

// lossAdvice returns the remedies that apply to some losses which the cluster would not survive.
func lossAdvice(fatal []*blixardv1.Loss) string {
	var hasSingleCopy, hasTie, lacksSystem, hasProcess, hasVMWithQuorum bool
	var absent []string
	for _, loss := range fatal {
		absent = append(absent, loss.AbsentNodes...)
		if loss.Quorum && len(loss.Vms) > 0 {
			hasVMWithQuorum = true
		}
		for _, vm := range loss.Vms {
			switch rehearse.Reason(vm.Reason) {
			case rehearse.OnlyDirectory:
				hasProcess = true
			case rehearse.OneCopy, rehearse.Share:
				if vm.Reason == string(rehearse.Share) || slices.ContainsFunc(vm.Ties, needsMoreThanCopies) {
					hasTie = true
				} else {
					hasSingleCopy = true
				}
			case rehearse.NoSystem:
				lacksSystem = true
			}
		}
	}

	advice := "'blixard node invite' adds a machine"
	if len(absent) > 0 {
		advice = "bring back " + abbreviateNames(sortedSet(absent)) + "; " + advice
	}
	if lacksSystem {
		advice += "; 'blixard vm build NAME --prebuild N' waits until N other hosts have the system of a VM"
	}
	if hasSingleCopy {
		advice += "; 'blixard vm update NAME --copies 2' protects a VM's disks"
	}
	if hasTie {
		advice += "; 'blixard vm explain NAME' shows how to free a VM that is tied to its host"
	}
	if hasProcess {
		advice += "; a process starts elsewhere if its VM comes from 'blixard vm create --on-host-loss replace'"
	}
	if hasVMWithQuorum {
		advice += "; 'blixard vm update NAME --on-host-loss wait' accepts that it waits"
	}
	return advice
}

func needsMoreThanCopies(tie *blixardv1.HostTie) bool {
	return vmspec.KindOfTie(tie) != vmspec.TieOneCopy
}

// lossTable lists each VM. The names are those of the started VMs that would not run.
func lossTable(losses []*blixardv1.Loss) output.Table {
	table := output.Table{Head: []string{"LOSS", "VM", "FROM", "OUTCOME", "TO", "AFTER", "WHY"}}
	for _, loss := range losses {
		for _, vm := range loss.Vms {
			outcome := output.KebabCase(vm.Outcome.String(), "LOSS_OUTCOME_")
			table.Rows = append(table.Rows, []string{loss.Name, vm.Vm, vm.Node, outcome, vm.Target, delayText(vm), vm.Message})
			if vm.Reason != "" && vm.Outcome != blixardv1.LossOutcome_LOSS_OUTCOME_STOPPED {
				table.Names = append(table.Names, vm.Vm)
			}
		}
		for _, note := range lossNotes(loss) {
			table.Notes = append(table.Notes, loss.Name+": "+note)
		}
	}

	table.Names = sortedSet(table.Names)
	return table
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
	if len(losses) == 0 {
		return
	}

	var survived []*blixardv1.Loss
	for _, loss := range losses {
		if loss.Survives {
			survived = append(survived, loss)
			continue
		}

		heading := "If %s is lost:\n"
		if slices.Contains(loss.AbsentNodes, loss.Name) {
			heading = "While %s does not respond:\n"
		}
		fmt.Fprintf(w, heading, output.OneLine(loss.Name))
		printLoss(w, loss)
		fmt.Fprintln(w)
	}

	if len(survived) > 0 {
		fmt.Fprintln(w, output.OneLine(survivalText(survived))+".")
	}
	for _, note := range excessNotes(survived...) {
		fmt.Fprintln(w, output.OneLine(note))
	}
	printAbsent(w, losses[0])
}

// excessNotes returns one note for each VM that stays above its reservation, and that one of the losses affects.
func excessNotes(losses ...*blixardv1.Loss) (notes []string) {
	for _, loss := range losses {
		for _, excess := range loss.MemoryExcesses {
			notes = append(notes, vmspec.DescribeExcess(excess))
		}
	}
	return sortedSet(notes)
}

// survivalText returns a sentence without a period about the losses that the cluster would survive.
func survivalText(survived []*blixardv1.Loss) string {
	var names, waiting, oneOffs, cutOff []string
	for _, loss := range survived {
		names = append(names, loss.Name)
		for _, vm := range loss.Vms {
			switch {
			case vm.Reason == string(rehearse.OneOff):
				oneOffs = append(oneOffs, vm.Vm)
			case vm.Outcome == blixardv1.LossOutcome_LOSS_OUTCOME_WAITS:
				waiting = append(waiting, vm.Vm)
			case vm.Target != "" && len(vm.Ties) > 0:
				cutOff = append(cutOff, vm.Vm)
			}
		}
	}

	text := "All VMs would run again after the loss of "
	if len(names) > 1 {
		text += "any one of "
	}
	text += abbreviateNames(names)
	if len(waiting) > 0 {
		text += ", except those with on_host_loss wait: " + abbreviateNames(waiting)
	}
	if len(oneOffs) > 0 {
		text += "; these one-offs would end: " + abbreviateNames(oneOffs)
	}
	if len(cutOff) > 0 {
		text += "; these would lack a network that exists only inside of their host (see --move-tap): " + abbreviateNames(cutOff)
	}
	return text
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

// groupByOutcome returns the lines for the VMs of a loss, in the order of their outcomes.
func groupByOutcome(vms []*blixardv1.LossVM) []*lossLine {
	type lineKey struct{ outcome, message string }
	var lines []*lossLine
	byKey := map[lineKey]*lossLine{}
	for _, vm := range vms {
		key := lineKey{outcome: outcomeText(vm), message: vm.Message}
		line := byKey[key]
		if line == nil {
			line = &lossLine{first: vm}
			byKey[key] = line
			lines = append(lines, line)
		}
		line.names = append(line.names, vm.Vm)
	}

	slices.SortStableFunc(lines, func(a, b *lossLine) int { return cmp.Compare(a.first.Outcome, b.first.Outcome) })
	return lines
}

// printLoss prints one line for each group of VMs, and then the notes.
func printLoss(w io.Writer, loss *blixardv1.Loss) {
	if len(loss.Vms) == 0 {
		fmt.Fprintln(w, "No VM would be affected.")
	} else {
		printLossLines(w, groupByOutcome(loss.Vms))
	}
	for _, note := range lossNotes(loss) {
		fmt.Fprintln(w, output.OneLine(note))
	}
}

// printLossLines prints the lines with their counts aligned to the right.
func printLossLines(w io.Writer, lines []*lossLine) {
	digits := func(line *lossLine) int { return len(fmt.Sprint(len(line.names))) }
	maxDigits := 0
	for _, line := range lines {
		maxDigits = max(maxDigits, digits(line))
	}

	for _, line := range lines {
		vm := line.first
		indent := strings.Repeat(" ", maxDigits-digits(line))
		text := output.Count(len(line.names), "VM") + " would " + outcomeText(vm)
		if vm.Outcome != blixardv1.LossOutcome_LOSS_OUTCOME_RESTARTS {
			text += ": " + abbreviateNames(line.names)
		}
		if vm.Message != "" {
			text += " (" + vm.Message + ")"
		}
		fmt.Fprintln(w, indent+output.OneLine(text))
	}
}

// outcomeText returns what would happen to a VM, beginning with an infinitive.
func outcomeText(vm *blixardv1.LossVM) string {
	switch vm.Outcome {
	case blixardv1.LossOutcome_LOSS_OUTCOME_RESTARTS, blixardv1.LossOutcome_LOSS_OUTCOME_RESTARTS_EMPTY:
		return "run elsewhere after about " + delayText(vm) + " and a boot"
	case blixardv1.LossOutcome_LOSS_OUTCOME_WAITS:
		if vm.Reason == string(rehearse.OneOff) {
			return "end"
		}
		return "be down until " + vm.Node + " returns"
	case blixardv1.LossOutcome_LOSS_OUTCOME_NO_HOST:
		return "find no host"
	case blixardv1.LossOutcome_LOSS_OUTCOME_ENDS:
		return "be killed on the remaining hosts within " + delayText(vm)
	case blixardv1.LossOutcome_LOSS_OUTCOME_SUSPENDED:
		return "be suspended on the remaining hosts after " + delayText(vm)
	}

	if vm.Reason != "" {
		return "stay stopped, and could not start without " + vm.Node
	}
	return "stay stopped"
}

// lossNotes returns the sentences about the volumes, the hosts that can't freeze, memory, the floating addresses and the quorum.
func lossNotes(loss *blixardv1.Loss) (notes []string) {
	if names := loss.UnavailableVolumes; len(names) > 0 {
		notes = append(notes, "These volumes would be unavailable: "+abbreviateNames(names)+".")
	}
	if names := loss.DegradedVolumes; len(names) > 0 && loss.Quorum {
		notes = append(notes, "These volumes and disks would continue with fewer copies: "+abbreviateNames(names)+".")
	}

	if names := loss.NonFreezingNodes; len(names) > 0 {
		notes = append(notes, "Hosts that can't freeze VMs kill them at the end of a lease, and have longer leases: "+abbreviateNames(names)+
			". 'blixard node get' shows why.")
	}

	notes = append(notes, excessNotes(loss)...)

	for _, address := range loss.Addresses {
		if address.Target == "" {
			notes = append(notes, "No host would answer at the floating address "+address.Address+".")
		} else {
			notes = append(notes, "The floating address "+address.Address+" would move to "+address.Target+".")
		}
		if ports := address.BlockedPorts; len(ports) > 0 {
			notes = append(notes, "No host is left that admits all its ports: the firewall of "+address.Target+" blocks "+abbreviateNames(ports)+
				". 'blixard doctor' there shows how to open them.")
		}
	}

	switch {
	case !loss.Quorum:
		return append(notes, "Too few servers would remain. Nothing could be changed or restarted until one returns.")
	case len(loss.CriticalServers) > 0:
		return append(notes, "The other machines would keep working, unless "+strings.Join(loss.CriticalServers, " or ")+" failed too.")
	}
	return append(notes, "The other machines would keep working.")
}
