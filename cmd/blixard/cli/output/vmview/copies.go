package vmview

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/core/copies"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/bootspec"
)

// CopiesText returns the column COPIES ON, such as "n1 (writer), n2 (42%), n3". node is the host of a
// disk that is not replicated.
func CopiesText(node string, r *blixardv1.Replication) string {
	if len(r.GetCopies()) == 0 {
		return node
	}
	return strings.Join(resource.Each(r.GetCopies(), copyText), ", ")
}

func copyText(c *blixardv1.VolumeCopy) string {
	var marks []string
	if c.Writer {
		marks = append(marks, "writer")
	}
	if c.State != blixardv1.CopyState_COPY_STATE_READY {
		marks = append(marks, unreadyText(c))
	}
	if len(c.Differences) > 0 {
		marks = append(marks, "differs")
	}
	if c.Verifying {
		marks = append(marks, fmt.Sprintf("verifying %d%%", c.VerifyPercent))
	}

	if len(marks) == 0 {
		return c.Node
	}
	return c.Node + " (" + strings.Join(marks, ", ") + ")"
}

// unreadyText returns the obstacle, the progress or the state of a copy that is not ready.
func unreadyText(c *blixardv1.VolumeCopy) string {
	hasObstacle := c.Obstacle != blixardv1.CopyObstacle_COPY_OBSTACLE_UNSPECIFIED
	switch {
	case hasObstacle && c.State != blixardv1.CopyState_COPY_STATE_ABSENT:
		return output.KebabCase(c.Obstacle.String(), "COPY_OBSTACLE_")
	case c.State == blixardv1.CopyState_COPY_STATE_CATCHING_UP:
		return fmt.Sprintf("%d%%", c.Percent)
	}
	return output.KebabCase(c.State.String(), "COPY_STATE_")
}

// ReplicationNotes returns a line for each reason why a volume has fewer in-sync copies than it should,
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
	notes = append(notes, FaultNotes(volume, r)...)

	writer := all[0]
	hasOtherInSync := slices.ContainsFunc(all[1:], (*blixardv1.VolumeCopy).GetInSync)
	outdated := slices.IndexFunc(all, func(c *blixardv1.VolumeCopy) bool {
		return c.State == blixardv1.CopyState_COPY_STATE_OUTDATED && !c.Partial
	})
	switch {
	case r.RecoverFrom != "":
		notes = append(notes, "The recovery of "+volume+" is "+RecoveryText(r))
	case outdated >= 0 && !hasOtherInSync:
		notes = append(notes, fmt.Sprintf("Only %s has had all writes to %s. "+
			"'blixard volume recover %[2]s --from %s' continues without the newest ones",
			writer.Node, volume, all[outdated].Node))
	case len(all) < int(r.WantedCopies):
		notes = append(notes, ShortageNote(volume, r))
	}
	return notes
}

// ShortageNote returns the note for a volume that has no host for one of its copies.
func ShortageNote(volume string, r *blixardv1.Replication) string {
	return fmt.Sprintf("%s should have %d copies, and has %d. Each copy needs a host that could run its VM, "+
		"with enough space and without an orphaned disk of the volume (blixard disk list --orphaned)",
		volume, r.WantedCopies, len(r.Copies))
}

// FaultNotes returns a line for each copy of a volume that differs, makes no progress or has gone back in time.
func FaultNotes(volume string, r *blixardv1.Replication) (notes []string) {
	for _, c := range r.GetCopies() {
		subject := fmt.Sprintf("The copy of %s on %s ", volume, c.Node)
		if obstacle := obstacleText(volume, r, c); obstacle != "" {
			notes = append(notes, subject+obstacle)
		}
		if len(c.Differences) > 0 && r.RepairFrom == "" {
			advice := "'blixard volume repair " + volume + " --from HOST' keeps the version of one host"
			notes = append(notes, subject+DifferenceText(r, c)+". "+advice)
		}
	}

	if r.GetRepairFrom() != "" {
		notes = append(notes, volume+" is being repaired from "+r.RepairFrom)
	}
	return notes
}

// DifferenceText returns the predicate of a sentence about a copy with differences.
func DifferenceText(r *blixardv1.Replication, c *blixardv1.VolumeCopy) string {
	return fmt.Sprintf("differs from the writer on %s within %s", r.Copies[0].Node, output.Bytes(resource.DifferingBytes(c)))
}

// obstacleText returns the predicate of a sentence that names the obstacle of a copy and what happens next, or "".
func obstacleText(volume string, r *blixardv1.Replication, c *blixardv1.VolumeCopy) string {
	const replaced = ", and is replaced after copy-absence (default 10 min) if another host fits"
	writer := r.Copies[0].Node
	hasInSyncCopy := slices.ContainsFunc(r.Copies, (*blixardv1.VolumeCopy).GetInSync)

	switch c.Obstacle {
	case blixardv1.CopyObstacle_COPY_OBSTACLE_QUEUED:
		return "catches up when that host has finished other copies"
	case blixardv1.CopyObstacle_COPY_OBSTACLE_UNREACHABLE:
		return "does not answer the writer on " + writer + replaced
	case blixardv1.CopyObstacle_COPY_OBSTACLE_TOO_SLOW:
		return "is too slow to catch up" + replaced
	case blixardv1.CopyObstacle_COPY_OBSTACLE_WRITER_UNREADABLE:
		return fmt.Sprintf("can't catch up, because %s can't read some blocks. 'blixard volume repair %s --from %s' accepts its version of them, "+
			"which may be outdated", writer, volume, c.Node)
	case blixardv1.CopyObstacle_COPY_OBSTACLE_ROLLED_BACK:
		if hasInSyncCopy || r.RecoverFrom != "" {
			return "has gone back in time, and is not used"
		}
		return fmt.Sprintf("has gone back in time, and no in-sync copy is left. 'blixard volume recover %s --from %s' continues with it, "+
			"and loses the newer writes", volume, c.Node)
	case blixardv1.CopyObstacle_COPY_OBSTACLE_SHRUNK:
		return "has become smaller, and is not used"
	}
	return ""
}

