package copies

import (
	"cmp"
	"iter"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// maxMirrors leaves room for the replacement of a copy, and for the target of a live move.
const maxMirrors = 5

// Site is the part of the state that the decisions depend on, at one log entry.
type Site struct {
	Generation, Index uint64
	Now               uint64 // logged time, in nanoseconds
	Settings          *logv1.Settings
	Node              func(id uint64) *logv1.Node
	Volume            func(uid string) *logv1.ClusterVolume
	Labels            func(*logv1.Node) map[string]string
	// BusyOn returns the volumes that have a mirror on a host for which IsBusy is true.
	BusyOn func(node uint64) []*logv1.ClusterVolume
	// WallTime is that of the entry. Only Observe needs it.
	WallTime *timestamppb.Timestamp
	// CouldRun reports whether a host could run a placed VM now, if the VM had lost its own.
	CouldRun func(*logv1.VM, *logv1.Node) bool
	// planned has the earlier edits of a plan, whose reservations the nodes don't show yet.
	planned []*Edit
}

// Group is the volumes that one VM writes, or a single volume. Their copies belong on the same hosts.
type Group struct {
	Volumes []*logv1.ClusterVolume
	// Host has the VM, or is the only one that can run it; 0: none.
	Host uint64
	// Target is the target of the VM's live migration, which needs copies too; 0: none.
	Target uint64
	// IsInUse is set if an instance may have one of the volumes open.
	IsInUse bool
	// IsClosed is set if no guest can have a session, and the volumes are where their VMs need them.
	IsClosed bool
	// IsRestoring is the result of the function with that name.
	IsRestoring bool
	// HasReader is set if an instance may have one of the volumes open for reading only.
	HasReader bool
	// IsPaused is set if a user has paused the VM.
	IsPaused bool
	// Candidates yields the hosts that could run the VM and have so many MiB of disk, the emptiest first. None is in an avoided zone.
	Candidates func(mib uint64, avoidedZones []string) iter.Seq[*logv1.Node]
}

func hasLostWriter(v *logv1.ClusterVolume) bool {
	return v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST
}

func isMember(n *logv1.Node) bool { return n.GetHost() != nil && !n.Lost }

func responds(n *logv1.Node) bool {
	return isMember(n) && !n.Host.Suspect && n.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE
}

// isSteady reports whether a host responds and is not being drained.
func (s Site) isSteady(id uint64) bool {
	n := s.Node(id)
	return responds(n) && n.Drain == nil
}

// IsAtRest reports whether Plan certainly changes nothing, if that is true of each volume of the group. The test is cheap.
// users is the argument of Writer.
func (s Site) IsAtRest(v *logv1.ClusterVolume, users iter.Seq2[*logv1.VM, bool]) bool {
	needsStep := func(c *logv1.VolumeCopy) bool {
		m := c.Mirror
		isHealthy := staysInSync(m) && m.AbsentSince == 0 && m.Error == ""
		return !isHealthy || !s.isSteady(c.NodeId) || s.isVerificationDue(m)
	}

	r := v.Replication
	switch {
	case r == nil || v.Deleting:
		return true
	case r.Restoring, Wanted(v) == 1, r.RecoverFrom != 0 || r.RepairFrom != 0:
		return false
	case !s.isSteady(v.NodeId) || v.Status.GetPhase() != logv1.VolumePhase_VOLUME_PHASE_READY:
		return false
	}
	return len(v.Copies) == Wanted(v)-1 && !s.isApart(v, users) && !slices.ContainsFunc(v.Copies, needsStep)
}

// isApart reports whether a user of a volume, or other data of that VM, is on another host than the volume's writer.
func (s Site) isApart(v *logv1.ClusterVolume, users iter.Seq2[*logv1.VM, bool]) bool {
	isOther := func(id uint64) bool { return id != 0 && id != v.NodeId }
	for vm := range users {
		if isOther(cmp.Or(vm.Placement.GetNodeId(), s.requiredHost(vm, false))) {
			return true
		}
		if slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return isOther(s.Volume(h.Uid).GetNodeId()) }) {
			return true
		}
	}
	return false
}

