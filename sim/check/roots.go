package check

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
)

// rootsChecker checks that the runner of every guest, including incoming ones, is in the Nix store and
// has a GC root. The host needs the runner to stop the guest. It also checks that the cluster keeps each system that it can name.
type rootsChecker struct {
	// harmed has the paths of which a fault has destroyed a copy. The cluster may have released another one meanwhile.
	// A path leaves the set when it has two true holders again.
	harmed map[string]bool
	// built has the derivations whose build the cluster has ever recorded.
	built map[string]bool
	// stale has the roots that the cluster had already dropped when a VM got a spec with their path. Their hosts had not heard of that yet.
	stale map[staleRoot]bool
	// namedEarlier has the paths of the specs that VMs have had before the newest entry. Its keys have no host.
	namedEarlier map[staleRoot]bool
	// dropped has the paths that machines kept or listed without a root in the last followed state. Its keys have no uid.
	dropped map[staleRoot]bool
	// releasedIn has the generation of the cluster in which a host has last released a path. Its keys have no uid.
	releasedIn map[staleRoot]uint64
	// droppedAtRestore has the kept paths of dropped in the first state after the latest restore. It is nil until that state is followed.
	droppedAtRestore map[staleRoot]bool
	// savedRoots has the roots in the backup of the latest restore, by path.
	savedRoots map[string][]*logv1.StoreRoot
	// hasNewEntry is true from an entry until the next followed state.
	hasNewEntry bool
}

type staleRoot struct {
	host      uint64
	uid, path string
}

func (ck *rootsChecker) subscribe(w *env) {
	ck.stale = map[staleRoot]bool{}
	ck.namedEarlier = map[staleRoot]bool{}
	ck.dropped = map[staleRoot]bool{}
	ck.releasedIn = map[staleRoot]uint64{}
	ck.harmed = map[string]bool{}
	ck.built = map[string]bool{}
	w.onGap(ck.loadBuilds)
	w.onEntry(ck.onEntry)
	on(w, func(e world.StateFollowed) { ck.onState(w, e) })
	on(w, func(e world.RootsChanged) { w.checkRoots(e.Machine) })
	on(w, func(e world.StoreLost) { maps.Copy(ck.harmed, e.Machine.Nix.Paths) })
	on(w, func(world.RestoreBegun) { ck.loadSavedRoots(w.Backup) })
	on(w, func(world.ClusterRestored) { ck.droppedAtRestore = nil })
	on(w, func(e world.RootReleased) { ck.onRelease(w, e) })
}

// SystemsAreKept is the rule that no host releases a system that the cluster still needs there.
const SystemsAreKept = "the cluster keeps each system that it can name"

// pathsOf returns the store paths that a spec needs for a start without its user.
func pathsOf(spec *blixardv1.VMSpec, runner *logv1.Runner) []string {
	flake := spec.GetFlake()
	switch {
	case runner != nil:
		return []string{runner.StorePath}
	case flake.GetDerivation() != "":
		return []string{flake.StorePath, flake.Derivation}
	case flake != nil:
		return []string{flake.StorePath}
	}
	return nil
}

// namedPaths returns the paths of all that a start, a rollback or a revert of a VM can name.
func namedPaths(state *cluster.State, vm *logv1.VM) []string {
	paths := pathsOf(vm.Spec, vm.Runner)
	for _, earlier := range state.History(vm.Name) {
		paths = append(paths, pathsOf(earlier.Spec, earlier.Runner)...)
	}
	for snapshot := range state.Snapshots {
		if snapshot.VmUid == vm.Uid {
			paths = append(paths, pathsOf(snapshot.Spec, snapshot.Runner)...)
		}
	}
	return paths
}

func (ck *rootsChecker) recordBuild(spec *blixardv1.VMSpec, runner *logv1.Runner) {
	if derivation := spec.GetFlake().GetDerivation(); derivation != "" && runner != nil {
		ck.built[derivation] = true
	}
}

func (ck *rootsChecker) loadBuilds(state *cluster.State) {
	state.VMs("", func(vm *logv1.VM) bool {
		ck.recordBuild(vm.Spec, vm.Runner)
		for _, earlier := range state.History(vm.Name) {
			ck.recordBuild(earlier.Spec, earlier.Runner)
		}
		return true
	})
	for snapshot := range state.Snapshots {
		ck.recordBuild(snapshot.Spec, snapshot.Runner)
	}
}

