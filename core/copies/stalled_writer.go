package copies

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A writer is stalled while its disk hangs or is full. Unlike after a failure of the disk, the guest still exists, and
// continues when the stall ends. So the VM leaves only for a host on which it would run.
//
// Invariant: a guest is killed only for a mirror whose host has tested its disk after the stall was recorded.
// The facts of that host don't suffice, because they are seconds old, and a stall seldom comes alone. Suppose that
// both disks have 45 MiB free, and the guest writes 100 MiB. The writer reports the pause at once, while the facts of the
// mirror still show free space. So the stall requests a DiskTest, which that mirror fails.

// hasStalledWriter reports whether the disk of a volume's writer hangs or is full.
func hasStalledWriter(v *logv1.ClusterVolume) bool {
	fault := v.GetStatus().GetFault()
	isStall := fault == logv1.FileFault_FILE_FAULT_HUNG || fault == logv1.FileFault_FILE_FAULT_FULL
	return isStall && v.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_FAILED
}

// Startable is like the function with that name. A stalled writer is left out only for copies that are better off.
func (s View) Startable(v *logv1.ClusterVolume) []uint64 {
	if !hasStalledWriter(v) {
		return Startable(v)
	}

	better := slices.DeleteFunc(InSyncHosts(v), func(id uint64) bool { return !s.canRelieve(v, id) })
	if len(better) == 0 {
		return InSyncHosts(v)
	}
	return better
}

// canRelieve reports whether the copy on a host is a mirror that has shown that it could end the stall of a volume.
func (s View) canRelieve(v *logv1.ClusterVolume, node uint64) bool {
	mirror := On(v, node).GetMirror()
	return s.mightRelieve(v, node) && hasDiskTestFor(v, mirror) && mirror.PassedDiskTest
}

// mightRelieve is like canRelieve, but relies on the facts of the host, which may be stale.
func (s View) mightRelieve(v *logv1.ClusterVolume, node uint64) bool {
	mirror := On(v, node).GetMirror()
	host := s.Node(node)
	hasWorkingMirror := mirror.IsInSync() && mirror.Error == ""
	if !hasWorkingMirror || !responds(host) {
		return false
	}

	facts := host.Host.Facts
	if facts.GetDiskHangs() {
		return false
	}
	return !needsSpace(v) || facts.GetDiskShortage() == nil
}

// needsSpace reports whether only free space ends the stall of a volume. A nearly full disk is still better than one that hangs.
func needsSpace(v *logv1.ClusterVolume) bool {
	return v.Status.Fault == logv1.FileFault_FILE_FAULT_FULL
}

// hasDiskTestFor reports whether a mirror has the test that suits the stall of its volume.
func hasDiskTestFor(v *logv1.ClusterVolume, mirror *logv1.Mirror) bool {
	return mirror.DiskTest != nil && mirror.DiskTest.NeedsSpace == needsSpace(v)
}

// requestDiskTests requests a test of each mirror that might relieve a stalled writer, and withdraws all other tests.
// So a result outlives neither its stall nor a silence of its host.
func (e *Edit) requestDiskTests() {
	v := e.Volume
	for _, c := range v.Copies {
		mirror := c.GetMirror()
		isNeeded := hasStalledWriter(v) && e.view.mightRelieve(v, c.NodeId)
		switch {
		case isNeeded && !hasDiskTestFor(v, mirror):
			mirror.DiskTest = &logv1.DiskTest{Id: e.view.Index, NeedsSpace: needsSpace(v)}
		case !isNeeded && mirror.GetDiskTest() != nil:
			mirror.DiskTest = nil
		default:
			continue
		}

		mirror.PassedDiskTest = false
	}
}

// MustAbandon reports whether a placed VM has a stalled volume, and another host could run the VM now.
func (s View) MustAbandon(vm *logv1.VM) bool {
	volumes := s.VolumesOf(vm)
	if !slices.ContainsFunc(volumes, hasStalledWriter) {
		return false
	}

	for _, host := range vm.CopyNodes {
		staysStalled := func(v *logv1.ClusterVolume) bool { return hasStalledWriter(v) && !s.canRelieve(v, host) }
		if slices.ContainsFunc(volumes, staysStalled) {
			continue
		}
		if s.CouldRun(vm, s.Node(host)) {
			return true
		}
	}
	return false
}

// describeStalledWriter returns what a placed VM with a stalled volume waits for, or "".
func (s View) describeStalledWriter(vm *logv1.VM, volumes []*logv1.ClusterVolume) string {
	i := slices.IndexFunc(volumes, hasStalledWriter)
	if i < 0 || !s.hostResponds(vm.Placement.NodeId) {
		return ""
	}

	v := volumes[i]
	switch {
	case vm.Placement.Abandoned:
		return text.VolumeNote.With(v.Name, v.Status.Message)
	case v.Status.Fault == logv1.FileFault_FILE_FAULT_HUNG:
		return fmt.Sprintf("%s waits for the disk of %s, because no host with an in-sync copy can take over now", v.Name, v.Node)
	}
	return fmt.Sprintf("%s waits for free space on %s, because the VM moves only to a host with an in-sync copy and free space", v.Name, v.Node)
}

// IsStaleReport is like IsStaleInventory, for the report of a volume's writer. A host can't reconcile volumes while its
// disk hangs, so that fault counts at any revision.
func IsStaleReport(v *logv1.ClusterVolume, r *logv1.VolumeReport, revision uint64) bool {
	hasWriterFile := !r.Absent && !r.Arriving && r.CopyId == v.CopyId
	isAboutWriter := v.Replication != nil && hasWriterFile
	if isAboutWriter && r.Fault == logv1.FileFault_FILE_FAULT_HUNG {
		return false
	}
	return IsStaleInventory(v, revision)
}
