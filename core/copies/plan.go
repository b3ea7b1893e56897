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
	"github.com/blixard/blixard/vmm/mark"
)

// maxMirrors leaves room for the replacement of a copy, and for the target of a live move.
const maxMirrors = 5

// View is the part of the state that the decisions depend on, at one log entry.
type View struct {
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
	// Suits reports whether a host has the labels and the shared paths that a VM needs there.
	Suits func(*logv1.VM, *logv1.Node) bool
	// planned has the earlier edits of a plan, whose reservations the nodes don't show yet.
	planned []*Edit
}

// Group is the volumes that one VM writes, or a single volume. Their copies belong on the same hosts.
type Group struct {
	Volumes []*logv1.ClusterVolume
	// Writer is that VM, or nil.
	Writer *logv1.VM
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
func (s View) isSteady(id uint64) bool {
	n := s.Node(id)
	return responds(n) && n.Drain == nil
}

// isStaying reports whether a node is a host that is not being drained. The host need not respond.
func (s View) isStaying(id uint64) bool {
	n := s.Node(id)
	return isMember(n) && n.Drain == nil
}

// hostResponds reports whether the node with an id is a host that responds.
func (s View) hostResponds(id uint64) bool { return responds(s.Node(id)) }

// IsSteady reports whether Plan certainly changes nothing, if that is true of each volume of the group. The test is cheap.
// users is the argument of Writer.
func (s View) IsSteady(v *logv1.ClusterVolume, users iter.Seq2[*logv1.VM, bool]) bool {
	r := v.Replication
	if r == nil || v.IsDeleting() {
		return true
	}

	hasPendingRequest := r.Restoring || r.RecoverFrom != 0 || r.RepairFrom != 0
	endsReplication := Wanted(v) == 1
	if hasPendingRequest || endsReplication {
		return false
	}

	hasHealthyWriter := s.isSteady(v.NodeId) && v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_READY
	if !hasHealthyWriter {
		return false
	}

	wantedMirrors := Wanted(v) - 1
	if len(v.Copies) != wantedMirrors || s.isApart(v, users) {
		return false
	}

	writer := Writer(v, users)
	return !slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool { return s.needsStep(c) || !s.suits(writer, s.Node(c.NodeId)) })
}

// suits is Suits for the writer of a volume, which may be nil.
func (s View) suits(writer *logv1.VM, host *logv1.Node) bool {
	return writer == nil || s.Suits(writer, host)
}

// needsStep reports whether Plan may have to change the record of a copy.
func (s View) needsStep(c *logv1.VolumeCopy) bool {
	m := c.GetMirror()
	isHealthy := staysInSync(m) && m.AbsentSince == 0 && m.Error == ""
	if !isHealthy || !s.isSteady(c.NodeId) {
		return true
	}
	return m.DiskTest != nil || s.isVerificationDue(m)
}

// isApart reports whether a user of a volume, or other data of that VM, is on another host than the volume's writer.
func (s View) isApart(v *logv1.ClusterVolume, users iter.Seq2[*logv1.VM, bool]) bool {
	isOtherHost := func(id uint64) bool { return id != 0 && id != v.NodeId }
	isOnOtherHost := func(hold *logv1.VolumeHold) bool { return isOtherHost(s.Volume(hold.Uid).GetNodeId()) }

	for vm := range users {
		host := vm.Placement.GetNodeId()
		if host == 0 {
			host = s.requiredHost(vm)
		}
		if isOtherHost(host) || slices.ContainsFunc(vm.Volumes, isOnOtherHost) {
			return true
		}
	}
	return false
}

// IsBeingCopied reports whether a responding host is still receiving a copy of a volume, or one is being retired.
func (s View) IsBeingCopied(v *logv1.ClusterVolume) bool {
	hasWriter := s.hasUsableWriter(v) && v.IsCreated()
	if !hasWriter || v.Replication.GetRestoring() {
		return false
	}

	return slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool {
		m := c.GetMirror()
		canProgress := m != nil && !isFailing(m) && m.Condition != writerUnreadable
		isChanging := canProgress && !staysInSync(m)
		return s.hostResponds(c.NodeId) && (c.IsRemoving() || isChanging)
	})
}

