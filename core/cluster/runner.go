package cluster

import (
	"cmp"
	"slices"
	"strings"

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

// awaitsNixBuild reports whether Nix builds the newest spec of a VM, and no host has reported the runner yet.
func awaitsNixBuild(vm *logv1.VM) bool { return vm.Runner == nil && vmspec.NixBuilt(vm.Spec) }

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
func (tx *tx) observeRunner(vm *logv1.VM, node uint64, observed *logv1.Observation) {
	reported := observed.Runner
	if reported.GetStorePath() == "" || observed.BuiltGeneration != vm.SpecGeneration {
		return
	}

	if vm.Runner.GetStorePath() != reported.StorePath {
		vm.Runner = clone(reported)
		vm.Runner.Nodes = []uint64{node}
		vm.Fresh = false
		tx.choosePrebuildHosts(vm)
		return
	}

	tx.addHolder(vm, node)
}

// addHolder adds a node to the sorted list of those that have the runner of vm. The caller must store the modified vm.
func (s *State) addHolder(vm *logv1.VM, node uint64) {
	position, isListed := slices.BinarySearch(vm.Runner.Nodes, node)
	if !isListed {
		vm.Runner.Nodes = slices.Insert(vm.Runner.Nodes, position, node)
	}
}

// recordPrepared adds a host to the holders of the runners that it has prepared.
func (tx *tx) recordPrepared(node uint64, list []*logv1.Prepared) {
	for _, prepared := range list {
		if !tx.isNewRunnerHolder(node, prepared) {
			continue
		}

		vm := clone(tx.VMByUID(prepared.Uid))
		tx.runTask(task{kind: ReportTask, vm: vm.Name}, func() {
			tx.addHolder(vm, node)
			tx.putRecord(vmKey(vm.Name), vm)
		})
	}
}

// Unrecorded returns the runners in list for which the state does not yet list node as a holder.
func (s *State) Unrecorded(node uint64, list []*logv1.Prepared) (fresh []*logv1.Prepared) {
	for _, prepared := range list {
		if s.isNewRunnerHolder(node, prepared) {
			fresh = append(fresh, prepared)
		}
	}
	return fresh
}

// isNewRunnerHolder reports whether a node has prepared the current runner of a VM, and is not listed as a holder yet.
func (s *State) isNewRunnerHolder(node uint64, prepared *logv1.Prepared) bool {
	runner := s.VMByUID(prepared.Uid).GetRunner()
	isCurrent := runner != nil && runner.StorePath == prepared.StorePath
	return isCurrent && !slices.Contains(runner.Nodes, node)
}

// choosePrebuildHosts sets vm.PreparedNodes, the other hosts that keep a copy of the VM's runner.
// Those of copies.View.PrebuildHosts come first, and then the emptiest suitable hosts are added. The choice is made only
// when the VM changes, not when a host joins.
func (tx *tx) choosePrebuildHosts(vm *logv1.VM) {
	nodes := tx.copyView().PrebuildHosts(vm)
	if vm.Runner != nil && vm.Placement != nil {
		nodes = tx.appendEmptiestPrebuildHosts(nodes, vm)
	}
	slices.Sort(nodes)
	vm.PreparedNodes = nodes
}

// appendEmptiestPrebuildHosts appends other hosts that could run a placed VM, until nodes has as many as its spec requests.
func (s *State) appendEmptiestPrebuildHosts(nodes []uint64, vm *logv1.VM) []uint64 {
	wanted := int(vm.Spec.GetPrebuild())
	ownHost := vm.Placement.NodeId
	need := s.specNeed(vm.Spec)
	need.DiskMiB += s.ownDisksMiB(vm.Spec)

	// The index still has the VM's ports and devices on the host that it leaves, so the search would skip that host.
	search := need
	storedHost := s.VM(vm.Name).GetPlacement().GetNodeId()
	if storedHost != ownHost {
		search.Ports = nil
		search.Interfaces = nil
		search.Devices = nil
	}

	for host := range s.candidates(s.hosts.Fitting(&search), schedule.Requirements{}) {
		if len(nodes) >= wanted {
			break
		}

		s.fillPortsAndDevices(host, need, vm.Uid)
		if host.ID == ownHost || slices.Contains(nodes, host.ID) {
			continue
		}
		if len(schedule.Obstacles(nil, host, need)) == 0 {
			nodes = append(nodes, host.ID)
		}
	}
	return nodes
}

// Preparations returns the runners that a host must prepare for VMs on other hosts, sorted by uid.
func (s *State) Preparations(node uint64) (list []*logv1.Preparation) {
	prefix := sortKey(node)
	s.idx.PreparedRunners.Ascend(prefix, func(key string, _ struct{}) bool {
		uid, isOnNode := strings.CutPrefix(key, prefix)
		if !isOnNode {
			return false
		}

		list = append(list, s.preparationFor(s.VMByUID(uid), node))
		return true
	})
	return list
}

// preparationFor returns what a host must prepare for a VM, or nil. The VM may be nil.
func (s *State) preparationFor(vm *logv1.VM, node uint64) *logv1.Preparation {
	if vm.GetRunner() == nil || !slices.Contains(vm.PreparedNodes, node) {
		return nil
	}
	return &logv1.Preparation{Uid: vm.Uid, Runner: vm.Runner, Addresses: s.runnerAddresses(vm.Runner, node)}
}

// runnerAddresses returns the addresses of the nodes that have a runner, except besides.
func (s *State) runnerAddresses(runner *logv1.Runner, besides uint64) (list []string) {
	for _, id := range s.respondingFirst(runner.GetNodes()) {
		// Another node may have the address of a lost one by now.
		node := s.Node(id)
		hasAddress := node != nil && !node.Lost
		if hasAddress && id != besides {
			list = append(list, node.Address)
		}
	}
	return list
}

// hostsWithRunner returns the schedulable hosts that have the VM's runner, emptiest first.
func (s *State) hostsWithRunner(vm *logv1.VM, need schedule.Requirements) []*schedule.Host {
	var hosts []*schedule.Host
	for _, id := range vm.GetRunner().GetNodes() {
		node := s.Node(id)
		if node == nil || !placement.IsSchedulable(node) {
			continue
		}

		host := placement.HostOf(node, s.vcpuOvercommit())
		s.fillPortsAndDevices(host, need, "")
		hosts = append(hosts, host)
	}

	slices.SortFunc(hosts, func(a, b *schedule.Host) int { return cmp.Compare(a.Key(), b.Key()) })
	return hosts
}