// RecoveryText returns what a recovery of a volume waits for.
func RecoveryText(r *blixardv1.Replication) string {
	if len(r.GetCopies()) == 0 {
		return "waiting for the leases of the old cluster to end; if its machines are off, run 'blixard cluster confirm-off'"
	}
	return fmt.Sprintf("waiting until no VM on %s can write to it, which may take the long lease; "+
		"if that machine is off, run 'blixard node confirm-off %[1]s'", r.Copies[0].Node)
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
	owner, _ := bootspec.SplitName(vm.GetName())
	for _, disk := range vm.GetStatus().GetDisks() {
		if disk.Replication != nil {
			list = append(list, replicated{Replication: disk.Replication, title: "disk " + disk.Name, volume: owner + "/" + disk.Name})
		}
	}
	for _, held := range vm.GetStatus().GetVolumes() {
		if held.Replication != nil {
			list = append(list, replicated{Replication: held.Replication, title: "volume " + held.Volume, volume: held.Volume})
		}
	}
	return list
}

// HasCopies reports whether a disk or a volume of a VM should have more than one copy.
func HasCopies(vm *blixardv1.VM) bool {
	return slices.ContainsFunc(replicatedData(vm), func(r replicated) bool { return r.WantedCopies > 1 })
}

// WhyCopyIsMissing returns why a volume will not get all its copies without a change of the cluster, or "". The copy on an
// absent host is not missing, because the cluster replaces it.
func WhyCopyIsMissing(volume string, r *blixardv1.Replication) string {
	for _, c := range r.GetCopies() {
		if c.State == blixardv1.CopyState_COPY_STATE_FAILED {
			return fmt.Sprintf("the copy of %s on %s has failed: %s", volume, c.Node, output.FirstLine(c.Message))
		}
	}

	// A volume without any copy gets its hosts at the first start of its VM.
	if count := len(r.GetCopies()); count > 0 && count < int(r.WantedCopies) {
		return ShortageNote(volume, r)
	}
	return ""
}

// WhyVMLacksCopy is WhyCopyIsMissing for the disks and the volumes of a VM.
func WhyVMLacksCopy(vm *blixardv1.VM) string {
	for _, data := range replicatedData(vm) {
		if why := WhyCopyIsMissing(data.volume, data.Replication); why != "" {
			return why
		}
	}
	return ""
}

// LowersCopyCount reports whether a disk or a volume of a VM should have fewer copies than before a change.
func LowersCopyCount(old, vm *blixardv1.VM) bool {
	before := map[string]uint32{}
	for _, data := range replicatedData(old) {
		before[data.volume] = data.WantedCopies
	}
	return slices.ContainsFunc(replicatedData(vm), func(r replicated) bool { return r.WantedCopies < before[r.volume] })
}

// CopyProgress returns the state of a VM's copies for a progress line.
func CopyProgress(vm *blixardv1.VM) string {
	var parts []string
	for _, data := range replicatedData(vm) {
		parts = append(parts, data.title+" on "+CopiesText("no host", data.Replication))
	}
	if pending := pendingStandbys(vm); len(pending) > 0 {
		parts = append(parts, "the system to "+strings.Join(pending, ", "))
	}
	return strings.Join(parts, "; ")
}

// copyNotes describes the copies of a VM's data, and what the loss of its host would mean.
func copyNotes(vm *blixardv1.VM) (notes []string) {
	all := replicatedData(vm)
	for _, r := range all {
		notes = append(notes, "Copies of "+r.title+": "+CopiesText("none yet", r.Replication))
		notes = append(notes, ReplicationNotes(r.volume, r.Replication)...)
	}

	needsRestart := slices.ContainsFunc(all, func(r replicated) bool { return r.RestartVm == vm.Name })
	if needsRestart && !vm.Status.RestartPending {
		notes = append(notes, RestartNote(vm.Name))
	}
	if (HasCopies(vm) && vm.Status.Node != "") || lacksSystemElsewhere(vm) {
		notes = append(notes, HostLossNote(vm))
	}
	return notes
}

func lacksSystemElsewhere(vm *blixardv1.VM) bool {
	return vm.GetStatus().GetHostLossRisk() == string(copies.NoSystem)
}

// HostLossNote returns what would happen to a VM with copies, or without a second copy of its system, if its host were lost now.
func HostLossNote(vm *blixardv1.VM) string {
	status := vm.GetStatus()
	start := fmt.Sprintf("If %s is lost now, %s ", strings.TrimSpace("the host "+status.GetNode()), vm.GetName())
	others := strings.Join(status.GetCopyNodes(), " or ")

	switch {
	case vm.GetEffectiveSpec().GetOneOff():
		return start + "ends, because it is a one-off"
	case status.GetSurvivesHostLoss():
		return start + "starts on " + others + " with all its data"
	case lacksSystemElsewhere(vm):
		return start + "does not start elsewhere, because no other host has its system (blixard vm explain " + vm.GetName() + ")"
	case others == "":
		return start + "is down until that host returns, because no other host has an in-sync copy of all its data"
	case vm.GetEffectiveSpec().GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT:
		return start + "starts on " + others + " with all its data after 'blixard node confirm-off " + status.GetNode() + "'"
	}
	return start + "does not start by itself, although " + others + " has all its data (blixard vm explain " + vm.GetName() + ")"
}
