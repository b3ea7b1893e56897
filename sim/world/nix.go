package world

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/core"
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

// PrebuildPrefix is the prefix of roots for prebuilt VMs that run elsewhere.
const PrebuildPrefix = "prepared."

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
	if d.isRunnerAvailable(a.GetRunner(), a.GetRunnerAddresses()) {
		return chance.Uniform(m.Rand, 10*time.Millisecond, 5*time.Second), ""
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

// isRunnerAvailable reports whether a runner is in the local store or on a reachable host.
func (d *Daemon) isRunnerAvailable(runner *logv1.Runner, addresses []string) bool {
	if runner == nil {
		return false
	}
	if d.Machine.Nix.Paths[runner.StorePath] {
		return true
	}

	w := d.Machine.w
	for _, peer := range w.Machines {
		isUp := peer.Daemon != nil && !peer.Daemon.Paused
		if peer == d.Machine || !isUp {
			continue
		}

		isSource := peer.Nix.Paths[runner.StorePath] && slices.Contains(addresses, peer.Address())
		if isSource && w.canTransfer(d, peer.Daemon) && d.mayRequest(peer, logv1.Purpose_PURPOSE_BUILD, runner.StorePath) {
			return true
		}
	}
	return false
}

// obtainRunner puts an assignment's runner into the store. A local path is preferred to a copy, and
// a copy to a build.
func (d *Daemon) obtainRunner(a *logv1.Assignment) *logv1.Runner {
	m := d.Machine
	dir, _ := m.Dirs.Get(a.Uid)
	path := ""
	switch {
	case m.hasBuilt(dir, a):
		path = dir.Nix.ForGeneration(a.SpecGeneration)
	case d.isRunnerAvailable(a.Runner, a.RunnerAddresses):
		path = a.Runner.StorePath
	default:
		path = StorePath(a.Uid, a.Spec)
		m.w.CountEvent("Evaluated")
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

	if runner.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU {
		runner.Stays = "the runner does not support live migration"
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
	dir.start.Instance.Attempt = 0
	d.Machine.Dirs.Set(dir.UID, dir)
	d.Machine.NotifyChange(dir)
}

// finishNixBuild adds a root for the result of a build, and reports it.
func (d *Daemon) finishNixBuild(a vmm.Action, err string) {
	m := d.Machine
	if err != "" {
		garbage := fmt.Sprintf("%s-%d", StorePath(a.Assignment.Uid, a.Assignment.Spec), a.ID)
		m.Nix.Paths[garbage] = true
		d.endBuild(a.Instance.UID, err)
		return
	}

	dir, ok := m.Dirs.Get(a.Instance.UID)
	if !ok || !dir.hasIncarnation(a.Instance) {
		d.endBuild(a.Instance.UID, "the directory is gone")
		return
	}
	if err := d.populateVolumes(a); err != "" {
		d.endBuild(a.Instance.UID, err)
		return
	}

	runner := d.obtainRunner(a.Assignment)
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

// rootBootRunner adds a root for the runner that an instance starts with.
func (d *Daemon) rootBootRunner(dir *Dir, a *logv1.Assignment) {
	r := d.obtainRunner(a)
	dir.Nix = dir.Nix.WithBooted(r.StorePath, a.GetSpecGeneration())
	d.Machine.Nix.SetRoots(dir.UID, dir.Nix.Paths()...)
}

// rootSnapshotRunner adds a root for the runner of a new snapshot, if it has one.
func (m *Machine) rootSnapshotRunner(s *Snapshot) {
	if s.Runner == "" {
		return
	}
	if !mutant.On("SnapshotUnrooted") {
		m.Nix.SetRoots(SnapshotPrefix+s.UID, s.Runner)
	}
	Emit(m.w, RootsChanged{m})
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

// setPrebuilds replaces the list of runners to keep ready, drops outdated roots, and schedules
// fetchPrebuilds.
func (d *Daemon) setPrebuilds(a vmm.Action) {
	m := d.Machine
	d.preparing = a

	type root struct{ uid, path string }
	wanted := map[root]bool{}
	for _, p := range a.Preparations {
		wanted[root{p.Uid, p.Runner.GetStorePath()}] = true
	}

	for _, owner := range slices.Sorted(maps.Keys(m.Nix.Roots)) {
		uid, isPrebuild := strings.CutPrefix(owner, PrebuildPrefix)
		if isPrebuild && !wanted[root{uid, m.Nix.Roots[owner][0]}] {
			m.Nix.SetRoots(owner)
		}
	}

	d.prepareLater(chance.Uniform(m.Rand, time.Millisecond, 5*time.Second))
}

func (d *Daemon) prepareLater(after int64) {
	d.scheduleAt(d.Machine.w.Now+after, queued{kind: evPrepare, n: d.preparing.ID})
}

// fetchPrebuilds copies and reports the available runners of the newest Prepare, and tries the others again later.
func (d *Daemon) fetchPrebuilds(actionID uint64) {
	if actionID != d.preparing.ID {
		return
	}

	ready := []*logv1.Prepared{}
	missing := false
	for _, p := range d.preparing.Preparations {
		if !d.isRunnerAvailable(p.Runner, p.Addresses) {
			missing = true
			continue
		}

		d.Machine.Nix.Paths[p.Runner.StorePath] = true
		d.Machine.Nix.SetRoots(PrebuildPrefix+p.Uid, p.Runner.StorePath)
		ready = append(ready, &logv1.Prepared{Uid: p.Uid, StorePath: p.Runner.StorePath})
		d.Machine.w.CountEvent("Prepared")
	}

	d.sendObservation(core.Observed{Prepared: ready})
	if missing {
		d.prepareLater(int64(30 * time.Second))
	}
}
