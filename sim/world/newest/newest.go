// Package newest keeps a copy of the newest state that any server of a simulated cluster has reached.
//
// The copy follows each log entry on the first server that applies it, and lists what that entry has
// changed. So a checker sees each change once, with the record before and after it. The checker states
// verifies that all other servers agree.
package newest

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// State has the VMs, nodes, volumes and snapshots at one log index. The zero value is empty.
type State struct {
	Index uint64
	VMs   map[string]*logv1.VM // by name; nil: nothing is known yet
	Names map[string]string    // by uid
	Nodes map[uint64]*logv1.Node
	// Volumes by name.
	Volumes map[string]*logv1.ClusterVolume
	// Waiting are those of vms that should run and are placed nowhere.
	Waiting          map[string]*logv1.VM
	ArtifactsChanged bool // the newest step has touched an artifact
	Meta             *logv1.Meta
	Authority        *logv1.Authority

	// The changes of the last entry. An entry can change a record more than once.
	ChangedVMs       []VMChange
	ChangedVolumes   []VolumeChange
	ChangedNodes     []uint64
	ChangedSnapshots []SnapshotChange
	Transitions      []Transition

	Snapshots map[string]*logv1.VMSnapshot // by name
}

// SnapshotChange is a snapshot before and after an entry. Nil means that it doesn't exist.
type SnapshotChange struct{ Old, New *logv1.VMSnapshot }

// VMChange is a VM before and after an entry. Nil means that it doesn't exist.
type VMChange struct {
	Name     string
	Old, New *logv1.VM
}

// VolumeChange is the volume with a name before and after an entry. Nil means that it doesn't exist.
type VolumeChange struct {
	Name     string
	Old, New *logv1.ClusterVolume
}

// VolumesOf returns the named volumes and the own disks of a VM's newest spec. The VM may be nil.
func (n *State) VolumesOf(vm *logv1.VM) (list []*logv1.ClusterVolume) {
	for _, h := range vm.GetVolumes() {
		if v := n.Volumes[h.Volume]; v.GetUid() == h.Uid && !h.Leaving {
			list = append(list, v)
		}
	}
	return list
}

// MissingDisks returns the own disks of a VM's newest spec that are lost. The VM may be nil.
func (n *State) MissingDisks(vm *logv1.VM) []*logv1.ClusterVolume {
	return slices.DeleteFunc(n.VolumesOf(vm), func(v *logv1.ClusterVolume) bool {
		return v.Owner == "" || v.Status.GetPhase() != logv1.VolumePhase_VOLUME_PHASE_LOST
	})
}

// VMByUID returns the VM with a uid, or nil.
func (n *State) VMByUID(uid string) *logv1.VM {
	name, ok := n.Names[uid]
	if !ok {
		return nil
	}
	return n.VMs[name]
}

// NodeByName returns the node with a name, or nil.
func (n *State) NodeByName(name string) *logv1.Node {
	for _, node := range n.Nodes {
		if node.Name == name {
			return node
		}
	}
	return nil
}

