package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// drainTimeout is the default --timeout of a drain. Each of many migrations can take a stop grace period
// and a boot.
const drainTimeout = time.Hour

type nodeDrainCmd struct {
	Names     []string `arg:"" name:"name" help:"Names of nodes." predictor:"node"`
	Parallel  *uint32  `placeholder:"2" help:"Number of VMs to move at the same time (default 2)."`
	StopLocal bool     `help:"Stop VMs that cannot be moved because of their disks, until 'blixard node uncordon'."`
	DryRun    bool     `help:"Show where each VM and copy would move, as 'blixard rehearse --drain' does."`
}

func (c *nodeDrainCmd) Run(s *session.Session) error {
	parallel := uint32(0)
	if c.Parallel != nil {
		if parallel = *c.Parallel; parallel == 0 {
			return failure.Usagef("--parallel 0 is out of range: want 1 to 1000")
		}
	}
	names := slices.Compact(slices.Sorted(slices.Values(c.Names)))
	if c.DryRun {
		return printDrainPlan(s, names, c.StopLocal)
	}
	if len(names) > 1 {
		// Cordon all nodes first, so that no VM moves from one of them to another.
		if err := s.ChangeEach(names, func(name string) error {
			return s.RunChange(func(id string) error {
				_, err := s.API.Node.CordonNode(s.Context(), &blixardv1.CordonNodeRequest{RequestId: id, Name: name})
				return err
			})
		}); err != nil {
			return err
		}
	}
	drain := func(id, name string) (*blixardv1.Node, error) {
		return s.API.Node.DrainNode(s.Context(), &blixardv1.DrainNodeRequest{RequestId: id, Name: name, Parallel: parallel, StopLocal: c.StopLocal})
	}
	if !s.Flags.Wait {
		return changeNodes(s, names, drain)
	}
	if err := s.ChangeEach(names, func(name string) error {
		return s.RunChange(func(id string) error {
			_, err := drain(id, name)
			return err
		})
	}); err != nil {
		return err
	}
	s.ExtendTimeout(drainTimeout)
	d := awaitDrains(s, names)
	var results []output.Result
	err := s.ForEachName(names, func(name string) error {
		if d[name].err != nil {
			return d[name].err
		}
		n := d[name].seen
		tab := nodeTable(n)
		tab.Notes = drainNotes(n)
		if len(names) > 1 && len(tab.Notes) > 0 {
			tab.Notes[0] = name + ": " + tab.Notes[0]
		}
		results = append(results, output.Result{Message: n, Table: tab})
		return checkDrained(n)
	})
	return cmp.Or(s.PrintAll(results), err)
}

// printDrainPlan prints what would happen if all the nodes were drained together.
func printDrainPlan(s *session.Session, names []string, stopLocal bool) error {
	r, err := s.API.Node.PlanNodeDrain(s.Context(), &blixardv1.PlanNodeDrainRequest{Names: names, StopLocal: stopLocal})
	if err != nil {
		return err
	}
	return s.Print(r, drainPlanTable(r, names))
}

// drainState is the progress of one node's drain. The drain is over when done or err is set.
type drainState struct {
	seen *blixardv1.Node
	last string
	done bool
	err  error
}

// awaitDrains waits until no VM or copy of these nodes moves, or can move.
func awaitDrains(s *session.Session, names []string) map[string]*drainState {
	p := s.NewProgress()
	defer p.Clear()
	start := time.Now()
	all := map[string]*drainState{}
	for _, name := range names {
		all[name] = &drainState{last: "nothing yet"}
	}
	var throttle output.Throttle
	for interval := 50 * time.Millisecond; ; interval = min(interval*3/2, time.Second) {
		var pending []string
		for _, name := range names {
			if d := all[name]; !d.done && d.err == nil {
				pollDrain(s, name, d)
			}
			if d := all[name]; !d.done && d.err == nil {
				pending = append(pending, name+": "+d.last)
			}
		}
		if len(pending) == 0 {
			return all
		}
		text := strings.Join(pending, " | ")
		p.Set("draining %s (%ds)", text, int(time.Since(start).Seconds()))
		if !p.IsVisible() && throttle.ShouldPrint(text, time.Now()) {
			fmt.Fprintf(s.Err, "draining %s\n", text)
		}
		select {
		case <-time.After(interval):
			continue
		case <-s.Context().Done():
		}
		for _, name := range names {
			d := all[name]
			if d.done || d.err != nil {
				continue
			}
			f := &failure.Failure{Code: failure.ExitTimeout,
				What: fmt.Sprintf("node %s: not drained within %s; the cluster continues", name, s.TimeLimit()),
				Why:  "last seen: " + d.last,
				Next: fmt.Sprintf("'blixard node get %s' shows the progress, 'blixard node uncordon %s' ends the drain", name, name)}
			if errors.Is(s.Context().Err(), context.Canceled) {
				f.Code = failure.ExitInterrupted
				f.What = fmt.Sprintf("node %s: interrupted; the cluster continues the drain", name)
			}
			d.err = f
		}
		return all
	}
}

