package cluster

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// An attachment is the MAC address and IP address of one interface of a VM. Attachments belong to
// the VM, not to an instance, so they survive restarts, stops and moves. They also survive an update
// that removes the interface: the running guest may still use it, and a rollback needs it again.
// They are released with the VM's record, when no instance can be running.

// maxAttachments limits how many attachments a VM can accumulate through updates.
const maxAttachments = 32

// attachInterfaces gives each interface in the VM's spec an attachment, reusing existing ones where
// possible. Interfaces with a fixed address choose first. The caller must store the modified vm.
func (s *State) attachInterfaces(vm *logv1.VM) *logv1.Response {
	want := vm.Spec.GetNetworks()
	held := vm.Attachments
	used := make([]bool, len(held))
	list := make([]*logv1.Attachment, len(want))
	for _, turn := range []fixedPart{fixedAddress, fixedMAC, fixedNothing} {
		for i, w := range want {
			if fixedPartOf(w) != turn {
				continue
			}
			j := slices.IndexFunc(held, func(a *logv1.Attachment) bool {
				return !used[slices.Index(held, a)] && attachmentMatches(a, w)
			})
			if j >= 0 {
				used[j] = true
				list[i] = clone(held[j])
				list[i].FixedAddress, list[i].FixedMac = w.Address != "", w.Mac != ""
				continue
			}
			a, resp := s.newAttachment(vm, i, w, list)
			if resp != nil {
				return resp
			}
			list[i] = a
		}
	}
	for j, a := range held {
		if !used[j] {
			list = append(list, a)
		}
	}
	if len(list) > maxAttachments {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TooManyAddresses, vm.Name, len(list), maxAttachments)
	}
	vm.Attachments = list
	return nil
}

// fixedPart is the scarcest part of an attachment that an interface chooses itself.
type fixedPart int

const (
	fixedAddress fixedPart = iota
	fixedMAC
	fixedNothing
)

func fixedPartOf(w *logv1.Interface) fixedPart {
	switch {
	case w.Address != "":
		return fixedAddress
	case w.Mac != "":
		return fixedMAC
	}
	return fixedNothing
}

// attachmentMatches reports whether the existing attachment a can be reused for the interface w.
func attachmentMatches(a *logv1.Attachment, w *logv1.Interface) bool {
	return a.Network == w.GetNetwork() &&
		(w.Address == "" && !a.FixedAddress || w.Address != "" && w.Address == a.Address) &&
		(w.Mac == "" && !a.FixedMac || w.Mac != "" && strings.EqualFold(w.Mac, a.Mac))
}

// newAttachment allocates the addresses of the VM's interface i. list holds the attachments chosen
// so far, which the indexes may not contain yet.
func (s *State) newAttachment(vm *logv1.VM, i int, w *logv1.Interface, list []*logv1.Attachment) (*logv1.Attachment, *logv1.Response) {
	field := fmt.Sprintf("spec.networks[%d]", i)
	a := &logv1.Attachment{Network: w.GetNetwork(), FixedAddress: w.Address != "", FixedMac: w.Mac != ""}
	var mine []uint32
	macs := map[string]bool{}
	for _, o := range append(slices.Clone(list), vm.Attachments...) {
		if o != nil {
			macs[o.Mac] = true
		}
		if o != nil && o.Network == a.Network && o.Network != "" {
			mine = append(mine, vmspec.AddressNumber(netip.MustParseAddr(o.Address)))
		}
	}
	if a.Mac = strings.ToLower(w.Mac); a.Mac == "" {
		a.Mac = s.newMac(vm.Uid, i, macs)
	} else if uid, taken := s.idx.MACOwners.Get(a.Mac); taken || macs[a.Mac] {
		return nil, refuseField(field+".mac", text.AddressInUse, a.Mac, s.describeOwner(uid, vm))
	}
	if a.Network == "" {
		return a, nil
	}
	n := s.Network(a.Network)
	if n == nil {
		return nil, refuseField(field+".network", text.SpecNetworkNotFound, a.Network)
	}
	p := vmspec.PoolOf(n.Spec)
	if w.Address == "" {
		ip, ok := s.lowestFree(a.Network, mine)
		if !ok {
			return nil, refuse(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, text.NetworkFull, n.Name, p.Size())
		}
		a.Address = addressText(ip)
		return a, nil
	}
	ip := vmspec.AddressNumber(netip.MustParseAddr(w.Address))
	if !p.Has(ip) {
		if ip == p.Gateway {
			return nil, &logv1.Response{Error: invalidField(field+".address", text.AddressIsGateway, w.Address, n.Name)}
		}
		return nil, &logv1.Response{Error: invalidField(field+".address", text.AddressOutside, w.Address, n.Name, n.Spec.Cidr)}
	}
	if uid, taken := s.idx.AddressOwners.Get(addressKey(a.Network, ip)); taken || slices.Contains(mine, ip) {
		return nil, refuseField(field+".address", text.AddressInUse, w.Address, s.describeOwner(uid, vm))
	}
	a.Address = addressText(ip)
	return a, nil
}

