package rehearse

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Fate is what the loss of nodes means for a VM. The values are those of LossOutcome in the public API.
type Fate int32

// The fates.
const (
	Restarts      Fate = iota + 1
	RestartsEmpty      // with new disks
	Waits              // for its host, or for an operator
	NoHost
	Ends // on a remaining host, with its lease
	Stopped
	Suspended // on a remaining host, until there is a quorum again
)

// Reason is why a VM would not run.
type Reason string

// The reasons. Their values are part of the public API.
const (
	OneCopy      Reason = "OneCopy"
	NoInSyncCopy Reason = "NoInSyncCopy"
	Share        Reason = "Share"  // the VM uses a directory that only its host has
	Policy       Reason = "Policy" // on_host_loss is wait
	OneOff       Reason = "OneOff"
	NoLease      Reason = "NoLease" // no lease ends the VM on its host
	NoImage      Reason = "NoImage"
	NoSystem     Reason = "NoSystem" // the next host can't get the Nix system from a remaining one
	NoQuorum     Reason = "NoQuorum"
	Restored     Reason = "Restored" // the cluster waits for the leases from before a restore
	NoHostFits   Reason = "NoHostFits"
)

// VM is the forecast for one VM.
type VM struct {
	Name string
	// From is the name of the VM's host, and To that of its next one or "".
	From, To string
	Fate     Fate
	Reason   Reason
	// Delay is the time from the loss until the VM is placed again, is suspended or ends, in nanoseconds.
	Delay int64
}

// IsDown reports whether the loss stops the VM although its spec does not ask for that.
func (vm VM) IsDown() bool {
	isAskedFor := vm.Reason == Policy || vm.Reason == OneOff
	return vm.Fate != Stopped && vm.Reason != "" && !isAskedFor
}

// Address is the forecast for a floating address.
type Address struct {
	Address string
	// To is the name of its next host, or "".
	To string
	// BlockedPorts are those that the firewall of that host blocks, and that of the present one does not.
	BlockedPorts []string
}

// Loss is the forecast for nodes that fail at the same time.
type Loss struct {
	Nodes []*logv1.Node
	// VMs is sorted by name.
	VMs    []VM
	Quorum bool
	// Critical has the names of the servers whose loss would then end the quorum.
	Critical  []string
	Addresses []Address
	// Unavailable and Degraded have the names of the volumes that lose all their in-sync copies, or some.
	Unavailable, Degraded []string
	// NonFreezing has the names of the hosts that can't freeze, and on which a VM of the forecast therefore has a longer lease or ends.
	NonFreezing []string

	// after has the entries that the leader would propose. released also has the fences that the leader omits,
	// because only the placement of a released VM shows why it finds no host.
	before, after, released *cluster.State
	isLost                  map[uint64]bool
}

// LosesAddress reports whether no host would answer at one of the floating addresses, or at one of its ports.
func (l *Loss) LosesAddress() bool {
	return slices.ContainsFunc(l.Addresses, func(a Address) bool { return a.To == "" || len(a.BlockedPorts) > 0 })
}

// Survives reports whether the quorum and the floating addresses remain, and no VM is down.
func (l *Loss) Survives() bool {
	return l.Quorum && !l.LosesAddress() && !slices.ContainsFunc(l.VMs, VM.IsDown)
}

// Baseline is the state from which losses are rehearsed. Hosts that are already suspect are fenced in it if
// something waits for that, because their VMs get the free resources first. A Baseline may be used from any goroutine.
type Baseline struct {
	state *cluster.State
	// Absent has the names of the nodes that do not respond.
	Absent []string
}

// NewBaseline returns the baseline of a frozen state. The nodes in except are left as they are.
func NewBaseline(frozen *cluster.State, except ...*logv1.Node) *Baseline {
	b := &Baseline{}
	r := New(frozen)

	var suspects []*logv1.Node
	for n := range frozen.Nodes {
		if slices.Contains(except, n) {
			continue
		}
		if n.Host.GetSuspect() {
			suspects = append(suspects, n)
		}
		if !record.Responds(n) {
			b.Absent = append(b.Absent, n.Name)
		}
	}

	const silence = 0 // the replacement of a copy comes much later, and places no VM
	r.fenceAwaited(suspects, silence, map[uint64]int64{})
	b.state = r.state.ReadOnlyCopy()
	return b
}