// Plan returns the next version of each replicated volume of a group, in the group's order.
func (s View) Plan(g Group) (edits []*Edit) {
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
		e.Volume.Replication.Restoring = g.IsRestoring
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
func (s View) planBound(g Group, edits []*Edit) {
	if !g.IsInUse {
		s.promoteIdle(g, edits)
	}

	hosts := s.chooseHosts(g, edits)
	common := commonHosts(edits)
	needed := s.neededHosts(edits, hosts, common)
	for _, e := range edits {
		e.continueRepair(g)
		e.moveCopies(s.finalHosts(e.Volume, hosts, common), g.Target, needed)
		e.queueCatchUps()
		e.startDueVerifications()
		e.requestDiskTests()
	}
}

// commonHosts returns the hosts that have an in-sync copy of each volume.
func commonHosts(edits []*Edit) []uint64 {
	common := InSyncHosts(edits[0].Volume)
	for _, e := range edits {
		common = intersect(common, InSyncHosts(e.Volume))
	}
	return common
}

// neededHosts returns the common hosts of a group, unless enough of their successors are among them.
// A VM starts only on such a host, so a small disk must keep its old copy while a large one catches up.
func (s View) neededHosts(edits []*Edit, hosts, common []uint64) []uint64 {
	successors := s.finalHosts(edits[0].Volume, hosts, common) // are chosen for each volume
	wanted := Wanted(edits[0].Volume)
	for _, e := range edits {
		successors = intersect(successors, s.finalHosts(e.Volume, hosts, common))
		wanted = min(wanted, Wanted(e.Volume))
	}

	lacksCopy := func(id uint64) bool { return !slices.Contains(common, id) }
	awaitsSuccessor := len(successors) < wanted || slices.ContainsFunc(successors, lacksCopy)
	if awaitsSuccessor {
		return common
	}
	return nil
}

// intersect deletes the hosts that are not among others, in place, and returns the remaining ones.
func intersect(hosts, others []uint64) []uint64 {
	return slices.DeleteFunc(hosts, func(id uint64) bool { return !slices.Contains(others, id) })
}

// canEndReplication reports whether a volume has become the single, intact copy that it should be.
func canEndReplication(v *logv1.ClusterVolume) bool {
	hasMirror := slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool { return c.GetMirror() != nil })
	isSingle := Wanted(v) == 1 && !hasMirror
	if !isSingle || hasLostWriter(v) {
		return false
	}
	return v.Replication.RecoverFrom == 0 && v.Replication.RepairFrom == 0
}

// endReplication lets the next guest open the writer's file directly.
func (e *Edit) endReplication() {
	e.Volume.Replication = nil
	e.Volume.Epoch = &logv1.Incarnation{Generation: e.view.Generation, Index: e.view.Index}
}

// trackAbsence notes since when each mirror is unusable, and forgets those whose host is gone.
func (e *Edit) trackAbsence() {
	for _, c := range slices.Clone(e.Volume.Copies) {
		m := c.GetMirror()
		if m == nil {
			continue
		}

		host := e.view.Node(c.NodeId)
		switch {
		case !isMember(host):
			e.forget(c.NodeId)
		case responds(host) && !isFailing(m):
			m.AbsentSince = 0
		case m.AbsentSince == 0:
			m.AbsentSince = max(e.view.Now, 1) // 0 means that the mirror is not absent
		}
	}
}

// promoteIdle promotes a mirror of each unused volume whose writer can't stay. A session on the new writer then
// replaces missing copies. All volumes of the group get the same writer, if they can.
func (s View) promoteIdle(g Group, edits []*Edit) {
	for _, e := range edits {
		v := e.Volume
		hosts := s.Startable(v)

		isBesideVM := v.NodeId == g.Host && !hasLostWriter(v)
		if isBesideVM || len(hosts) == 0 {
			continue
		}

		if successor := s.chooseSuccessor(v, hosts, s.mainHost(g, edits)); successor != 0 {
			e.Promote(successor)
		}
	}
}