// IsBeingCopied reports whether a responding host is still receiving a copy of a volume, or one is being retired.
func (s Site) IsBeingCopied(v *logv1.ClusterVolume) bool {
	hasWriter := responds(s.Node(v.NodeId)) && v.Status.GetMade() && slices.Contains(InSyncHosts(v), v.NodeId)
	if !hasWriter || v.Replication.GetRestoring() {
		return false
	}

	return slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool {
		m := c.Mirror
		canProgress := m != nil && !isFailing(m) && m.Condition != writerUnreadable
		isChanging := canProgress && !staysInSync(m)
		return responds(s.Node(c.NodeId)) && (c.Removing || isChanging)
	})
}

// Plan returns the next version of each replicated volume of a group, in the group's order.
func (s Site) Plan(g Group) (edits []*Edit) {
	if !g.IsInUse && !isMember(s.Node(g.Host)) {
		g.Host = 0
	}

	for _, v := range g.Volumes {
		e := s.Edit(v)
		edits = append(edits, e)
		s.planned = edits

		if v.Replication.RecoverFrom != 0 {
			e.continueRecovery(g.IsInUse)
		}
		e.trackAbsence()
		if v.Replication.Restoring != g.IsRestoring {
			e.Volume.Replication.Restoring = g.IsRestoring
			e.Reorder()
		}
	}

	// A volume without a host gets one with its VM.
	bound := slices.DeleteFunc(slices.Clone(edits), func(e *Edit) bool { return e.Volume.NodeId == 0 })
	if len(bound) > 0 {
		s.planBound(g, bound)
	}

	if g.IsClosed {
		for _, e := range edits {
			if canEndReplication(e.Volume) {
				e.endReplication()
			}
		}
	}
	return edits
}

// planBound chooses the writers and the mirrors of the volumes of a group that have a host.
func (s Site) planBound(g Group, edits []*Edit) {
	if !g.IsInUse {
		s.promoteIdle(g, edits)
	}

	hosts := s.chooseHosts(g, edits)
	needed := s.neededHosts(edits, hosts)
	for _, e := range edits {
		e.continueRepair(g)
		e.moveCopies(s.hostsFor(e.Volume, hosts), g.Target, needed)
		e.queueCatchUps()
		e.startDueVerifications()
	}
}

// neededHosts returns the hosts that have an in-sync copy of each volume, unless enough of their successors are.
// A VM starts only on such a host, so a small disk must keep its old copy while a large one catches up.
func (s Site) neededHosts(edits []*Edit, hosts []uint64) []uint64 {
	common := InSyncHosts(edits[0].Volume)
	successors := slices.Clone(hosts)
	wanted := len(hosts)
	for _, e := range edits {
		common = slices.DeleteFunc(common, func(id uint64) bool { return !slices.Contains(InSyncHosts(e.Volume), id) })
		own := s.hostsFor(e.Volume, hosts)
		successors = slices.DeleteFunc(successors, func(id uint64) bool { return !slices.Contains(own, id) })
		wanted = min(wanted, Wanted(e.Volume))
	}

	lacksCopy := func(id uint64) bool { return !slices.Contains(common, id) }
	awaitsSuccessor := len(successors) < wanted || slices.ContainsFunc(successors, lacksCopy)
	if awaitsSuccessor {
		return common
	}
	return nil
}

// canEndReplication reports whether a volume has become the single, intact copy that it should be.
func canEndReplication(v *logv1.ClusterVolume) bool {
	hasMirror := slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool { return c.Mirror != nil })
	if Wanted(v) > 1 || hasMirror || hasLostWriter(v) {
		return false
	}
	return v.Replication.RecoverFrom == 0 && v.Replication.RepairFrom == 0
}

// endReplication lets the next guest open the writer's file directly.
func (e *Edit) endReplication() {
	e.Volume.Replication = nil
	e.Volume.Epoch = &logv1.Incarnation{Generation: e.site.Generation, Index: e.site.Index}
	e.Reorder()
}

