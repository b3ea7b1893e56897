// Package rpctest runs real servers of package rpc on loopback, for the tests of rpc and its packages.
//
// The nodes of a test share one World: a cluster.State that applies each command at once, without
// Raft. Their hosts are fakes that a test can fill and inspect.
package rpctest

import (
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A World has no elections: its first node is the leader, in the first term.
const (
	leaderID = 1
	term     = 1
)

// World is a cluster without Raft: one state that its nodes share. Hold its lock to use the fields
// while nodes run.
type World struct {
	// Rot has the extents in which each mirror differs from its writer. The lock guards it.
	Rot []*logv1.Extent
	// IsDropping makes the replication sessions drop each mirror that they are verifying.
	IsDropping atomic.Bool
	// HoldsVerifications keeps each verification at 42 percent.
	HoldsVerifications atomic.Bool
	// QuorumDelay is the time.Duration of each change and each linearizable read, as on servers with slow disks.
	QuorumDelay atomic.Int64

	sync.Mutex
	State *cluster.State
	// Commands lists the applied commands.
	Commands []*logv1.Command
	// Down means that there is no quorum.
	Down bool
	// Passed is added to the logged time, in nanoseconds.
	Passed uint64
	// ClockAhead is added to the wall time of each command.
	ClockAhead time.Duration
	// Refusals are the results of the next commands, one for each. With 0, the command is applied.
	Refusals []logv1.ErrorCode

	index uint64
}

func newWorld(t testing.TB, nodes ...*Node) *World {
	w := &World{State: cluster.New()}
	var voters []uint64
	for i, n := range nodes {
		add := &logv1.AddNodeOp{Name: n.Name, Address: n.Address, Server: !n.HostOnly, Host: true, MaxClusterVersion: cluster.MaxClusterVersion, Key: n.Key}
		cmd := &logv1.Command{Op: &logv1.Command_AddNode{AddNode: add}}
		if i == 0 {
			cmd = initCommand(add)
		}
		if resp := w.Apply(cmd); resp.GetError() != nil {
			t.Fatal(resp.Error)
		}

		n.World = w
		n.ID = w.State.NodeByName(n.Name).GetId()
		if !n.HostOnly {
			voters = append(voters, n.ID)
		}
	}

	w.index++
	w.State.Reconfigure(w.index, term, voters, nil, nil)
	return w
}

// initCommand returns the command that creates the cluster with its first node.
func initCommand(first *logv1.AddNodeOp) *logv1.Command {
	op := &logv1.InitOp{
		ClusterId:  "test",
		Generation: 1,
		Settings:   record.DefaultSettings(),
		Authority:  &logv1.Authority{Certificate: CA.Certificate, PrivateKey: CA.PrivateKey},
		Node:       first,
	}
	return &logv1.Command{Op: &logv1.Command_Init{Init: op}}
}

// Apply applies a command. The caller holds the lock.
func (w *World) Apply(cmd *logv1.Command) *logv1.Response {
	w.index++
	cmd = proto.CloneOf(cmd)
	cmd.WallTime = time.Now().Add(w.ClockAhead).UnixNano()
	cmd.LoggedTime = w.index*uint64(time.Millisecond) + w.Passed
	w.Commands = append(w.Commands, cmd)
	return w.State.Apply(w.index, term, cmd)
}

// BootHost makes a node a host that VMs can be placed on.
func (w *World) BootHost(id uint64) {
	w.Lock()
	defer w.Unlock()

	facts := &logv1.HostFacts{
		Capacity: &logv1.Resources{Vcpus: 4, MemoryMib: 4096, DiskMib: 10000},
		Hypervisors: []*logv1.HypervisorFact{
			{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS},
			{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU},
		},
		HoldsForks: true,
		Nix:        true,
		DiskFiles:  true,
	}
	op := &logv1.HostBootOp{NodeId: id, BootId: fmt.Sprint("boot", id), Facts: facts}
	w.Apply(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: op}})
}

// FenceHost ends the epoch of a host, whose VMs go to others.
func (w *World) FenceHost(id uint64) {
	w.Lock()
	defer w.Unlock()

	for _, long := range []bool{false, true} {
		op := &logv1.FenceOp{NodeId: id, Epoch: w.State.Node(id).Host.Epoch, Term: term, WaitedNs: math.MaxInt64, Long: long}
		w.Apply(&logv1.Command{Op: &logv1.Command_Fence{Fence: op}})
	}
}

// FenceOffHost ends the epoch of a host whose machine an operator has confirmed to be off.
func (w *World) FenceOffHost(id uint64) {
	w.Lock()
	defer w.Unlock()

	op := &logv1.FenceOp{NodeId: id, Epoch: w.State.Node(id).Host.Epoch, Term: term, Off: true}
	w.Apply(&logv1.Command{Op: &logv1.Command_Fence{Fence: op}})
}

// CreateVM creates a small VM, whose program has further arguments.
func (w *World) CreateVM(name string, arguments ...string) {
	spec := ProcessSpec()
	spec.GetProcess().Argv = append(spec.GetProcess().Argv, arguments...)
	w.Apply(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: spec}}})
}
