package check

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/rehearse"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
)

// ForecastIsSound is the promise of docs/spec/rehearse.md in any state. The drill "failover" compares a forecast with a real loss.
const ForecastIsSound = "a rehearsal promises only what the remaining nodes can do"

// forecastsChecker rehearses the loss of one or two nodes in the middle of faults, and compares the result with the records.
type forecastsChecker struct{}

func (*forecastsChecker) subscribe(w *env) {
	w.onSample("forecasts", 50, func(r *rand.Rand, state *cluster.State) {
		lost := []*logv1.Node{pickRecord(r, state.Nodes)}
		if lost[0] == nil {
			return
		}
		if second := pickRecord(r, state.Nodes); second != lost[0] && r.IntN(3) == 0 {
			lost = append(lost, second)
		}
		w.checkForecast(state, lost...)
	})
}

// CheckForecast checks the rehearsal of one loss, for a story that can't wait for a sample.
func (c *Checkers) CheckForecast(state *cluster.State, lost ...*logv1.Node) {
	c.w.checkForecast(state, lost...)
}

func (w *env) checkForecast(state *cluster.State, lost ...*logv1.Node) {
	w.checks["forecasts"]++
	baseline := rehearse.NewBaseline(state.ReadOnlyCopy(), lost...)
	f := forecast{Loss: baseline.Lose(lost...), state: baseline.State()}
	if why := cmp.Or(f.wrongBaseline(state), f.wrongQuorum(), f.wrongVMs(), f.wrongVolumes(), f.wrongAddresses()); why != "" {
		w.FailRun(ForecastIsSound, "index %d: the loss of %d nodes with %s: %s", state.Revision(), len(lost), lost[0].Name, why)
	}
}

// forecast is a rehearsal with the state in which its loss begins. Each method wrongX describes a mistake, or returns "".
type forecast struct {
	*rehearse.Loss
	state *cluster.State
}

func (f forecast) isLost(id uint64) bool {
	return slices.ContainsFunc(f.Nodes, func(node *logv1.Node) bool { return node.Id == id })
}

// remains applies the rule "Nodes that do not respond now are assumed to stay away".
func (f forecast) remains(id uint64) bool {
	node := f.state.Node(id)
	if node == nil || node.Lost || node.Absence != nil || f.isLost(id) {
		return false
	}

	isReachableWithoutLease := node.Host.GetLapsed() || node.Host.GetRefusedBoot() != ""
	return node.Host.GetEpoch() == 0 || fit.Responds(node) || isReachableWithoutLease
}

// wrongBaseline checks that the rehearsal has fenced only other suspect hosts of the real state before the loss.
func (f forecast) wrongBaseline(actual *cluster.State) string {
	for node := range actual.Nodes {
		isFenced := f.state.Node(node.Id).GetHost().GetEpochState() != node.Host.GetEpochState()
		if isFenced && (!node.Host.GetSuspect() || f.isLost(node.Id)) {
			return node.Name + " is fenced before the loss"
		}
	}
	return ""
}

func (f forecast) wrongQuorum() string {
	voters := f.state.Meta().Voters
	left := 0
	for _, id := range voters {
		if f.remains(id) {
			left++
		}
	}

	hasQuorum := 2*left > len(voters)
	isCritical := hasQuorum && 2*(left-1) <= len(voters)
	if f.Quorum != hasQuorum || isCritical != (len(f.Critical) > 0) || (f.Survives() && !hasQuorum) {
		return fmt.Sprintf("%d of %d voters remain; the quorum is %t, and critical are %v", left, len(voters), f.Quorum, f.Critical)
	}
	return ""
}

func (f forecast) wrongVMs() (why string) {
	f.state.VMs("", func(vm *logv1.VM) bool {
		var told rehearse.VM
		if i := slices.IndexFunc(f.VMs, func(other rehearse.VM) bool { return other.Name == vm.Name }); i >= 0 {
			told = f.VMs[i]
		}
		if !f.isPossible(vm, told) {
			why = fmt.Sprintf("the forecast is %+v for {%v}", told, vm)
		}
		return why == ""
	})
	return why
}

// isPossible reports whether a VM may have a forecast. The zero value means that the VM is not listed.
func (f forecast) isPossible(vm *logv1.VM, told rehearse.VM) bool {
	placement := vm.Placement
	if placement == nil || vm.Deleting {
		return told.Fate == 0
	}

	isStarted := vm.Run && vm.FinishedRun != vm.RunGeneration && !placement.Held
	if !f.isLost(placement.NodeId) {
		hasLease := isStarted && placement.TargetLease != logv1.LeaseClass_LEASE_CLASS_NONE
		if f.Quorum || !hasLease || !f.remains(placement.NodeId) {
			return told.Fate == 0
		}
		return f.isEndOfLease(vm, told.Fate)
	}

	switch told.Fate {
	case rehearse.Stopped:
		return !isStarted
	case rehearse.Waits, rehearse.NoHost:
		asksToWait := vm.Spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
		return isStarted && (asksToWait || vm.Spec.OneOff || !f.Survives())
	case rehearse.Restarts, rehearse.RestartsEmpty:
		staysDown := vm.Spec.OneOff && vm.Migration.GetOther() == nil // the target of a move may take over
		return isStarted && !staysDown && f.Quorum && f.canRestart(vm, told)
	}
	return false
}