// trackAbsence notes since when each mirror is unusable, and forgets those whose host is gone.
func (e *Edit) trackAbsence() {
	for _, c := range slices.Clone(e.Volume.Copies) {
		n := e.site.Node(c.NodeId)
		m := c.Mirror
		if m == nil {
			continue
		}

		switch {
		case !isMember(n):
			e.forget(c.NodeId)
		case responds(n) && !isFailing(m):
			m.AbsentSince = 0
		case m.AbsentSince == 0:
			m.AbsentSince = max(e.site.Now, 1)
		}
	}
}

// promoteIdle promotes a mirror of each unused volume whose writer can't stay. A session on the new writer then
// replaces missing copies. All volumes of the group get the same writer, if they can.
func (s Site) promoteIdle(g Group, edits []*Edit) {
	for _, e := range edits {
		v := e.Volume
		hosts := s.Startable(v)

		isBesideVM := v.NodeId == g.Host && !hasLostWriter(v)
		if isBesideVM || len(hosts) == 0 {
			continue
		}

		best := s.mainHost(g, edits)
		canJoinGroup := best != v.NodeId && slices.Contains(hosts, best) && s.isSteady(best)
		isWriterStartable := hosts[0] == v.NodeId
		if isWriterStartable && s.isSteady(v.NodeId) && !canJoinGroup {
			continue
		}

		// Only a writer can pass its data on, so a drained host is better than no working writer.
		mayWrite := s.isSteady
		hasWorkingWriter := isWriterStartable && responds(s.Node(v.NodeId))
		if !hasWorkingWriter && !slices.ContainsFunc(hosts, s.isSteady) {
			mayWrite = func(id uint64) bool { return responds(s.Node(id)) }
		}

		hosts = slices.DeleteFunc(hosts, func(id uint64) bool { return id == v.NodeId || !mayWrite(id) })
		switch {
		case slices.Contains(hosts, best):
			e.Promote(best)
		case len(hosts) > 0:
			e.Promote(hosts[0])
		}
	}
}

// mainHost returns the host for the writers of a group: that of its VM, or else the first writer that can have all its volumes.
func (s Site) mainHost(g Group, edits []*Edit) uint64 {
	var member uint64
	for _, e := range edits {
		n := s.Node(e.Volume.NodeId)
		if !isMember(n) {
			continue
		}

		hasOrphanThere := func(other *Edit) bool {
			return other.Volume.NodeId != n.Id && On(other.Volume, n.Id) == nil && hasOtherFile(other.Volume, n)
		}
		if !slices.ContainsFunc(edits, hasOrphanThere) {
			return cmp.Or(g.Host, n.Id)
		}
		member = cmp.Or(member, n.Id)
	}
	return cmp.Or(g.Host, member, edits[0].Volume.NodeId)
}

// chooseHosts returns the hosts for the copies of a group, the best first. Hosts that have copies are kept.
func (s Site) chooseHosts(g Group, edits []*Edit) []uint64 {
	hosts := []uint64{s.mainHost(g, edits)}
	isShort := func(e *Edit) bool { return s.needsMore(e.Volume, hosts) }

	// There are two rounds, because a host without room for all volumes may suffice for those that are still short.
	existing := rankExistingHosts(g, edits)
	for _, id := range slices.Repeat(existing, 2) {
		if !slices.ContainsFunc(edits, isShort) || slices.Contains(hosts, id) {
			continue
		}
		if n := s.Node(id); isMember(n) && n.Drain == nil && s.canKeep(edits, n, hosts) {
			hosts = append(hosts, id)
		}
	}

	for slices.ContainsFunc(edits, isShort) {
		id := s.chooseNewHost(g, edits, hosts, existing)
		if id == 0 {
			break
		}
		hosts = append(hosts, id)
	}
	return hosts
}

// rankExistingHosts returns the hosts with copies of a group, those with the most first. A writer or an in-sync
// mirror counts twice, and a retiring mirror not at all.
func rankExistingHosts(g Group, edits []*Edit) []uint64 {
	score := map[uint64]int{}
	var existing []uint64
	for _, e := range edits {
		v := e.Volume
		existing = append(existing, v.NodeId)
		score[v.NodeId] += 2
		if g.IsInUse { // such a writer can't be retired, so it outranks each host with only mirrors
			score[v.NodeId] += 2 * len(edits)
		}
		for _, c := range v.Copies {
			if m := c.Mirror; m != nil && !m.Retiring {
				existing = append(existing, c.NodeId)
				score[c.NodeId]++
				if m.InSync {
					score[c.NodeId]++
				}
			}
		}
	}

	slices.SortFunc(existing, func(a, b uint64) int { return cmp.Or(score[b]-score[a], cmp.Compare(a, b)) })
	return slices.Compact(existing)
}