// isFenceComing reports whether the leader fences a suspect host within a silence, in nanoseconds. Otherwise the host keeps its VMs.
func (r *Rehearsal) isFenceComing(node *logv1.Node, silence int64) bool {
	return node.Lost || node.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE ||
		r.state.IsFenceAwaited(node, r.state.Meta().LoggedTime+cluster.ReturnGrace, silence)
}

// Lose returns the forecast for the loss of nodes, by applying the entries that the leader would propose.
func (b *Baseline) Lose(nodes ...*logv1.Node) *Loss {
	l := &Loss{Nodes: nodes, before: b.state, after: b.state, released: b.state, isLost: map[uint64]bool{}}
	for _, n := range nodes {
		l.isLost[n.Id] = true
	}

	// Without a quorum, no entry is committed, and the state stays as it is.
	delays := map[uint64]int64{}
	l.countVotes()
	if l.Quorum {
		r := New(b.state)
		unfenced := r.lose(nodes, delays)
		l.after = r.state.ReadOnlyCopy()
		r.fence(unfenced, shortLeases, map[uint64]int64{})
		r.fence(unfenced, longLeases, map[uint64]int64{})
		l.released = r.state
	}

	for _, n := range nodes {
		b.state.Placed(n.Id, func(vm *logv1.VM) bool {
			if vm.Placement.GetNodeId() == n.Id && !vm.Deleting {
				l.VMs = append(l.VMs, l.followVM(vm, delays))
			}
			return true
		})
	}
	if !l.Quorum {
		l.addExpiringVMs()
	}
	slices.SortFunc(l.VMs, func(a, b VM) int { return cmp.Compare(a.Name, b.Name) })

	l.findNonFreezing()
	l.followVolumes()
	l.followAddresses()
	return l
}

// lose marks hosts as suspect, and lets all their leases expire. The result has the hosts that the leader never fences.
func (r *Rehearsal) lose(nodes []*logv1.Node, delays map[uint64]int64) (unfenced []*logv1.Node) {
	for _, n := range nodes {
		if n.Host.GetEpoch() == 0 {
			continue
		}
		op := &logv1.SuspectOp{NodeId: n.Id, Epoch: n.Host.Epoch, Suspect: true}
		r.apply(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: op}})
	}

	const silence = math.MaxInt64
	unfenced = r.fenceAwaited(nodes, silence, delays)
	r.fence(nodes, longLeases, delays) // Apply ignores a long fence without the short one
	return unfenced
}

// fenceAwaited is fence for the short leases of those suspect hosts that the leader fences within a silence. It returns the others.
func (r *Rehearsal) fenceAwaited(nodes []*logv1.Node, silence int64, delays map[uint64]int64) (unfenced []*logv1.Node) {
	ops := r.fenceOps(nodes, shortLeases)

	// A fence can use up the room for the VMs of the next host, or release something that an earlier host's VMs need.
	// So each host is examined at its turn, and again after the fences of others.
	for {
		var omitted []*logv1.FenceOp
		r.applyFences(nodes, ops, delays, func(op *logv1.FenceOp) bool {
			isComing := r.isFenceComing(r.state.Node(op.NodeId), silence)
			if !isComing {
				omitted = append(omitted, op)
			}
			return isComing
		})
		if len(omitted) == len(ops) {
			break
		}

		lastWindow := ops[len(ops)-1].WaitedNs
		for _, op := range omitted {
			op.WaitedNs = lastWindow
		}
		ops = omitted
	}

	for _, op := range ops {
		unfenced = append(unfenced, r.state.Node(op.NodeId))
	}
	return unfenced
}

// leaseKind selects the leases that a fence ends.
type leaseKind int

const (
	shortLeases leaseKind = iota
	longLeases
)

// placeInterval is the time between the leader's entries that continue a placement, in nanoseconds.
const placeInterval = record.Second

// fence fences hosts in the order in which their windows end, whether or not something waits for that.
func (r *Rehearsal) fence(nodes []*logv1.Node, leases leaseKind, delays map[uint64]int64) {
	always := func(*logv1.FenceOp) bool { return true }
	r.applyFences(nodes, r.fenceOps(nodes, leases), delays, always)
}

