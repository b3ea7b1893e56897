package cluster

import (
	"cmp"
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
// store path. Other hosts copy it from one that holds it: see roots.go.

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

	// Each later observation repeats the runner, even if the host has lost it since.
	if vm.Runner.GetStorePath() != reported.StorePath {
		vm.Runner = clone(reported)
		vm.Fresh = false
		tx.recordHolder(node, reported.StorePath)
	}
}

// sourceAddress returns Assignment.source_address for a host.
func (s *State) sourceAddress(spec *blixardv1.VMSpec, host uint64) string {
	source := s.NodeByName(spec.GetFlake().GetSourceNode())
	if source == nil || source.Lost || source.Id == host {
		return ""
	}
	return source.Address
}

// hostsWithRunner returns the schedulable hosts among systemHosts: the VM's own standbys and then the others, each emptiest first.
// The others hold the system for other VMs, which can change between a rehearsal and the loss.
func (s *State) hostsWithRunner(vm *logv1.VM, need schedule.Requirements) []*schedule.Host {
	var hosts []*schedule.Host
	for _, id := range s.systemHosts(vm) {
		if placement.IsSchedulable(s.Node(id)) {
			hosts = append(hosts, s.hostFor(id, need, ""))
		}
	}

	rank := func(h *schedule.Host) int {
		if slices.Contains(vm.PreparedNodes, h.ID) {
			return 0
		}
		return 1
	}
	slices.SortFunc(hosts, func(a, b *schedule.Host) int { return cmp.Or(rank(a)-rank(b), cmp.Compare(a.Key(), b.Key())) })
	return hosts
}