// hostsFor returns the best hosts of a group that can hold one of its volumes, as many as that wants.
func (s Site) hostsFor(v *logv1.ClusterVolume, hosts []uint64) []uint64 {
	hosts = slices.DeleteFunc(slices.Clone(hosts), func(id uint64) bool { return id != v.NodeId && !s.canHold(v, s.Node(id)) })
	return hosts[:min(len(hosts), Wanted(v))]
}

// canHold reports whether a host can get a mirror of a volume, or has one that is not absent for too long.
// A suspect host counts until it is fenced, so that the VMs of a lost host get the free space first.
func (s Site) canHold(v *logv1.ClusterVolume, n *logv1.Node) bool {
	isActive := n.GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
	if m := On(v, n.GetId()).GetMirror(); m != nil {
		// The writer may report the mirror as unreachable before the fence. A replacement from earlier continues.
		hasReplacement := len(v.Copies) >= Wanted(v)
		awaitsFence := isActive && n.Host.Suspect && !hasReplacement
		isUsable := isActive && !isFailing(m)
		return isUsable || awaitsFence || !s.isAbsentTooLong(m)
	}
	return isActive && !hasOtherFile(v, n) && s.freeMiB(n) >= record.VolumeMiB(v)
}

func (s Site) needsMore(v *logv1.ClusterVolume, hosts []uint64) bool {
	return len(s.hostsFor(v, hosts)) < Wanted(v)
}

// canKeep reports whether a host with some copies of a group has none that is absent for too long, and can get the
// others. better has the hosts that are chosen already.
func (s Site) canKeep(edits []*Edit, n *logv1.Node, better []uint64) bool {
	var missing uint64
	for _, e := range edits {
		v := e.Volume
		if v.NodeId == n.Id || !s.needsMore(v, better) {
			continue
		}

		switch {
		case On(v, n.Id).GetMirror() == nil && !hasOtherFile(v, n):
			missing += record.VolumeMiB(v)
		case !s.canHold(v, n):
			return false
		}
	}
	return missing <= s.freeMiB(n)
}

func (s Site) isAbsentTooLong(m *logv1.Mirror) bool {
	return m.AbsentSince != 0 && s.Now >= m.AbsentSince+uint64(s.Settings.GetCopyAbsenceMs())*record.Millisecond
}

// chooseNewHost returns the emptiest candidate in a zone without a copy, or else the emptiest one, or 0.
func (s Site) chooseNewHost(g Group, edits []*Edit, hosts, existing []uint64) uint64 {
	var mib uint64
	var holders []uint64
	for _, e := range edits {
		if s.needsMore(e.Volume, hosts) {
			mib += record.VolumeMiB(e.Volume)
			holders = append(holders, s.hostsFor(e.Volume, hosts)...)
		}
	}

	var zones []string
	for _, id := range holders {
		if zone := s.Labels(s.Node(id))[schedule.ZoneLabel]; zone != "" {
			zones = append(zones, zone)
		}
	}

	for _, avoided := range [][]string{zones, nil} {
		for n := range g.Candidates(mib, avoided) {
			if slices.Contains(hosts, n.Id) || slices.Contains(existing, n.Id) {
				continue
			}
			if !slices.ContainsFunc(edits, func(e *Edit) bool { return hasOtherFile(e.Volume, n) }) {
				return n.Id
			}
		}
	}
	return 0
}

// hasOtherFile reports whether a host has a file of a volume that can't become a mirror now.
func hasOtherFile(v *logv1.ClusterVolume, n *logv1.Node) bool {
	return On(v, n.Id) != nil || slices.ContainsFunc(n.GetHost().GetOrphanVolumes(), func(r *logv1.VolumeReport) bool { return r.Uid == v.Uid })
}

