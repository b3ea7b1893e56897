package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// drainTimeout is the default --timeout of a drain. Each of many migrations can take a stop grace period
// and a boot.
const drainTimeout = time.Hour

type nodeDrainCmd struct {
	Names     []string `arg:"" name:"name" help:"Names of nodes." predictor:"node"`
	Parallel  *uint32  `placeholder:"2" help:"Number of VMs to move at the same time (default 2)."`
	StopLocal bool     `help:"Stop VMs with local data that cannot move live, until 'blixard node uncordon'."`
	DryRun    bool     `help:"Show where each VM and copy would move, and change nothing."`
}

// Help returns the details for --help.
func (*nodeDrainCmd) Help() string {
	return "The node gets no new VMs, and the copies of disks move too. When the command has succeeded, you can shut the machine down as usual.\n\n" +
		"The drain continues if this command ends. 'blixard node uncordon' ends it."
}

func (c *nodeDrainCmd) Run(cli *cmdclient.Client) error {
	if c.Parallel != nil && *c.Parallel == 0 {
		return failure.Usagef("--parallel 0 is out of range: want 1 to 1000")
	}
	names := sortedSet(c.Names)
	if c.DryRun {
		return printDrainPlan(cli, names, c.StopLocal)
	}

	mayRestart, err := c.askForRestarts(cli, names)
	if err != nil {
		return err
	}

	// Cordon all nodes first, so that no VM moves from one of them to another.
	if len(names) > 1 {
		cordon := func(id, name string) (*blixardv1.Node, error) {
			return cli.API.Node.CordonNode(cli.Context(), &blixardv1.CordonNodeRequest{RequestId: id, Name: name})
		}
		if err := changeNodesQuietly(cli, names, cordon); err != nil {
			return err
		}
	}

	drain := func(id, name string) (*blixardv1.Node, error) {
		request := &blixardv1.DrainNodeRequest{RequestId: id, Name: name, StopLocal: c.StopLocal, LiveOnly: !mayRestart}
		if c.Parallel != nil {
			request.Parallel = *c.Parallel
		}
		return cli.API.Node.DrainNode(cli.Context(), request)
	}
	if !cli.Flags.Wait {
		return changeNodes(cli, names, drain)
	}
	if err := changeNodesQuietly(cli, names, drain); err != nil {
		return err
	}

	cli.ExtendTimeout(drainTimeout)
	return printDrains(cli, names, awaitDrains(cli, names))
}

// askForRestarts lists the VMs that can leave the nodes only with a restart, and requires one consent for all. It reports
// whether the drains may restart VMs. Without such a VM nobody is asked, so a failed live move must not end in a restart.
func (c *nodeDrainCmd) askForRestarts(cli *cmdclient.Client, names []string) (bool, error) {
	plan, err := cli.API.Node.PlanNodeDrain(cli.Context(), &blixardv1.PlanNodeDrainRequest{Names: names, StopLocal: c.StopLocal})
	if err != nil {
		return false, err
	}

	var lines []string
	for _, move := range plan.GetMoves() {
		if move.NeedsRestart {
			lines = append(lines, fmt.Sprintf("  %s: %s", move.Vm, move.Message))
		}
	}
	if len(lines) == 0 {
		return cli.Yes, nil
	}

	heading := "The drain restarts " + output.Count(len(lines), "VM") + ", and may restart others that fail to move live:"
	lines = slices.Insert(lines, 0, heading)
	if cli.Yes { // RequireConsent then prints nothing
		fmt.Fprintln(cli.Err, strings.Join(lines, "\n"))
	}
	return true, cli.RequireConsent("Drain "+abbreviateNames(names)+"?", lines)
}

// sortedSet returns the names in order, each once.
func sortedSet(names []string) []string {
	sorted := slices.Sorted(slices.Values(names))
	return slices.Compact(sorted)
}

// printDrains prints the nodes after a wait, and returns an error unless each is drained.
func printDrains(cli *cmdclient.Client, names []string, drains map[string]*drainState) error {
	var results []output.Result
	drainErr := cli.ForEachName(names, func(name string) error {
		drain := drains[name]
		if drain.err != nil {
			return drain.err
		}

		table := nodeTable(drain.node)
		table.Notes = drainNotes(drain.node)
		if len(names) > 1 && len(table.Notes) > 0 {
			table.Notes[0] = name + ": " + table.Notes[0]
		}
		results = append(results, output.Result{Message: drain.node, Table: table})
		return cmp.Or(checkDrained(drain.node), checkSystemsCopied(drain.node))
	})

	if err := cli.PrintAll(results); err != nil {
		return err
	}
	return drainErr
}