// applyFences applies those fences of nodes that isProposed accepts at their turn, and places the released VMs.
// delays gets the time of each entry by its index.
func (r *Rehearsal) applyFences(nodes []*logv1.Node, ops []*logv1.FenceOp, delays map[uint64]int64, isProposed func(*logv1.FenceOp) bool) {
	replaceAt := replacementDelay(r.state.Meta().Settings)
	hasReplaced := false

	for i, op := range ops {
		// The replacements of copies reserve space, which the VMs of later fences then can't use.
		if op.WaitedNs > replaceAt && !hasReplaced {
			r.replaceCopies(nodes)
			hasReplaced = true
		}

		if isProposed(op) {
			r.apply(&logv1.Command{Op: &logv1.Command_Fence{Fence: op}})
			delays[r.state.Revision()] = op.WaitedNs
		}

		nextIsSimultaneous := i+1 < len(ops) && ops[i+1].WaitedNs == op.WaitedNs
		if nextIsSimultaneous {
			continue
		}
		r.placeWaiting(op.WaitedNs, delays)
	}
}

// fenceOps returns a fence for each host among nodes, the earliest first.
func (r *Rehearsal) fenceOps(nodes []*logv1.Node, leases leaseKind) []*logv1.FenceOp {
	isLong := leases == longLeases

	var ops []*logv1.FenceOp
	for _, original := range nodes {
		node := r.state.Node(original.Id)
		if node.GetHost().GetEpoch() == 0 {
			continue
		}
		if isLong && node.Host.Instances == 0 {
			continue
		}

		ops = append(ops, &logv1.FenceOp{
			NodeId:   node.Id,
			Epoch:    node.Host.Epoch,
			Term:     r.state.Meta().AppliedTerm,
			Long:     isLong,
			WaitedNs: r.state.FenceWindowOf(node, isLong),
		})
	}

	slices.SortStableFunc(ops, func(a, b *logv1.FenceOp) int { return cmp.Compare(a.WaitedNs, b.WaitedNs) })
	return ops
}

// placeWaiting finishes the pass over the waiting VMs, and plans once more as the leader would. delays gets
// the time of each entry, counted from now.
func (r *Rehearsal) placeWaiting(now int64, delays map[uint64]int64) {
	place := func(op *logv1.PlaceOp) {
		r.apply(&logv1.Command{Op: &logv1.Command_Place{Place: op}})
		delays[r.state.Revision()] = now
		now += placeInterval
	}
	finishPass := func() {
		for r.state.NeedsPlaceOp() {
			place(&logv1.PlaceOp{})
		}
	}

	finishPass()
	now += placeInterval
	place(&logv1.PlaceOp{Replan: true})
	finishPass()
}

// replacementDelay returns the time from a loss until other hosts reserve space for its copies, in nanoseconds.
// The host is suspect after three renewals, and the leader checks the copies once a second.
func replacementDelay(s *logv1.Settings) int64 {
	untilSuspect := 3 * int64(s.GetRenewMs()) * record.Millisecond
	absenceLimit := int64(s.GetCopyAbsenceMs()) * record.Millisecond
	return untilSuspect + absenceLimit + record.Second
}

// replaceCopies records the absence of the copies on nodes, and lets its limit pass.
func (r *Rehearsal) replaceCopies(nodes []*logv1.Node) {
	op := &logv1.RepairCopiesOp{}
	for _, v := range volumesOn(r.state, nodes...) {
		op.Volumes = append(op.Volumes, v.Name)
	}

	meta := r.state.Meta()
	absenceLimit := uint64(meta.Settings.CopyAbsenceMs) * record.Millisecond
	for _, passed := range []uint64{0, absenceLimit} {
		r.apply(&logv1.Command{
			LoggedTime: meta.LoggedTime + 1 + passed,
			Op:         &logv1.Command_RepairCopies{RepairCopies: op},
		})
	}
}

// remains reports whether a node responds after the loss.
func (l *Loss) remains(id uint64) bool { return !l.isLost[id] && record.Responds(l.before.Node(id)) }

// countVotes sets Quorum and Critical.
func (l *Loss) countVotes() {
	voters := l.before.Meta().GetVoters()
	var names []string
	for _, id := range voters {
		if l.remains(id) {
			names = append(names, l.before.Node(id).Name)
		}
	}

	majority := len(voters)/2 + 1
	l.Quorum = len(names) >= majority
	if len(names) == majority {
		l.Critical = slices.Sorted(slices.Values(names))
	}
}

