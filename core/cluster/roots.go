package cluster

import (
	"iter"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// The cluster keeps the Nix systems of its VMs in the stores of its hosts. A StoreRoot states that one host must keep one
// store path, and whether the host has reported it. The roots of a host are its desired list.
//
// A VM names the paths of its newest spec, its history and its snapshots. It needs all of them on its keepers: its host,
// the other end of a move, and its standbys (standby.go). A snapshot also needs its path on its own host. No operation
// writes roots for that, because each entry ends with settleRoots.
//
// Invariant: a host is told to release a path that it holds only if nothing names the path, or if two responding hosts
// need and hold it. Suppose that web moves from n1 to n2, and n3 becomes its standby. The root of n1 has no user now, but
// it stays as a spare one until both have reported the path.

const (
	// enoughHolders is the number of hosts that must need and hold a path before others release it.
	enoughHolders = 2
	// maxSources limits the addresses from which a host copies a path.
	maxSources = 4
	// maxHolders limits the result of Holders, because each host of a cluster may have a path.
	maxHolders = 16
	// maxRootErrorBytes limits StoreRoot.error.
	maxRootErrorBytes = 300
)

func rootKey(node uint64, path string) string { return rootPrefix + sortKey(node) + path }

// pathKey encodes a store path so that no result is the prefix of another.
func pathKey(path string) string { return sortKey(uint64(len(path))) + path }

// valuesBelow yields the values of an index whose keys have a prefix.
func valuesBelow[V any](x *sortedIndex[string, V], prefix string) iter.Seq[V] {
	return func(yield func(V) bool) {
		x.Ascend(prefix, func(key string, value V) bool { return strings.HasPrefix(key, prefix) && yield(value) })
	}
}

// Root returns the record by which a host keeps a store path, or nil.
func (s *State) Root(node uint64, path string) *logv1.StoreRoot {
	return getRecord[*logv1.StoreRoot](s, rootKey(node, path))
}

// Holds reports whether a host has reported a store path as complete, rooted and synced.
func (s *State) Holds(node uint64, path string) bool { return s.Root(node, path).GetHeld() }

// rootsOf returns the roots of a host, sorted by path.
func (s *State) rootsOf(node uint64) (roots []*logv1.StoreRoot) {
	ascendRecords(s, rootPrefix+sortKey(node), "", func(root *logv1.StoreRoot) bool {
		roots = append(roots, root)
		return true
	})
	return roots
}

// isSource reports whether other hosts can copy from a node, which may be nil.
func isSource(node *logv1.Node) bool {
	return node.GetHost() != nil && !node.Lost && !isUnresponsive(node)
}

// respondingHolders yields the holders of a path from which other hosts can copy.
func (s *State) respondingHolders(path string) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for id := range valuesBelow(&s.idx.PathHolders, pathKey(path)) {
			if isSource(s.Node(id)) && !yield(id) {
				return
			}
		}
	}
}

// Holders returns at most 16 hosts that hold a store path, the responding ones first. Lost hosts are left out.
func (s *State) Holders(path string) []uint64 {
	var responding, silent []uint64
	for id := range valuesBelow(&s.idx.PathHolders, pathKey(path)) {
		node := s.Node(id)
		if isSource(node) {
			responding = append(responding, id)
		} else if node != nil && !node.Lost {
			silent = append(silent, id)
		}
		if len(responding) == maxHolders {
			break
		}
	}

	all := append(responding, silent...)
	return all[:min(len(all), maxHolders)]
}

// sourcesOf returns the addresses from which a path can be copied.
func (s *State) sourcesOf(path string) (addresses []string) {
	for id := range s.respondingHolders(path) {
		addresses = append(addresses, s.Node(id).Address)
		if len(addresses) == maxSources {
			break
		}
	}
	return addresses
}

// sourcesFor is sourcesOf for a host that should have the path and lacks it. So a new holder changes nothing for the other holders.
func (s *State) sourcesFor(node uint64, path string) []string {
	if !needsCopy(s.Root(node, path)) {
		return nil
	}
	return s.sourcesOf(path)
}

// needsCopy reports whether the host of a root, which may be nil, must get the path from another one.
func needsCopy(root *logv1.StoreRoot) bool { return root.GetUsers() > 0 && !root.Held }

// DesiredRoots returns the store paths that a host must keep, sorted.
func (s *State) DesiredRoots(node uint64) (list []*logv1.DesiredRoot) {
	for _, root := range s.rootsOf(node) {
		list = append(list, &logv1.DesiredRoot{StorePath: root.StorePath, Addresses: s.sourcesFor(node, root.StorePath)})
	}
	return list
}

