package sim

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// newest is the judges' copy of the newest state that any node has reached. The copy follows each
// entry on the first node that applies it, and judgeStates checks that the others agree. The whole
// state is reloaded periodically, and after missed entries.
type newest struct {
	index uint64
	vms   map[string]*logv1.VM // by name; nil: nothing is known yet
	names map[string]string    // by uid
	nodes map[uint64]*logv1.Node
	// volumes by name.
	volumes map[string]*logv1.ClusterVolume
	// waiting are those of vms that should run and are placed nowhere.
	waiting          map[string]*logv1.VM
	artifactsChanged bool // the newest step has touched an artifact
	meta             *logv1.Meta

	// The changes of the last entry. An entry can change a record more than once.
	changed          []vmChange
	changedNodes     []uint64
	changedSnapshots []snapshotChange

	snapshots map[string]*logv1.VMSnapshot // by name
}

type snapshotChange struct{ was, is *logv1.VMSnapshot }

type vmChange struct {
	name    string
	was, is *logv1.VM
}

// reloadEvery is the number of entries between reloads of the whole state.
const reloadEvery = 200

// vmByUID returns the VM with a uid, or nil.
func (n *newest) vmByUID(uid string) *logv1.VM {
	name, ok := n.names[uid]
	if !ok {
		return nil
	}
	return n.vms[name]
}

// nodeByName returns the node with a name, or nil.
func (n *newest) nodeByName(name string) *logv1.Node {
	for _, node := range n.nodes {
		if node.Name == name {
			return node
		}
	}
	return nil
}

