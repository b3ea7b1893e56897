package vm

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The values of the parameter stale of a listing.
const (
	staleRead = true // from the local state of one server, which needs no quorum
	freshRead = false
)

// staleNote follows a table of VMs from a stale read.
const staleNote = "These rows may be old. Without a quorum, VMs on other hosts are shown as running even if they are suspended or killed."

type listCmd struct {
	Label map[string]string `short:"l" mapsep:"none" placeholder:"KEY=VALUE" help:"Only VMs with this label. Repeatable."`
	Stale bool              `help:"Accept an answer that may be out of date. Works without a quorum."`
	Watch bool              `short:"w" help:"Show each change as it occurs."`
}

func (c *listCmd) Run(cli *cmdclient.Client) error {
	if c.Watch {
		return c.watchVMs(cli)
	}
	all, err := cli.ListVMs(c.Label, c.Stale)
	if err != nil {
		return err
	}

	table := vmview.Table(all.GetVms()...)
	table.Notes = append(table.Notes, podNotes(all.GetVms())...)
	if c.Stale {
		table.Notes = append(table.Notes, staleNote)
	}
	return cli.Print(all, table)
}

// watchVMs prints VMs as they change, until the user interrupts it.
func (c *listCmd) watchVMs(cli *cmdclient.Client) error {
	if c.Stale {
		return failure.Usagef("--watch cannot be combined with --stale")
	}
	w, err := cmdclient.NewWatch(cli)
	if err != nil {
		return err
	}

	printer := &vmPrinter{watch: w, hasLabelFilter: len(c.Label) > 0, shown: map[string]string{}}
	request := &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Labels: c.Label}
	return w.FollowChanges(cli.CommandContext(), request, printer.printStep)
}

// vmPrinter prints a line for each change of a VM.
type vmPrinter struct {
	watch          *cmdclient.Watch
	hasLabelFilter bool
	shown          map[string]string // the names of the VMs that exist, by uid
}

func (p *vmPrinter) printStep(step *blixardv1.WatchResponse, since uint64) error {
	removals := step.Removed
	if since != 0 { // the watch has started over, so the step has every VM that exists
		removals = append(removals, p.missedRemovals(step.Vms)...)
	}

	for _, removal := range removals {
		if p.hasLabelFilter && p.shown[removal.Uid] == "" { // the cluster does not filter removals by labels
			continue
		}
		delete(p.shown, removal.Uid)
		if err := p.watch.PrintLine(removal, vmLine(removal.Name, "", "Gone", "")); err != nil {
			return err
		}
	}

	for _, vm := range step.Vms {
		p.shown[vm.Uid] = vm.Name
		note := ""
		if notes := vmview.StatusNotes(vm); len(notes) > 0 {
			note = notes[0]
		}
		line := vmLine(vm.Name, vm.GetStatus().GetNode(), vmview.Phase(vm), note)
		if err := p.watch.PrintLine(vm, line); err != nil {
			return err
		}
	}
	return nil
}

// missedRemovals returns a removal for each VM that was shown, and is not among the existing ones.
func (p *vmPrinter) missedRemovals(existing []*blixardv1.VM) (removals []*blixardv1.Removal) {
	for _, uid := range slices.Sorted(maps.Keys(p.shown)) {
		exists := slices.ContainsFunc(existing, func(vm *blixardv1.VM) bool { return vm.Uid == uid })
		if !exists {
			removals = append(removals, &blixardv1.Removal{Kind: blixardv1.Kind_KIND_VM, Name: p.shown[uid], Uid: uid})
		}
	}
	return removals
}

func vmLine(name, node, phase, note string) string {
	if node == "" {
		node = "-"
	}
	return fmt.Sprintf("%s  %-20s  %-12s  %-11s  %s", time.Now().Format("15:04:05.000"), name, node, phase, note)
}
