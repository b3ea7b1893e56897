package network

import (
	"cmp"
	"fmt"
	"iter"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// publishedPorts returns the ports that a VM publishes through an interface of its newest spec.
//
// Hosts forward them by their table, and no instance holds them. So an update or a deletion releases them at once.
// A deallocated VM publishes none.
func publishedPorts(vm *logv1.VM, w *blixardv1.Interface) []*blixardv1.PortForward {
	if vm.Deleting || vm.Deallocated {
		return nil
	}
	return w.Ports
}

// allPublished returns the published ports of all interfaces. The VM may be nil.
func allPublished(vm *logv1.VM) (list []*blixardv1.PortForward) {
	for _, w := range vm.GetSpec().NetworkInterfaces() {
		list = append(list, publishedPorts(vm, w)...)
	}
	return list
}

// allWanted returns the ports in the spec of a VM, which may be nil.
func allWanted(vm *logv1.VM) (list []*blixardv1.PortForward) {
	for _, w := range vm.GetSpec().NetworkInterfaces() {
		list = append(list, w.Ports...)
	}
	return list
}

// publication is a range of ports that the VM with a name has published.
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
	for port := p.HostPort; p.Address != "" && port <= vmspec.LastPort(vmspec.HostPorts(p)); port++ {
		keys = append(keys, boundKey(p.Protocol, port)+p.Address+" "+vm)
	}
	return keys
}

func (x *Index) updatePorts(old, now *logv1.VM) {
	if old.GetSpec().GetService() == now.GetSpec().GetService() && slices.EqualFunc(allPublished(old), allPublished(now), logv1.Equal) {
		return
	}
	x.portCount += countPorts(allPublished(now)) - countPorts(allPublished(old))
	for _, p := range allPublished(old) {
		x.published.Delete(portKey(p.Protocol, p.Address, p.HostPort) + old.Name)
		for _, key := range boundKeys(p, old.Name) {
			x.bound.Delete(key)
		}
	}
	for _, p := range allPublished(now) {
		x.published.Set(portKey(p.Protocol, p.Address, p.HostPort)+now.Name, publication{now.Name, now.Spec.Service, p})
		for _, key := range boundKeys(p, now.Name) {
			x.bound.Set(key, publication{now.Name, now.Spec.Service, p})
		}
	}
}

// findOverlap returns a publication that overlaps p, and is not one of a VM or its service. The VM may be nil.
func (x *Index) findOverlap(p *blixardv1.PortForward, vm *logv1.VM) (found publication, ok bool) {
	last := vmspec.LastPort(vmspec.HostPorts(p))
	isForeign := func(o publication) bool {
		return o.vm != vm.GetName() && (o.service == "" || o.service != vm.GetSpec().GetService())
	}
	for _, address := range []string{"", "0.0.0.0", "::", canonical(p.Address)} {
		below := "" // the service of the first range below p; an earlier range of that service may be longer
		x.published.Descend(portKey(p.Protocol, address, last+1), func(_ string, o publication) bool {
			overlaps := canonical(o.ports.Address) == address && vmspec.ForwardsOverlap(o.ports, p)
			ok = overlaps && isForeign(o)
			found = o
			if overlaps {
				return !ok
			}
			below = cmp.Or(below, o.service)
			return below != "" && below == o.service
		})
		if ok {
			return found, true
		}
	}
	if a, err := netip.ParseAddr(p.Address); err != nil || a.IsUnspecified() {
		end := boundKey(p.Protocol, last+1)
		x.bound.Ascend(boundKey(p.Protocol, p.HostPort), func(key string, o publication) bool {
			ok = isForeign(o) && vmspec.ForwardsOverlap(o.ports, p)
			found = o
			return !ok && key < end
		})
	}
	return found, ok
}

