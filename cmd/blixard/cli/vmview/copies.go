package vmview

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// CopiesText returns the column COPIES, such as "n1 (writer), n2 (42%), n3". node is the host of a
// disk that is not replicated.
func CopiesText(node string, r *blixardv1.Replication) string {
	return cmp.Or(strings.Join(resource.Each(r.GetCopies(), copyText), ", "), node)
}

func copyText(c *blixardv1.VolumeCopy) string {
	var marks []string
	if c.Writer {
		marks = append(marks, "writer")
	}
	switch c.State {
	case blixardv1.CopyState_COPY_STATE_READY:
	case blixardv1.CopyState_COPY_STATE_CATCHING_UP:
		marks = append(marks, fmt.Sprintf("%d%%", c.Percent))
	default:
		marks = append(marks, output.KebabCase(c.State.String(), "COPY_STATE_"))
	}
	if len(marks) == 0 {
		return c.Node
	}
	return c.Node + " (" + strings.Join(marks, ", ") + ")"
}

// ReplicationNotes returns a line for each reason why a volume has fewer current copies than it should,
// except for a restart that is needed.
func ReplicationNotes(volume string, r *blixardv1.Replication) (notes []string) {
	all := r.GetCopies()
	if len(all) == 0 {
		return nil
	}
	for _, c := range all {
		if c.Message != "" {
			notes = append(notes, fmt.Sprintf("The copy of %s on %s has failed: %s", volume, c.Node, output.FirstLine(c.Message)))
		}
	}
	outdated := slices.IndexFunc(all, func(c *blixardv1.VolumeCopy) bool {
		return c.State == blixardv1.CopyState_COPY_STATE_OUTDATED && !c.Partial
	})
	switch {
	case r.RecoverFrom != "":
		notes = append(notes, "The recovery of "+volume+" is "+RecoveryText(r))
	case r.Searching && all[0].Message != "": // no complete copy is left
	case r.Searching:
		notes = append(notes, fmt.Sprintf("The cluster was restored, and waits for the hosts that may have the newest copy of %s. "+
			"'blixard volume recover %[1]s --from HOST' chooses a copy, which may lack writes", volume))
	case outdated >= 0 && !slices.ContainsFunc(all[1:], (*blixardv1.VolumeCopy).GetCurrent):
		notes = append(notes, fmt.Sprintf("Only %s has had all writes to %s. 'blixard volume recover %[2]s --from %s' continues without the newest ones",
			all[0].Node, volume, all[outdated].Node))
	case len(all) < int(r.WantedCopies):
		notes = append(notes, fmt.Sprintf("%s should have %d copies, and has %d. Each copy needs a host that could run its VM, "+
			"with enough space and without a left-behind disk of the volume (blixard disk list --left)",
			volume, r.WantedCopies, len(all)))
	}
	return notes
}

// RecoveryText returns what a recovery of a volume waits for.
func RecoveryText(r *blixardv1.Replication) string {
	if r.GetSearching() || len(r.GetCopies()) == 0 {
		return "waiting for the leases of the old cluster to end; if its machines are off, run 'blixard cluster confirm-off'"
	}
	return fmt.Sprintf("waiting until no VM on %s can write to it, which may take the long lease; if that machine is off, run 'blixard node confirm-off %[1]s'",
		r.Copies[0].Node)
}

// RestartNote returns the note for a VM that must restart before it has copies.
func RestartNote(vm string) string {
	return fmt.Sprintf("%s needs one restart, and the copies are then filled while it runs (blixard vm restart %[1]s)", vm)
}

// replicated is a disk or a volume of a VM that has copies.
type replicated struct {
	*blixardv1.Replication
	title, volume string
}

func replicatedData(vm *blixardv1.VM) (list []replicated) {
	for _, d := range vm.GetStatus().GetDisks() {
		if d.Replication != nil {
			list = append(list, replicated{d.Replication, "disk " + d.Name, d.Volume})
		}
	}
	for _, v := range vm.GetStatus().GetVolumes() {
		if v.Replication != nil {
			list = append(list, replicated{v.Replication, "volume " + v.Volume, v.Volume})
		}
	}
	return list
}

// HasCopies reports whether a disk or a volume of a VM should have more than one copy.
func HasCopies(vm *blixardv1.VM) bool {
	return slices.ContainsFunc(replicatedData(vm), func(r replicated) bool { return r.WantedCopies > 1 })
}

// CopyProgress returns the state of a VM's copies for a progress line.
func CopyProgress(vm *blixardv1.VM) string {
	return strings.Join(resource.Each(replicatedData(vm), func(r replicated) string { return r.title + " on " + CopiesText("no host", r.Replication) }), "; ")
}

// copyNotes describes the copies of a VM's data, and what the loss of its host would mean.
func copyNotes(vm *blixardv1.VM) (notes []string) {
	all := replicatedData(vm)
	for _, r := range all {
		notes = append(notes, "Copies of "+r.title+": "+CopiesText("none yet", r.Replication))
		notes = append(notes, ReplicationNotes(r.volume, r.Replication)...)
	}
	if slices.ContainsFunc(all, func(r replicated) bool { return r.RestartVm == vm.Name }) && !vm.Status.RestartPending {
		notes = append(notes, RestartNote(vm.Name))
	}
	if HasCopies(vm) && vm.Status.Node != "" {
		notes = append(notes, HostLossNote(vm))
	}
	return notes
}

// HostLossNote returns what would happen to a VM with copies if its host were lost now.
func HostLossNote(vm *blixardv1.VM) string {
	st := vm.GetStatus()
	start := fmt.Sprintf("If %s is lost now, %s ", strings.TrimSpace("the host "+st.GetNode()), vm.GetName())
	others := strings.Join(st.GetCopyNodes(), " or ")
	switch {
	case st.GetSurvivesHostLoss():
		return start + "starts on " + others + " with all its data"
	case others == "":
		return start + "waits for that host, because no other host has a current copy of all its data"
	case vm.GetEffectiveSpec().GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT:
		return start + "starts on " + others + " with all its data after 'blixard node confirm-off " + st.GetNode() + "'"
	}
	return start + "does not start by itself, although " + others + " has all its data (blixard vm explain " + vm.GetName() + ")"
}
