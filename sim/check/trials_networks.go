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
func drawNetworkOp(r *rand.Rand, state *cluster.State) proto.Message {
	network := vmspec.DefaultNetwork
	if picked := pickRecord(r, state.Networks); picked != nil {
		network = picked.Name
	}
	ops := []proto.Message{&logv1.DeleteNetworkOp{Name: network}}

	addresses := []string{"", "", "0.0.0.0", "192.0.2.9"}
	if floating := pickRecord(r, slices.Values(state.FloatingAddresses())); floating != nil {
		ops = append(ops, &logv1.DeleteFloatingAddressOp{Address: floating.Address})
		addresses = append(addresses, floating.Address)
	}

	vm := pickVM(r, state, func(vm *logv1.VM) bool { return len(vm.Spec.NetworkInterfaces()) > 0 })
	forward := drawForward(r, vm, addresses)
	ports := []*logv1.PortRange{{Port: forward.HostPort, Count: forward.Count % 1000, Protocol: forward.Protocol}}
	hostRoutes := pickRecord(r, state.Nodes).Host.GetNetwork().GetRoutes()
	cidrs := append([]string{""}, hostRoutes...)
	ops = append(ops,
		&logv1.AllowHostPortsOp{Name: network, Ports: ports, Remove: r.IntN(3) == 0},
		&logv1.CreateNetworkOp{Name: "trial", Spec: &logv1.NetworkSpec{HostPorts: ports, Cidr: chance.Pick(r, cidrs...)}})

	if vm != nil {
		spec := proto.CloneOf(vm.WrittenSpec)
		spec.Interfaces = []*blixardv1.Interface{{Kind: blixardv1.OnNetwork(network), Ports: []*blixardv1.PortForward{forward}}}

		// The replicas of a service may share a port.
		replica := pickVM(r, state, func(other *logv1.VM) bool { return other.Spec.Service != "" })
		if toss(r) {
			spec.Service = replica.GetSpec().GetService()
		}
		ops = append(ops,
			&logv1.UpdateVMOp{Name: vm.Name, Spec: spec},
			&logv1.CreateVMOp{Name: "trial", Spec: spec, Stopped: r.IntN(4) == 0})
	}
	return chance.Pick(r, ops...)
}

// drawForward returns a published port at one of some addresses, often at or beside a port of a VM. The VM may be nil.
func drawForward(r *rand.Rand, vm *logv1.VM, addresses []string) *blixardv1.PortForward {
	numbers := []uint32{80, 81, 8000}
	for _, published := range publishedBy(vm) {
		numbers = append(numbers, published.HostPort, published.HostPort+1)
	}

	return &blixardv1.PortForward{
		HostPort:  chance.Pick(r, numbers...),
		GuestPort: 80,
		Count:     chance.Pick[uint32](r, 0, 0, 2, 1001),
		Protocol:  chance.Pick(r, 0, blixardv1.Protocol_PROTOCOL_TCP, blixardv1.Protocol_PROTOCOL_UDP),
		Address:   chance.Pick(r, addresses...),
	}
}

// tryLateStart takes a port or its address away from a stopped VM, and then starts the VM. The result is false without such a VM.
func (w *env) tryLateStart(r *rand.Rand, state *cluster.State) bool {
	vm := pickVM(r, state, func(vm *logv1.VM) bool { return vm.Deallocated && len(publishedBy(vm)) > 0 })
	if vm == nil {
		return false
	}

	forward := chance.Pick(r, publishedBy(vm)...)
	fork := state.ReadOnlyCopy()
	if forward.Address != "" {
		w.tryCommand(fork, w.before, &logv1.DeleteFloatingAddressOp{Address: forward.Address})
	} else {
		ports := []*logv1.PortRange{{Port: forward.HostPort, Protocol: forward.Protocol}}
		w.tryCommand(fork, w.before, &logv1.AllowHostPortsOp{Name: vmspec.DefaultNetwork, Ports: ports})
	}
	w.tryCommand(fork, newest.RecordsOf(fork), &logv1.PowerOp{Name: vm.Name, Run: true})
	return true
}

func publishedBy(vm *logv1.VM) (list []*blixardv1.PortForward) {
	for _, nic := range vm.GetSpec().NetworkInterfaces() {
		list = append(list, nic.Ports...)
	}
	return list
}

// pickVM returns a random matching VM, or nil.
func pickVM(r *rand.Rand, state *cluster.State, matches func(*logv1.VM) bool) *logv1.VM {
	return pickRecord(r, func(yield func(*logv1.VM) bool) {
		state.VMs("", func(vm *logv1.VM) bool { return !matches(vm) || yield(vm) })
	})
}
