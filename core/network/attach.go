package network

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// MaxAttachments limits how many attachments a VM can accumulate through updates. A pod also keeps those of
// its removed containers.
const (
	MaxAttachments    = 32
	maxPodAttachments = 1024
)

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
	interfaces := vm.Spec.NetworkInterfaces()
	unused := slices.Clone(vm.Attachments)
	list := make([]*logv1.Attachment, len(interfaces))
	for _, turn := range []fixedPart{fixedAddress, fixedMAC, fixedNothing} {
		for i, wanted := range interfaces {
			if fixedPartOf(wanted) != turn {
				continue
			}

			// An address that a user has fixed may pass to another container of the pod.
			container, _ := bootspec.OwnerOfInterface(vm.Spec, i)
			reusable := slices.IndexFunc(unused, func(a *logv1.Attachment) bool {
				return matches(a, wanted) && (a.Container == container || turn != fixedNothing)
			})
			if reusable >= 0 {
				list[i] = proto.CloneOf(unused[reusable])
				unused = slices.Delete(unused, reusable, reusable+1)
			} else {
				created, err := x.newAttachment(vm, i, slices.Concat(list, vm.Attachments), networks)
				if err != nil {
					return nil, err
				}
				list[i] = created
			}
			list[i].Container = container
			list[i].FixedAddress = wanted.Address != ""
			list[i].FixedMac = wanted.Mac != ""
		}
	}

	list = append(list, unused...)
	most := MaxAttachments
	if bootspec.IsPod(vm.Spec) {
		most = maxPodAttachments
	}
	if len(list) > most {
		return nil, text.FailedPrecondition("", text.TooManyAddresses, vm.Name, len(list), most)
	}
	err := x.attachService(vm, list, networks)
	return list, err
}

// fixedPart is the scarcest part of an attachment that an interface chooses itself.
type fixedPart int

const (
	fixedAddress fixedPart = iota
	fixedMAC
	fixedNothing
)

func fixedPartOf(iface *blixardv1.Interface) fixedPart {
	switch {
	case iface.Address != "":
		return fixedAddress
	case iface.Mac != "":
		return fixedMAC
	}
	return fixedNothing
}

// matches reports whether an existing attachment can be reused for an interface. An address that the interface
// chooses must be the attachment's. One that it leaves to the cluster must have been chosen by the cluster.
func matches(existing *logv1.Attachment, wanted *blixardv1.Interface) bool {
	if existing.Network != wanted.GetNetwork() {
		return false
	}

	addressFits := !existing.FixedAddress
	if wanted.Address != "" {
		addressFits = wanted.Address == existing.Address
	}
	macFits := !existing.FixedMac
	if wanted.Mac != "" {
		macFits = strings.EqualFold(wanted.Mac, existing.Mac)
	}
	return addressFits && macFits
}

// interfaceField returns the path of a VM's n-th interface on a network, in the spec that its user has written.
// An interface that the cluster has added by default follows the written ones.
func interfaceField(vm *logv1.VM, n int) string {
	container, position := bootspec.OwnerOfInterface(vm.Spec, n)
	for i, written := range record.WrittenSpec(vm).GetInterfaces() {
		if i <= position && !written.IsOnNetwork() {
			position++
		}
	}
	return vmspec.ContainerField(record.WrittenSpec(vm), container, fmt.Sprintf("spec.interfaces[%d]", position))
}

// newAttachment allocates the addresses of the VM's interface i. own has the VM's other attachments, which the
// index may not contain yet, and nil for those that are not chosen yet.
func (x *Index) newAttachment(vm *logv1.VM, i int, own []*logv1.Attachment, networks Networks) (*logv1.Attachment, *logv1.Error) {
	wanted := vm.Spec.NetworkInterfaces()[i]
	mac, err := x.chooseMAC(vm, i, wanted.Mac, own)
	if err != nil {
		return nil, err
	}
	attachment := &logv1.Attachment{Network: wanted.GetNetwork(), Mac: mac}

	network := networks(attachment.Network)
	if network == nil {
		return nil, text.FailedPrecondition(interfaceField(vm, i)+".network", text.SpecNetworkNotFound, attachment.Network)
	}
	if network.Spec.Cidr == "" {
		if wanted.Address != "" {
			return nil, text.FailedPrecondition(interfaceField(vm, i)+".address", text.NetworkWithoutRange, attachment.Network)
		}
		return attachment, nil
	}

	if network.Spec.Cidr6 != "" {
		attachment.Address6 = guestAddress6(network.Spec.Cidr6, mac)
	}
	number, err := x.chooseAddress(vm, i, own, network)
	if err != nil {
		return nil, err
	}
	attachment.Address = addressOf(number).String()
	return attachment, nil
}