// chooseSuccessor returns the host whose mirror should become the writer of an unused volume, or 0 if the writer stays.
// startable is the result of Startable, is not empty, and is modified. best is the main host of the group.
func (s View) chooseSuccessor(v *logv1.ClusterVolume, startable []uint64, best uint64) uint64 {
	isWriterStartable := startable[0] == v.NodeId
	writerCanStay := isWriterStartable && s.isSteady(v.NodeId)
	canJoinGroup := best != v.NodeId && slices.Contains(startable, best) && s.isSteady(best)
	if writerCanStay && !canJoinGroup {
		return 0
	}

	// Only a writer can pass its data on, so a drained host is better than no working writer.
	mayWrite := s.isSteady
	hasWorkingWriter := isWriterStartable && s.hostResponds(v.NodeId)
	if !hasWorkingWriter && !slices.ContainsFunc(startable, s.isSteady) {
		mayWrite = s.hostResponds
	}

	candidates := slices.DeleteFunc(startable, func(id uint64) bool { return id == v.NodeId || !mayWrite(id) })
	switch {
	case slices.Contains(candidates, best):
		return best
	case len(candidates) > 0:
		return candidates[0]
	}
	return 0
}

// mainHost returns the host for the writers of a group: that of its VM, or else one that can have all its volumes.
// The hosts of writers are preferred to those with only mirrors.
func (s View) mainHost(g Group, edits []*Edit) uint64 {
	if g.Host != 0 {
		return g.Host
	}

	var writers []uint64
	for _, e := range edits {
		if isMember(s.Node(e.Volume.NodeId)) {
			writers = append(writers, e.Volume.NodeId)
		}
	}
	if len(writers) == 0 {
		return edits[0].Volume.NodeId
	}

	for _, id := range writers {
		if s.canKeep(edits, s.Node(id)) {
			return id
		}
	}

	// After a restore, the host of each writer may have an orphaned file of another volume.
	if id := s.chooseExistingHost(edits, writers, rankExistingHosts(edits)); id != 0 {
		return id
	}
	return writers[0]
}

// chooseHosts returns the hosts for the copies of a group, the main host first. Hosts that have copies are kept.
func (s View) chooseHosts(g Group, edits []*Edit) []uint64 {
	hosts := []uint64{s.mainHost(g, edits)}
	existing := rankExistingHosts(edits)
	hasEnough := func(e *Edit) bool { return !s.needsMore(e.Volume, hosts) }

	// A host that could not take the VM over keeps its copies only until another one has them.
	suitable := slices.DeleteFunc(slices.Clone(existing), func(id uint64) bool { return !s.suits(g.Writer, s.Node(id)) })

	// Each search starts at the best host again, because one without room for all volumes may suffice for those that are still short.
	for {
		short := slices.DeleteFunc(slices.Clone(edits), hasEnough)
		if len(short) == 0 {
			return hosts
		}

		id := s.chooseExistingHost(short, hosts, suitable)
		if id == 0 {
			id = s.chooseNewHost(g, edits, hosts, existing)
		}
		if id == 0 {
			return hosts
		}
		hosts = append(hosts, id)
	}
}

// chooseExistingHost returns the first of existing that is not excluded, stays, and can keep the volumes, or 0.
func (s View) chooseExistingHost(edits []*Edit, excluded, existing []uint64) uint64 {
	for _, id := range existing {
		if !slices.Contains(excluded, id) && s.isStaying(id) && s.canKeep(edits, s.Node(id)) {
			return id
		}
	}
	return 0
}