// loadSavedRoots must precede the restore, which modifies the backup's state.
func (ck *rootsChecker) loadSavedRoots(backup *cluster.State) {
	ck.savedRoots = map[string][]*logv1.StoreRoot{}
	for _, stored := range backup.AllRecords() {
		if root, isRoot := stored.(*logv1.StoreRoot); isRoot {
			ck.savedRoots[root.StorePath] = append(ck.savedRoots[root.StorePath], root)
		}
	}
}

func (ck *rootsChecker) onEntry(w *env, latest *newest.State) {
	ck.hasNewEntry = true
	for _, change := range latest.ChangedVMs {
		ck.recordBuild(change.New.GetSpec(), change.New.GetRunner())

		old := w.before.VM(change.Name) // an entry may write a VM several times
		for _, path := range pathsOf(old.GetSpec(), old.GetRunner()) {
			ck.namedEarlier[staleRoot{uid: old.Uid, path: path}] = true
		}
	}
}

// onState checks the state after the last entry of a step. The earlier entries of the step have no state of their own.
func (ck *rootsChecker) onState(w *env, e world.StateFollowed) {
	if e.State.Revision() >= w.Newest.Index {
		maps.DeleteFunc(ck.stale, func(root staleRoot, _ bool) bool { return e.State.Root(root.host, root.path) != nil })
		defer ck.findDroppedRoots(w, e.State)
	}

	isAfterEntry := ck.hasNewEntry && !e.Gap && e.State.Revision() == w.Newest.Index
	ck.hasNewEntry = false
	if !isAfterEntry {
		return
	}

	maps.DeleteFunc(ck.harmed, func(path string, _ bool) bool { return w.hasTwoTrueHolders(e.State, path) })
	for _, change := range w.Newest.ChangedVMs {
		for _, earlier := range e.State.History(change.Name) {
			ck.recordBuild(earlier.Spec, earlier.Runner)
		}

		isNewSpec := change.Old.GetUid() != change.New.GetUid() || change.Old.GetSpecGeneration() != change.New.GetSpecGeneration()
		if vm := e.State.VM(change.Name); vm != nil && isNewSpec {
			ck.findStaleRoots(w, e.State, vm)
			w.checkRootAtSource(e.State, vm)
		}
	}
}

func (ck *rootsChecker) findDroppedRoots(w *env, state *cluster.State) {
	clear(ck.dropped)
	for _, m := range w.Machines {
		for owner := range m.Nix.Roots { // any order: the result is a set
			if path, isKept := strings.CutPrefix(owner, world.KeptPrefix); isKept && state.Root(m.ID, path) == nil {
				ck.dropped[staleRoot{host: m.ID, path: path}] = true
			}
		}
	}

	if ck.droppedAtRestore == nil {
		ck.droppedAtRestore = maps.Clone(ck.dropped)
	}

	// A host with an old list also roots what it builds or copies later.
	for _, m := range w.Machines {
		for _, listed := range m.ListedRoots() {
			if state.Root(m.ID, listed.StorePath) == nil {
				ck.dropped[staleRoot{host: m.ID, path: listed.StorePath}] = true
			}
		}
	}
}

// findStaleRoots notes the roots of a new spec that were dropped before its entry. That entry itself must not drop any.
func (ck *rootsChecker) findStaleRoots(w *env, state *cluster.State, vm *logv1.VM) {
	for _, path := range pathsOf(vm.Spec, vm.Runner) {
		if ck.namedEarlier[staleRoot{uid: vm.Uid, path: path}] { // a rollback, for example, brings no source
			continue
		}
		for _, m := range w.Machines {
			if ck.dropped[staleRoot{host: m.ID, path: path}] && state.Root(m.ID, path) == nil {
				ck.stale[staleRoot{host: m.ID, uid: vm.Uid, path: path}] = true
			}
		}
	}
}

// hasTwoTrueHolders reports whether the state lists at least two holders of a path, and each of them keeps it.
func (w *env) hasTwoTrueHolders(state *cluster.State, path string) bool {
	holders := state.Holders(path)
	isLacking := func(id uint64) bool {
		machine := w.ByID(id)
		return machine == nil || machine.Generation != w.Generation || !machine.Nix.IsKept(path)
	}
	return len(holders) >= 2 && !slices.ContainsFunc(holders, isLacking)
}

// checkRootAtSource checks that the source node of a new spec must keep the upload, which may be the only copy.
func (w *env) checkRootAtSource(state *cluster.State, vm *logv1.VM) {
	name := vm.Spec.GetFlake().GetSourceNode()
	path := record.SourcePath(vm.Spec)
	if name == "" || !record.IsKeepable(path) {
		return
	}
	source := state.NodeByName(name)
	if source.GetHost() == nil || !slices.Contains(namedPaths(state, vm), path) {
		return
	}

	w.checks["roots"]++
	if state.Root(source.Id, path) == nil && len(state.Holders(path)) < 2 {
		w.FailRun(SystemsAreKept, "index %d: %s has a new spec from %s, which has no root for %s", state.Revision(), vm.Name, name, path)
	}
}

