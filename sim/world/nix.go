package world

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
)

// A build may be slow, fail, hang until its timeout, be killed, or fill the disk. A failed build
// leaves garbage without a root. The collector (NixCollect) may delete any path without a root, at
// any time. A successful build has its root before it is reported.
//
// A host can evaluate a NixOS spec, but a flake needs its derivation. No binary cache has any system.

// SnapshotPrefix is the prefix of the roots of snapshots.
const SnapshotPrefix = "snapshot."

// nixTimeout is the time after which a build is killed.
const nixTimeout = 3 * time.Minute

func nixBuilt(a *logv1.Assignment) bool {
	return vmspec.NixBuilt(a.GetSpec())
}

// NixCollect deletes the store paths without a root.
func (m *Machine) NixCollect() {
	for _, p := range m.Nix.Unrooted() {
		delete(m.Nix.Paths, p)
	}
	Emit(m.w, RootsChanged{m})
}

// hasBuilt reports whether the store has the runner that a directory records for an assignment. dir may be nil.
func (m *Machine) hasBuilt(dir *Dir, a *logv1.Assignment) bool {
	return dir != nil && m.Nix.Paths[dir.Nix.ForGeneration(a.SpecGeneration)]
}

// nixFailures are the ways in which a build fails, in the order of their draws.
var nixFailures = []struct{ failpoint, err string }{
	{"BuildFails", "error: attribute 'luck' missing"},
	{"NixKilled", "nix was killed"},
	{"NixFull", "there is no room on the disk"},
	{"NixHangs", "the build took longer than it may"},
}

// errNoSystem is the error for a flake whose system and derivation the host can't get.
const errNoSystem = "no reachable host has the system or its derivation"

// drawBuildResult draws the duration and error of a build. A runner that is local or can be copied
// never fails.
func (d *Daemon) drawBuildResult(a *logv1.Assignment) (after int64, err string) {
	m := d.Machine
	w := m.w
	if copiesFromPeer(a) {
		return chance.Uniform(m.Rand, 10*time.Millisecond, 10*time.Second), ""
	}
	if dir, _ := m.Dirs.Get(a.Uid); m.hasBuilt(dir, a) {
		return chance.Uniform(m.Rand, 100*time.Microsecond, 5*time.Millisecond), ""
	}
	if d.canCopyRunner(a) {
		return chance.Uniform(m.Rand, 10*time.Millisecond, 5*time.Second), ""
	}
	if !d.canBuild(a) {
		m.uploadAgain(a.Spec)
		Emit(w, SystemMissed{a.Uid})
		return chance.Uniform(m.Rand, 10*time.Millisecond, 5*time.Second), errNoSystem
	}

	after = chance.Uniform(m.Rand, time.Second, 20*time.Second)
	slow, _ := w.DrawFailpoint("BuildSlow", m.Place(), w.Rates.BuildSlow, 0, 40*time.Second)
	after += int64(slow)

	for _, failure := range nixFailures {
		if _, fails := w.DrawFailpoint(failure.failpoint, m.Place(), w.Rates.BuildFails, 0, 0); fails {
			if failure.failpoint == "NixHangs" {
				after = int64(nixTimeout)
			}
			return after, failure.err
		}
	}
	return after, ""
}

// canCopy reports whether a path is in the local store, or is a root on a reachable host at one of some addresses.
func (d *Daemon) canCopy(path string, addresses ...string) bool {
	if d.Machine.Nix.Paths[path] {
		return true
	}

	w := d.Machine.w
	for _, peer := range w.Machines {
		isUp := peer.Daemon != nil && !peer.Daemon.Paused
		if peer == d.Machine || !isUp {
			continue
		}

		isSource := slices.Contains(addresses, peer.Address()) && peer.Nix.IsRooted(path)
		if isSource && w.canTransfer(d, peer.Daemon) && d.mayRequest(peer, logv1.Purpose_PURPOSE_BUILD, path) {
			return true
		}
	}
	return false
}

// canCopyRunner reports whether the host gets the runner of an assignment without a build.
func (d *Daemon) canCopyRunner(a *logv1.Assignment) bool {
	addresses := a.RunnerAddresses
	if flake := a.Spec.GetFlake(); flake != nil && flake.Derivation == "" {
		addresses = append(slices.Clone(addresses), a.SourceAddress)
	}
	return d.canCopy(record.SystemPath(a.Spec, a.Runner), addresses...)
}

// canBuild reports whether the host gets what it needs to build the runner of an assignment.
func (d *Daemon) canBuild(a *logv1.Assignment) bool {
	flake := a.Spec.GetFlake()
	return flake == nil || d.canCopy(flake.Derivation, a.SourceAddress)
}

// obtainRunner puts an assignment's runner into the store, or returns nil. A local path is preferred to a copy, and
// a copy to a build.
func (d *Daemon) obtainRunner(a *logv1.Assignment) *logv1.Runner {
	m := d.Machine
	dir, _ := m.Dirs.Get(a.Uid)
	path := ""
	switch {
	case m.hasBuilt(dir, a):
		path = dir.Nix.ForGeneration(a.SpecGeneration)
	case d.canCopyRunner(a):
		path = record.SystemPath(a.Spec, a.Runner)
	case d.canBuild(a):
		path = StorePath(a.Uid, a.Spec)
		m.w.CountEvent("Evaluated")
		Emit(m.w, SystemMissed{a.Uid})
	default:
		m.uploadAgain(a.Spec)
		Emit(m.w, SystemMissed{a.Uid})
		return nil
	}

	m.Nix.Paths[path] = true
	return describeRunner(path, a.Spec)
}

