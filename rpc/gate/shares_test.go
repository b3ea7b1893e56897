package gate_test

import (
	"cmp"
	"context"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/rpctest"
	"github.com/blixard/blixard/rpc/socket"
)

func asCaller(t *testing.T, role logv1.Role, isLocal bool, uid uint32) context.Context {
	return gate.WithCaller(t.Context(), gate.Caller{Principal: cluster.Principal{Name: "ann", Role: role}, Local: isLocal, Peer: socket.Peer{UID: uid}})
}

// nodeWithVM is a node that finds one VM under each name.
type nodeWithVM struct {
	*rpctest.Node
	one *cluster.VMDetails
}

func (n nodeWithVM) VMDetails(context.Context, string, bool) (*cluster.VMDetails, error) {
	return n.one, nil
}

func TestOnlyItsUserUsesAShare(t *testing.T) {
	t.Parallel()
	alone := &rpctest.Node{}
	first := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, alone)
	rpctest.StartCluster(t, rpctest.NoTLS, first, &rpctest.Node{})
	plain := &blixardv1.VMSpec{}
	shared := &blixardv1.VMSpec{Shares: []*blixardv1.Share{{Source: "/home/ann", User: "1000"}}}
	inPod := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Pod{Pod: &blixardv1.Pod{Containers: []*blixardv1.Container{{Shares: shared.Shares}}}}}
	vmWith := func(older, newer *blixardv1.VMSpec, running uint32) *cluster.VMDetails {
		return &cluster.VMDetails{Node: &logv1.Node{Id: alone.ID}, History: []*logv1.Generation{{SpecGeneration: 1, Spec: older}}, VM: &logv1.VM{
			Spec: newer, SpecGeneration: 2, Status: &logv1.VMStatus{SpecGeneration: running}, Placement: &logv1.Placement{NodeId: alone.ID}}}
	}
	elsewhere := vmWith(plain, plain, 2)
	elsewhere.VM.Placement.NodeId++
	update := func(spec *blixardv1.VMSpec) *logv1.Command {
		return &logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: "a", Spec: spec}}}
	}
	create := &logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Spec: shared}}}
	rollback := &logv1.Command{Op: &logv1.Command_RollbackVm{RollbackVm: &logv1.RollbackVMOp{Name: "a"}}}
	const admin = logv1.Role_ROLE_ADMIN
	const others = "has the rights of the user 1000"
	owner := asCaller(t, admin, true, 1000)
	root := asCaller(t, admin, true, 0)
	remote := asCaller(t, admin, false, 1000)
	neighbor := asCaller(t, admin, true, 1001)
	editor := asCaller(t, logv1.Role_ROLE_EDITOR, true, 1000)
	expect := func(what string, err error, want string) {
		t.Helper()
		if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v, want %q", what, err, want)
		}
	}
	for name, c := range map[string]struct {
		node    *rpctest.Node
		vm      *cluster.VMDetails
		cmd     *logv1.Command
		refusal string // for the owner
	}{
		"create":                     {cmd: create},
		"add the share":              {vm: vmWith(plain, plain, 2), cmd: update(shared)},
		"add it to a container":      {vm: vmWith(plain, plain, 2), cmd: update(inPod)},
		"change another field":       {vm: vmWith(plain, shared, 2), cmd: update(plain)},
		"change before a restart":    {vm: vmWith(shared, plain, 1), cmd: update(plain)},
		"roll back to the share":     {vm: vmWith(shared, plain, 2), cmd: rollback},
		"change after a join":        {node: first, vm: vmWith(plain, shared, 2), cmd: update(plain)},
		"create after a join":        {node: first, cmd: create},
		"add it to a missing VM":     {node: first, vm: &cluster.VMDetails{}, cmd: update(shared), refusal: "not on this machine"},
		"add it on another host":     {node: first, vm: elsewhere, cmd: update(shared), refusal: "not on this machine"},
		"start on another host, too": {vm: vmWith(plain, shared, 2), cmd: update(&blixardv1.VMSpec{OnHostLoss: blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE}), refusal: "another host"},
	} {
		grants := 0
		s := gate.NewSubmitter(backend.Store{Node: nodeWithVM{cmp.Or(c.node, alone), c.vm}}, func(_ *blixardv1.Share, _ socket.Peer, validateOnly bool) error {
			if !validateOnly {
				grants++
			}
			return nil
		})
		for _, ctx := range []context.Context{root, remote, neighbor} {
			_, err := s.Submit(ctx, "", c.cmd)
			expect(name, err, others)
		}
		expect(name, s.AdmitShares(editor, c.cmd, false), "reach-host")
		expect(name, s.AdmitShares(owner, c.cmd, true), c.refusal)
		early := grants
		expect(name, s.AdmitShares(owner, c.cmd, false), c.refusal)
		if early != 0 || (grants == 1) != (c.refusal == "") {
			t.Errorf("%s: %d grants, %d of them for refusals and trials", name, grants, early)
		}
	}
	if host := create.GetCreateVm().ShareNodeId; host != first.ID {
		t.Errorf("the new VM is tied to the node %d, want %d", host, first.ID)
	}
	for ctx, want := range map[context.Context]string{owner: "", root: "", remote: others, neighbor: others, editor: "reach-host"} {
		expect("enter", gate.RequireEntry(ctx, vmWith(plain, shared, 2), alone.ID), want)
		expect("enter before a restart", gate.RequireEntry(ctx, vmWith(shared, plain, 1), alone.ID), want)
		expect("enter after a restart", gate.RequireEntry(ctx, vmWith(shared, plain, 2), alone.ID), "")
	}
	expect("enter from another machine", gate.RequireEntry(owner, vmWith(plain, shared, 2), alone.ID+1), others)
}

func TestRemovedShareCountsUntilRestart(t *testing.T) {
	history := []*logv1.Generation{{SpecGeneration: 3}, {SpecGeneration: 2, Spec: &blixardv1.VMSpec{Shares: []*blixardv1.Share{{}}}}}
	for _, c := range []struct {
		running uint32
		history []*logv1.Generation
		want    bool
	}{{4, history, false}, {3, history, false}, {2, history, true}, {2, history[:1], true}, {0, history, true}} {
		vm := &logv1.VM{SpecGeneration: 4, Status: &logv1.VMStatus{SpecGeneration: c.running}}
		if got := gate.RequireEntry(asCaller(t, logv1.Role_ROLE_EDITOR, false, 0), &cluster.VMDetails{VM: vm, History: c.history}, 0) != nil; got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}

func TestRunningSpecsAreIncompleteBehindAGap(t *testing.T) {
	for newest, want := range map[uint32]bool{6: true, 8: false} {
		one := &cluster.VMDetails{VM: &logv1.VM{SpecGeneration: newest, Status: &logv1.VMStatus{SpecGeneration: 1}}}
		for g := uint32(1); g < newest; g++ {
			if g == 1 || g >= newest-5 {
				one.History = append(one.History, &logv1.Generation{SpecGeneration: g})
			}
		}
		if _, complete := gate.RunningSpecs(one); complete != want {
			t.Errorf("with the generation %d, complete is %t", newest, complete)
		}
	}
}
