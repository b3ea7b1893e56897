package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A runner is the result of a VM's Nix build, and is built only once. The first host reports its
// store path. Hosts that later run or prebuild the VM fetch it from a host that has it.

// pinsFor returns the cluster's current pins for a NixOS spec, and otherwise nil.
func (s *State) pinsFor(spec *blixardv1.VMSpec) *logv1.Pins {
	if spec.GetNixos() == nil {
		return nil
	}
	return s.meta.Pins
}

func (tx *tx) setPins(op *logv1.SetPinsOp) *logv1.Response {
	if err := vmspec.ValidatePins(op.Pins); err != nil {
		return &logv1.Response{Error: err}
	}
	if resp := tx.checkArtifacts(record.InputArtifacts(nil, op.Pins)); resp != nil {
		return resp
	}

	tx.addReferences(record.InputArtifacts(nil, op.Pins), +1)
	tx.addReferences(record.InputArtifacts(nil, tx.meta.Pins), -1)
	tx.meta.Pins = op.Pins
	tx.addEvent(vocab.EventPinsSet, "", "", text.PinsSet.With())
	return nil
}

// observeRunner records in vm the runner that a host reports for the current spec. Hosts normally
// fetch the recorded runner. A host that had to build it again may get another store path, which
// then replaces the recorded one.
func (tx *tx) observeRunner(vm *logv1.VM, node uint64, o *logv1.Observation) {
	r := o.Runner
	if r.GetStorePath() == "" || o.BuiltGeneration != vm.SpecGeneration {
		return
	}
	if vm.Runner.GetStorePath() != r.StorePath {
		vm.Runner = clone(r)
		vm.Runner.Nodes = []uint64{node}
		vm.Fresh = false
		tx.choosePrebuildHosts(vm)
		return
	}
	if !slices.Contains(vm.Runner.Nodes, node) {
		tx.addHolder(vm, node)
		tx.notifyPrebuildHosts(vm.PreparedNodes) // the earlier holders may all be gone
	}
}

func (s *State) addHolder(vm *logv1.VM, node uint64) {
	if at, has := slices.BinarySearch(vm.Runner.Nodes, node); !has {
		vm.Runner.Nodes = slices.Insert(vm.Runner.Nodes, at, node)
	}
}

// recordPrepared adds a host to the holders of the runners that it has prepared.
func (tx *tx) recordPrepared(node uint64, list []*logv1.Prepared) {
	for _, p := range list {
		vm := tx.VMByUID(p.Uid)
		if vm.GetRunner() == nil || vm.Runner.StorePath != p.StorePath || slices.Contains(vm.Runner.Nodes, node) {
			continue
		}
		vm = clone(vm)
		tx.addHolder(vm, node)
		tx.putRecord(vmKey(vm.Name), vm)
	}
}

// Unrecorded returns the runners in list for which the state does not yet list node as a holder.
func (s *State) Unrecorded(node uint64, list []*logv1.Prepared) (fresh []*logv1.Prepared) {
	for _, p := range list {
		if r := s.VMByUID(p.Uid).GetRunner(); r != nil && r.StorePath == p.StorePath && !slices.Contains(r.Nodes, node) {
			fresh = append(fresh, p)
		}
	}
	return fresh
}

// choosePrebuildHosts sets vm.PreparedNodes, the other hosts that keep a copy of the VM's runner.
// Those of copies.Site.PrebuildHosts come first, and then the emptiest suitable hosts are added. The choice is made only
// when the VM changes, not when a host joins.
func (tx *tx) choosePrebuildHosts(vm *logv1.VM) {
	nodes := tx.copySite().PrebuildHosts(vm)
	want := int(vm.Spec.GetPrebuild())
	here := vm.GetPlacement().GetNodeId()
	if vm.Runner != nil && vm.Placement != nil {
		n := tx.specNeed(vm.Spec)
		n.DiskMiB += tx.ownDisksMiB(vm.Spec)
		search := n
		if tx.VM(vm.Name).GetPlacement().GetNodeId() != here { // the index still has the VM's ports on the host that it leaves
			search.Ports = nil
			search.Interfaces = nil
			search.Devices = nil
		}

		for h := range tx.candidates(tx.hosts.Fitting(&search), schedule.Need{}) {
			if len(nodes) >= want {
				break
			}
			tx.fillPortsAndDevices(h, n, vm.Uid)
			if h.ID != here && !slices.Contains(nodes, h.ID) && len(schedule.Obstacles(nil, h, n)) == 0 {
				nodes = append(nodes, h.ID)
			}
		}
	}

	slices.Sort(nodes)
	old := vm.PreparedNodes
	vm.PreparedNodes = nodes
	tx.notifyPrebuildHosts(slices.Concat(old, nodes))
}

// notifyPrebuildHosts advances the PrepareRevision of nodes, so that they receive their new list of
// runners.
func (tx *tx) notifyPrebuildHosts(nodes []uint64) {
	slices.Sort(nodes)
	for _, id := range slices.Compact(nodes) {
		if tx.Node(id).GetHost() == nil {
			continue
		}
		n := clone(tx.Node(id))
		n.Host.PrepareRevision = tx.index
		tx.putRecord(nodeKey(id), n)
	}
}

// Preparations returns the runners that a host must prepare for VMs on other hosts, sorted by uid.
func (s *State) Preparations(node uint64) (list []*logv1.Preparation) {
	prefix := sortKey(node)
	s.idx.PreparedRunners.Ascend(prefix, func(k string, _ struct{}) bool {
		if k[:8] != prefix {
			return false
		}
		vm := s.VMByUID(k[8:])
		list = append(list, &logv1.Preparation{Uid: vm.Uid, Runner: vm.Runner, Addresses: s.runnerAddresses(vm.Runner, node)})
		return true
	})
	return list
}

// runnerAddresses returns the addresses of the nodes that have a runner, except besides.
func (s *State) runnerAddresses(r *logv1.Runner, besides uint64) (list []string) {
	for _, id := range r.GetNodes() {
		// Another node may have the address of a lost one by now.
		if n := s.Node(id); n != nil && !n.Lost && id != besides {
			list = append(list, n.Address)
		}
	}
	return list
}

// hostsWithRunner returns the schedulable hosts that have the VM's runner, emptiest first.
func (s *State) hostsWithRunner(vm *logv1.VM, need schedule.Need) []*schedule.Host {
	var hosts []*schedule.Host
	for _, id := range vm.GetRunner().GetNodes() {
		if n := s.Node(id); n != nil && placement.IsSchedulable(n) {
			h := placement.HostOf(n, s.vcpuOvercommit())
			s.fillPortsAndDevices(h, need, "")
			hosts = append(hosts, h)
		}
	}
	slices.SortFunc(hosts, func(a, b *schedule.Host) int {
		if a.Key() < b.Key() {
			return -1
		}
		return 1
	})
	return hosts
}
