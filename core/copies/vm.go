package copies

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Survives reports whether a VM would start on another host with all its data, if its host were lost now.
func Survives(vm *logv1.VM) bool {
	return len(vm.GetCopyNodes()) > 0 && vm.Spec.GetOnHostLoss() != blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
}

// IsRestoring reports whether a snapshot is about to replace the disks of a VM, whose mirrors must then stay out of sync.
// A paused VM has not begun with that, or has finished. Both arguments may be nil.
func IsRestoring(vm *logv1.VM, from *logv1.VMSnapshot) bool {
	if vm.GetRestore() == nil || from.GetState() != logv1.SnapshotState_SNAPSHOT_STATE_READY {
		return false
	}

	mayStart := vm.Placement != nil && !vm.Placement.Held
	shouldRun := vm.Run && !record.HasFinished(vm)
	return mayStart && shouldRun && vm.Status.GetPhase() != logv1.Phase_PHASE_PAUSED
}

// Writer returns the VM whose volumes a volume stays beside, or nil. users yields the VMs that hold the volume, and
// whether they only read it. An idle VM counts only if all are, and then a placed one is preferred,
// above all one on the volume's host.
func Writer(v *logv1.ClusterVolume, users iter.Seq2[*logv1.VM, bool]) (stopped *logv1.VM) {
	for vm, readOnly := range users {
		if !isIdle(vm) {
			if readOnly {
				return nil
			}
			return vm
		}
		if readOnly {
			continue
		}

		if stopped.GetPlacement() == nil {
			stopped = vm
			continue
		}
		if isBeside(vm, v) && !isBeside(stopped, v) {
			stopped = vm
		}
	}
	return stopped
}

// isIdle reports whether a VM neither may run nor moves its volumes.
func isIdle(vm *logv1.VM) bool { return vm.Deallocated && !record.IsMigrating(vm) }

func isBeside(vm *logv1.VM, v *logv1.ClusterVolume) bool {
	return vm.Placement != nil && vm.Placement.NodeId == v.GetNodeId()
}

// NewGroup returns the group of a volume and its Writer. uses is the argument of Writer for the volume with a uid.
// The caller sets Target, IsRestoring and Candidates.
func (s View) NewGroup(v *logv1.ClusterVolume, writer *logv1.VM, uses func(uid string) iter.Seq2[*logv1.VM, bool]) (g Group) {
	g.Writer = writer
	if writer == nil {
		g.Volumes = append(g.Volumes, v)
	}
	for _, hold := range writer.GetVolumes() {
		held := s.Volume(hold.Uid)
		writesReplicated := held.GetReplication() != nil && !hold.ReadOnly
		if !writesReplicated || slices.Contains(g.Volumes, held) {
			continue
		}
		// A volume that several VMs hold belongs only to the group of its own Writer.
		if Writer(held, uses(hold.Uid)).GetUid() == writer.Uid {
			g.Volumes = append(g.Volumes, held)
		}
	}

	g.Host = writer.GetPlacement().GetNodeId()
	for _, vm := range claimants(g.Volumes, uses) {
		switch {
		case vm.Placement != nil:
			g.IsInUse = true
		case g.Host != 0: // the first host that was found stays
		case vm == writer:
			g.Host = s.requiredHostOfWriter(vm)
		default:
			g.Host = s.requiredHost(vm)
		}
	}

	isOpen := func(v *logv1.ClusterVolume) bool { return !s.isClosed(v, uses(v.Uid)) }
	g.IsClosed = !slices.ContainsFunc(g.Volumes, isOpen)
	return g
}

// isClosed reports whether no VM has a volume open, moves it, or still needs a copy of it on another host.
func (s View) isClosed(v *logv1.ClusterVolume, users iter.Seq2[*logv1.VM, bool]) bool {
	for vm := range users {
		mayRun := vm.Placement != nil && !vm.Deallocated
		if mayRun || vm.Migration.GetOther() != nil {
			return false
		}
	}
	return v.NodeId == 0 || !s.isApart(v, users)
}