// onRelease judges a release by the newest list. An older list may lack what was requested since.
func (ck *rootsChecker) onRelease(w *env, e world.RootReleased) {
	ck.releasedIn[staleRoot{host: e.Machine.ID, path: e.Path}] = e.Machine.Generation
	leader := w.Leader()
	if leader == nil || e.Machine.Generation != w.Generation {
		return
	}
	state := leader.Daemon.Node.View()
	if state.Node(e.Machine.ID).GetHost().GetRootRevision() != e.Revision {
		return
	}

	w.checks["roots"]++
	isElsewhere := slices.ContainsFunc(w.Machines, func(m *world.Machine) bool { return m.Nix.IsRooted(e.Path) && m != e.Machine })
	state.VMs("", func(vm *logv1.VM) bool {
		if !slices.Contains(namedPaths(state, vm), e.Path) {
			return true
		}

		if vm.Placement.GetNodeId() == e.Machine.ID || slices.Contains(vm.PreparedNodes, e.Machine.ID) {
			w.FailRun(SystemsAreKept, "%s releases %s, although it is the host or a standby of %s", e.Machine.Name, e.Path, vm.Name)
		}

		// A VM names a derivation again when it has lost its build.
		wasDroppedEarlier := ck.stale[staleRoot{host: e.Machine.ID, uid: vm.Uid, path: e.Path}]
		wasNamed := vm.SpecRevision <= e.Revision && !ck.built[e.Path]
		isLost := wasNamed && !isElsewhere && !ck.harmed[e.Path]
		if !isLost || w.Excuses(exemption.RootDroppedBeforeSpec, wasDroppedEarlier) {
			return true
		}

		isOfThisHost := func(root *logv1.StoreRoot) bool { return root.NodeId == e.Machine.ID }
		wasSaved := slices.ContainsFunc(ck.savedRoots[e.Path], isOfThisHost)
		wasDroppedInBackup := !wasSaved && ck.droppedAtRestore[staleRoot{host: e.Machine.ID, path: e.Path}]
		if !w.Excuses(exemption.RootDroppedBeforeRestore, wasDroppedInBackup && ck.hasOutdatedHolders(w, state, e.Path)) {
			w.FailRun(SystemsAreKept, "%s releases the last copy of %s, which %s names", e.Machine.Name, e.Path, vm.Name)
		}
		return true
	})
}

// hasOutdatedHolders reports whether the backup of a restored state is from before the build of a path, or lists a holder
// that has released the path since. The latter happens if a VM was moved or deleted after the backup.
func (ck *rootsChecker) hasOutdatedHolders(w *env, state *cluster.State, path string) bool {
	if !slices.ContainsFunc(ck.savedRoots[path], (*logv1.StoreRoot).GetHeld) {
		return true
	}
	return slices.ContainsFunc(state.Holders(path), func(host uint64) bool {
		generation, hasReleased := ck.releasedIn[staleRoot{host: host, path: path}]
		return hasReleased && generation < w.Generation
	})
}

// mayBeStandby reports whether a host responds, has Nix, and is not about to leave.
func mayBeStandby(node *logv1.Node) bool {
	return fit.Responds(node) && !node.Lost && node.Drain == nil && node.Host.Facts.GetNix()
}

// systemMismatches describes the named paths that some host of a healed world keeps, but not each one that should.
// A required host that has a path in its store must keep it, even if no other host does.
func (w *env) systemMismatches(state *cluster.State) (why []string) {
	if !w.isFullyHealed() {
		return nil
	}

	keeps := func(id uint64, path string) bool { return w.ByID(id) != nil && w.ByID(id).Nix.IsKept(path) }
	var hosts []uint64
	for node := range state.Nodes {
		if fit.Responds(node) && node.Host.Facts.GetNix() {
			hosts = append(hosts, node.Id)
		}
	}
	standbys := slices.DeleteFunc(slices.Clone(hosts), func(id uint64) bool { return !mayBeStandby(state.Node(id)) })

	require := func(owner, path string, required []uint64, least int) {
		keepers := slices.DeleteFunc(slices.Clone(hosts), func(id uint64) bool { return !keeps(id, path) })
		isLacking := func(id uint64) bool { return slices.Contains(hosts, id) && !keeps(id, path) }
		isUnrooted := func(id uint64) bool { return isLacking(id) && w.ByID(id) != nil && w.ByID(id).Nix.Paths[path] }
		needsCopies := len(keepers) > 0 && (len(keepers) < least || slices.ContainsFunc(required, isLacking))
		if needsCopies || (record.IsKeepable(path) && slices.ContainsFunc(required, isUnrooted)) {
			why = append(why, fmt.Sprintf("%s names %s, which the nodes %v keep; want %v, and at least %d", owner, path, keepers, required, least))
		}
	}

	state.VMs("", func(vm *logv1.VM) bool {
		for _, path := range namedPaths(state, vm) {
			require(vm.Name, path, append([]uint64{vm.Placement.GetNodeId()}, vm.PreparedNodes...), min(2, len(standbys)))
		}
		return true
	})
	for snapshot := range state.Snapshots {
		for _, path := range pathsOf(snapshot.Spec, snapshot.Runner) {
			require(snapshot.Name, path, []uint64{snapshot.NodeId}, 1)
		}
	}
	return why
}