// pathsNamedBy returns the store paths that a VM, a history or a snapshot names. stored may be nil, or another record.
func pathsNamedBy(stored proto.Message) (paths []string) {
	switch stored := stored.(type) {
	case *logv1.VM:
		return record.KeptPaths(stored.GetSpec(), stored.GetRunner())
	case *logv1.VMSnapshot:
		return record.KeptPaths(stored.GetSpec(), stored.GetRunner())
	case *logv1.History:
		for _, generation := range stored.GetGenerations() {
			paths = append(paths, record.KeptPaths(generation.Spec, generation.Runner)...)
		}
	}
	return paths
}

// reindexNamedPaths updates idx.NamedPaths for the record with a key.
func (s *State) reindexNamedPaths(key string, old, now proto.Message) {
	oldPaths := pathsNamedBy(old)
	paths := pathsNamedBy(now)
	if slices.Equal(oldPaths, paths) {
		return
	}

	for _, path := range oldPaths {
		s.idx.NamedPaths.Delete(pathKey(path) + key)
	}
	for _, path := range paths {
		s.idx.NamedPaths.Set(pathKey(path)+key, key)
	}
}

// namerOf returns the key of a record that names a path, or "".
func (s *State) namerOf(path string) string {
	for key := range valuesBelow(&s.idx.NamedPaths, pathKey(path)) {
		return key
	}
	return ""
}

func (s *State) reindexRoot(old, now *logv1.StoreRoot) {
	if old != nil {
		key := pathKey(old.StorePath) + sortKey(old.NodeId)
		s.idx.PathHolders.Delete(key)
		s.idx.PathFetchers.Delete(key)
		s.idx.SpareRoots.Delete(key)
		s.idx.MissingRoots.Delete(sortKey(old.NodeId) + old.StorePath)
	}
	if now == nil {
		return
	}

	key := pathKey(now.StorePath) + sortKey(now.NodeId)
	if now.Held {
		s.idx.PathHolders.Set(key, now.NodeId)
	} else {
		s.idx.PathFetchers.Set(key, now.NodeId)
		s.idx.MissingRoots.Set(sortKey(now.NodeId)+now.StorePath, now.StorePath)
	}
	if now.Users == 0 {
		s.idx.SpareRoots.Set(key, now.NodeId)
	}
}

// touchedRoots lists what settleRoots must look at. The lists have repetitions.
type touchedRoots struct {
	vms, snapshots, paths []string
	// newSources has the paths for which the result of sourcesFor may have changed, by host.
	newSources map[uint64][]string
}