// printDrainPlan prints what would happen if all the nodes were drained together.
func printDrainPlan(cli *cmdclient.Client, names []string, stopLocal bool) error {
	plan, err := cli.API.Node.PlanNodeDrain(cli.Context(), &blixardv1.PlanNodeDrainRequest{Names: names, StopLocal: stopLocal})
	if err != nil {
		return err
	}
	return cli.Print(plan, drainPlanTable(plan, names))
}

// drainState is the progress of one node's drain.
type drainState struct {
	node *blixardv1.Node // as it was last seen
	text string          // the last progress, or why the last poll has failed
	done bool
	err  error
}

func (d *drainState) isOver() bool { return d.done || d.err != nil }

// awaitDrains waits until no VM or copy of these nodes moves, or can move.
func awaitDrains(cli *cmdclient.Client, names []string) map[string]*drainState {
	drains := map[string]*drainState{}
	for _, name := range names {
		drains[name] = &drainState{text: "nothing yet"}
	}

	progress := cli.NewProgress()
	defer progress.Clear()
	var throttle output.Throttle
	start := time.Now()
	interval := 50 * time.Millisecond
	for {
		pending := pollDrains(cli, names, drains)
		if len(pending) == 0 {
			return drains
		}

		text := strings.Join(pending, " | ")
		progress.Set("draining %s (%ds)", text, secondsSince(start))
		if !progress.IsVisible() && throttle.ShouldPrint(text, time.Now()) {
			fmt.Fprintf(cli.Err, "draining %s\n", text)
		}

		if !ctxtime.Sleep(cli.Context(), interval) {
			break
		}
		interval = min(interval*3/2, time.Second)
	}

	for name, drain := range drains {
		if !drain.isOver() {
			drain.err = unfinishedDrain(cli, name, drain.text)
		}
	}
	return drains
}

// unfinishedDrain returns the failure of a wait that has ended before the drain of a node.
func unfinishedDrain(cli *cmdclient.Client, name, lastSeen string) error {
	f := &failure.Failure{
		Code: failure.ExitTimeout,
		What: fmt.Sprintf("node %s: not drained within %s; the cluster continues", name, cli.TimeLimit()),
		Why:  "last seen: " + lastSeen,
		Next: fmt.Sprintf("'blixard node get %s' shows the progress, 'blixard node uncordon %s' ends the drain", name, name),
	}
	if wasInterrupted(cli) {
		f.Code = failure.ExitInterrupted
		f.What = fmt.Sprintf("node %s: interrupted; the cluster continues the drain", name)
	}
	return f
}

// pollDrains updates the drains that are not over, and returns the progress of those that still aren't.
func pollDrains(cli *cmdclient.Client, names []string, drains map[string]*drainState) (pending []string) {
	for _, name := range names {
		drain := drains[name]
		if drain.isOver() {
			continue
		}

		pollDrain(cli, name, drain)
		if !drain.isOver() {
			pending = append(pending, name+": "+drain.text)
		}
	}
	return pending
}

// pollDrain fetches the progress of a drain once, and updates its state.
func pollDrain(cli *cmdclient.Client, name string, drain *drainState) {
	node, err := getNode(cli, name)
	if err != nil {
		switch {
		case cli.IsTimeUp(err): // awaitDrains reports this, with the last progress
		case connect.CodeOf(err) == connect.CodeUnavailable: // the next poll may succeed
			drain.text = failure.AsFailure(err).What
		default:
			drain.err = err
		}
		return
	}

	if node.GetSpec().GetDrain() == nil {
		drain.err = &failure.Failure{
			Code: failure.ExitConflict,
			What: fmt.Sprintf("node %s is not drained any more", name),
			Why:  "the node was uncordoned during the drain",
		}
		return
	}

	drain.node = node
	drain.text = drainText(node)
	drain.done = isDrainAtRest(node)
}

// isDrainAtRest reports whether a drain takes no further action for any VM, copy or system.
func isDrainAtRest(node *blixardv1.Node) bool {
	drain := node.GetStatus().GetDrain()
	for _, move := range drain.GetMoves() {
		if !isFinalStep(move.GetStep()) {
			return false
		}
	}
	return !slices.ContainsFunc(drain.GetCopies(), (*blixardv1.DrainCopy).GetMoving) && len(movingSystems(node)) == 0
}