// PublisherAt returns the name of a VM that limits a published port to an address, or "".
func (x *Index) PublisherAt(address string) (vm string) {
	for _, protocol := range []blixardv1.Protocol{blixardv1.Protocol_PROTOCOL_TCP, blixardv1.Protocol_PROTOCOL_UDP} {
		x.published.Ascend(portKey(protocol, address, 0), func(_ string, o publication) bool {
			if o.ports.Address == address {
				vm = o.vm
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
	had := allWanted(old)
	isStart := old.GetDeallocated() && !vm.Deallocated
	count := countPorts(allWanted(vm))
	more := countPorts(allPublished(vm)) - countPorts(allPublished(old))
	if rules.Lowest != 0 && (count > max(maxPortsOfVM, countPorts(had)) || more > 0 && x.portCount+more > maxPortsOfCluster) {
		return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "", text.TooManyPorts, count, x.portCount+more, maxPortsOfVM, maxPortsOfCluster)
	}
	for i, w := range vm.Spec.NetworkInterfaces() {
		for j, p := range w.Ports {
			isOld := slices.ContainsFunc(had, func(o *blixardv1.PortForward) bool { return sameHostPorts(o, p) })
			field := fmt.Sprintf("%s.ports[%d]", interfaceField(vm, i), j)
			switch spec := rules.Network(w.GetNetwork()).GetSpec(); {
			case spec.GetBridge() != "":
				return text.FailedPrecondition(field, text.PortsOnBridge, w.GetNetwork())
			case spec.GetInternal():
				return text.FailedPrecondition(field, text.PortsOnInternal, w.GetNetwork())
			case isOld && !isStart && old.Spec.Service == vm.Spec.Service:
				continue
			case !isOld && p.HostPort < rules.Lowest:
				return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, field, text.PortIsPrivileged, p.HostPort, rules.Lowest)
			}
			if o, taken := x.findOverlap(p, vm); taken && !vm.Deallocated {
				return errPublished(field, p, o)
			}
			if err := cmp.Or(x.checkNodes(field, p, rules), rules.checkAllowed(field, p)); err != nil {
				return err
			}
		}
	}
	return nil
}

func countPorts(list []*blixardv1.PortForward) (n int) {
	for _, p := range list {
		n += int(max(p.Count, 1))
	}
	return n
}

// forwardOf returns a forward of ports at all addresses.
func forwardOf(r *logv1.PortRange) *blixardv1.PortForward {
	return &blixardv1.PortForward{HostPort: r.Port, Count: r.Count, Protocol: max(r.Protocol, blixardv1.Protocol_PROTOCOL_TCP)}
}

// checkAllowed refuses a port of the hosts that a network may connect to. The VM would get the connections that are
// meant for the hosts' programs.
func (r PortRules) checkAllowed(field string, p *blixardv1.PortForward) *logv1.Error {
	for n := range r.ReachingHosts {
		for _, allowed := range n.Spec.HostPorts {
			if vmspec.ForwardsOverlap(forwardOf(allowed), p) {
				return text.FailedPrecondition(field, text.PortIsAllowed, vmspec.FormatPorts(allowed), n.Name)
			}
		}
	}
	return nil
}

// CheckHostPorts returns an error if a VM has published one of the valid ports that a network is to connect to.
func (x *Index) CheckHostPorts(ranges []*logv1.PortRange) *logv1.Error {
	for _, r := range ranges {
		if o, taken := x.findOverlap(forwardOf(r), nil); taken {
			return errPublished("", forwardOf(r), o)
		}
	}
	return nil
}

func errPublished(field string, p *blixardv1.PortForward, o publication) *logv1.Error {
	shared := &logv1.PortRange{Port: max(p.HostPort, o.ports.HostPort), Protocol: p.Protocol}
	return text.FailedPrecondition(field, text.PortIsPublished, vmspec.FormatPorts(shared), o.vm)
}

func sameHostPorts(a, b *blixardv1.PortForward) bool {
	return a.Address == b.Address && logv1.Equal(vmspec.HostPorts(a), vmspec.HostPorts(b))
}

// checkNodes refuses the port of a node, and an address at which no host would offer the ports. Hosts would also
// divert the guests' connections to such an address.
func (x *Index) checkNodes(field string, p *blixardv1.PortForward, r PortRules) *logv1.Error {
	a, err := netip.ParseAddr(p.Address)
	known := err != nil || a.IsUnspecified() || a.IsLoopback() || r.IsFloating(p.Address) || x.hasNodeWith(byMachineAddress, p.Address)
	last := vmspec.LastPort(vmspec.HostPorts(p))
	if id := x.firstNodeBetween(byPort, sortablePort(p.HostPort), sortablePort(last)); id != 0 {
		n := r.Node(id)
		for _, own := range portsOfNode(n) {
			if p.HostPort <= own && own <= last {
				return text.FailedPrecondition(field, text.PortOfNode, own, n.Name)
			}
		}
	}
	if !known {
		return text.FailedPrecondition(field+".address", text.PortAddressUnknown, p.Address)
	}
	return nil
}

// portsOfNode returns the ports that a node has: TCP for the API, and UDP for WireGuard. The node may be nil.
func portsOfNode(n *logv1.Node) []uint32 {
	if n == nil || n.Lost {
		return nil
	}
	api, _ := strconv.ParseUint(n.Address[strings.LastIndexByte(n.Address, ':')+1:], 10, 16)
	return slices.DeleteFunc([]uint32{uint32(api), n.Host.GetNetwork().GetPort()}, func(port uint32) bool { return port == 0 })
}

func conflictKey(uid string, node uint64) string { return fmt.Sprintf("%s/%020d", uid, node) }

func (x *Index) updateConflicts(old, now *logv1.Node) {
	for _, c := range old.GetHost().GetNetwork().GetPortConflicts() {
		x.conflicts.Delete(conflictKey(c.VmUid, old.Id))
	}
	for _, c := range now.GetHost().GetNetwork().GetPortConflicts() {
		list, _ := x.conflicts.Get(conflictKey(c.VmUid, now.Id))
		c = logv1.Clone(c)
		c.Node = now.Name
		x.conflicts.Set(conflictKey(c.VmUid, now.Id), append(slices.Clip(list), c))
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
		for _, c := range reported {
			port := &blixardv1.PortForward{HostPort: c.Port, Protocol: c.Protocol}
			if c.VmUid == vm.Uid && slices.ContainsFunc(published, func(p *blixardv1.PortForward) bool { return vmspec.ForwardsOverlap(p, port) }) {
				list = append(list, c)
			}
		}
		return reported[0].VmUid == vm.Uid && len(list) < maxShownConflicts
	})
	return list[:min(len(list), maxShownConflicts)]
}

// DescribeConflicts returns a clause for each conflict, each after a semicolon.
func DescribeConflicts(list []*logv1.PortConflict) (clauses string) {
	for _, c := range list {
		port := vmspec.FormatPorts(&logv1.PortRange{Port: c.Port, Protocol: c.Protocol})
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
	n := logv1.Clone(old)
	for _, r := range withDefaults(op.Ports) {
		switch i := slices.IndexFunc(n.Spec.HostPorts, func(o *logv1.PortRange) bool { return logv1.Equal(o, r) }); {
		case op.Remove && i < 0:
			return nil, text.FailedPrecondition("", text.HostPortNotAllowed, n.Name, vmspec.FormatPorts(r))
		case op.Remove:
			n.Spec.HostPorts = slices.Delete(n.Spec.HostPorts, i, i+1)
		case i < 0:
			n.Spec.HostPorts = append(n.Spec.HostPorts, r)
		}
	}
	return n, vmspec.ValidateHostPorts("ports", n.Spec.HostPorts)
}

// withDefaults returns copies of ranges in which equal ranges have equal fields.
func withDefaults(ranges []*logv1.PortRange) (list []*logv1.PortRange) {
	for _, r := range ranges {
		list = append(list, &logv1.PortRange{Port: r.Port, Count: max(r.Count, 1), Protocol: max(r.Protocol, blixardv1.Protocol_PROTOCOL_TCP)})
	}
	return list
}