// claimants returns the VMs that decide where the writers of volumes are. An idle VM yields to one that is started
// or moves, and to another idle one that is beside the writers.
func claimants(volumes []*logv1.ClusterVolume, uses func(uid string) iter.Seq2[*logv1.VM, bool]) []*logv1.VM {
	var started, beside, others []*logv1.VM
	for _, v := range volumes {
		for vm := range uses(v.Uid) {
			switch {
			case !isIdle(vm):
				started = append(started, vm)
			case isBeside(vm, volumes[0]):
				beside = append(beside, vm)
			default:
				others = append(others, vm)
			}
		}
	}

	switch {
	case len(started) > 0:
		return started
	case len(beside) > 0:
		return beside
	}
	return others
}

// requiredHost returns the only host on which an unplaced VM can start, or 0.
func (s View) requiredHost(vm *logv1.VM) uint64 {
	return s.hostOfFixedData(vm, s.isUnreplicated)
}

// requiredHostOfWriter is requiredHost for the Writer of a group. A volume that the VM only reads keeps
// its own number of copies. So either that volume or the VM's disks may be on a single host.
func (s View) requiredHostOfWriter(vm *logv1.VM) uint64 {
	return s.hostOfFixedData(vm, func(hold *logv1.VolumeHold) bool { return hold.ReadOnly || s.isUnreplicated(hold) })
}

func (s View) isUnreplicated(hold *logv1.VolumeHold) bool {
	return s.Volume(hold.Uid).GetReplication() == nil
}

// hostOfFixedData returns the host of a VM's share, of its first volume that can't follow it, or of its snapshot, or 0.
func (s View) hostOfFixedData(vm *logv1.VM, isFixed func(*logv1.VolumeHold) bool) uint64 {
	if record.IsTiedByShare(vm) {
		return vm.ShareNodeId
	}
	for _, hold := range vm.Volumes {
		if host := s.Volume(hold.Uid).GetNodeId(); host != 0 && isFixed(hold) {
			return host
		}
	}
	return vm.Restore.GetNodeId()
}

// CommonHosts returns VM.copy_nodes. The result is nil if the VM has data that no mirror has.
func (s View) CommonHosts(vm *logv1.VM) (nodes []uint64) {
	if record.IsTiedByShare(vm) {
		return nil
	}

	for i, hold := range vm.Volumes {
		v := s.Volume(hold.Uid)
		if hold.ReadOnly || v.GetReplication() == nil {
			return nil
		}

		if i == 0 {
			nodes = InSyncHosts(v)
		} else {
			nodes = intersect(nodes, InSyncHosts(v))
		}
	}

	nodes = slices.DeleteFunc(nodes, func(id uint64) bool { return id == vm.Placement.GetNodeId() })
	slices.Sort(nodes)
	return nodes
}

// VolumesOf returns the replicated volumes that a VM holds.
func (s View) VolumesOf(vm *logv1.VM) (list []*logv1.ClusterVolume) {
	for _, h := range vm.Volumes {
		if v := s.Volume(h.Uid); v.GetReplication() != nil {
			list = append(list, v)
		}
	}
	return list
}

// HasCopiesOn reports whether a host has an in-sync copy of each replicated volume of a VM.
func (s View) HasCopiesOn(vm *logv1.VM, node uint64) bool {
	lacksCopy := func(v *logv1.ClusterVolume) bool { return !slices.Contains(InSyncHosts(v), node) }
	return !slices.ContainsFunc(s.VolumesOf(vm), lacksCopy)
}

// AwaitsWriter reports whether a placed VM can't start, because another VM has taken one of its volumes to another host
// while it was stopped. Such a VM must leave.
func (s View) AwaitsWriter(vm *logv1.VM) bool {
	return slices.ContainsFunc(s.VolumesOf(vm), func(v *logv1.ClusterVolume) bool { return v.NodeId != vm.Placement.NodeId })
}

// MustLeave reports whether a placed VM can only continue on another host, or after a recovery.
func (s View) MustLeave(vm *logv1.VM) bool {
	host := vm.Placement.NodeId
	hasOtherHost := slices.ContainsFunc(vm.CopyNodes, s.hostResponds)

	for _, v := range s.VolumesOf(vm) {
		if v.Replication.RecoverFrom != 0 { // a recovery waits until no instance can use the volume
			return true
		}

		hosts := Startable(v)
		if hasStalledWriter(v) { // see MustAbandon
			hosts = InSyncHosts(v)
		}
		hasBetterCopy := len(hosts) > 0 && hosts[0] != host
		if !hasBetterCopy {
			continue
		}

		isUnusable := v.NodeId != host || hasLostWriter(v)
		if hasOtherHost || isUnusable {
			return true
		}
	}
	return false
}