// pollDrain fetches the progress of a drain once, and updates d.
func pollDrain(s *session.Session, name string, d *drainState) {
	n, err := getNode(s, name)
	switch {
	case err == nil && n.GetSpec().GetDrain() == nil:
		d.err = &failure.Failure{
			Code: failure.ExitConflict,
			What: fmt.Sprintf("node %s is not drained any more", name),
			Why:  "the node was uncordoned during the drain",
		}
	case err == nil:
		d.last = drainText(n)
		d.seen = n
		d.done = true
		for _, m := range n.GetStatus().GetDrain().GetMoves() {
			d.done = d.done && isFinalStep(m.GetStep())
		}
		d.done = d.done && !slices.ContainsFunc(n.GetStatus().GetDrain().GetCopies(), (*blixardv1.DrainCopy).GetMoving)
	case s.IsTimeUp(err):
	case connect.CodeOf(err) != connect.CodeUnavailable:
		d.err = err
	default:
		d.last = failure.AsFailure(err).What
	}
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
func drainText(n *blixardv1.Node) string {
	moved := int(n.GetStatus().GetDrain().GetMovedVms())
	byStep := map[blixardv1.DrainStep][]string{}
	remaining := 0
	for _, m := range n.GetStatus().GetDrain().GetMoves() {
		byStep[m.GetStep()] = append(byStep[m.GetStep()], m.GetVm())
		switch m.GetStep() {
		case blixardv1.DrainStep_DRAIN_STEP_MOVING, blixardv1.DrainStep_DRAIN_STEP_NEXT,
			blixardv1.DrainStep_DRAIN_STEP_WAITS, blixardv1.DrainStep_DRAIN_STEP_BLOCKED:
			remaining++
		}
	}
	text := fmt.Sprintf("%d of %d moved", moved, moved+remaining)
	if moved+remaining == 0 {
		text = "no VM to move"
	}
	for _, w := range []struct {
		step blixardv1.DrainStep
		word string
	}{
		{blixardv1.DrainStep_DRAIN_STEP_MOVING, "moving"},
		{blixardv1.DrainStep_DRAIN_STEP_STOPPING, "stopping"},
		{blixardv1.DrainStep_DRAIN_STEP_WAITS, "no other host for"},
	} {
		if names := byStep[w.step]; len(names) > 0 {
			text += "; " + w.word + " " + abbreviateNames(names)
		}
	}
	if awaited := awaitedReplicas(n); len(awaited) > 0 {
		text += "; waiting for the health of " + abbreviateNames(awaited)
	}
	var copying []string
	for _, c := range n.GetStatus().GetDrain().GetCopies() {
		switch {
		case !c.Moving:
		case c.Target != "":
			copying = append(copying, fmt.Sprintf("%s to %s (%d%%)", c.Volume, c.Target, c.Percent))
		case c.Percent > 0:
			copying = append(copying, fmt.Sprintf("%s (verifying %d%%)", c.Volume, c.Percent))
		default:
			copying = append(copying, c.Volume)
		}
	}
	if len(copying) > 0 {
		text += "; waiting for the copies of " + abbreviateNames(copying)
	}
	return text
}

// awaitedReplicas returns the sorted names of the replicas that a drain waits for.
func awaitedReplicas(n *blixardv1.Node) []string {
	var names []string
	for _, m := range n.GetStatus().GetDrain().GetMoves() {
		if m.GetAwaitedReplica() != "" {
			names = append(names, m.GetAwaitedReplica())
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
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
func drainNotes(n *blixardv1.Node) (notes []string) {
	if n.GetSpec().GetDrain() == nil {
		return nil
	}
	notes = append(notes, "drain: "+drainText(n))
	for _, m := range n.GetStatus().GetDrain().GetMoves() {
		notes = append(notes, fmt.Sprintf("  %s: %s", m.GetVm(), m.GetMessage()))
	}
	for _, c := range n.GetStatus().GetDrain().GetCopies() {
		if !c.Moving {
			notes = append(notes, fmt.Sprintf("  the copy of %s stays until another host has replaced it; "+
				"that host needs space, and no orphaned disk of the volume (blixard disk list --orphaned)", c.Volume))
		}
	}
	return notes
}

// checkDrained returns an error with the VMs that a drain has left running.
func checkDrained(n *blixardv1.Node) error {
	var stay, wait, why, blocked []string
	var broken string
	for _, m := range n.GetStatus().GetDrain().GetMoves() {
		switch m.GetStep() {
		case blixardv1.DrainStep_DRAIN_STEP_STAYS:
			stay = append(stay, m.GetVm())
		case blixardv1.DrainStep_DRAIN_STEP_BLOCKED:
			blocked = append(blocked, m.GetVm())
			broken = cmp.Or(broken, m.GetAwaitedReplica())
		case blixardv1.DrainStep_DRAIN_STEP_WAITS:
			wait = append(wait, m.GetVm())
			why = append(why, m.GetVm()+": "+m.GetMessage())
		}
	}
	name := n.GetName()
	if len(blocked) > 0 {
		return &failure.Failure{
			Code: failure.ExitPartial,
			What: fmt.Sprintf("%s still runs %s", name, abbreviateNames(slices.Concat(blocked, wait, stay))),
			Why:  fmt.Sprintf("the drain stops %s only while the other replicas of its service are healthy, and %s is broken", blocked[0], broken),
			Next: fmt.Sprintf("repair the replica ('blixard vm explain %[1]s'), or run 'blixard vm stop %[1]s': the drain then continues automatically", broken),
		}
	}
	if len(wait) > 0 {
		f := &failure.Failure{Code: failure.ExitPartial, What: fmt.Sprintf("%s still runs %s", name, abbreviateNames(append(wait, stay...))),
			Why:  "no other host can run " + abbreviateNames(wait) + " now (" + why[0] + ")",
			Next: fmt.Sprintf("add a host, or free resources on another one: the VMs then move automatically; 'blixard node uncordon %s' ends the drain", name)}
		if len(stay) > 0 {
			f.Why += "; " + abbreviateNames(stay) + " cannot leave the host: see --stop-local"
		}
		return f
	}
	if len(stay) == 0 {
		return nil
	}
	return &failure.Failure{Code: failure.ExitPartial, What: fmt.Sprintf("%s still runs %s", name, abbreviateNames(stay)),
		Why:  "their disks keep them on this host, and they can't move while running (blixard node drain " + name + " --dry-run shows the reason)",
		Next: fmt.Sprintf("blixard node drain %s --stop-local stops them there, until blixard node uncordon %s", name, name)}
}

func drainPlanTable(plan *blixardv1.PlanNodeDrainResponse, nodes []string) output.Table {
	t := output.Table{Head: []string{"VM", "FROM", "STEP", "TO", "WHY"}}
	has := map[string]bool{}
	for _, m := range plan.GetMoves() {
		has[m.GetNode()] = true
		t.AddRow(m.GetVm(), m.GetVm(), m.GetNode(), output.KebabCase(m.GetStep().String(), "DRAIN_STEP_"), m.GetTarget(), m.GetMessage())
	}
	for _, n := range nodes {
		if !has[n] {
			t.Notes = append(t.Notes, n+" has no VM")
		}
	}
	for _, c := range plan.GetCopies() {
		note := "is replaced by one on " + c.Target
		if !c.Moving {
			note = "stays: no other host can get one, or a VM that stays writes to it"
		} else if c.Target == "" {
			note = "is removed: other hosts have enough copies"
		}
		t.Notes = append(t.Notes, fmt.Sprintf("the copy of %s on %s %s", c.Volume, c.Node, note))
	}
	return t
}