func isStarted(vm *logv1.VM) bool {
	shouldRun := vm.Run && !vm.Deleting && !record.HasFinished(vm)
	return shouldRun && !vm.Placement.GetHeld()
}

// followVM compares a VM of a lost host with its record after the entries.
func (l *Loss) followVM(before *logv1.VM, delays map[uint64]int64) VM {
	forecast := VM{Name: before.Name, From: before.Placement.Node, Fate: Waits}
	after := l.after.VM(before.Name)
	placement := after.GetPlacement()

	switch {
	case !isStarted(before):
		forecast.Fate = Stopped
		if record.StaysWithData(before) {
			forecast.Reason = l.whyNoData(before)
		}

	case placement != nil && !l.isLost[placement.NodeId]:
		forecast.To = placement.Node
		forecast.Delay = delays[placement.Incarnation.GetIndex()]
		switch {
		case l.lacksImage(before):
			forecast.Reason = NoImage
		case !l.before.CanGetSystem(before, placement.NodeId, l.remains):
			forecast.Reason = NoSystem
		case hasNewDisks(before, after):
			forecast.Fate = RestartsEmpty
		default:
			forecast.Fate = Restarts
		}

	default:
		forecast.Reason = l.whyNotMoved(before)
		if forecast.Reason == NoHostFits {
			forecast.Fate = NoHost
		}
	}
	return forecast
}

// whyNotMoved returns why a started VM of a lost host is not placed on a remaining one.
func (l *Loss) whyNotMoved(before *logv1.VM) Reason {
	released := l.released.VM(before.Name)
	switch {
	case !l.Quorum:
		return NoQuorum
	case before.Spec.OneOff:
		return OneOff
	case before.Spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT:
		return Policy
	case l.waitsForData(before):
		return l.whyNoData(before)
	case l.released.IsBlockedByRestore(released):
		return Restored
	case l.isLost[released.GetPlacement().GetNodeId()]: // no fence releases the VM
		return NoLease
	}
	return NoHostFits
}

// waitsForData reports whether a VM can't leave its lost host, because it would lose data.
func (l *Loss) waitsForData(vm *logv1.VM) bool {
	if record.StaysWithData(vm) {
		return true
	}
	return !record.AllowsNewDisks(vm) && slices.ContainsFunc(vm.Volumes, l.isUnavailable)
}

// hasNewDisks reports whether an own disk of a VM is another volume in its later record.
func hasNewDisks(before, after *logv1.VM) bool {
	return slices.ContainsFunc(before.Volumes, func(old *logv1.VolumeHold) bool {
		current := record.OwnHold(after, old.OwnDisk)
		return current != nil && current.Uid != old.Uid
	})
}

// isUnavailable reports whether a held volume has in-sync copies, and none of them is on a remaining host.
func (l *Loss) isUnavailable(h *logv1.VolumeHold) bool {
	nodes := copies.InSyncHosts(l.before.VolumeByUID(h.Uid))
	return len(nodes) > 0 && !slices.ContainsFunc(nodes, l.remains)
}

// whyNoData returns why no remaining host has all data of a VM, or Policy if one has.
func (l *Loss) whyNoData(vm *logv1.VM) Reason {
	hasOneCopy := func(h *logv1.VolumeHold) bool { return copies.Wanted(l.before.VolumeByUID(h.Uid)) == 1 }
	switch {
	case record.IsTiedByShare(vm):
		return Share
	case slices.ContainsFunc(vm.CopyNodes, l.remains):
		return Policy
	case len(vm.Volumes) == 0 || slices.ContainsFunc(vm.Volumes, hasOneCopy):
		return OneCopy
	}
	return NoInSyncCopy
}

// OnlyDirectory replaces OneCopy in the public API for a VM with [Loss.HasOnlyDirectory], because copies are no remedy for it.
const OnlyDirectory Reason = "OnlyDirectory"

// HasOnlyDirectory reports whether the only data of a VM is the directory of a process, which can't have copies.
func (l *Loss) HasOnlyDirectory(name string) bool {
	vm := l.before.VM(name)
	return vm.GetSpec().GetProcess() != nil
}

// EmptiedDisks returns the names of the own disks that a VM with the fate RestartsEmpty has.
func (l *Loss) EmptiedDisks(name string) (disks []string) {
	for _, hold := range l.before.VM(name).GetVolumes() {
		if hold.OwnDisk != "" {
			disks = append(disks, hold.OwnDisk)
		}
	}
	return disks
}