// Risk is a reason why a VM would not start on another host with its data, if its own were lost now.
type Risk string

// The risks, in the order of their precedence. Their values are labels of a metric.
const (
	NoCopy     Risk = "NoCopy"
	Waits      Risk = "Waits" // by its on_host_loss
	NoQuorum   Risk = "NoQuorum"
	NoHostFits Risk = "NoHostFits"
	LongLease  Risk = "LongLease" // its host can't enforce the short one
	NoSystem   Risk = "NoSystem"  // no other host has or can copy the Nix system that it would start
)

// Risk returns the first risk of a VM, or "". fits reports whether a host could run the VM now.
func (s View) Risk(vm *logv1.VM, servers iter.Seq[*logv1.Node], fits func(*logv1.Node) bool) Risk {
	hostFits := func(id uint64) bool { return fits(s.Node(id)) }

	switch {
	case !slices.ContainsFunc(vm.CopyNodes, s.hostResponds):
		return NoCopy
	case !Survives(vm):
		return Waits
	}
	return s.RiskOfMove(vm, servers, func() bool { return slices.ContainsFunc(vm.CopyNodes, hostFits) })
}

// RiskOfMove is Risk for a VM whose data and policy let it leave. hasHost reports whether another host could run it now.
func (View) RiskOfMove(vm *logv1.VM, servers iter.Seq[*logv1.Node], hasHost func() bool) Risk {
	switch {
	case !hasQuorumWithout(servers, vm.Placement.GetNodeId()):
		return NoQuorum
	case !hasHost():
		return NoHostFits
	case vm.Placement != nil && vm.Placement.TargetLease != logv1.LeaseClass_LEASE_CLASS_SHORT:
		return LongLease
	}
	return ""
}

func hasQuorumWithout(servers iter.Seq[*logv1.Node], node uint64) bool {
	var voters, remaining int
	for n := range servers {
		if n.Server != logv1.ServerState_SERVER_STATE_VOTER {
			continue
		}
		voters++
		if n.Id != node && record.Responds(n) {
			remaining++
		}
	}
	return remaining > voters/2
}

// Describe returns whether a placed VM with replicated volumes would survive the loss of its host, or "".
func (s View) Describe(vm *logv1.VM, risk Risk) string {
	volumes := s.VolumesOf(vm)
	if len(volumes) == 0 || vm.Deleting {
		return ""
	}
	if vm.Placement == nil {
		return s.describeAwaitedCopy(vm, volumes)
	}

	if stall := s.describeStalledWriter(vm, volumes); stall != "" {
		return "; " + stall
	}
	if record.IsTiedByShare(vm) {
		return describeShortage(volumes)
	}
	if risk != NoCopy {
		return "; " + s.describeTakeover(vm, risk) + describeShortage(volumes)
	}
	return s.describeNoCopy(vm, volumes)
}

// describeNoCopy is the part of Describe for a placed VM with the risk NoCopy.
func (s View) describeNoCopy(vm *logv1.VM, volumes []*logv1.ClusterVolume) string {
	hasNoSession := func(v *logv1.ClusterVolume) bool { return v.Replication.Epoch == nil }
	isRunning := s.hostResponds(vm.Placement.NodeId) && vm.Status.GetPhase() == logv1.Phase_PHASE_RUNNING
	if isRunning && slices.ContainsFunc(volumes, hasNoSession) {
		return fmt.Sprintf("; it would not survive the loss of its host until 'blixard vm restart %s' begins the copies", vm.Name)
	}

	if advice := s.describeRecovery(volumes); advice != "" {
		return advice
	}
	if s.areScattered(vm, volumes) {
		return fmt.Sprintf("; each disk has an in-sync copy, but no host has them all; 'blixard node remove %s --lost' collects them on one host",
			vm.Placement.Node)
	}
	return "; it would not survive the loss of its host, because no other host has an in-sync copy of all its data" + s.describeRepair(volumes)
}