// isFinalStep reports whether a drain takes no further action for a VM. A VM that fits on no other
// host, or that a broken replica blocks, moves only after another change in the cluster, so the command
// doesn't wait for it.
func isFinalStep(s blixardv1.DrainStep) bool {
	switch s {
	case blixardv1.DrainStep_DRAIN_STEP_STAYS, blixardv1.DrainStep_DRAIN_STEP_STOPPED,
		blixardv1.DrainStep_DRAIN_STEP_WAITS, blixardv1.DrainStep_DRAIN_STEP_BLOCKED:
		return true
	}
	return false
}

// drainText returns the progress of a drain in one line.
func drainText(node *blixardv1.Node) string {
	drain := node.GetStatus().GetDrain()
	moved := int(drain.GetMovedVms())
	total := moved
	vmsByStep := map[blixardv1.DrainStep][]string{}
	for _, move := range drain.GetMoves() {
		step := move.GetStep()
		vmsByStep[step] = append(vmsByStep[step], move.GetVm())
		switch step {
		case blixardv1.DrainStep_DRAIN_STEP_MOVING, blixardv1.DrainStep_DRAIN_STEP_NEXT,
			blixardv1.DrainStep_DRAIN_STEP_WAITS, blixardv1.DrainStep_DRAIN_STEP_BLOCKED:
			total++
		}
	}

	text := fmt.Sprintf("%d of %s moved", moved, output.Count(total, "VM"))
	if total == 0 {
		text = "no VM to move"
	}

	addClause := func(words string, names []string) {
		if len(names) > 0 {
			text += "; " + words + " " + abbreviateNames(names)
		}
	}
	addClause("moving", vmsByStep[blixardv1.DrainStep_DRAIN_STEP_MOVING])
	addClause("stopping", vmsByStep[blixardv1.DrainStep_DRAIN_STEP_STOPPING])
	addClause("no other host for", vmsByStep[blixardv1.DrainStep_DRAIN_STEP_WAITS])
	addClause("waiting for the health of", awaitedReplicas(node))
	addClause("waiting for the copies of", movingCopies(node))
	addClause("copying the systems of", movingSystems(node))
	return text
}

// movingSystems returns the VM and the target of each Nix system that a drain waits for.
func movingSystems(node *blixardv1.Node) (texts []string) {
	for _, system := range node.GetStatus().GetDrain().GetSystems() {
		if system.Error == "" {
			texts = append(texts, system.Vm+" to "+system.Target)
		}
	}
	return texts
}

// checkSystemsCopied returns an error if a host can't copy a Nix system from a node whose drain is at rest.
func checkSystemsCopied(node *blixardv1.Node) error {
	systems := node.GetStatus().GetDrain().GetSystems()
	if len(systems) == 0 {
		return nil
	}

	failed := systems[0]
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: fmt.Sprintf("%s still depends on %s for a Nix system", failed.Vm, node.Name),
		Why:  failed.Target + " can't copy it: " + output.OneLine(failed.Error),
		Next: fmt.Sprintf("keep %s on, repair the Nix store of %s, which keeps trying, and repeat the command", node.Name, failed.Target),
	}
}

// movingCopies returns the volume and the progress of each copy that a drain moves.
func movingCopies(node *blixardv1.Node) (texts []string) {
	for _, c := range node.GetStatus().GetDrain().GetCopies() {
		if !c.Moving {
			continue
		}
		switch {
		case c.Target != "":
			texts = append(texts, fmt.Sprintf("%s to %s (%d%%)", c.Volume, c.Target, c.Percent))
		case c.Percent > 0:
			texts = append(texts, fmt.Sprintf("%s (verifying %d%%)", c.Volume, c.Percent))
		default:
			texts = append(texts, c.Volume)
		}
	}
	return texts
}

// awaitedReplicas returns the sorted names of the replicas that a drain waits for.
func awaitedReplicas(node *blixardv1.Node) []string {
	var names []string
	for _, move := range node.GetStatus().GetDrain().GetMoves() {
		if move.GetAwaitedReplica() != "" {
			names = append(names, move.GetAwaitedReplica())
		}
	}
	return sortedSet(names)
}

// abbreviateNames lists the first few names and counts the rest.
func abbreviateNames(names []string) string {
	const limit = 4
	if len(names) > limit {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
	}
	return strings.Join(names, ", ")
}