// vmsOn returns the names of the VMs on a node, except those being deleted.
func (n *newest) vmsOn(id uint64) (names []string) {
	for name, vm := range n.vms {
		if vm.Placement != nil && vm.Placement.NodeId == id && !vm.Deleting {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// applyEntry applies the changes of one log entry.
func (n *newest) applyEntry(entry []cluster.Change) {
	n.index = entry[0].Index
	n.changed, n.changedNodes, n.changedSnapshots = n.changed[:0], n.changedNodes[:0], n.changedSnapshots[:0]
	for i := range entry {
		c := &entry[i]
		if name, ok := c.VM(); ok {
			vm, _ := c.Record.(*logv1.VM)
			n.changed = append(n.changed, vmChange{name, n.vms[name], vm})
			n.setVM(name, vm)
		}
		if name, ok := c.Snapshot(); ok {
			p, _ := c.Record.(*logv1.VMSnapshot)
			n.changedSnapshots = append(n.changedSnapshots, snapshotChange{n.snapshots[name], p})
			if n.snapshots[name] = p; p == nil {
				delete(n.snapshots, name)
			}
		}
		if name, ok := c.Volume(); ok {
			if v, _ := c.Record.(*logv1.ClusterVolume); v != nil {
				n.volumes[name] = v
			} else {
				delete(n.volumes, name)
			}
		}
		if _, ok := c.Artifact(); ok {
			n.artifactsChanged = true
		}
		if meta, _ := c.Record.(*logv1.Meta); meta != nil {
			n.meta = meta
		}
		if id, ok := c.Node(); ok {
			n.changedNodes = append(n.changedNodes, id)
			if node, _ := c.Record.(*logv1.Node); node != nil {
				n.nodes[id] = node
			} else {
				delete(n.nodes, id)
			}
		}
	}
}

// volumesOn returns the names of a node's volumes.
func (n *newest) volumesOn(id uint64) (names []string) {
	for name, v := range n.volumes {
		if v.NodeId == id {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// copiesOn returns a node's copies of volumes that belong to other nodes.
func (n *newest) copiesOn(id uint64) (list []*logv1.VolumeCopy) {
	for _, v := range n.volumes { // any order: each alike
		for _, c := range v.Copies {
			if c.NodeId == id {
				list = append(list, c)
			}
		}
	}
	return list
}

// waitsForPlacement reports whether a VM should run and has no host. A VM that has ended for the last
// time before its host was lost keeps its phase.
func waitsForPlacement(vm *logv1.VM) bool {
	phase := vm.Status.GetPhase()
	good := phase == logv1.Phase_PHASE_STOPPED
	finished := (good || phase == logv1.Phase_PHASE_FAILED) && forbidsRestart(vm.Spec.Restart, good) && vm.FinishedRun == vm.RunGeneration
	return vm.Placement == nil && vm.Run && !vm.Deleting && !finished
}

func (n *newest) setVM(name string, vm *logv1.VM) {
	if was := n.vms[name]; was != nil && was.Uid != vm.GetUid() {
		delete(n.names, was.Uid)
	}
	delete(n.waiting, name)
	if vm == nil {
		delete(n.vms, name)
		return
	}
	if waitsForPlacement(vm) {
		n.waiting[name] = vm
	}
	n.vms[name] = vm
	n.names[vm.Uid] = name
}

// loadState replaces the copy by a whole state, and reports whether they were equal.
func (n *newest) loadState(v *cluster.State) (same bool) {
	old := *n
	*n = newest{
		index: v.Revision(), meta: v.Meta(),
		vms: map[string]*logv1.VM{}, names: map[string]string{}, nodes: map[uint64]*logv1.Node{}, snapshots: map[string]*logv1.VMSnapshot{},
		waiting: map[string]*logv1.VM{}, volumes: map[string]*logv1.ClusterVolume{},
	}
	v.Snapshots(func(p *logv1.VMSnapshot) bool {
		n.snapshots[p.Name] = p
		return true
	})
	same = true
	v.Volumes(func(vol *logv1.ClusterVolume) bool {
		n.volumes[vol.Name] = vol
		was := old.volumes[vol.Name]
		same = same && was != nil && was.Revision == vol.Revision
		return true
	})
	v.VMs("", func(vm *logv1.VM) bool {
		n.setVM(vm.Name, vm)
		was := old.vms[vm.Name]
		same = same && was != nil && was.Uid == vm.Uid && was.Revision == vm.Revision
		return true
	})
	v.Nodes(func(node *logv1.Node) bool {
		n.nodes[node.Id] = node
		was := old.nodes[node.Id]
		same = same && was != nil && was.Revision == node.Revision
		return true
	})
	return same && len(old.volumes) == len(n.volumes) && len(old.vms) == len(n.vms) && len(old.nodes) == len(n.nodes)
}

// followState applies the entries of a server's step to the newest state. v is the server's state after them.
func (w *World) followState(v *cluster.State, changes []cluster.Change) {
	n := &w.newest
	n.artifactsChanged = n.vms == nil
	for len(changes) > 0 {
		k := 1
		for k < len(changes) && changes[k].Index == changes[0].Index {
			k++
		}
		if n.vms != nil && changes[0].Index == n.index+1 {
			n.applyEntry(changes[:k])
			Emit(w, EntryApplied{changes[:k], v})
		}
		changes = changes[k:]
	}
	gap := n.vms == nil || n.index < v.Revision()
	Emit(w, StateFollowed{v, gap})
	if !gap && (n.index > v.Revision() || n.index%reloadEvery != 0) {
		return
	}
	if same := n.loadState(v); !gap && !same {
		w.failRun("the changes that entries tell of are all there are", "at index %d the state is not what was followed entry by entry", n.index)
	}
	Emit(w, StateLoaded{v, gap})
}

// level returns the level of the cluster, or 0 if no state is known.
func (n *newest) level() uint32 { return n.meta.GetSettings().GetLevel() }

func forbidsRestart(policy logv1.RestartPolicy, good bool) bool {
	return policy == logv1.RestartPolicy_RESTART_POLICY_NEVER || policy == logv1.RestartPolicy_RESTART_POLICY_ON_FAILURE && good
}
