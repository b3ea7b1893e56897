package network

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// MaxAttachments limits how many attachments a VM can accumulate through updates.
const MaxAttachments = 32

// Networks returns the network with a name, or nil.
type Networks func(name string) *logv1.ClusterNetwork

// Attach returns an attachment for each interface in the VM's spec, followed by the others that the VM has.
// Existing ones are reused where possible. Interfaces with a fixed address choose first.
//
// An attachment is the MAC address and the IP addresses of one interface. Attachments belong to the VM, not to
// an instance, so they survive restarts, stops and moves. They also survive an update that removes the
// interface: the running guest may still use it, and a rollback needs it again. They are released with the
// VM's record, when no instance can be running.
func (x *Index) Attach(vm *logv1.VM, networks Networks) ([]*logv1.Attachment, *logv1.Error) {
	want := vm.Spec.NetworkInterfaces()
	unused := slices.Clone(vm.Attachments)
	list := make([]*logv1.Attachment, len(want))
	for _, turn := range []fixedPart{fixedAddress, fixedMAC, fixedNothing} {
		for i, w := range want {
			if fixedPartOf(w) != turn {
				continue
			}
			var err *logv1.Error
			if j := slices.IndexFunc(unused, func(a *logv1.Attachment) bool { return matches(a, w) }); j >= 0 {
				list[i] = logv1.Clone(unused[j])
				unused = slices.Delete(unused, j, j+1)
			} else if list[i], err = x.newAttachment(vm, i, slices.Concat(list, vm.Attachments), networks); err != nil {
				return nil, err
			}
			list[i].FixedAddress = w.Address != ""
			list[i].FixedMac = w.Mac != ""
		}
	}
	if list = append(list, unused...); len(list) > MaxAttachments {
		return nil, text.FailedPrecondition("", text.TooManyAddresses, vm.Name, len(list), MaxAttachments)
	}
	return list, x.attachService(vm, list, networks)
}

// fixedPart is the scarcest part of an attachment that an interface chooses itself.
type fixedPart int

const (
	fixedAddress fixedPart = iota
	fixedMAC
	fixedNothing
)

func fixedPartOf(w *blixardv1.Interface) fixedPart {
	switch {
	case w.Address != "":
		return fixedAddress
	case w.Mac != "":
		return fixedMAC
	}
	return fixedNothing
}

// matches reports whether the existing attachment a can be reused for the interface w.
func matches(a *logv1.Attachment, w *blixardv1.Interface) bool {
	return a.Network == w.GetNetwork() &&
		(w.Address == "" && !a.FixedAddress || w.Address != "" && w.Address == a.Address) &&
		(w.Mac == "" && !a.FixedMac || w.Mac != "" && strings.EqualFold(w.Mac, a.Mac))
}

// interfaceField returns the path of a VM's n-th interface on a network, in the spec that its user has written.
// An interface that the cluster has added by default follows the written ones.
func interfaceField(vm *logv1.VM, n int) string {
	position := n
	for i, written := range record.WrittenSpec(vm).GetInterfaces() {
		if i <= position && !written.IsOnNetwork() {
			position++
		}
	}
	return fmt.Sprintf("spec.interfaces[%d]", position)
}

// newAttachment allocates the addresses of the VM's interface i. own has the VM's other attachments, which the
// index may not contain yet, and nil for those that are not chosen yet.
func (x *Index) newAttachment(vm *logv1.VM, i int, own []*logv1.Attachment, networks Networks) (*logv1.Attachment, *logv1.Error) {
	w := vm.Spec.NetworkInterfaces()[i]
	a := &logv1.Attachment{Network: w.GetNetwork(), Mac: strings.ToLower(w.Mac)}
	isTaken := func(mac string) bool {
		_, taken := x.macs.Get(mac)
		return taken || slices.ContainsFunc(own, func(o *logv1.Attachment) bool { return o.GetMac() == mac })
	}
	if isTaken(a.Mac) && a.Mac != "" {
		owner, _ := x.macs.Get(a.Mac)
		return nil, text.FailedPrecondition(interfaceField(vm, i)+".mac", text.AddressInUse, a.Mac, describeOwner(Owner{VM: owner}, vm))
	}
	for try := 0; a.Mac == "" || isTaken(a.Mac); try++ {
		a.Mac = deriveMAC(vm.Uid, i, try)
	}
	n := networks(a.Network)
	switch {
	case n == nil:
		return nil, text.FailedPrecondition(interfaceField(vm, i)+".network", text.SpecNetworkNotFound, a.Network)
	case n.Spec.Cidr == "" && w.Address != "":
		return nil, text.FailedPrecondition(interfaceField(vm, i)+".address", text.NetworkWithoutRange, a.Network)
	case n.Spec.Cidr == "":
		return a, nil
	case n.Spec.Cidr6 != "":
		a.Address6 = guestAddress6(n.Spec.Cidr6, a.Mac)
	}
	number, err := x.chooseAddress(vm, i, own, n)
	a.Address = addressOf(number).String()
	return a, err
}

