package world

import (
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/vmm"
)

// This file has planted bugs of the simulated environment. Others are in the files of the affected
// parts, and all are guarded by mutant.On. Package sim/mutants lists them, together with the bugs in
// production code.

// mutateOrder returns the machines in map order if MapOrder is planted.
func mutateOrder(list []*Machine) (shuffled []*Machine) {
	if !mutant.On("MapOrder") {
		return list
	}

	set := map[*Machine]bool{}
	for _, m := range list {
		set[m] = true
	}
	for m := range set {
		shuffled = append(shuffled, m)
	}
	return shuffled
}

// Clients and requests.

func (d *Daemon) mutateRequest(in *core.Request) {
	switch {
	case mutant.On("NoDedupe") && in.Command != nil && in.Command.GetAddNode() == nil:
		id := in.Command.RequestId
		in.Command.RequestId = id[:len(id)-12] + fmt.Sprintf("%012x", d.Machine.w.attempts)
	case mutant.On("ConditionDropped") && in.Command.GetPower() != nil:
		in.Command.IfRevision = 0
	case mutant.On("LabelsDropped") && in.Command.GetPower() != nil:
		in.Command.Tags = nil
	case mutant.On("StaleRead") && in.Command == nil:
		in.Stale = true
	}
}

// The network.

func (w *World) mutateMessage(from, to *Machine, msg *core.Message) {
	if s := msg.Envelope.GetHeartbeat(); s != nil {
		w.nonces[s.NodeId] = s.Nonce
	}
	if msg.Raft != nil && mutant.On("EntriesCorrupted") && to.Index == 3 {
		corruptEntries(msg.Raft)
	}
}

// mutateArrival changes a message at its recipient.
func (w *World) mutateArrival(env *logv1.Envelope) {
	if g := env.GetGrant(); mutant.On("LateGrant") && g.GetNonce() != 0 {
		g.Nonce = w.nonces[g.NodeId]
	}
}

// mutateSnapshot changes the content of a snapshot, but never its index.
func mutateSnapshot(s *logv1.Snapshot) *logv1.Snapshot {
	if mutant.On("SnapshotMissesTable") {
		s.Records = slices.DeleteFunc(s.Records, func(r *logv1.Record) bool { return r.Key[0] == 'd' })
	}
	return s
}

// corruptEntries changes the memory of the VMs that a message's entries create.
func corruptEntries(m *raftpb.Message) {
	m.Entries = slices.Clone(m.Entries)
	for i, e := range m.Entries {
		decision, confChange, _ := core.DecodeEntry(e)
		if confChange != nil || decision.GetCommand().GetCreateVm() == nil {
			continue
		}

		for _, write := range decision.Writes {
			vm := &logv1.VM{}
			if _, isVM := (&cluster.Change{Key: string(write.Key)}).VM(); isVM && proto.Unmarshal(write.Value, vm) == nil && vm.Spec != nil {
				vm.Spec.MemoryBytes += blixardv1.MiB
				write.Value = logv1.Encode(vm)
			}
		}
		m.Entries[i] = proto.CloneOf(e)
		m.Entries[i].Data = logv1.Encode(decision)
	}
}

// Hosts.

// mutateFacts doubles the reported memory if BigFacts is planted.
func (w *World) mutateFacts(f *logv1.HostFacts) *logv1.HostFacts {
	if mutant.On("BigFacts") {
		f = proto.CloneOf(f)
		f.Capacity.MemoryMib *= 2
	}
	return f
}

// extendEarlierEpochs raises the pages of all earlier epochs with those of an Extend.
func (m *Machine) extendEarlierEpochs(a vmm.Action) {
	for _, lease := range a.Leases {
		for _, page := range m.Pages { // any order: each alike
			if page.Host.Epoch < a.Host.Epoch && page.Lease == uint64(lease.Length)*1e6 {
				page.Deadline = uint64(lease.Deadline)
			}
		}
	}
}