// VMsOn returns the names of the VMs on a node, except those being deleted.
func (n *State) VMsOn(id uint64) (names []string) {
	for name, vm := range n.VMs {
		if vm.Placement != nil && vm.Placement.NodeId == id && !vm.Deleting {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Apply applies the changes of one log entry.
func (n *State) Apply(entry []cluster.Change) {
	n.Index = entry[0].Index
	n.ChangedVMs = n.ChangedVMs[:0]
	n.ChangedNodes = n.ChangedNodes[:0]
	n.ChangedSnapshots = n.ChangedSnapshots[:0]
	n.ChangedVolumes = n.ChangedVolumes[:0]
	n.Transitions = n.Transitions[:0]

	for i := range entry {
		n.applyChange(&entry[i])
	}
}

// applyChange applies the change of one record. The record of a deletion is nil.
func (n *State) applyChange(change *cluster.Change) {
	if name, ok := change.VM(); ok {
		vm, _ := change.Record.(*logv1.VM)
		n.changeVM(name, vm)
	}
	if name, ok := change.Snapshot(); ok {
		snapshot, _ := change.Record.(*logv1.VMSnapshot)
		n.changeSnapshot(name, snapshot)
	}
	if name, ok := change.Volume(); ok {
		volume, _ := change.Record.(*logv1.ClusterVolume)
		n.changeVolume(name, volume)
	}
	if id, ok := change.Node(); ok {
		node, _ := change.Record.(*logv1.Node)
		n.changeNode(id, node)
	}

	if _, ok := change.Artifact(); ok {
		n.ArtifactsChanged = true
	}
	if meta, _ := change.Record.(*logv1.Meta); meta != nil {
		n.Meta = meta
	}
	if authority, _ := change.Record.(*logv1.Authority); authority != nil {
		n.Authority = authority
	}
}

func (n *State) changeVM(name string, vm *logv1.VM) {
	old := n.VMs[name]
	n.ChangedVMs = append(n.ChangedVMs, VMChange{name, old, vm})
	n.addTransitions(Transition{VM: vm}, stagesOfVM(old), stagesOfVM(vm))
	n.setVM(name, vm)
}

func (n *State) changeSnapshot(name string, snapshot *logv1.VMSnapshot) {
	n.ChangedSnapshots = append(n.ChangedSnapshots, SnapshotChange{n.Snapshots[name], snapshot})
	if snapshot == nil {
		delete(n.Snapshots, name)
		return
	}
	n.Snapshots[name] = snapshot
}

func (n *State) changeVolume(name string, volume *logv1.ClusterVolume) {
	old := n.Volumes[name]
	n.ChangedVolumes = append(n.ChangedVolumes, VolumeChange{name, old, volume})
	n.addTransitions(Transition{Volume: volume}, stagesOfVolume(old), stagesOfVolume(volume))
	if volume == nil {
		delete(n.Volumes, name)
		return
	}
	n.Volumes[name] = volume
}

func (n *State) changeNode(id uint64, node *logv1.Node) {
	n.ChangedNodes = append(n.ChangedNodes, id)
	if node == nil {
		delete(n.Nodes, id)
		return
	}
	n.addTransitions(Transition{Node: node}, stagesOfNode(n.Nodes[id]), stagesOfNode(node))
	n.Nodes[id] = node
}

// VolumesOn returns the names of a node's volumes.
func (n *State) VolumesOn(id uint64) (names []string) {
	for name, v := range n.Volumes {
		if v.NodeId == id {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// WaitsForPlacement reports whether a VM should run and has no host. A VM that has ended for the last
// time before its host was lost keeps its phase.
func WaitsForPlacement(vm *logv1.VM) bool {
	if vm.Placement != nil || !vm.Run || vm.Deleting {
		return false
	}
	hasEndedForGood := StaysEnded(vm) && vm.FinishedRun == vm.RunGeneration
	return !hasEndedForGood
}

// StaysEnded reports whether a VM has ended, and its spec allows no restart.
func StaysEnded(vm *logv1.VM) bool {
	phase := vm.Status.GetPhase()
	good := phase == logv1.Phase_PHASE_STOPPED
	hasEnded := good || phase == logv1.Phase_PHASE_FAILED
	return hasEnded && (ForbidsRestart(vm.Spec.RestartPolicy, good) || HasUsedAllRestarts(vm))
}

// HasUsedAllRestarts reports whether the run of a VM is over, after as many restarts as its spec allows.
func HasUsedAllRestarts(vm *logv1.VM) bool {
	isAtLimit := vm.Spec.MaxRestarts > 0 && vm.Status.GetAttempt() > vm.Spec.MaxRestarts
	isRunOver := vm.Run && vm.FinishedRun == vm.RunGeneration
	return isAtLimit && isRunOver
}

func (n *State) setVM(name string, vm *logv1.VM) {
	if was := n.VMs[name]; was != nil && was.Uid != vm.GetUid() {
		delete(n.Names, was.Uid)
	}
	delete(n.Waiting, name)
	if vm == nil {
		delete(n.VMs, name)
		return
	}

	if WaitsForPlacement(vm) {
		n.Waiting[name] = vm
	}
	n.VMs[name] = vm
	n.Names[vm.Uid] = name
}

// Load replaces the copy by a whole state, and reports whether they were equal.
func (n *State) Load(view *cluster.State) (same bool) {
	old := *n
	*n = State{
		Index:     view.Revision(),
		Meta:      view.Meta(),
		Authority: view.Authority(),
		VMs:       map[string]*logv1.VM{},
		Names:     map[string]string{},
		Nodes:     map[uint64]*logv1.Node{},
		Snapshots: map[string]*logv1.VMSnapshot{},
		Waiting:   map[string]*logv1.VM{},
		Volumes:   map[string]*logv1.ClusterVolume{},
	}
	view.Snapshots(func(snapshot *logv1.VMSnapshot) bool {
		n.Snapshots[snapshot.Name] = snapshot
		return true
	})

	same = true
	view.Volumes(func(volume *logv1.ClusterVolume) bool {
		n.Volumes[volume.Name] = volume
		was := old.Volumes[volume.Name]
		same = same && was != nil && was.Revision == volume.Revision
		return true
	})
	view.VMs("", func(vm *logv1.VM) bool {
		n.setVM(vm.Name, vm)
		was := old.VMs[vm.Name]
		same = same && was != nil && was.Uid == vm.Uid && was.Revision == vm.Revision
		return true
	})
	view.Nodes(func(node *logv1.Node) bool {
		n.Nodes[node.Id] = node
		was := old.Nodes[node.Id]
		same = same && was != nil && was.Revision == node.Revision
		return true
	})

	hasSameCounts := len(old.Volumes) == len(n.Volumes) && len(old.VMs) == len(n.VMs) && len(old.Nodes) == len(n.Nodes)
	return same && hasSameCounts
}

// ClusterVersion returns the version of the cluster, or 0 if no state is known.
func (n *State) ClusterVersion() uint32 { return n.Meta.GetSettings().GetClusterVersion() }

// ForbidsRestart reports whether a policy leaves a VM stopped after an exit. good means the exit code 0.
func ForbidsRestart(policy blixardv1.RestartPolicy, good bool) bool {
	if policy == blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE {
		return good
	}
	return policy == blixardv1.RestartPolicy_RESTART_POLICY_NEVER
}