func (f forecast) isEndOfLease(vm *logv1.VM, fate rehearse.Fate) bool {
	switch {
	case !f.state.Node(vm.Placement.NodeId).Host.Facts.GetFreezes():
		return fate == rehearse.Ends
	case vm.Status.GetSpecGeneration() != vm.SpecGeneration: // an instance keeps the behaviour of its start
		return fate == rehearse.Ends || fate == rehearse.Suspended
	case vm.Spec.OnLeaseEnd == blixardv1.OnLeaseEnd_ON_LEASE_END_KILL:
		return fate == rehearse.Ends
	}
	return fate == rehearse.Suspended
}

// canRestart reports whether the time has passed for a VM, and its next host has its images and its data.
func (f forecast) canRestart(vm *logv1.VM, told rehearse.VM) bool {
	to := f.state.NodeByName(told.To)
	if !fit.Responds(to) || f.isLost(to.Id) {
		return false
	}
	if !f.hasRemainingSystem(vm) {
		return false
	}

	// 'vm get', the metrics and the alerts must not contradict the rehearsal.
	if len(f.Nodes) == 1 && f.state.HostLossRisk(vm) == copies.NoSystem {
		return false
	}
	if vm.Migration.GetOther() != nil { // the target may take over without a fence
		return true
	}

	from := f.state.Node(vm.Placement.NodeId)
	mayRun := hasActiveEpoch(from) && from.Host.Shutdown == nil
	if to.Cordoned || (mayRun && told.Delay < int64(vm.Placement.LeaseMs)*nanosPerMs) {
		return false
	}
	for _, image := range record.InputArtifacts(vm.Spec, vm.Pins) {
		if !slices.ContainsFunc(f.state.Artifact(image.Digest).GetNodes(), f.remains) {
			return false
		}
	}

	lacksData := slices.ContainsFunc(vm.Volumes, func(hold *logv1.VolumeHold) bool {
		volume := f.state.VolumeByUID(hold.Uid)
		if hold.Leaving || !volume.IsCreated() {
			return false
		}
		return !slices.Contains(hostsWithData(volume), to.Id) && volume.Replication.GetRecoverFrom() != to.Id
	})
	return !lacksData || told.Fate == rehearse.RestartsEmpty
}

// hasRemainingSystem reports whether a remaining host holds a system that a VM may start. That is never older than the one that it has run.
func (f forecast) hasRemainingSystem(vm *logv1.VM) bool {
	if !vmspec.NixBuilt(vm.Spec) {
		return true
	}

	paths := []string{record.SystemPath(vm.Spec, vm.Runner)}
	started := vm.Status.GetSpecGeneration()
	if vm.Runner == nil || (started != 0 && started < vm.SpecGeneration) {
		for _, earlier := range f.state.History(vm.Name) {
			if earlier.SpecGeneration >= started || vm.Runner == nil {
				paths = append(paths, earlier.Runner.GetStorePath())
			}
		}
	}
	return slices.ContainsFunc(paths, func(path string) bool { return slices.ContainsFunc(f.state.Holders(path), f.remains) })
}

func hostsWithData(volume *logv1.ClusterVolume) (ids []uint64) {
	if volume.Replication == nil && !isLostVolume(volume) {
		return []uint64{volume.NodeId}
	}
	for _, ref := range inSyncCopies(volume) {
		ids = append(ids, ref.NodeId)
	}
	return ids
}

func (f forecast) wrongVolumes() string {
	for volume := range f.state.Volumes {
		hosts := hostsWithData(volume)
		losesCopy := !volume.IsDeleting() && slices.ContainsFunc(hosts, f.isLost)
		isDegraded := losesCopy && slices.ContainsFunc(hosts, f.remains)
		isUnavailable := losesCopy && !isDegraded && volume.Owner == "" // an own disk shows in its VM
		if isDegraded != slices.Contains(f.Degraded, volume.Name) || isUnavailable != slices.Contains(f.Unavailable, volume.Name) {
			return fmt.Sprintf("%s is on %v; degraded are %v, and unavailable %v", volume.Name, hosts, f.Degraded, f.Unavailable)
		}
	}
	return ""
}

func (f forecast) wrongAddresses() string {
	for _, address := range f.Addresses {
		isRight := !f.Survives()
		if address.To != "" {
			isRight = f.Quorum && f.remains(f.state.NodeByName(address.To).GetId())
		}
		if !isRight {
			return fmt.Sprintf("the forecast is %+v", address)
		}
	}
	return ""
}