// SnapshotKeepsRunner is the rule that the runner of a snapshot is a GC root.
const SnapshotKeepsRunner = "a snapshot keeps its runner"

func (w *env) checkRoots(machine *world.Machine) {
	for _, snapshot := range world.SortedValues(machine.Snapshots) {
		isRooted := machine.Nix.Paths[snapshot.Runner] && slices.Contains(machine.Nix.Roots[world.SnapshotPrefix+snapshot.UID], snapshot.Runner)
		if snapshot.Complete && snapshot.Runner != "" && !isRooted && !snapshot.HasLostRoot {
			w.FailRun(SnapshotKeepsRunner, "%s: the snapshot %s has no root for %s", machine.Name, snapshot.UID, snapshot.Runner)
		}
	}

	machine.Dirs.Scan(func(uid string, dir *world.Dir) bool {
		if dir.Guest == nil || dir.Guest.Runner == "" {
			return true
		}
		w.checks["roots"]++
		for _, runner := range append([]string{dir.Guest.Runner}, dir.Guest.Activated...) {
			if !machine.Nix.Paths[runner] {
				w.FailRun("what runs keeps its root", "%s: %s of %s was collected", machine.Name, runner, dir.Guest.Instance)
			}
			if !slices.Contains(machine.Nix.Roots[uid], runner) {
				w.FailRun("what runs keeps its root", "%s: no root holds %s of %s", machine.Name, runner, dir.Guest.Instance)
			}
		}
		return true
	})
}

// nixLeaks lists the GC roots that nothing needs on a machine, and the paths about which the state is wrong.
func (w *env) nixLeaks(state *cluster.State, machine *world.Machine) (why []string) {
	users := map[string]uint32{}
	var named []string
	count := func(paths []string, isHere bool) {
		named = append(named, paths...)
		for _, path := range slices.Compact(slices.Sorted(slices.Values(paths))) {
			if isHere {
				users[path]++
			}
		}
	}

	roots := state.DesiredRoots(machine.ID)
	if len(roots) > 0 {
		state.VMs("", func(vm *logv1.VM) bool {
			count(namedPaths(state, vm), record.PlacementOn(vm, machine.ID) != nil || slices.Contains(vm.PreparedNodes, machine.ID))
			return true
		})
		for snapshot := range state.Snapshots {
			count(pathsOf(snapshot.Spec, snapshot.Runner), snapshot.NodeId == machine.ID)
		}
	}

	for _, desired := range roots {
		path := desired.StorePath
		root := state.Root(machine.ID, path)
		isWrong := root.Held != machine.Nix.IsKept(path) && w.isRespondingMember(state, machine)
		if isWrong || root.Users != users[path] || !slices.Contains(named, path) {
			why = append(why, fmt.Sprintf("%s has %d users for %s, keeping it is %t, and the state has %v",
				machine.Name, users[path], path, machine.Nix.IsKept(path), root))
		}
	}

	isNeeded := func(owner string) bool {
		if uid, isOfSnapshot := strings.CutPrefix(owner, world.SnapshotPrefix); isOfSnapshot && machine.Snapshots[uid] != nil {
			return true
		}
		if path, isKept := strings.CutPrefix(owner, world.KeptPrefix); isKept {
			return state.Root(machine.ID, path) != nil
		}
		if strings.HasPrefix(owner, world.UploadPrefix) { // it ends by itself
			return true
		}
		_, hasDir := machine.Dirs.Get(owner)
		return hasDir
	}

	for _, owner := range slices.Sorted(maps.Keys(machine.Nix.Roots)) {
		if !isNeeded(owner) {
			why = append(why, fmt.Sprintf("%s holds runners for %s, which it does not have", machine.Name, owner))
		}
	}
	return why
}
