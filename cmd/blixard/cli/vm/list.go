package vm

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type listCmd struct {
	Label map[string]string `short:"l" mapsep:"none" placeholder:"KEY=VALUE" help:"Only VMs with this label. Repeatable."`
	Stale bool              `help:"Read the local state of the server, which may lag behind."`
	Watch bool              `short:"w" help:"Show each change as it occurs."`
}

func (c *listCmd) Run(s *session.Session) error {
	if c.Watch {
		return c.watchVMs(s)
	}
	all, err := s.ListVMs(c.Label, c.Stale)
	if err != nil {
		return err
	}
	return s.Print(all, vmview.Table(all.GetVms()...))
}

// watchVMs prints VMs as they change, until the user interrupts it.
func (c *listCmd) watchVMs(s *session.Session) error {
	if c.Stale {
		return failure.Usagef("--watch cannot be combined with --stale")
	}
	w, err := session.NewWatch(s)
	if err != nil {
		return err
	}
	vms := map[string]string{} // names by uid
	return w.FollowChanges(s.CommandContext(), &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Labels: c.Label},
		func(step *blixardv1.WatchResponse, since uint64) error {
			if since != 0 { // the step has every VM that exists
				for _, uid := range slices.Sorted(maps.Keys(vms)) {
					if !slices.ContainsFunc(step.Vms, func(vm *blixardv1.VM) bool { return vm.Uid == uid }) {
						step.Removed = append(step.Removed, &blixardv1.Removal{Kind: blixardv1.Kind_KIND_VM, Name: vms[uid], Uid: uid})
					}
				}
			}
			for _, r := range step.Removed {
				if vms[r.Uid] == "" && len(c.Label) > 0 { // removals are not filtered by labels
					continue
				}
				delete(vms, r.Uid)
				if err := w.PrintLine(r, vmLine(r.Name, "", "Gone", "")); err != nil {
					return err
				}
			}
			for _, vm := range step.Vms {
				vms[vm.Uid] = vm.Name
				note := ""
				if notes := vmview.StatusNotes(vm); len(notes) > 0 {
					note = notes[0]
				}
				if err := w.PrintLine(vm, vmLine(vm.Name, vm.GetStatus().GetNode(), vmview.Phase(vm), note)); err != nil {
					return err
				}
			}
			return nil
		})
}

func vmLine(name, node, phase, note string) string {
	if node == "" {
		node = "-"
	}
	return fmt.Sprintf("%s  %-20s  %-12s  %-11s  %s", time.Now().Format("15:04:05.000"), name, node, phase, note)
}