// rankExistingHosts returns the hosts with copies of a group, those with the most first. A writer or an in-sync
// mirror counts twice, and a retiring mirror not at all.
func rankExistingHosts(edits []*Edit) []uint64 {
	const (
		inSyncScore    = 2
		outOfSyncScore = 1
	)

	score := map[uint64]int{}
	var existing []uint64
	for _, e := range edits {
		v := e.Volume
		existing = append(existing, v.NodeId)
		score[v.NodeId] += inSyncScore

		for _, c := range v.Copies {
			if c.GetMirror() == nil || c.GetMirror().Retiring {
				continue
			}
			existing = append(existing, c.NodeId)
			if c.GetMirror().IsInSync() {
				score[c.NodeId] += inSyncScore
			} else {
				score[c.NodeId] += outOfSyncScore
			}
		}
	}

	byScoreThenID := func(a, b uint64) int { return cmp.Or(cmp.Compare(score[b], score[a]), cmp.Compare(a, b)) }
	slices.SortFunc(existing, byScoreThenID)
	return slices.Compact(existing)
}

// hostsFor returns the best hosts of a group that can hold one of its volumes, as many as that wants.
// hosts begins with the main host.
//
// The writer's host ranks directly after the main host, unless it is leaving, because only a mirror can be retired.
// Suppose that a volume wants two copies, and the main host can't hold it. The writer then stays where it is.
// If two other hosts were chosen, the volume would keep three copies permanently.
func (s View) hostsFor(v *logv1.ClusterVolume, hosts []uint64) []uint64 {
	ranked := []uint64{hosts[0]}
	if v.NodeId != hosts[0] && s.isStaying(v.NodeId) {
		ranked = append(ranked, v.NodeId)
	}
	for _, id := range hosts[1:] {
		if id != v.NodeId {
			ranked = append(ranked, id)
		}
	}

	isUnsuitable := func(id uint64) bool { return id != v.NodeId && !s.canHold(v, s.Node(id)) }
	suitable := slices.DeleteFunc(ranked, isUnsuitable)
	return suitable[:min(len(suitable), Wanted(v))]
}

// finalHosts is hostsFor, filled up with hosts that have an in-sync mirror. If too few hosts suit the VM or have room for
// the whole group, a volume would otherwise never retire a surplus mirror. The common hosts come first, so all volumes keep the same.
func (s View) finalHosts(v *logv1.ClusterVolume, hosts, common []uint64) []uint64 {
	chosen := s.hostsFor(v, hosts)
	for _, id := range slices.Concat(common, InSyncHosts(v)) {
		canStay := staysInSync(On(v, id).GetMirror()) && s.isSteady(id)
		if canStay && len(chosen) < Wanted(v) && !slices.Contains(chosen, id) {
			chosen = append(chosen, id)
		}
	}
	return chosen
}

// canHold reports whether a host can get a mirror of a volume, or has one that is not absent for too long.
// A suspect host counts until it is fenced, so that the VMs of a lost host get the free space first.
func (s View) canHold(v *logv1.ClusterVolume, n *logv1.Node) bool {
	isActive := n.GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE

	m := On(v, n.GetId()).GetMirror()
	if m == nil {
		return isActive && !hasOtherFile(v, n) && s.freeMiB(n) >= record.VolumeMiB(v)
	}
	if isActive && !isFailing(m) {
		return true
	}

	// The writer may report the mirror as unreachable before the fence. A replacement from earlier continues.
	hasReplacement := len(v.Copies) >= Wanted(v)
	awaitsFence := isActive && n.Host.Suspect && !hasReplacement
	return awaitsFence || !s.IsAbsentTooLong(m)
}

// needsMore reports whether hosts can't hold all copies that a volume should have.
func (s View) needsMore(v *logv1.ClusterVolume, hosts []uint64) bool {
	return len(s.hostsFor(v, hosts)) < Wanted(v)
}

