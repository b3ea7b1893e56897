package network

import (
	"encoding/binary"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A service has no record. Each replica stores the service's addresses in its attachments, so they are released with the
// last replica.

// serviceAddress is the address of a service in one network, and the number of attachments that have it.
type serviceAddress struct {
	number uint32
	users  int
}

// Replicas returns the sorted names of the VMs of a service.
func (x *Index) Replicas(service string) (names []string) {
	x.replicas.Ascend(service+" ", func(key string, _ struct{}) bool {
		name, found := strings.CutPrefix(key, service+" ")
		if found {
			names = append(names, name)
		}
		return found
	})
	return names
}

// countReplica adds a VM, which may be nil, to its service, or removes it.
func (x *Index) countReplica(vm *logv1.VM, delta int) {
	service := vm.GetSpec().GetService()
	if service == "" {
		return
	}
	x.replicas.Delete(service + " " + vm.Name)
	if delta > 0 {
		x.replicas.Set(service+" "+vm.Name, struct{}{})
	}
	for _, a := range vm.Attachments {
		if a.ServiceAddress == "" {
			continue
		}
		key := service + " " + a.Network
		number := numberOf(a.ServiceAddress)
		old, _ := x.services.Delete(key)
		if old.users == 0 {
			x.take(number, Owner{Service: service})
		}
		if users := old.users + delta; users > 0 {
			x.services.Set(key, serviceAddress{number, users})
		} else {
			x.release(number)
		}
	}
}

// attachService replaces the VM's new attachments with copies that have the addresses of its service.
func (x *Index) attachService(vm *logv1.VM, list []*logv1.Attachment, networks Networks) *logv1.Error {
	var own []uint32
	for _, a := range list {
		own = append(own, numberOf(a.Address))
	}
	for i := range list {
		a := logv1.Clone(list[i])
		service := vm.Spec.GetService()
		list[i] = a
		a.ServiceAddress = ""
		a.ServiceAddress6 = ""
		if service == "" || !IsRouted(a) || i >= len(vm.Spec.NetworkInterfaces()) {
			continue
		}
		n := networks(a.Network)
		s, found := x.services.Get(service + " " + a.Network)
		if !found {
			s.number, found = x.freeForService(poolOf(n.Spec), service, own)
		}
		if !found {
			return errFull(n)
		}
		a.ServiceAddress = addressOf(s.number).String()
		a.ServiceAddress6 = hostAddress6(n.Spec, a.ServiceAddress)
	}
	return nil
}

// freeForService searches from an address that depends on the service's name, above those of VMs and below those of hosts. A
// service that had no replica for a while therefore gets its address again, unless another has taken it.
func (x *Index) freeForService(p pool, service string, except []uint32) (uint32, bool) {
	hash := hashOf(service)
	upper := p
	upper.first += p.size()/2 + binary.BigEndian.Uint32(hash[:])%(p.size()/3+1)
	if number, ok := x.lowestFree(upper, except); ok {
		return number, true
	}
	return x.lowestFree(p, except)
}