// describeRecovery returns the command that would recover all volumes from one host, or "".
func (s View) describeRecovery(volumes []*logv1.ClusterVolume) string {
	for _, v := range volumes {
		for _, c := range v.Copies {
			n := s.Node(c.NodeId)
			if n == nil || s.WhyNotRecoverable(v, n) != nil {
				continue
			}
			if _, err := s.Recover(Group{Volumes: volumes}, n); err == nil {
				return fmt.Sprintf("; 'blixard volume recover %s --from %s' continues with an older copy, and loses the newest writes", v.Name, n.Name)
			}
		}
	}
	return ""
}

// describeAwaitedCopy names a volume that lacks a copy on the only host that can run an unplaced VM, or returns "".
func (s View) describeAwaitedCopy(vm *logv1.VM, volumes []*logv1.ClusterVolume) string {
	host := s.Node(s.requiredHost(vm))
	if host == nil {
		return ""
	}

	for _, v := range volumes {
		inSync := InSyncHosts(v)
		if len(inSync) == 0 || slices.Contains(inSync, host.Id) {
			continue
		}

		why := fmt.Sprintf("; %s needs an in-sync copy of %s first", host.Name, v.Name)
		switch {
		case On(v, host.Id) != nil:
			return why + "; 'blixard volume list' shows the progress"
		case hasOtherFile(v, host):
			return why + ", but still has an old file of it; see 'blixard disk list --orphaned'"
		}
		return why + fmt.Sprintf(", and %d MiB of free disk for that", record.VolumeMiB(v))
	}
	return ""
}

// DescribeFaults returns a clause for each copy of a VM's data that differs, has gone back in time or makes no progress.
func (s View) DescribeFaults(vm *logv1.VM) string {
	var b strings.Builder
	add := func(clause string) {
		if clause != "" {
			b.WriteString("; " + clause)
		}
	}

	for _, v := range s.VolumesOf(vm) {
		if hasOutdatedWriter(v) {
			add(s.describeOutdatedWriter(v))
		}
		if !s.hasUsableWriter(v) {
			continue
		}

		for _, c := range v.Copies {
			host := s.Node(c.NodeId).GetName()
			add(s.describeStall(v, c))
			if c.GetMirror().GetQueued() {
				add(fmt.Sprintf("the copy of %s on %s catches up when that host has finished other copies", v.Name, host))
			}
			if canBeRepaired(c.GetMirror()) {
				add(text.CopyDiffers.With(v.Name, host, v.Node, DifferingKiB(c.GetMirror())))
			}
		}
	}
	return b.String()
}

// describeOutdatedWriter returns what a user can do about a writer that has gone back in time, or "" if another copy takes over.
func (s View) describeOutdatedWriter(v *logv1.ClusterVolume) string {
	inSync := InSyncHosts(v)
	switch {
	case len(inSync) == 0:
		return fmt.Sprintf("the copy of %s on %s has gone back in time, and no in-sync copy is left; "+
			"'blixard volume recover %s --from %s' continues with it, and loses the newer writes", v.Name, v.Node, v.Name, v.Node)
	case slices.ContainsFunc(inSync, s.hostResponds):
		return ""
	}
	return fmt.Sprintf("the copy of %s on %s has gone back in time, and only %s has an in-sync copy, so the VM waits for that host; "+
		"if it never returns, 'blixard volume recover %s --from %s' continues without the newer writes",
		v.Name, v.Node, s.Node(inSync[0]).GetName(), v.Name, v.Node)
}

// areScattered reports whether the in-sync copies of a VM on a silent host are on different responding hosts.
func (s View) areScattered(vm *logv1.VM, volumes []*logv1.ClusterVolume) bool {
	hasAllCopies := func(id uint64) bool { return s.HasCopiesOn(vm, id) }
	for _, v := range volumes {
		responding := slices.DeleteFunc(InSyncHosts(v), func(id uint64) bool { return !s.hostResponds(id) })
		if len(responding) == 0 || slices.ContainsFunc(responding, hasAllCopies) {
			return false
		}
	}
	return !s.hostResponds(vm.Placement.NodeId)
}