// Ties returns all that ties a VM of the forecast to its host.
func (l *Loss) Ties(name string) []*blixardv1.HostTie { return l.before.Ties(l.before.VM(name)) }

// InternalInterfaces returns the taps and bridges of a VM whose networks exist only inside of one host, as its last deploy has found.
func (l *Loss) InternalInterfaces(name string) []string {
	vm := l.before.VM(name)
	return vmspec.InternalInterfaces(vm.GetSpec(), vm.GetTags().GetAnnotations())
}

// lacksImage reports whether only lost nodes have a file that a VM boots from.
func (l *Loss) lacksImage(vm *logv1.VM) bool {
	return slices.ContainsFunc(record.InputArtifacts(vm.Spec, vm.Pins), func(a *blixardv1.ImageRef) bool {
		return !slices.ContainsFunc(l.before.Artifact(a.Digest).GetNodes(), l.remains)
	})
}

// addExpiringVMs adds the VMs of the remaining hosts, whose leases no leader renews.
func (l *Loss) addExpiringVMs() {
	l.before.VMs("", func(vm *logv1.VM) bool {
		p := vm.Placement
		runsWithLease := p != nil && isStarted(vm) && p.TargetLease != logv1.LeaseClass_LEASE_CLASS_NONE
		if !runsWithLease || !l.remains(p.NodeId) {
			return true
		}

		forecast := VM{Name: vm.Name, From: p.Node, Fate: Ends, Reason: NoQuorum, Delay: int64(p.TargetLeaseMs) * record.Millisecond}
		if l.before.Suspends(vm) {
			forecast.Fate = Suspended
		}
		l.VMs = append(l.VMs, forecast)
		return true
	})
}

// findNonFreezing sets NonFreezing.
func (l *Loss) findNonFreezing() {
	hasShortDefault := l.before.Settings().GetLeaseMs() < record.CautiousLeaseMs
	names := map[string]bool{}
	for _, vm := range l.VMs {
		isDelayed := hasShortDefault && (vm.Fate == Restarts || vm.Fate == RestartsEmpty)
		freezes := l.before.NodeByName(vm.From).GetHost().GetFacts().GetFreezes()
		if !freezes && (isDelayed || vm.Fate == Ends) {
			names[vm.From] = true
		}
	}
	l.NonFreezing = slices.Sorted(maps.Keys(names))
}

// volumesOn returns the volumes that have a copy on one of nodes, by name.
func volumesOn(s *cluster.State, nodes ...*logv1.Node) (list []*logv1.ClusterVolume) {
	byName := map[string]*logv1.ClusterVolume{}
	add := func(v *logv1.ClusterVolume) bool {
		if !v.IsDeleting() {
			byName[v.Name] = v
		}
		return true
	}
	addIfMirror := func(v *logv1.ClusterVolume, c *logv1.VolumeCopy) bool {
		if c.GetMirror() != nil {
			add(v)
		}
		return true
	}

	for _, n := range nodes {
		s.VolumesOn(n.Id, add)
		s.CopiesOn(n.Id, addIfMirror)
	}

	for _, name := range slices.Sorted(maps.Keys(byName)) {
		list = append(list, byName[name])
	}
	return list
}

// followVolumes sets Degraded and Unavailable.
func (l *Loss) followVolumes() {
	for _, v := range volumesOn(l.before, l.Nodes...) {
		nodes := copies.InSyncHosts(v)
		losesCopy := slices.ContainsFunc(nodes, func(id uint64) bool { return l.isLost[id] })
		if !losesCopy {
			continue
		}

		switch {
		case slices.ContainsFunc(nodes, l.remains):
			l.Degraded = append(l.Degraded, v.Name)
		case v.Owner == "":
			l.Unavailable = append(l.Unavailable, v.Name)
		}
	}
}

// followAddresses sets Addresses.
func (l *Loss) followAddresses() {
	for _, before := range l.before.FloatingAddresses() {
		if !l.isLost[before.NodeId] {
			continue
		}

		forecast := Address{Address: before.Address}
		if id := l.after.FloatingAddress(before.Address).NodeId; l.remains(id) {
			forecast.To = l.after.Node(id).Name
			forecast.BlockedPorts = l.before.PortsClosedByMove(before, l.after.Node(id))
		}
		l.Addresses = append(l.Addresses, forecast)
	}
}