// drainNotes returns the progress of a drain, and a line for each remaining VM and copy.
func drainNotes(node *blixardv1.Node) (notes []string) {
	if node.GetSpec().GetDrain() == nil {
		return nil
	}

	notes = append(notes, "drain: "+drainText(node))
	for _, move := range node.GetStatus().GetDrain().GetMoves() {
		notes = append(notes, fmt.Sprintf("  %s: %s", move.GetVm(), move.GetMessage()))
	}
	for _, c := range node.GetStatus().GetDrain().GetCopies() {
		if !c.Moving {
			notes = append(notes, fmt.Sprintf("  the copy of %s stays until another host has replaced it; "+
				"that host needs space, and no orphaned disk of the volume (blixard disk list --orphaned)", c.Volume))
		}
	}
	return notes
}

// checkDrained returns an error with the VMs that a drain has left running.
func checkDrained(node *blixardv1.Node) error {
	var staying, waiting, blocked, notAllowed []string
	var brokenReplica string // that blocks the first VM
	var whyWaiting string    // of the first VM that waits
	for _, move := range node.GetStatus().GetDrain().GetMoves() {
		switch move.GetStep() {
		case blixardv1.DrainStep_DRAIN_STEP_STAYS:
			if move.GetNeedsRestart() && node.GetSpec().GetDrain().GetLiveOnly() {
				notAllowed = append(notAllowed, move.GetVm())
			} else {
				staying = append(staying, move.GetVm())
			}
		case blixardv1.DrainStep_DRAIN_STEP_BLOCKED:
			blocked = append(blocked, move.GetVm())
			brokenReplica = cmp.Or(brokenReplica, move.GetAwaitedReplica())
		case blixardv1.DrainStep_DRAIN_STEP_WAITS:
			waiting = append(waiting, move.GetVm())
			whyWaiting = cmp.Or(whyWaiting, move.GetVm()+": "+move.GetMessage())
		}
	}

	running := slices.Concat(notAllowed, blocked, waiting, staying)
	if len(running) == 0 {
		return nil
	}

	name := node.GetName()
	f := &failure.Failure{Code: failure.ExitPartial, What: name + " still runs " + abbreviateNames(running)}
	switch {
	case len(notAllowed) > 0:
		f.Why = abbreviateNames(notAllowed) + " can leave only with a restart, which was not foreseen when the drain began"
		f.Next = fmt.Sprintf("blixard node drain %s asks for that restart", name)

	case len(blocked) > 0:
		f.Why = fmt.Sprintf("the drain stops %s only while the other replicas of its service are healthy, and %s is broken", blocked[0], brokenReplica)
		f.Next = fmt.Sprintf("repair the replica ('blixard vm explain %[1]s'), or run 'blixard vm stop %[1]s': "+
			"the drain then continues automatically", advice.Word(brokenReplica))

	case len(waiting) > 0:
		f.Why = "no other host can run " + abbreviateNames(waiting) + " now (" + whyWaiting + ")"
		if len(staying) > 0 {
			f.Why += "; " + abbreviateNames(staying) + " cannot leave the host: see --stop-local"
		}
		f.Next = fmt.Sprintf("add a host, or free resources on another one: the VMs then move automatically; "+
			"'blixard node uncordon %s' ends the drain", name)

	default:
		f.Why = "their disks, directories or devices keep them on this host (blixard node drain " + name + " --dry-run shows the reason)"
		f.Next = fmt.Sprintf("blixard node drain %s --stop-local stops them there, until blixard node uncordon %s", name, name)
	}
	return f
}

func drainPlanTable(plan *blixardv1.PlanNodeDrainResponse, nodes []string) output.Table {
	table := output.Table{Head: []string{"VM", "FROM", "STEP", "TO", "WHY"}}
	hasVMs := map[string]bool{}
	for _, move := range plan.GetMoves() {
		hasVMs[move.GetNode()] = true
		step := output.KebabCase(move.GetStep().String(), "DRAIN_STEP_")
		table.AddRow(move.GetVm(), move.GetVm(), move.GetNode(), step, move.GetTarget(), move.GetMessage())
	}

	for _, node := range nodes {
		if !hasVMs[node] {
			table.Notes = append(table.Notes, node+" has no VM")
		}
	}
	for _, c := range plan.GetCopies() {
		table.Notes = append(table.Notes, fmt.Sprintf("the copy of %s on %s %s", c.Volume, c.Node, copyOutcome(c)))
	}
	return table
}

// copyOutcome returns what a drain would do with a copy, as a predicate.
func copyOutcome(c *blixardv1.DrainCopy) string {
	switch {
	case !c.Moving:
		return "stays: no other host can get one, or a VM that stays writes to it"
	case c.Target == "":
		return "is removed: other hosts have enough copies"
	}
	return "is replaced by one on " + c.Target
}