// keepersOf returns the hosts that must keep the paths of a VM, ascending. The VM may be nil.
func keepersOf(vm *logv1.VM) []uint64 {
	ids := slices.Clone(vm.GetPreparedNodes())
	for _, side := range sidesOf(vm) {
		if side.p != nil {
			ids = append(ids, side.p.NodeId)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// noteRootUser notes what settleRoots must do for a record that has changed from old to next. Either may be nil.
func (tx *tx) noteRootUser(old, next proto.Message) {
	for _, version := range []proto.Message{old, next} {
		switch version := version.(type) {
		case *logv1.VM:
			if vmspec.NixBuilt(version.Spec) {
				tx.roots.vms = append(tx.roots.vms, version.Name)
			}
		case *logv1.History:
			if len(pathsNamedBy(version)) > 0 {
				tx.roots.vms = append(tx.roots.vms, version.Vm)
			}
		case *logv1.VMSnapshot:
			if vmspec.NixBuilt(version.Spec) {
				tx.roots.vms = append(tx.roots.vms, version.Vm)
				tx.roots.snapshots = append(tx.roots.snapshots, version.Name)
			}
		}
	}

	if oldPaths := pathsNamedBy(old); !slices.Equal(oldPaths, pathsNamedBy(next)) {
		tx.roots.paths = append(tx.roots.paths, oldPaths...)
	}
}

// noteRootsOf notes the paths of a node whose address or liveness has changed. A node that is no longer a host loses its roots.
func (tx *tx) noteRootsOf(id uint64) {
	for _, root := range tx.rootsOf(id) {
		tx.roots.paths = append(tx.roots.paths, root.StorePath)
		if tx.Node(id).GetHost() == nil {
			tx.removeRecord(rootKey(id, root.StorePath))
		}
	}
}

// rootNeed is the need of one VM or snapshot for some paths on some hosts. Both lists are sorted sets.
type rootNeed struct {
	hosts []uint64
	paths []string
}

func (n rootNeed) includes(host uint64, path string) bool {
	_, hasPath := slices.BinarySearch(n.paths, path)
	return hasPath && slices.Contains(n.hosts, host)
}

// rootNeedOfVM returns the need of the VM with a name, which need not exist.
func (s *State) rootNeedOfVM(name string) rootNeed {
	vm := s.VM(name)
	if !vmspec.NixBuilt(vm.GetSpec()) {
		return rootNeed{}
	}

	paths := append(pathsNamedBy(vm), pathsNamedBy(getRecord[*logv1.History](s, historyKey(name)))...)
	for snapshot := range Find[*logv1.VMSnapshot](s, "", index.OfVM(name)) {
		if snapshot.VmUid == vm.Uid {
			paths = append(paths, pathsNamedBy(snapshot)...)
		}
	}
	return rootNeed{hosts: keepersOf(vm), paths: sortedSet(paths)}
}

// rootNeedOfSnapshot returns the need of the snapshot with a name, which need not exist.
func (s *State) rootNeedOfSnapshot(name string) rootNeed {
	snapshot := getRecord[*logv1.VMSnapshot](s, snapshotPrefix+name)
	return rootNeed{hosts: []uint64{snapshot.GetNodeId()}, paths: sortedSet(pathsNamedBy(snapshot))}
}

// settleRoots makes the roots follow the records that the entry has written, and notes the desired states that change with them.
func (tx *tx) settleRoots() {
	for _, name := range sortedSet(tx.roots.vms) {
		tx.moveUser(tx.before.rootNeedOfVM(name), tx.rootNeedOfVM(name))
		tx.rootAtSource(tx.before.VM(name), tx.VM(name))
	}
	for _, name := range sortedSet(tx.roots.snapshots) {
		tx.moveUser(tx.before.rootNeedOfSnapshot(name), tx.rootNeedOfSnapshot(name))
	}

	for _, path := range sortedSet(slices.Clone(tx.roots.paths)) {
		tx.releaseSpareRoots(path)
		if slices.Equal(tx.before.sourcesOf(path), tx.sourcesOf(path)) {
			continue
		}
		for id := range valuesBelow(&tx.idx.PathFetchers, pathKey(path)) {
			tx.noteSources(id, path)
		}
	}

	// Assignments have the sources of the systems that their host lacks.
	for _, id := range slices.Sorted(maps.Keys(tx.roots.newSources)) {
		for _, vm := range tx.placedOn(id) {
			if awaitsNixBuild(vm) || slices.Contains(tx.roots.newSources[id], vm.Runner.GetStorePath()) {
				tx.noteVM(vm)
			}
		}
	}
	tx.roots = touchedRoots{}
}

// noteSources notes that a host has got other sources for a path, or needs none any more.
func (tx *tx) noteSources(node uint64, path string) {
	tx.outdated.addHost(node, rootList|assignmentList)
	if tx.roots.newSources == nil {
		tx.roots.newSources = map[uint64][]string{}
	}
	tx.roots.newSources[node] = append(tx.roots.newSources[node], path)
}

// moveUser counts a VM or a snapshot among the users of the roots that it needs now, and no longer among those of its old need.
func (tx *tx) moveUser(old, now rootNeed) {
	for _, host := range now.hosts {
		for _, path := range now.paths {
			if old.includes(host, path) {
				continue
			}
			if root := tx.editRoot(host, path); root != nil {
				root.Users++
				tx.putRoot(root)
			}
		}
	}

	for _, host := range old.hosts {
		for _, path := range old.paths {
			if tx.Root(host, path) == nil || now.includes(host, path) {
				continue
			}

			// The host may have got the path since its last report, so only a later one ends a spare root.
			root := tx.editRoot(host, path)
			root.Users--
			if root.Users == 0 && !root.Held {
				root.ListRevision = tx.index
			}
			tx.putRoot(root)
		}
	}
}

// rootAtSource lets the source node of a new flake keep what it has received, until the VM's keepers have that. Either VM may be nil.
func (tx *tx) rootAtSource(old, vm *logv1.VM) {
	name := vm.GetSpec().GetFlake().GetSourceNode()
	isNewSpec := old.GetUid() != vm.GetUid() || old.GetSpecGeneration() != vm.GetSpecGeneration()
	if name == "" || !isNewSpec {
		return
	}

	path := record.SourcePath(vm.Spec)
	if root := tx.editRoot(tx.NodeByName(name).GetId(), path); root != nil && !root.Held && tx.namerOf(path) != "" {
		root.ListRevision = tx.index
		tx.putRoot(root)
	}
}

// recordHolder records that a host has just built or received a path, which a stored record must name by the end of the entry.
func (tx *tx) recordHolder(node uint64, path string) {
	root := tx.editRoot(node, path)
	if root == nil || root.Held || !record.IsKeepable(path) {
		return
	}

	root.Held = true
	root.Error = ""
	root.ListRevision = tx.index
	tx.putRoot(root)
}

// editRoot returns a copy of a root, or a new one that is not stored yet. The result is nil if the node is not a host.
func (tx *tx) editRoot(node uint64, path string) *logv1.StoreRoot {
	if tx.Node(node).GetHost() == nil {
		return nil
	}
	if root := tx.Root(node, path); root != nil {
		return logv1.Shallow(root)
	}
	return &logv1.StoreRoot{NodeId: node, StorePath: path, ListRevision: tx.index}
}

// putRoot stores a root, and notes the desired states that depend on it.
func (tx *tx) putRoot(root *logv1.StoreRoot) {
	if needsCopy(root) != needsCopy(tx.Root(root.NodeId, root.StorePath)) {
		tx.noteSources(root.NodeId, root.StorePath)
	}
	if root.ListRevision == tx.index {
		tx.outdated.addHost(root.NodeId, rootList|assignmentList)
	}
	tx.roots.paths = append(tx.roots.paths, root.StorePath)
	tx.amendRecord(rootKey(root.NodeId, root.StorePath), root)
}

// deleteRoot deletes a root without users.
func (tx *tx) deleteRoot(node uint64, path string) {
	tx.outdated.addHost(node, rootList|assignmentList)
	tx.roots.paths = append(tx.roots.paths, path)
	tx.removeRecord(rootKey(node, path))
}

// releaseSpareRoots deletes the roots of a path that have no users, unless the cluster still depends on them.
func (tx *tx) releaseSpareRoots(path string) {
	if tx.namerOf(path) != "" && !tx.hasEnoughHolders(path) {
		return
	}
	for _, id := range slices.Collect(valuesBelow(&tx.idx.SpareRoots, pathKey(path))) {
		tx.deleteRoot(id, path)
	}
}

func (s *State) hasEnoughHolders(path string) bool {
	count := 0
	for id := range s.respondingHolders(path) {
		if s.Root(id, path).Users > 0 {
			count++
		}
		if count == enoughHolders {
			return true
		}
	}
	return false
}

// IsNewRootReport reports whether a host's report, which may be nil, would change a root.
func (s *State) IsNewRootReport(node uint64, report *logv1.RootReport) bool {
	return len(s.reportedRoots(node, report)) > 0
}

// reportedRoots returns the next versions of the roots that a report changes. The cost depends only on the missing
// paths, because each heartbeat has a report.
func (s *State) reportedRoots(node uint64, report *logv1.RootReport) (changed []*logv1.StoreRoot) {
	// A list from before a restore may have lacked any of the paths.
	isOfKnownList := report.GetRevision() >= s.meta.Restored && report.GetRevision() <= s.Node(node).GetHost().GetRootRevision()
	if report == nil || !isOfKnownList {
		return nil
	}

	errorOf := make(map[string]string, len(report.Missing))
	paths := slices.Collect(valuesBelow(&s.idx.MissingRoots, sortKey(node)))
	for _, missing := range report.Missing {
		errorOf[missing.StorePath] = missing.Error
		paths = append(paths, missing.StorePath)
	}

	for _, path := range sortedSet(paths) {
		// A report omits the paths that its host holds, but also those that its list did not have yet.
		root := s.Root(node, path)
		if root == nil || root.ListRevision > report.Revision {
			continue
		}

		// The text of an error may differ with each try, which is not worth an entry.
		message, isMissing := errorOf[path]
		isKnown := root.Held != isMissing && (root.Error == "") == (message == "")
		isUseless := isMissing && root.Users == 0
		if isKnown && !isUseless {
			continue
		}

		next := logv1.Shallow(root)
		next.Held = !isMissing
		next.Error = strings.ToValidUTF8(message[:min(len(message), maxRootErrorBytes)], "")
		changed = append(changed, next)
	}
	return changed
}

// applyRootReport records which paths a host holds. The report may be nil.
func (tx *tx) applyRootReport(node uint64, report *logv1.RootReport) {
	for _, root := range tx.reportedRoots(node, report) {
		mark.ReachIf(!root.Held && tx.Holds(node, root.StorePath), "nix: a host reports that it has lost a store path")
		if root.Users == 0 && !root.Held {
			tx.deleteRoot(node, root.StorePath)
		} else {
			tx.putRoot(root)
		}
	}
}

// checkNoLastRoot refuses the removal of a host that is the only holder of a path.
func (s *State) checkNoLastRoot(node *logv1.Node) *logv1.Response {
	for _, root := range s.rootsOf(node.Id) {
		if !root.Held || !slices.Equal(s.Holders(root.StorePath), []uint64{node.Id}) {
			continue
		}

		_, name, _ := strings.Cut(s.namerOf(root.StorePath), "/")
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NodeHasLastSystem, node.Name, name)
	}
	return nil
}