// chooseMAC returns the MAC address of the VM's interface i. fixed is the one in the spec, or "".
func (x *Index) chooseMAC(vm *logv1.VM, i int, fixed string, own []*logv1.Attachment) (string, *logv1.Error) {
	isTaken := func(mac string) bool {
		_, taken := x.macs.Get(mac)
		return taken || slices.ContainsFunc(own, func(a *logv1.Attachment) bool { return a.GetMac() == mac })
	}

	if fixed != "" {
		mac := strings.ToLower(fixed)
		if isTaken(mac) {
			owner, _ := x.macs.Get(mac)
			return "", text.FailedPrecondition(interfaceField(vm, i)+".mac", text.AddressInUse, mac, describeOwner(Owner{VM: owner}, vm))
		}
		return mac, nil
	}

	for try := 0; ; try++ {
		if mac := deriveMAC(vm.Uid, i, try); !isTaken(mac) {
			return mac, nil
		}
	}
}

// chooseAddress returns the IPv4 address of the VM's interface i in a network.
func (x *Index) chooseAddress(vm *logv1.VM, i int, own []*logv1.Attachment, network *logv1.ClusterNetwork) (uint32, *logv1.Error) {
	var ownNumbers []uint32
	for _, attachment := range own {
		if attachment.GetAddress() != "" {
			ownNumbers = append(ownNumbers, numberOf(attachment.Address))
		}
	}

	addresses := poolOf(network.Spec)
	fixed := vm.Spec.NetworkInterfaces()[i].Address
	if fixed == "" {
		if number, ok := x.lowestFree(addresses, ownNumbers); ok {
			return number, nil
		}
		return 0, errFull(network)
	}

	field := interfaceField(vm, i) + ".address"
	number := numberOf(fixed)
	owner, taken := x.owners.Get(number)
	switch {
	case number == addresses.gateway:
		return 0, text.Invalid(field, text.AddressIsGateway, fixed, network.Name)
	case !addresses.has(number):
		return 0, text.Invalid(field, text.AddressOutside, fixed, network.Name, network.Spec.Cidr)
	case taken || slices.Contains(ownNumbers, number):
		return 0, text.FailedPrecondition(field, text.AddressInUse, fixed, describeOwner(owner, vm))
	}
	return number, nil
}

// describeOwner names the owner of an address, for an error about vm.
func describeOwner(owner Owner, vm *logv1.VM) string {
	switch {
	case owner.Floating:
		return text.AFloatingAddress.With()
	case owner.Service != "":
		return text.TheService.With(owner.Service)
	case owner.Node != 0:
		return text.AHost.With()
	case owner.VM == "" || owner.VM == vm.Name:
		return text.OwnInterface.With()
	}
	return text.TheVM.With(owner.VM)
}

// deriveMAC returns a unicast, locally administered address, which can't collide with real hardware.
func deriveMAC(uid string, i, try int) string {
	h := hashOf(uid, i, try)
	return fmt.Sprintf("02:%02x:%02x:%02x:%02x:%02x", h[0], h[1], h[2], h[3], h[4])
}

// InterfaceConfigs returns the configuration of each interface in a VM's spec, for its host.
func InterfaceConfigs(vm *logv1.VM, networks Networks) (list []*logv1.InterfaceConfig) {
	for i := range vm.Spec.NetworkInterfaces() {
		attachment := vm.Attachments[i]
		spec := networks(attachment.Network).GetSpec()
		config := &logv1.InterfaceConfig{
			Mac:      attachment.Mac,
			Network:  attachment.Network,
			Bridge:   spec.GetBridge(),
			Dns:      spec.GetDns(),
			Internal: spec.GetInternal(),
		}
		list = append(list, config)
		if attachment.Address == "" { // the network has no range
			continue
		}

		bits := netip.MustParsePrefix(spec.Cidr).Bits()
		config.Address = fmt.Sprintf("%s/%d", attachment.Address, bits)
		config.Gateway = spec.Gateway
		if IsRouted(attachment) {
			config.Address6 = attachment.Address6 + "/64"
			config.Dns = []string{spec.Gateway}
		} else {
			config.BridgeAddress = fmt.Sprintf("%s/%d", spec.Gateway, bits)
		}
	}
	return list
}

func errFull(n *logv1.ClusterNetwork) *logv1.Error {
	return text.Error(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", text.NetworkFull, n.Name, poolOf(n.Spec).size())
}