// chooseAddress returns the IPv4 address of the VM's interface i in the network n.
func (x *Index) chooseAddress(vm *logv1.VM, i int, own []*logv1.Attachment, n *logv1.ClusterNetwork) (uint32, *logv1.Error) {
	var mine []uint32
	for _, o := range own {
		if o.GetAddress() != "" {
			mine = append(mine, numberOf(o.Address))
		}
	}
	p := poolOf(n.Spec)
	fixed := vm.Spec.NetworkInterfaces()[i].Address
	field := interfaceField(vm, i) + ".address"
	if fixed == "" {
		if number, ok := x.lowestFree(p, mine); ok {
			return number, nil
		}
		return 0, errFull(n)
	}
	number := numberOf(fixed)
	switch owner, taken := x.owners.Get(number); {
	case number == p.gateway:
		return 0, text.Invalid(field, text.AddressIsGateway, fixed, n.Name)
	case !p.has(number):
		return 0, text.Invalid(field, text.AddressOutside, fixed, n.Name, n.Spec.Cidr)
	case taken || slices.Contains(mine, number):
		return 0, text.FailedPrecondition(field, text.AddressInUse, fixed, describeOwner(owner, vm))
	}
	return number, nil
}

// describeOwner names the owner of an address, for an error about vm.
func describeOwner(o Owner, vm *logv1.VM) string {
	switch {
	case o.Floating:
		return text.AFloatingAddress.With()
	case o.Service != "":
		return text.TheService.With(o.Service)
	case o.Node != 0:
		return text.AHost.With()
	case o.VM == "" || o.VM == vm.Name:
		return text.OwnInterface.With()
	}
	return text.TheVM.With(o.VM)
}

// deriveMAC returns a unicast, locally administered address, which can't collide with real hardware.
func deriveMAC(uid string, i, try int) string {
	h := hashOf(uid, i, try)
	return fmt.Sprintf("02:%02x:%02x:%02x:%02x:%02x", h[0], h[1], h[2], h[3], h[4])
}

// InterfaceConfigs returns the configuration of each interface in a VM's spec, for its host.
func InterfaceConfigs(vm *logv1.VM, networks Networks) (list []*logv1.InterfaceConfig) {
	for i := range vm.Spec.NetworkInterfaces() {
		a := vm.Attachments[i]
		spec := networks(a.Network).GetSpec()
		c := &logv1.InterfaceConfig{Mac: a.Mac, Network: a.Network, Bridge: spec.GetBridge(), Dns: spec.GetDns(), Internal: spec.GetInternal()}
		if list = append(list, c); a.Address == "" {
			continue
		}
		bits := netip.MustParsePrefix(spec.Cidr).Bits()
		c.Address = fmt.Sprintf("%s/%d", a.Address, bits)
		c.Gateway = spec.Gateway
		if IsRouted(a) {
			c.Address6 = a.Address6 + "/64"
			c.Dns = []string{spec.Gateway}
		} else {
			c.BridgeAddress = fmt.Sprintf("%s/%d", spec.Gateway, bits)
		}
	}
	return list
}

func errFull(n *logv1.ClusterNetwork) *logv1.Error {
	return text.Error(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", text.NetworkFull, n.Name, poolOf(n.Spec).size())
}
