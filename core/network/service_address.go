package network

import (
	"encoding/binary"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A service has no record. Each replica stores the service's addresses in its attachments, so they are released with the
// last replica.

// serviceAddress is the address of a service in one network, and the number of attachments that have it.
type serviceAddress struct {
	number uint32
	users  int
}

// serviceKey returns the key in Index.services.
func serviceKey(service, network string) string { return service + " " + network }

// replicaKey returns the key in Index.replicas.
func replicaKey(service, vm string) string { return service + " " + vm }

// Replicas returns the sorted names of the VMs and containers of a service, as VM or VM/CONTAINER.
func (x *Index) Replicas(service string) (names []string) {
	prefix := replicaKey(service, "")
	x.replicas.Ascend(prefix, func(key string, _ struct{}) bool {
		name, found := strings.CutPrefix(key, prefix)
		if found {
			names = append(names, name)
		}
		return found
	})
	return names
}

// countReplicas adds the containers of a VM, which may be nil, to their services, or removes them.
func (x *Index) countReplicas(vm *logv1.VM, delta int) {
	if len(vmspec.Services(vm.GetSpec())) == 0 {
		return
	}
	for _, container := range record.Containers(vm) {
		x.countReplica(container, delta)
	}
}

// countReplica adds a VM or container to its service, or removes it.
func (x *Index) countReplica(vm *logv1.VM, delta int) {
	service := vm.GetSpec().GetService()
	if service == "" {
		return
	}

	if delta > 0 {
		x.replicas.Set(replicaKey(service, vm.Name), struct{}{})
	} else {
		x.replicas.Delete(replicaKey(service, vm.Name))
	}

	// The first attachment with the address of the service takes it, and the last one releases it.
	for _, attachment := range vm.Attachments {
		if attachment.ServiceAddress == "" {
			continue
		}

		key := serviceKey(service, attachment.Network)
		number := numberOf(attachment.ServiceAddress)
		old, _ := x.services.Delete(key)
		if old.users == 0 {
			x.take(number, Owner{Service: service})
		}
		if users := old.users + delta; users > 0 {
			x.services.Set(key, serviceAddress{number: number, users: users})
		} else {
			x.release(number)
		}
	}
}

// attachService replaces the VM's new attachments with copies that have the addresses of their containers' services.
func (x *Index) attachService(vm *logv1.VM, list []*logv1.Attachment, networks Networks) *logv1.Error {
	var own []uint32
	for _, a := range list {
		own = append(own, numberOf(a.Address))
	}

	chosen := map[string]uint32{} // the new addresses, by serviceKey
	for i := range list {
		service := vmspec.ContainerSpec(vm.Spec, list[i].Container).GetService()
		attachment := proto.CloneOf(list[i])
		attachment.ServiceAddress = ""
		attachment.ServiceAddress6 = ""
		list[i] = attachment
		if service == "" || !IsRouted(attachment) {
			continue
		}
		if i >= len(vm.Spec.NetworkInterfaces()) { // the spec no longer has this interface
			continue
		}

		network := networks(attachment.Network)
		key := serviceKey(service, attachment.Network)
		address, isAssigned := x.services.Get(key)
		if !isAssigned {
			address.number, isAssigned = chosen[key]
		}
		if !isAssigned {
			number, found := x.freeForService(poolOf(network.Spec), service, own)
			if !found {
				return errFull(network)
			}
			address.number = number
			chosen[key] = number
			own = append(own, number)
		}
		attachment.ServiceAddress = addressOf(address.number).String()
		attachment.ServiceAddress6 = hostAddress6(network.Spec, attachment.ServiceAddress)
	}
	return nil
}

// freeForService searches from an address that depends on the service's name, above those of VMs and below those of hosts. A
// service that had no replica for a while therefore gets its address again, unless another has taken it.
func (x *Index) freeForService(p pool, service string, except []uint32) (uint32, bool) {
	hash := hashOf(service)
	offset := binary.BigEndian.Uint32(hash[:]) % (p.size()/3 + 1)
	upper := p
	upper.first += p.size()/2 + offset
	if number, ok := x.lowestFree(upper, except); ok {
		return number, true
	}
	return x.lowestFree(p, except)
}
