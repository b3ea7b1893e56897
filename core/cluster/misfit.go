package cluster

import (
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The records of a backup were made for the old machines. Each request was checked against those, and a restore repeats
// none of these checks. Misfits does, with the present state, so an item ends when a host joins or a user changes the record.

// Misfit is a part of a restored cluster that does not fit its machines.
type Misfit struct {
	// Subject is KIND/NAME, or a word for a part that the cluster has once.
	Subject string
	// Message and Advice are clauses without a full stop.
	Message, Advice string
	// IsDoubt is set if only a person can tell whether the part works. Such an item may never end.
	IsDoubt bool
}

// AwaitsHostFacts reports whether a responding host has not reported its properties or its network yet.
func (s *State) AwaitsHostFacts() bool {
	for _, host := range s.presentHosts() {
		isUnknown := host.Host.Facts == nil || host.Host.Network.GetMode() == logv1.NetworkMode_NETWORK_MODE_UNSPECIFIED
		if isUnknown && record.Responds(host) {
			return true
		}
	}
	return false
}

func (s *State) presentHosts() []*logv1.Node {
	return slices.DeleteFunc(slices.Collect(s.Nodes), func(n *logv1.Node) bool { return n.Host == nil || n.Lost })
}

// Misfits returns what a restored cluster has from its backup, and its machines don't provide. The list is empty before the
// confirmation, and while AwaitsHostFacts holds. The cost grows with the number of VMs.
func (s *State) Misfits() []Misfit {
	if !s.meta.GetRecovery().GetConfirmed() || s.AwaitsHostFacts() {
		return nil
	}

	list := slices.Concat(s.misfitAddresses(), s.misfitNetworks(), s.misfitIngress(), s.misfitStorage())
	oldAddresses := s.addressesOfOldMachines()
	s.VMs("", func(vm *logv1.VM) bool {
		if s.isFromBackup(vm.Uid) && !vm.Deleting {
			list = slices.Concat(list, s.misfitPlacement(vm), s.misfitPorts(vm), misfitMentions(vm, oldAddresses))
		}
		return true
	})
	return list
}

func (s *State) isFromBackup(uid string) bool {
	return record.OriginOf(uid).GetGeneration() < s.meta.Generation
}

// hasHolder reports whether an address is a floating one that a host holds, or is about to.
func (s *State) hasHolder(address string) bool {
	floating := s.FloatingAddress(address)
	return floating.GetVerified() && floating.NodeId != 0
}

func (s *State) misfitAddresses() (list []Misfit) {
	for _, floating := range s.FloatingAddresses() {
		if floating.NodeId != 0 || !s.isFromBackup(floating.Uid) {
			continue
		}

		message := "no host with root is in the subnet of the floating address " + floating.Address
		if floating.UsedBy != "" {
			message = text.Sentence(text.FloatingInUse.With(floating.Address, floating.UsedBy))
		}
		list = append(list, Misfit{
			Subject: "address/" + floating.Address,
			Message: message,
			Advice:  "add another one with 'blixard address create ADDRESS', and run 'blixard address delete " + advice.Word(floating.Address) + "'",
		})
	}
	return list
}

func (s *State) misfitNetworks() (list []Misfit) {
	// A host creates a missing bridge, so its interfaces don't show whether the right one exists.
	hasNewMachines := len(s.meta.Recovery.OldMachines) > 0
	for n := range s.Networks {
		if n.Spec.Bridge == "" || !hasNewMachines || !s.isFromBackup(n.Uid) {
			continue
		}

		list = append(list, Misfit{
			Subject: "network/" + n.Name,
			Message: "it needs the bridge " + n.Spec.Bridge + ", and a host without it creates an empty one that reaches no other machine",
			Advice:  "check with 'bridge link' on each new host that the bridge has its uplink",
			IsDoubt: true,
		})
	}

	for _, host := range s.presentHosts() {
		for _, overlap := range s.addresses.DescribeOverlaps(host) {
			list = append(list, Misfit{
				Subject: "node/" + host.Name,
				Message: overlap,
				Advice:  "if the host needs these addresses, move the VMs to a network with another range",
				IsDoubt: true,
			})
		}
	}
	return list
}

func (s *State) misfitIngress() []Misfit {
	ingress := s.Ingress()
	if ingress == nil || !s.isFromBackup(ingress.Uid) || len(s.IngressAddresses()) > 0 {
		return nil
	}

	// The domains have led to a floating address if there is one, and otherwise to a machine.
	former := s.addressesOfOldMachines()
	if unheld := s.misfitAddresses(); len(unheld) > 0 {
		former = []string{strings.TrimPrefix(unheld[0].Subject, "address/")}
	}
	if len(former) == 0 {
		return nil
	}
	return []Misfit{{
		Subject: "ingress",
		Message: "the domains may still lead to " + former[0] + ", where no host answers",
		Advice:  "change their DNS records or the forwarding of your router, and check them with 'blixard ingress status'",
		IsDoubt: true,
	}}
}

func (s *State) misfitStorage() (list []Misfit) {
	settings := s.BackupConfig().GetSettings()
	if backup.IsEnabled(s) && !backup.HasServer(s, settings) {
		list = append(list, Misfit{
			Subject: "backups",
			Message: "the backups are in the directory " + settings.Target + " of " + settings.Server + ", which is not a server of the cluster",
			Advice:  "run 'blixard backup enable TARGET' with a moved or a new repository",
		})
	}

	hostCount := uint32(len(s.presentHosts()))
	for volume := range s.Volumes {
		if volume.Spec.GetCopyCount() <= max(hostCount, 1) || volume.IsDeleting() || volume.IsReplaced() {
			continue
		}
		list = append(list, Misfit{
			Subject: "volume/" + s.ShownVolumeName(volume),
			Message: fmt.Sprintf("its %d copies need as many hosts, and the cluster has %d", volume.Spec.CopyCount, hostCount),
			Advice:  "add a host with 'blixard node invite'",
		})
	}
	return list
}

// misfitPlacement returns what keeps an unplaced VM off the hosts, apart from the steps of the restore.
func (s *State) misfitPlacement(vm *logv1.VM) (list []Misfit) {
	if vm.Placement != nil {
		return nil
	}

	if s.hasLostShare(vm) {
		list = append(list, Misfit{
			Subject: "vm/" + vm.Name,
			Message: "it has used " + s.tyingPath(vm) + " on an old host",
			Advice: "provide the directory on a host that allows it ('blixard backup restore vm/" + vm.Name + " --to DIRECTORY' copies a saved share), " +
				"and run 'blixard vm restart " + vm.Name + "'",
		})
		vm = copyVM(vm)
		vm.ShareNodeId = 0
	}

	if why := s.WhyNoHostFits(vm); why != "" {
		list = append(list, Misfit{
			Subject: "vm/" + vm.Name,
			Message: why,
			Advice:  "change the VM or a host, or add one with 'blixard node invite'",
		})
	}
	return list
}

// WhyNoHostFits returns a clause about the hosts if none would take an unplaced VM once it has its data, or "". The
// resources that other VMs use count only against a VM that should run.
func (s *State) WhyNoHostFits(vm *logv1.VM) string {
	const maxHosts = 3

	need := s.vmNeed(vm)
	if why := s.whyNoHostCan(need); why != "" {
		return text.Sentence(why)
	}
	if !record.NeedsHost(vm) || s.unlocatedVolumeOf(vm) != nil {
		return ""
	}
	if _, _, fits := s.chooseHost(vm, need); fits {
		return ""
	}

	clauses := []string{"no host fits the VM now"}
	hosts := s.presentHosts()
	for _, host := range hosts[:min(len(hosts), maxHosts)] {
		if reasons := s.verdictOn(host, vm, need).Reasons; len(reasons) > 0 {
			clauses = append(clauses, host.Name+" "+strings.Join(reasons, ", "))
		}
	}
	return strings.Join(clauses, "; ")
}

// portsAtOldAddresses returns the ports that a VM of a restored cluster publishes at an address that no host has.
func (s *State) portsAtOldAddresses(vm *logv1.VM) []*logv1.PortConflict {
	if !s.meta.GetRecovery().GetConfirmed() || !s.isFromBackup(vm.GetUid()) {
		return nil
	}
	return s.addresses.PortsAtMissingAddresses(vm, s.hasHolder)
}

func (s *State) misfitPorts(vm *logv1.VM) (list []Misfit) {
	for _, port := range s.portsAtOldAddresses(vm) {
		list = append(list, Misfit{
			Subject: "vm/" + vm.Name,
			Message: fmt.Sprintf("it publishes the port %d at %s, which no host has", port.Port, port.MissingAddress),
			Advice:  "publish the port at another address, or at all",
		})
	}
	return list
}

// addressesOfOldMachines returns the advertised IP addresses of the old machines that no node has now.
func (s *State) addressesOfOldMachines() (list []string) {
	for _, machine := range s.meta.GetRecovery().GetOldMachines() {
		address, err := netip.ParseAddr(network.HostOf(machine.Address))
		if err == nil && !address.IsLoopback() && !s.isAddressOfNode(address.String()) {
			list = append(list, address.String())
		}
	}
	return list
}

func (s *State) isAddressOfNode(address string) bool {
	for node := range s.Nodes {
		if !node.Lost && network.HostOf(node.Address) == address {
			return true
		}
	}
	return s.addresses.HasMachineAt(address)
}

// addressPattern matches IPv4 addresses, and words that may be IPv6 addresses.
var addressPattern = regexp.MustCompile(`\d+(\.\d+){3}|[0-9a-f]{1,4}(:[0-9a-f]{0,4}){2,7}`)

// misfitMentions finds the addresses of old machines in the health checks, the arguments, the variables and the name settings of a VM.
func misfitMentions(vm *logv1.VM, oldAddresses []string) (list []Misfit) {
	if len(oldAddresses) == 0 {
		return nil
	}

	var values []string
	for _, container := range record.Containers(vm) {
		health := container.Spec.GetHealth()
		program := container.Spec.GetBoot().GetProgram()
		values = append(values, health.GetTcp().GetHost(), health.GetHttp().GetHost())
		values = slices.Concat(values, program.GetArgv(), program.GetGuest().GetExtraHosts(), program.GetGuest().GetDns())
		for _, name := range slices.Sorted(maps.Keys(program.GetEnv())) {
			values = append(values, program.Env[name])
		}
	}

	mentioned := addressPattern.FindAllString(strings.Join(values, " "), -1)
	for _, address := range oldAddresses {
		if slices.Contains(mentioned, address) {
			list = append(list, Misfit{
				Subject: "vm/" + vm.Name,
				Message: "its spec has " + address + ", the address of an old machine",
				Advice:  "replace the address if the VM connects to it",
				IsDoubt: true,
			})
		}
	}
	return list
}