// describeRepair returns how the first volume that has a usable writer and lacks an in-sync copy gets one, or "".
func (s View) describeRepair(volumes []*logv1.ClusterVolume) string {
	lacksCopy := func(v *logv1.ClusterVolume) bool { return s.hasUsableWriter(v) && len(InSyncHosts(v)) < Wanted(v) }
	i := slices.IndexFunc(volumes, lacksCopy)
	if i < 0 {
		return ""
	}

	v := volumes[i]
	note := describeShortage(volumes[i:])
	for _, c := range v.Copies {
		m := c.GetMirror()
		shouldCatchUp := m != nil && !m.IsInSync() && !m.Retiring
		if !shouldCatchUp {
			continue
		}
		if m.Queued || s.describeStall(v, c) != "" { // DescribeFaults has a clause for this mirror
			continue
		}

		// A mirror that catches up now takes precedence over an absent one.
		host := s.Node(c.NodeId).GetName()
		if m.AbsentSince == 0 {
			return fmt.Sprintf("; the copy of %s on %s is not up to date yet; 'blixard volume list' shows the progress", v.Name, host)
		}
		note = fmt.Sprintf("; the copy of %s on %s catches up when it is usable again, or is replaced after %s if another host fits",
			v.Name, host, text.Millis(s.Settings.GetCopyAbsenceMs()))
	}
	return note
}

// describeTakeover says what the responding hosts with all data of a VM would do after the loss of its host.
func (s View) describeTakeover(vm *logv1.VM, risk Risk) string {
	var names []string
	for _, id := range vm.CopyNodes {
		if n := s.Node(id); responds(n) {
			names = append(names, n.Name)
		}
	}
	hosts := strings.Join(names, " or ")

	switch risk {
	case Waits:
		return fmt.Sprintf("%s has all its data, and takes over only after 'blixard node confirm-off %s'", hosts, vm.Placement.Node)
	case NoQuorum:
		return fmt.Sprintf("%s has all its data, but could not take over, because the servers have no quorum without %s", hosts, vm.Placement.Node)
	case NoHostFits:
		return hosts + " has all its data, but could not run it now"
	case NoSystem:
		return hosts + " has all its data, but could not start it, because it lacks the VM's system"
	case LongLease:
		return fmt.Sprintf("%s has all its data, but would wait for the VM's long lease, or for 'blixard node confirm-off %s'", hosts, vm.Placement.Node)
	}
	return hosts + " can take over with all its data"
}

// describeShortage names the first volume that has fewer in-sync copies than it should, or returns "".
func describeShortage(volumes []*logv1.ClusterVolume) string {
	for _, v := range volumes {
		if has := len(InSyncHosts(v)); has < Wanted(v) {
			return fmt.Sprintf("; %s has %d in-sync copies, and should have %d", v.Name, has, Wanted(v))
		}
	}
	return ""
}

// WhyHostStays returns the refusal for the removal of a host that has the writer or a mirror of one of volumes, or nil.
func WhyHostStays(n *logv1.Node, volumes []*logv1.ClusterVolume) *logv1.Error {
	var retiring *logv1.ClusterVolume
	for _, v := range volumes {
		hasWriter := v.NodeId == n.Id && Wanted(v) > 1
		mirror := On(v, n.Id).GetMirror()
		switch {
		case v.IsDeleting():
		case mirror.GetRetiring():
			retiring = v
		case hasWriter || mirror != nil:
			return text.FailedPrecondition("", text.NodeHasReplica, n.Name, v.Name)
		}
	}

	// Neither a drain nor a lower number speeds up a retirement, so it has its own advice.
	if retiring != nil {
		return text.FailedPrecondition("", text.NodeHasRetiringCopy, n.Name, retiring.Name, retiring.Node)
	}
	return nil
}

// VolumeHosts returns the hosts besides its own that have a volume of a VM, or a copy of one.
func (s View) VolumeHosts(vm *logv1.VM) (nodes []uint64) {
	add := func(id uint64) {
		isOtherHost := id != vm.Placement.GetNodeId() && s.Node(id).GetHost() != nil
		if isOtherHost && !slices.Contains(nodes, id) {
			nodes = append(nodes, id)
		}
	}

	for _, hold := range vm.Volumes {
		v := s.Volume(hold.Uid)
		if v == nil || hold.Leaving {
			continue
		}

		add(v.NodeId)
		for _, c := range v.Copies {
			if c.GetMirror() != nil {
				add(c.NodeId)
			}
		}
	}
	return nodes
}
