package network

import (
	"cmp"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// publishedPorts returns the ports that a VM publishes through an interface of its newest spec.
//
// Hosts forward them by their table, and no instance holds them. So an update or a deletion releases them at once.
// A deallocated VM publishes none.
func publishedPorts(vm *logv1.VM, iface *blixardv1.Interface) []*blixardv1.PortForward {
	if vm.Deleting || vm.Deallocated {
		return nil
	}
	return iface.Ports
}

// allPublished returns the published ports of all interfaces. The VM may be nil.
func allPublished(vm *logv1.VM) (list []*blixardv1.PortForward) {
	for _, iface := range vm.GetSpec().NetworkInterfaces() {
		list = append(list, publishedPorts(vm, iface)...)
	}
	return list
}

// allWanted returns the ports in the spec of a VM, which may be nil.
func allWanted(vm *logv1.VM) (list []*blixardv1.PortForward) {
	for _, iface := range vm.GetSpec().NetworkInterfaces() {
		list = append(list, iface.Ports...)
	}
	return list
}

// publication is a range of ports that the VM or container with a name has published.
type publication struct {
	vm, service string
	ports       *blixardv1.PortForward
}

// String leaves out the pointer, which differs between equal indexes.
func (p publication) String() string {
	return p.vm + " " + vmspec.FormatPorts(vmspec.HostPorts(p.ports))
}

// portKey sorts by protocol, address and port. The ranges of one protocol and address overlap only within a service.
// The name of the VM follows the key.
func portKey(protocol blixardv1.Protocol, address string, port uint32) string {
	return fmt.Sprintf("%d %s %05d", protocol, canonical(address), port)
}

// canonical returns the shortest form of an address, which may be "".
func canonical(address string) string {
	if a, err := netip.ParseAddr(address); err == nil {
		return a.String()
	}
	return address
}

// boundKey sorts by protocol and port. The address and the name of the VM follow the key.
func boundKey(protocol blixardv1.Protocol, port uint32) string { return portKey(protocol, "", port) }

// boundKeys returns the keys in Index.bound for a forward of a VM.
func boundKeys(p *blixardv1.PortForward, vm string) (keys []string) {
	if p.Address == "" {
		return nil
	}
	last := vmspec.LastPort(vmspec.HostPorts(p))
	for port := p.HostPort; port <= last; port++ {
		keys = append(keys, boundKey(p.Protocol, port)+p.Address+" "+vm)
	}
	return keys
}

// publicationsOf returns the published ports of all containers of a VM, which may be nil.
func publicationsOf(vm *logv1.VM) (list []publication) {
	if len(allPublished(vm)) == 0 {
		return nil
	}
	for _, container := range record.Containers(vm) {
		for _, ports := range allPublished(container) {
			list = append(list, publication{vm: container.Name, service: container.Spec.Service, ports: ports})
		}
	}
	return list
}

func (x *Index) updatePorts(old, now *logv1.VM) {
	before := publicationsOf(old)
	after := publicationsOf(now)
	isSame := func(a, b publication) bool {
		return a.vm == b.vm && a.service == b.service && logv1.Equal(a.ports, b.ports)
	}
	if slices.EqualFunc(before, after, isSame) {
		return
	}
	x.portCount += countPorts(allPublished(now)) - countPorts(allPublished(old))

	for _, entry := range before {
		x.published.Delete(entry.key())
		for _, key := range boundKeys(entry.ports, entry.vm) {
			x.bound.Delete(key)
		}
	}

	for _, entry := range after {
		x.published.Set(entry.key(), entry)
		for _, key := range boundKeys(entry.ports, entry.vm) {
			x.bound.Set(key, entry)
		}
	}
}

// key returns the key in Index.published.
func (p publication) key() string {
	return portKey(p.ports.Protocol, p.ports.Address, p.ports.HostPort) + p.vm
}

// isForeignTo reports whether a publication belongs neither to the VM of a container nor to its service. The container may be nil.
func (p publication) isForeignTo(vm *logv1.VM) bool {
	sameService := p.service != "" && p.service == vm.GetSpec().GetService()
	publisher, _ := bootspec.SplitName(p.vm)
	return publisher != record.VMName(vm) && !sameService
}

// findOverlap returns a publication that overlaps p, and is not one of a VM or its service. The VM may be nil.
func (x *Index) findOverlap(p *blixardv1.PortForward, vm *logv1.VM) (found publication, ok bool) {
	last := vmspec.LastPort(vmspec.HostPorts(p))
	for _, address := range []string{"", "0.0.0.0", "::", canonical(p.Address)} {
		if other, overlaps := x.findOverlapAt(address, p, last, vm); overlaps {
			return other, true
		}
	}

	// A forward at all addresses also overlaps those that are limited to any one address.
	if address, err := netip.ParseAddr(p.Address); err != nil || address.IsUnspecified() {
		end := boundKey(p.Protocol, last+1)
		x.bound.Ascend(boundKey(p.Protocol, p.HostPort), func(key string, other publication) bool {
			if other.isForeignTo(vm) && vmspec.ForwardsOverlap(other.ports, p) {
				found = other
				ok = true
				return false
			}
			return key < end
		})
	}
	return found, ok
}

// findOverlapAt is findOverlap for the publications at one address. It searches downwards from last, the highest port of p.
func (x *Index) findOverlapAt(address string, p *blixardv1.PortForward, last uint32, vm *logv1.VM) (found publication, ok bool) {
	serviceBelow := ""
	x.published.Descend(portKey(p.Protocol, address, last+1), func(_ string, other publication) bool {
		overlaps := canonical(other.ports.Address) == address && vmspec.ForwardsOverlap(other.ports, p)
		if overlaps && other.isForeignTo(vm) {
			found = other
			ok = true
			return false
		}
		if overlaps {
			return true
		}

		// This range lies below p. An earlier range can still reach p only if it is a longer one of the same service.
		if serviceBelow == "" {
			serviceBelow = other.service
		}
		return serviceBelow != "" && other.service == serviceBelow
	})
	return found, ok
}

// PublisherAt returns the name of a VM that limits a published port to an address, or "".
func (x *Index) PublisherAt(address string) (vm string) {
	for _, protocol := range []blixardv1.Protocol{blixardv1.Protocol_PROTOCOL_TCP, blixardv1.Protocol_PROTOCOL_UDP} {
		x.published.Ascend(portKey(protocol, address, 0), func(_ string, first publication) bool {
			if first.ports.Address == address {
				vm, _ = bootspec.SplitName(first.vm)
			}
			return false
		})
	}
	return vm
}

// PortRules holds the parts of the state that limit which ports may be published.
type PortRules struct {
	Node    func(id uint64) *logv1.Node
	Network Networks
	// ReachingHosts yields the networks that may connect to ports of the hosts.
	ReachingHosts iter.Seq[*logv1.ClusterNetwork]
	// IsFloating reports whether an address is a floating address of the cluster.
	IsFloating func(address string) bool
	// Lowest is the lowest port that the caller may publish. 0: the caller is an admin, and has no limits.
	Lowest uint32
}

// Each published port costs each host entries or sockets. Only admins may exceed these numbers of ports.
const (
	maxPortsOfVM      = 1_000
	maxPortsOfCluster = 10_000
)

// CheckPorts returns an error if the VM can't publish the ports of its spec. old is the VM's stored record, or
// nil. The ports of old need no right. They are checked again only for a start, so that they don't prevent other changes.
func (x *Index) CheckPorts(vm, old *logv1.VM, rules PortRules) *logv1.Error {
	oldPorts := allWanted(old)
	if rules.Lowest != 0 {
		if err := x.checkPortCount(vm, old); err != nil {
			return err
		}
	}

	isStart := old.GetDeallocated() && !vm.Deallocated
	for i, iface := range vm.Spec.NetworkInterfaces() {
		name, _ := bootspec.OwnerOfInterface(vm.Spec, i)
		container := record.Container(vm, name)
		oldContainer := record.Container(old, name)

		for j, port := range iface.Ports {
			field := fmt.Sprintf("%s.ports[%d]", interfaceField(vm, i), j)
			if err := rules.checkNetwork(field, iface.GetNetwork()); err != nil {
				return err
			}

			isSame := func(other *blixardv1.PortForward) bool { return sameHostPorts(other, port) }
			isOld := slices.ContainsFunc(oldPorts, isSame)
			isUnchanged := slices.ContainsFunc(allWanted(oldContainer), isSame) && oldContainer.Spec.Service == container.Spec.Service
			if isUnchanged && !isStart {
				continue
			}

			if !isOld && port.HostPort < rules.Lowest {
				return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, field, text.PortIsPrivileged, port.HostPort, rules.Lowest)
			}
			if err := x.checkAvailable(field, port, container, rules); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkPortCount refuses more ports than a caller who is not an admin may publish. A VM or a cluster that is above
// its limit already may keep its number of ports.
func (x *Index) checkPortCount(vm, old *logv1.VM) *logv1.Error {
	ofVM := countPorts(allWanted(vm))
	added := countPorts(allPublished(vm)) - countPorts(allPublished(old))
	ofCluster := x.portCount + added

	exceedsVM := ofVM > maxPortsOfVM && ofVM > countPorts(allWanted(old))
	exceedsCluster := ofCluster > maxPortsOfCluster && added > 0
	if exceedsVM || exceedsCluster {
		return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", text.TooManyPorts, ofVM, ofCluster, maxPortsOfVM, maxPortsOfCluster)
	}
	return nil
}

// checkNetwork refuses a network through which no port can be published.
func (r PortRules) checkNetwork(field, network string) *logv1.Error {
	spec := r.Network(network).GetSpec()
	switch {
	case spec.GetBridge() != "":
		return text.FailedPrecondition(field, text.PortsOnBridge, network)
	case spec.GetInternal():
		return text.FailedPrecondition(field, text.PortsOnInternal, network)
	}
	return nil
}

// checkAvailable refuses a port that another VM, a node or a network uses.
func (x *Index) checkAvailable(field string, port *blixardv1.PortForward, vm *logv1.VM, rules PortRules) *logv1.Error {
	if other, taken := x.findOverlap(port, vm); taken && !vm.Deallocated {
		return cmp.Or(errPortOfIngress(field, port, vm, other), errPublished(field, port, other))
	}
	if err := x.checkNodes(field, port, rules); err != nil {
		return err
	}
	return rules.checkAllowed(field, port)
}

func countPorts(list []*blixardv1.PortForward) (n int) {
	for _, p := range list {
		n += int(max(p.Count, 1))
	}
	return n
}

// forwardOf returns a forward of ports at all addresses.
func forwardOf(r *logv1.PortRange) *blixardv1.PortForward {
	return &blixardv1.PortForward{HostPort: r.Port, Count: r.Count, Protocol: protocolOf(r)}
}

// protocolOf returns the protocol of a range (default TCP).
func protocolOf(r *logv1.PortRange) blixardv1.Protocol {
	return max(r.Protocol, blixardv1.Protocol_PROTOCOL_TCP)
}

// checkAllowed refuses a port of the hosts that a network may connect to. The VM would get the connections that are
// meant for the hosts' programs.
func (r PortRules) checkAllowed(field string, p *blixardv1.PortForward) *logv1.Error {
	for network := range r.ReachingHosts {
		for _, allowed := range network.Spec.HostPorts {
			if vmspec.ForwardsOverlap(forwardOf(allowed), p) {
				return text.FailedPrecondition(field, text.PortIsAllowed, vmspec.FormatPorts(allowed), network.Name)
			}
		}
	}
	return nil
}

// CheckHostPorts returns an error if a VM has published one of the valid ports that a network is to connect to.
func (x *Index) CheckHostPorts(ranges []*logv1.PortRange) *logv1.Error {
	for _, r := range ranges {
		if other, taken := x.findOverlap(forwardOf(r), nil); taken {
			return errPublished("", forwardOf(r), other)
		}
	}
	return nil
}

func errPublished(field string, p *blixardv1.PortForward, other publication) *logv1.Error {
	publisher, _ := bootspec.SplitName(other.vm) // a container keeps its ports until its VM stops
	shared := &logv1.PortRange{Port: max(p.HostPort, other.ports.HostPort), Protocol: p.Protocol}
	return text.FailedPrecondition(field, text.PortIsPublished, vmspec.FormatPorts(shared), publisher)
}

func sameHostPorts(a, b *blixardv1.PortForward) bool {
	return a.Address == b.Address && logv1.Equal(vmspec.HostPorts(a), vmspec.HostPorts(b))
}

// checkNodes refuses the port of a node, and an address at which no host would offer the ports. Hosts would also
// divert the guests' connections to such an address.
func (x *Index) checkNodes(field string, p *blixardv1.PortForward, rules PortRules) *logv1.Error {
	last := vmspec.LastPort(vmspec.HostPorts(p))
	if id := x.firstNodeBetween(byPort, sortablePort(p.HostPort), sortablePort(last)); id != 0 {
		node := rules.Node(id)
		for _, own := range portsOfNode(node) {
			if p.HostPort <= own && own <= last {
				return text.FailedPrecondition(field, text.PortOfNode, own, node.Name)
			}
		}
	}

	address, err := netip.ParseAddr(p.Address)
	isOnEachHost := err != nil || address.IsUnspecified() || address.IsLoopback()
	if isOnEachHost || rules.IsFloating(p.Address) || x.hasNodeWith(byMachineAddress, p.Address) {
		return nil
	}
	return text.FailedPrecondition(field+".address", text.PortAddressUnknown, p.Address)
}

// portsOfNode returns the ports that a node has: TCP for the API, and UDP for WireGuard. The node may be nil.
func portsOfNode(n *logv1.Node) []uint32 {
	if n == nil || n.Lost {
		return nil
	}
	afterColon := n.Address[strings.LastIndexByte(n.Address, ':')+1:]
	api, _ := strconv.ParseUint(afterColon, 10, 16)
	ports := []uint32{uint32(api), n.Host.GetNetwork().GetPort()}
	return slices.DeleteFunc(ports, func(port uint32) bool { return port == 0 })
}

func conflictKey(uid string, node uint64) string { return fmt.Sprintf("%s/%020d", uid, node) }

func (x *Index) updateConflicts(old, now *logv1.Node) {
	for _, c := range old.GetHost().GetNetwork().GetPortConflicts() {
		x.conflicts.Delete(conflictKey(c.VmUid, old.Id))
	}

	for _, reported := range now.GetHost().GetNetwork().GetPortConflicts() {
		conflict := proto.CloneOf(reported)
		conflict.Node = now.Name
		key := conflictKey(conflict.VmUid, now.Id)
		list, _ := x.conflicts.Get(key)
		x.conflicts.Set(key, append(slices.Clip(list), conflict)) // copies of the index share the list
	}
}

// maxShownConflicts limits the result of Conflicts.
const maxShownConflicts = 16

// Conflicts returns the published ports of a VM that hosts leave out, in the order of the hosts' ids.
func (x *Index) Conflicts(vm *logv1.VM) (list []*logv1.PortConflict) {
	published := allPublished(vm)
	if len(published) == 0 {
		return nil
	}

	x.conflicts.Ascend(vm.Uid+"/", func(_ string, reported []*logv1.PortConflict) bool {
		if reported[0].VmUid != vm.Uid {
			return false
		}
		for _, conflict := range reported {
			if conflict.VmUid == vm.Uid && concernsAny(conflict, published) {
				list = append(list, conflict)
			}
		}
		return len(list) < maxShownConflicts
	})
	return head(list, maxShownConflicts)
}

// ConflictsOf returns those conflicts of a VM that concern one of its containers.
func ConflictsOf(container *logv1.VM, conflicts []*logv1.PortConflict) []*logv1.PortConflict {
	published := allPublished(container)
	return slices.DeleteFunc(slices.Clone(conflicts), func(c *logv1.PortConflict) bool { return !concernsAny(c, published) })
}

// concernsAny reports whether the port of a conflict is among those of some forwards.
func concernsAny(conflict *logv1.PortConflict, forwards []*blixardv1.PortForward) bool {
	port := &blixardv1.PortForward{HostPort: conflict.Port, Protocol: conflict.Protocol}
	return slices.ContainsFunc(forwards, func(p *blixardv1.PortForward) bool { return vmspec.ForwardsOverlap(p, port) })
}

// DescribeConflicts returns a clause for each conflict, each after a semicolon.
func DescribeConflicts(list []*logv1.PortConflict) (clauses string) {
	for _, c := range list {
		port := vmspec.FormatPorts(&logv1.PortRange{Port: c.Port, Protocol: c.Protocol})
		if c.MissingAddress != "" {
			clauses += fmt.Sprintf("; no host offers port %s, because none has the address %s", port, c.MissingAddress)
			continue
		}
		clauses += fmt.Sprintf("; the host %s does not offer port %s, because %s uses it there", c.Node, port, c.Program)
	}
	return clauses
}

// AllowHostPorts returns a copy of a network with more or fewer open ports of the hosts.
func AllowHostPorts(old *logv1.ClusterNetwork, op *logv1.AllowHostPortsOp) (*logv1.ClusterNetwork, *logv1.Error) {
	if err := vmspec.ValidateHostPorts("ports", op.Ports); err != nil {
		return nil, err
	}
	switch {
	case len(op.Ports) == 0:
		return nil, text.Invalid("ports", text.PortsMissing)
	case old.Spec.Bridge != "" || old.Spec.Internal:
		return nil, text.FailedPrecondition("", text.HostPortsUnfiltered, old.Name)
	}

	network := proto.CloneOf(old)
	spec := network.Spec
	for _, ports := range withDefaults(op.Ports) {
		isSame := func(allowed *logv1.PortRange) bool { return logv1.Equal(allowed, ports) }
		isAllowed := slices.ContainsFunc(spec.HostPorts, isSame)
		switch {
		case op.Remove && !isAllowed:
			return nil, text.FailedPrecondition("", text.HostPortNotAllowed, network.Name, vmspec.FormatPorts(ports))
		case op.Remove:
			spec.HostPorts = slices.DeleteFunc(spec.HostPorts, isSame) // a new network may list a range twice
		case !isAllowed:
			spec.HostPorts = append(spec.HostPorts, ports)
		}
	}

	if op.Remove {
		if err := checkClosed(network, withDefaults(op.Ports)); err != nil {
			return nil, err
		}
	}
	return network, vmspec.ValidateHostPorts("ports", spec.HostPorts)
}

// checkClosed returns an error if a remaining entry of a network opens all ports of a removed one. A narrower entry may
// stay, because that is how a user reduces a range without a gap.
func checkClosed(network *logv1.ClusterNetwork, removed []*logv1.PortRange) *logv1.Error {
	for _, ports := range removed {
		for _, open := range network.Spec.HostPorts {
			contains := open.Port <= ports.Port && vmspec.LastPort(ports) <= vmspec.LastPort(open)
			if contains && open.Protocol == ports.Protocol {
				return text.FailedPrecondition("", text.HostPortStaysOpen, network.Name, vmspec.FormatPorts(ports), vmspec.FormatPorts(open))
			}
		}
	}
	return nil
}

// withDefaults returns copies of ranges in which equal ranges have equal fields.
func withDefaults(ranges []*logv1.PortRange) (list []*logv1.PortRange) {
	for _, r := range ranges {
		list = append(list, &logv1.PortRange{Port: r.Port, Count: max(r.Count, 1), Protocol: protocolOf(r)})
	}
	return list
}