// canKeep reports whether a host has no copy of the volumes that is absent for too long, and can get those that it lacks.
func (s View) canKeep(edits []*Edit, n *logv1.Node) bool {
	var missingMiB uint64
	for _, e := range edits {
		v := e.Volume
		if v.NodeId == n.Id {
			continue
		}

		needsNewMirror := On(v, n.Id).GetMirror() == nil && !hasOtherFile(v, n)
		if needsNewMirror {
			missingMiB += record.VolumeMiB(v)
			continue
		}
		if !s.canHold(v, n) {
			return false
		}
	}
	return missingMiB <= s.freeMiB(n)
}

// IsAbsentTooLong reports whether a mirror has been unusable for the time after which it is replaced.
func (s View) IsAbsentTooLong(m *logv1.Mirror) bool {
	limit := uint64(s.Settings.GetCopyAbsenceMs()) * record.Millisecond
	return m.AbsentSince != 0 && s.Now >= m.AbsentSince+limit
}

// chooseNewHost returns the emptiest candidate in a zone without a copy, or else the emptiest one, or 0.
func (s View) chooseNewHost(g Group, edits []*Edit, hosts, existing []uint64) uint64 {
	// The new host needs space for each volume that still lacks a copy. holders are the hosts that those volumes have.
	var mib uint64
	var holders []uint64
	for _, e := range edits {
		if s.needsMore(e.Volume, hosts) {
			mib += record.VolumeMiB(e.Volume)
			holders = append(holders, s.hostsFor(e.Volume, hosts)...)
		}
	}

	isSuitable := func(host *logv1.Node) bool {
		if slices.Contains(hosts, host.Id) || slices.Contains(existing, host.Id) {
			return false
		}
		return !slices.ContainsFunc(edits, func(e *Edit) bool { return hasOtherFile(e.Volume, host) })
	}

	// The first round avoids the zones that have a copy already, and the second one accepts any zone.
	for _, avoidedZones := range [][]string{s.zonesOf(holders), nil} {
		for host := range g.Candidates(mib, avoidedZones) {
			if isSuitable(host) {
				return host.Id
			}
		}
	}
	return 0
}

// zonesOf returns the zone of each host that has one.
func (s View) zonesOf(hosts []uint64) []string {
	var zones []string
	for _, id := range hosts {
		labels := s.Labels(s.Node(id))
		if zone := labels[schedule.ZoneLabel]; zone != "" {
			zones = append(zones, zone)
		}
	}
	return zones
}

// hasOtherFile reports whether a host has a file of a volume that can't become a mirror now.
func hasOtherFile(v *logv1.ClusterVolume, n *logv1.Node) bool {
	if On(v, n.Id) != nil {
		return true
	}
	return slices.ContainsFunc(n.GetHost().GetOrphanVolumes(), func(orphan *logv1.VolumeReport) bool { return orphan.Uid == v.Uid })
}

// freeMiB returns the disk space of a host that neither the state nor an earlier edit of the plan has reserved.
func (s View) freeMiB(n *logv1.Node) uint64 {
	capacity := n.GetHost().GetFacts().GetCapacity().GetDiskMib()
	allocated := n.GetHost().GetAllocated().GetDiskMib()

	free := int64(capacity) - int64(allocated)
	for _, e := range s.planned {
		free -= Reservations(e.Volume)[n.Id] - Reservations(e.old)[n.Id]
	}
	return uint64(max(free, 0))
}

