package check

import (
	"math/rand/v2"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/newest"
)

// drawNetworkOp returns an operation whose ports or addresses often collide with those of the state.
func drawNetworkOp(r *rand.Rand, s *cluster.State) proto.Message {
	network := vmspec.DefaultNetwork
	numbers := []uint32{80, 81, 8000}
	addresses := []string{"", "", "0.0.0.0", "192.0.2.9"}
	if n := pickRecord(r, s.Networks); n != nil {
		network = n.Name
	}
	ops := []proto.Message{&logv1.DeleteNetworkOp{Name: network}}
	if f := pickRecord(r, slices.Values(s.FloatingAddresses())); f != nil {
		ops = append(ops, &logv1.DeleteFloatingAddressOp{Address: f.Address})
		addresses = append(addresses, f.Address)
	}
	vm := pickVM(r, s, func(vm *logv1.VM) bool { return len(vm.Spec.NetworkInterfaces()) > 0 })
	for _, f := range publishedBy(vm) {
		numbers = append(numbers, f.HostPort, f.HostPort+1)
	}
	f := &blixardv1.PortForward{HostPort: chance.Pick(r, numbers...), GuestPort: 80, Count: chance.Pick[uint32](r, 0, 0, 2, 1001),
		Protocol: chance.Pick(r, 0, blixardv1.Protocol_PROTOCOL_TCP, blixardv1.Protocol_PROTOCOL_UDP), Address: chance.Pick(r, addresses...)}
	ports := []*logv1.PortRange{{Port: f.HostPort, Count: f.Count % 1000, Protocol: f.Protocol}}
	routes := pickRecord(r, s.Nodes).Host.GetNetwork().GetRoutes()
	ops = append(ops, &logv1.AllowHostPortsOp{Name: network, Ports: ports, Remove: r.IntN(3) == 0},
		&logv1.CreateNetworkOp{Name: "trial", Spec: &logv1.NetworkSpec{HostPorts: ports, Cidr: chance.Pick(r, append([]string{""}, routes...)...)}})
	if vm != nil {
		spec := logv1.Clone(vm.WrittenSpec)
		spec.Interfaces = []*blixardv1.Interface{{Kind: blixardv1.OnNetwork(network), Ports: []*blixardv1.PortForward{f}}}
		if other := pickVM(r, s, func(o *logv1.VM) bool { return o.Spec.Service != "" }); r.IntN(2) == 0 {
			spec.Service = other.GetSpec().GetService()
		}
		ops = append(ops, &logv1.UpdateVMOp{Name: vm.Name, Spec: spec}, &logv1.CreateVMOp{Name: "trial", Spec: spec, Stopped: r.IntN(4) == 0})
	}
	return chance.Pick(r, ops...)
}

// tryLateStart takes a port or its address away from a stopped VM, and then starts the VM. The result is false without such a VM.
func (w *env) tryLateStart(r *rand.Rand, s *cluster.State) bool {
	vm := pickVM(r, s, func(vm *logv1.VM) bool { return vm.Deallocated && len(publishedBy(vm)) > 0 })
	if vm == nil {
		return false
	}
	f := chance.Pick(r, publishedBy(vm)...)
	fork := s.Freeze()
	if f.Address != "" {
		w.tryCommand(fork, w.before, &logv1.DeleteFloatingAddressOp{Address: f.Address})
	} else {
		w.tryCommand(fork, w.before, &logv1.AllowHostPortsOp{Name: vmspec.DefaultNetwork, Ports: []*logv1.PortRange{{Port: f.HostPort, Protocol: f.Protocol}}})
	}
	w.tryCommand(fork, newest.RecordsOf(fork), &logv1.PowerOp{Name: vm.Name, Run: true})
	return true
}

func publishedBy(vm *logv1.VM) (list []*blixardv1.PortForward) {
	for _, w := range vm.GetSpec().NetworkInterfaces() {
		list = append(list, w.Ports...)
	}
	return list
}

// pickVM returns a random matching VM, or nil.
func pickVM(r *rand.Rand, s *cluster.State, matches func(*logv1.VM) bool) *logv1.VM {
	return pickRecord(r, func(yield func(*logv1.VM) bool) {
		s.VMs("", func(vm *logv1.VM) bool { return !matches(vm) || yield(vm) })
	})
}
