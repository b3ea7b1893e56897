package fuzz

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func newState() *cluster.State {
	settings, err := record.SettingsWithDefaults(nil)
	if err != nil {
		panic(err)
	}
	s := cluster.New()
	s.Apply(1, 1, &logv1.Command{Op: &logv1.Command_Init{Init: &logv1.InitOp{
		ClusterId: "c", Generation: 1, Settings: settings,
		Node: &logv1.AddNodeOp{Name: "n1", Address: "a", Server: true, Host: true, MaxClusterVersion: cluster.MaxClusterVersion},
	}}})
	s.Apply(2, 1, &logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{
		NodeId: 1, BootId: "b", Facts: &logv1.HostFacts{
			Capacity:    &logv1.Resources{Vcpus: 4, MemoryMib: 4096, DiskMib: 4096},
			Hypervisors: []*logv1.HypervisorFact{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS}},
		},
	}}})
	return s
}

func seedCommands() (list [][]byte) {
	for _, cmd := range []*logv1.Command{
		{RequestId: "0-00000000000000000000000000000001", Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "a", Spec: &blixardv1.VMSpec{
			Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}}},
		}}}},
		{RequestId: "0-00000000000000000000000000000002", Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "a"}}},
		{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{WaitedNs: 1 << 60, NodeId: 1, Epoch: 1, Term: 1}}},
		{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: 1, BootId: "b", Epoch: 1, Observations: []*logv1.Observation{
			{Uid: "1-3", Incarnation: &logv1.Incarnation{Generation: 1, Index: 3}, Sequence: 9, Removed: true, AssignmentRevision: 99},
		}}}},
		{Op: &logv1.Command_AnnounceArtifact{AnnounceArtifact: &logv1.AnnounceArtifactOp{Digest: "x", NodeId: 1}}},
		{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "n1"}}},
	} {
		b, err := proto.Marshal(cmd)
		if err != nil {
			panic(err)
		}
		list = append(list, b)
	}
	return list
}

// FuzzApply checks that Apply never panics, and that two replicas agree after any commands.
func FuzzApply(f *testing.F) {
	for i, b := range seedCommands() {
		f.Add(b, seedCommands()[(i+1)%len(seedCommands())])
	}
	f.Fuzz(func(t *testing.T, first, second []byte) {
		one := newState()
		two := newState()
		index := uint64(2)
		for _, b := range append(seedCommands()[:1], first, second, first) {
			cmd := &logv1.Command{}
			if proto.Unmarshal(b, cmd) != nil {
				continue
			}
			index++
			a := one.Apply(index, 1, cmd)
			if !proto.Equal(a, two.Apply(index, 1, proto.Clone(cmd).(*logv1.Command))) {
				t.Fatalf("two answers to %v", cmd)
			}
		}
		if one.Hash() != two.Hash() {
			t.Fatal("two states")
		}
		back, err := cluster.Load(func(yield func(k, v []byte) bool) {
			one.Records(func(k string, v []byte) { yield([]byte(k), v) })
		})
		if err != nil {
			t.Fatal(err)
		}
		if back.Hash() != one.Hash() {
			t.Fatal("the state loads as another one")
		}
	})
}