// moveCopies adds the mirrors that hosts and target lack. Others are retired once enough copies on hosts are in sync,
// except those on the needed hosts.
func (e *Edit) moveCopies(hosts []uint64, target uint64, needed []uint64) {
	v := e.Volume
	s := e.view
	inSync := InSyncHosts(v)
	ready := intersect(slices.Clone(hosts), inSync)

	if target != 0 && !slices.Contains(hosts, target) {
		hosts = append(slices.Clip(hosts), target)
	}
	hasSource := len(inSync) > 0
	if hasSource {
		e.addMirrors(hosts)
	}

	hasEnough := len(ready) >= Wanted(v)
	mayDeleteRetired := hasSource && hasEnough && s.hostResponds(v.NodeId)
	isCreating := isCreatingMirror(v, hosts)
	for _, c := range slices.Clone(v.Copies) {
		m := c.GetMirror()
		if m == nil || isPossibleSource(v, c) {
			continue
		}
		mark.ReachIf(s.isRetired(m) && !mayDeleteRetired, "copies: a retired mirror is needed again before its deletion")
		if s.isRetired(m) && mayDeleteRetired {
			e.giveUpMirror(c)
			continue
		}

		// A mirror without a file need not retire first. But a failing one stays until its replacement has a file.
		// Otherwise its host could be chosen again, and displace the replacement.
		isChosen := slices.Contains(hosts, c.NodeId)
		isUseless := !m.IsCreated() && !isChosen
		awaitsReplacement := isCreating && m.Error != "" && s.IsAbsentTooLong(m)
		if isUseless && !awaitsReplacement {
			e.giveUpMirror(c)
			continue
		}

		isNeeded := slices.Contains(needed, c.NodeId)
		mark.ReachIf(hasEnough && !isChosen && isNeeded, "copies: a mirror stays while another volume of its VM catches up")
		shouldRetire := hasEnough && !isChosen && !isNeeded
		if m.Retiring != shouldRetire {
			m.Retiring = shouldRetire
			e.verifyBeforeRetiring(m)
		}
	}
}

// isCreatingMirror reports whether one of hosts is still creating the file of a mirror, and has reported no error.
func isCreatingMirror(v *logv1.ClusterVolume, hosts []uint64) bool {
	return slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool {
		isPlanned := c.GetMirror() != nil && !c.GetMirror().IsCreated()
		return isPlanned && c.GetMirror().Error == "" && slices.Contains(hosts, c.NodeId)
	})
}

// isPossibleSource reports whether a recovery or a repair that is under way may need a mirror.
func isPossibleSource(v *logv1.ClusterVolume, c *logv1.VolumeCopy) bool {
	if v.Replication.RecoverFrom == c.NodeId {
		return true
	}
	return v.Replication.RepairFrom != 0 && staysInSync(c.GetMirror())
}

// addMirrors plans a mirror on each of hosts that has no copy, and can get one now.
func (e *Edit) addMirrors(hosts []uint64) {
	v := e.Volume
	for _, id := range hosts {
		hasCopy := id == v.NodeId || On(v, id) != nil
		if hasCopy || len(v.Copies) >= maxMirrors {
			continue
		}
		if host := e.view.Node(id); !responds(host) || !e.view.canHold(v, host) {
			continue
		}

		v.Copies = append(v.Copies, &logv1.VolumeCopy{
			NodeId:  id,
			CopyId:  e.view.Index,
			SizeMib: v.Spec.SizeMib,
			State:   asMirror(&logv1.Mirror{State: planned, Partial: true}),
		})
		e.addEvent(vocab.EventCopyPlanned, id, text.CopyPlanned)
	}
}

// isRetired reports whether a retiring mirror is out of sync, and its last verification has ended or never will.
func (s View) isRetired(m *logv1.Mirror) bool {
	if !m.Retiring || m.IsInSync() {
		return false
	}
	return m.Verification == nil || s.IsAbsentTooLong(m)
}

// giveUpMirror deletes a mirror that is not needed, or orphans its file if that may have the only good version of a region.
func (e *Edit) giveUpMirror(c *logv1.VolumeCopy) {
	m := c.GetMirror()
	switch {
	case len(m.Differences) > 0:
		mark.Reach("copies: a mirror that differs is given up")
		e.addEvent(vocab.EventCopyRemoved, c.NodeId, text.CopyKept)
		e.forget(c.NodeId)
	case m.Verification != nil && !e.view.hostResponds(c.NodeId):
		mark.Reach("copies: a mirror is given up before its last verification")
		e.addEvent(vocab.EventCopyRemoved, c.NodeId, text.CopyKeptUnverified)
		e.forget(c.NodeId)
	default:
		e.addEvent(vocab.EventCopyRemoved, c.NodeId, text.CopyRemoved)
		e.remove(c)
	}
}