func (s Site) freeMiB(n *logv1.Node) uint64 {
	free := int64(n.GetHost().GetFacts().GetCapacity().GetDiskMib()) - int64(n.GetHost().GetAllocated().GetDiskMib())
	for _, e := range s.planned {
		free -= Reservations(e.Volume)[n.Id] - Reservations(e.old)[n.Id]
	}
	return uint64(max(free, 0))
}

// moveCopies adds the mirrors that hosts and target lack. Others are retired once enough copies on hosts are in sync,
// except those on the needed hosts.
func (e *Edit) moveCopies(hosts []uint64, target uint64, needed []uint64) {
	v := e.Volume
	s := e.site
	inSync := InSyncHosts(v)
	ready := slices.DeleteFunc(slices.Clone(hosts), func(id uint64) bool { return !slices.Contains(inSync, id) })

	if target != 0 && !slices.Contains(hosts, target) {
		hosts = append(slices.Clip(hosts), target)
	}
	hasSource := len(inSync) > 0
	if hasSource {
		e.addMirrors(hosts)
	}

	hasEnough := len(ready) >= Wanted(v)
	mayDeleteRetired := hasSource && hasEnough && responds(s.Node(v.NodeId))
	isCreating := slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool {
		return c.Mirror != nil && !c.Mirror.Made && c.Mirror.Error == "" && slices.Contains(hosts, c.NodeId)
	})
	for _, c := range slices.Clone(v.Copies) {
		m := c.Mirror
		if m == nil || v.Replication.RecoverFrom == c.NodeId {
			continue
		}
		if staysInSync(m) && v.Replication.RepairFrom != 0 { // the repair may need it
			continue
		}
		if s.isRetired(m) && mayDeleteRetired {
			e.giveUpMirror(c)
			continue
		}

		// A failing mirror stays until its replacement has a file. Otherwise its host could be chosen again, and displace that.
		awaitsReplacement := isCreating && m.Error != "" && s.isAbsentTooLong(m)
		isChosen := slices.Contains(hosts, c.NodeId)
		if !m.Made && !isChosen && !awaitsReplacement {
			e.giveUpMirror(c)
			continue
		}

		shouldRetire := hasEnough && !isChosen && !slices.Contains(needed, c.NodeId)
		if m.Retiring != shouldRetire {
			m.Retiring = shouldRetire
			e.Reorder()
			e.verifyBeforeRetiring(m)
		}
	}
}

// addMirrors plans a mirror on each of hosts that has no copy, and can get one now.
func (e *Edit) addMirrors(hosts []uint64) {
	v := e.Volume
	for _, id := range hosts {
		hasCopy := id == v.NodeId || On(v, id) != nil
		if hasCopy || len(v.Copies) >= maxMirrors {
			continue
		}
		if n := e.site.Node(id); !responds(n) || !e.site.canHold(v, n) {
			continue
		}

		v.Copies = append(v.Copies, &logv1.VolumeCopy{NodeId: id, Copy: e.site.Index, SizeMib: v.Spec.SizeMib, Mirror: &logv1.Mirror{Partial: true}})
		e.Reorder()
		e.addEvent(vocab.EventCopyPlanned, id, text.CopyPlanned)
	}
}

// isRetired reports whether a retiring mirror is out of sync, and its last verification has ended or never will.
func (s Site) isRetired(m *logv1.Mirror) bool {
	return m.Retiring && !m.InSync && (m.Verification == nil || s.isAbsentTooLong(m))
}

// giveUpMirror deletes a mirror that is not needed, or orphans its file if that may have the only good version of a region.
func (e *Edit) giveUpMirror(c *logv1.VolumeCopy) {
	m := c.Mirror
	switch {
	case len(m.Differences) > 0:
		e.addEvent(vocab.EventCopyRemoved, c.NodeId, text.CopyKept)
		e.forget(c.NodeId)
	case m.Verification != nil && !responds(e.site.Node(c.NodeId)):
		e.addEvent(vocab.EventCopyRemoved, c.NodeId, text.CopyKeptUnverified)
		e.forget(c.NodeId)
	default:
		e.addEvent(vocab.EventCopyRemoved, c.NodeId, text.CopyRemoved)
		e.remove(c)
	}
}
