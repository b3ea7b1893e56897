package netplan

import (
	"net/netip"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// NIC is a VM, or a container of a pod, with one of its interfaces.
type NIC struct {
	VM        *logv1.Endpoint
	Interface *logv1.EndpointInterface
}

// AddressesFor returns the IPv4 and the IPv6 address for one of the NIC's names. A replica has its own addresses
// only under a name that is neither that of its service nor an alias.
func (m NIC) AddressesFor(label string) [2]string {
	iface := m.Interface
	matches := func(name string) bool { return strings.EqualFold(name, label) }
	isSharedName := matches(ServiceLabel(m.VM)) || slices.ContainsFunc(iface.Aliases, matches)
	if iface.ServiceAddress != "" && isSharedName {
		return [2]string{iface.ServiceAddress, iface.ServiceAddress6}
	}
	return [2]string{iface.Address, iface.Address6}
}

// NICAt returns the VM that has an address.
func (t *Table) NICAt(address netip.Addr) (NIC, bool) {
	if list := t.byAddress[address]; len(list) > 0 {
		return list[0], true
	}
	return NIC{}, false
}

// InterfacesOf returns the interfaces of a VM, or of all containers of a pod.
func (t *Table) InterfacesOf(uid string) (list []NIC) {
	vm := t.endpoints.byKey[uid]
	for _, row := range append([]*logv1.Endpoint{vm}, vm.GetContainers()...) {
		for _, iface := range row.GetInterfaces() {
			list = append(list, NIC{VM: row, Interface: iface})
		}
	}
	return list
}

// Publishes reports whether a published port leads to a port at an address of the NIC.
func (m NIC) Publishes(protocol Protocol, at netip.AddrPort) bool {
	return slices.ContainsFunc(forwardsOf(m), func(f Forward) bool {
		inGuest := Ports{Protocol: f.Protocol, First: f.To.Port(), Last: f.Target(f.Last).Port()}
		return f.To.Addr() == at.Addr() && inGuest.Contains(protocol, at.Port())
	})
}

// RelayableForwards returns the NIC's published ports whose IPv6 clients may reach it by IPv4. The guest then sees
// the address of its host, which a port in host mode rules out.
func (m NIC) RelayableForwards() []Forward {
	return slices.DeleteFunc(forwardsOf(m), func(f Forward) bool { return f.Listen.Is4() || f.HostMode })
}

// NICsNamed returns the VMs of a network that have a name, a service or an alias in lower case, sorted by their MAC addresses.
// Stopped VMs are included. The caller must not change the list.
func (t *Table) NICsNamed(network, label string) []NIC { return t.byName[name{network, label}] }

// name is the name or an alias of a VM in one network.
type name struct{ network, label string }

// index finds NICs by a key. Two of them have one address only in the middle of an Apply.
type index[K comparable] map[K][]NIC

func (t *Table) indexNIC(m NIC, d direction) {
	for _, text := range []string{m.Interface.Address, m.Interface.Address6} {
		if address := parseAddress(text); address.IsValid() {
			t.byAddress.update(address, m, d)
		}
	}

	labels := append([]string{m.VM.Name, m.VM.Container, ServiceLabel(m.VM)}, m.Interface.Aliases...)
	for _, label := range labels {
		if label != "" {
			t.byName.update(name{network: m.Interface.Network, label: strings.ToLower(label)}, m, d)
		}
	}
}

// update adds or removes a NIC. The list of the key is replaced, so a caller's earlier list does not change.
func (x index[K]) update(key K, m NIC, d direction) {
	list := slices.Clone(x[key])
	list = slices.DeleteFunc(list, func(other NIC) bool { return other == m })
	if d == add {
		byMAC := func(a, b NIC) int { return strings.Compare(a.Interface.Mac, b.Interface.Mac) }
		at, _ := slices.BinarySearchFunc(list, m, byMAC)
		list = slices.Insert(list, at, m)
	}

	x[key] = list
	if len(list) == 0 {
		delete(x, key)
	}
}