// describeOwner names the VM that owns an address, for an error about the VM me.
func (s *State) describeOwner(uid string, me *logv1.VM) string {
	if uid == "" || uid == me.Uid {
		return text.OwnInterface.With()
	}
	return text.TheVM.With(s.VMByUID(uid).GetName())
}

// newMac derives a MAC address that is unique in the cluster. The address is unicast and locally
// administered, so it can't collide with real hardware.
func (s *State) newMac(uid string, i int, mine map[string]bool) string {
	for try := 0; ; try++ {
		h := recordHash(uid, []byte{byte(i), byte(try), byte(try >> 8)})
		mac := fmt.Sprintf("02:%02x:%02x:%02x:%02x:%02x", byte(h), byte(h>>8), byte(h>>16), byte(h>>24), byte(h>>32))
		if _, taken := s.idx.MACOwners.Get(mac); !taken && !mine[mac] {
			return mac
		}
	}
}

// interfaceConfigs returns the network configuration for a VM's assignment.
func (s *State) interfaceConfigs(vm *logv1.VM) (list []*logv1.InterfaceConfig) {
	for i := range vm.Spec.GetNetworks() {
		a := vm.Attachments[i]
		c := &logv1.InterfaceConfig{Mac: a.Mac, Network: a.Network}
		if n := s.Network(a.Network); n != nil {
			bits := netip.MustParsePrefix(n.Spec.Cidr).Bits()
			c.Bridge, c.BridgeAddress = n.Spec.Bridge, fmt.Sprintf("%s/%d", n.Spec.Gateway, bits)
			c.Address, c.Gateway, c.Dns = fmt.Sprintf("%s/%d", a.Address, bits), n.Spec.Gateway, n.Spec.Dns
		}
		list = append(list, c)
	}
	return list
}

// hostPorts returns the host ports that a spec forwards, sorted.
func hostPorts(spec *logv1.VMSpec) (list []*logv1.HostPort) {
	forwards := spec.GetFlake().GetConfig().GetPorts()
	for _, w := range spec.GetNetworks() {
		forwards = append(slices.Clip(forwards), w.Ports...)
	}
	for _, p := range forwards {
		list = append(list, &logv1.HostPort{Port: p.HostPort, Protocol: vmspec.ProtocolOf(p)})
	}
	return unionPorts(list)
}

func portKey(node uint64, p *logv1.HostPort) string {
	return sortKey(node) + sortKey(uint64(vmspec.PortNumber(p)))[4:]
}

// nodesSharingPorts returns id, followed by the other nodes in its port space. A port used on one of
// them is unavailable on all.
func (s *State) nodesSharingPorts(id uint64) []uint64 {
	nodes := []uint64{id}
	if space := s.Node(id).GetHost().GetFacts().GetPortSpace(); space != "" {
		s.idx.PortSpaces.Ascend(space+"/", func(k string, other uint64) bool {
			if !strings.HasPrefix(k, space+"/") {
				return false
			}
			if other != id {
				nodes = append(nodes, other)
			}
			return true
		})
	}
	return nodes
}

// reindexPortSpaces updates nodesByPortSpace when a node changes from o to n.
func (s *State) reindexPortSpaces(o, n *logv1.Node) {
	was, is := o.GetHost().GetFacts().GetPortSpace(), n.GetHost().GetFacts().GetPortSpace()
	if was == is {
		return
	}
	if was != "" {
		s.idx.PortSpaces.Delete(was + "/" + sortKey(o.Id))
	}
	if is != "" {
		s.idx.PortSpaces.Set(is+"/"+sortKey(n.Id), n.Id)
	}
}

// unionPorts returns each port of the lists once, sorted.
func unionPorts(lists ...[]*logv1.HostPort) []*logv1.HostPort {
	all := slices.Concat(lists...)
	slices.SortFunc(all, func(a, b *logv1.HostPort) int { return int(vmspec.PortNumber(a)) - int(vmspec.PortNumber(b)) })
	return slices.CompactFunc(all, func(a, b *logv1.HostPort) bool { return vmspec.PortNumber(a) == vmspec.PortNumber(b) })
}

// reindexPorts updates portOwners when a VM changes from o to n.
func (s *State) reindexPorts(o, n *logv1.VM) {
	for _, at := range sidesOf(o) {
		for _, p := range at.p.GetPorts() {
			s.idx.PortOwners.Delete(portKey(at.p.NodeId, p))
		}
	}
	for _, at := range sidesOf(n) {
		for _, p := range at.p.GetPorts() {
			s.idx.PortOwners.Set(portKey(at.p.NodeId, p), n.Uid)
		}
	}
}