// describeRunner returns what a host reports about the runner of a spec.
func describeRunner(path string, spec *blixardv1.VMSpec) *logv1.Runner {
	runner := &logv1.Runner{
		StorePath:    path,
		ClosureBytes: 1 << 20,
		Hypervisor:   spec.GetHypervisor(),
	}
	for _, share := range spec.NixosShares() {
		runner.HostShares = append(runner.HostShares, share.Source)
	}

	if spec.GetFlake().GetConfig().GetSharesStore() {
		runner.Stays = "the VM shares directories of its host"
	}
	if runner.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU && runner.Hypervisor != cloudHypervisor {
		runner.Stays = "the runner does not support live migration"
	}
	if runner.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU {
		runner.NeedsKvm = runner.Hypervisor != 0
	}
	return runner
}

// ensureBuildDir creates the directory of a VM that was never started here, as a real build does.
func (d *Daemon) ensureBuildDir(a vmm.Action) {
	if _, ok := d.Machine.Dirs.Get(a.Instance.UID); ok {
		return
	}

	dir := newDir(a.Instance)
	d.Machine.saveRecord(dir)
	d.Machine.Dirs.Set(dir.UID, dir)
	d.Machine.NotifyChange(dir)
}

// finishNixBuild adds a root for the result of a build, and reports it.
func (d *Daemon) finishNixBuild(a vmm.Action, err string) {
	m := d.Machine
	defer d.reconcileRoots()
	if err != "" {
		garbage := fmt.Sprintf("%s-%d", StorePath(a.Assignment.Uid, a.Assignment.Spec), a.ID)
		m.Nix.Paths[garbage] = true
		d.endBuild(a.Instance.UID, err)
		return
	}

	dir, ok := m.Dirs.Get(a.Instance.UID)
	if !ok || !dir.BelongsTo(a.Instance) {
		d.endBuild(a.Instance.UID, "the directory is gone")
		return
	}
	if err := m.claimOldService(a.Assignment); err != "" {
		d.endBuild(a.Instance.UID, err)
		return
	}
	if err := d.populateVolumes(a); err != "" {
		d.endBuild(a.Instance.UID, err)
		return
	}

	runner := d.obtainRunner(a.Assignment)
	if runner == nil {
		Emit(m.w, BuildFailed{d, a})
		d.endBuild(a.Instance.UID, errNoSystem)
		return
	}
	dir.isBuildWiped = false
	dir.Nix = dir.Nix.WithBuilt(runner.StorePath, a.Assignment.GetSpecGeneration())
	m.Nix.SetRoots(dir.UID, dir.Nix.Paths()...)
	if _, collects := m.w.DrawFailpoint("NixCollects", m.Place(), m.w.Rates.NixCollects, 0, 0); collects {
		m.NixCollect()
	}

	delete(d.builds, a.Instance.UID)
	d.sendObservation(core.Observed{Done: []vmm.Done{{Action: a.ID, UID: a.Instance.UID, Runner: runner}}})
}

// buildAndStart executes a Start. A fallback spec had no Build, so its runner may have to be built or
// copied first. Later actions of the VM wait for that, but Kill and Remove cancel it.
func (d *Daemon) buildAndStart(actions *actionQueue, a vmm.Action, dir *Dir) {
	isAlive := dir != nil && dir.HasProcess()
	needsBuild := nixBuilt(a.Assignment) && !isAlive && !d.Machine.hasBuilt(dir, a.Assignment)
	if !needsBuild {
		d.startVM(a, dir)
		return
	}

	d.Machine.w.CountEvent("StartBuilds")
	after, err := d.drawBuildResult(a.Assignment)
	actions.building = a.ID
	d.RunLater(after, func() {
		if actions.building != a.ID { // cancelStart has failed the action
			return
		}
		actions.building = 0
		if err != "" {
			d.finishAction(actions.uid, a.ID, err)
			return
		}

		dir, _ := d.Machine.Dirs.Get(actions.uid)
		d.startVM(a, dir)
	})
}

// cancelStart fails a Start that is still building.
func (d *Daemon) cancelStart(actions *actionQueue) {
	if actions.building != 0 {
		d.Machine.w.CountEvent("StartCancelled")
		d.finishAction(actions.uid, actions.building, errCanceled)
		actions.building = 0
	}

	// The executor also cancels the load of a template, and kills the guest. Only a frozen one would not end its load anyway.
	guest := d.Machine.guestOf(actions.uid)
	if guest != nil && guest.awaitsTemplate && guest.Suspended {
		guest.Dir.KillProcesses()
	}
}

// rootBootRunner adds a root for the runner that an instance starts with, and reports whether the host has got that.
func (d *Daemon) rootBootRunner(dir *Dir, a *logv1.Assignment) bool {
	r := d.obtainRunner(a)
	if r == nil {
		return false
	}

	dir.Nix = dir.Nix.WithBooted(r.StorePath, a.GetSpecGeneration())
	d.Machine.Nix.SetRoots(dir.UID, dir.Nix.Paths()...)
	return true
}

// rootSnapshotRunner adds a root for the runner of a new snapshot, if it has one.
func (m *Machine) rootSnapshotRunner(s *Snapshot) {
	if s.Runner != "" && !mutant.On("SnapshotUnrooted") {
		m.Nix.SetRoots(SnapshotPrefix+s.UID, s.Runner)
	}
}

// releaseSnapshotRunners drops the roots of the snapshots that are gone, also those of an earlier identity.
func (m *Machine) releaseSnapshotRunners() {
	for _, owner := range slices.Sorted(maps.Keys(m.Nix.Roots)) {
		uid, isOfSnapshot := strings.CutPrefix(owner, SnapshotPrefix)
		if isOfSnapshot && m.Snapshots[uid] == nil {
			m.Nix.SetRoots(owner)
		}
	}
}
