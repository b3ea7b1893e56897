package restore

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A duplicate is a VM or a volume that is restored beside its original, or in isolation. Its old data must reach no
// client of the original, and it must write nothing that the original uses.

// nameFor returns the name that something of a backup has after the restore. With the new name "old" for the
// project shop, its volume shop_data becomes old-data.
func (p *plan) nameFor(saved string) string {
	var name string
	switch {
	case p.isInPlace():
		return saved
	case p.req.Isolated:
		name = fmt.Sprintf("verify%d-%s", p.req.Session, strings.ReplaceAll(saved, "/", "-"))
	case saved == p.req.Name:
		return p.req.NewName
	case strings.HasPrefix(saved, p.req.Name+"-"), strings.HasPrefix(saved, p.req.Name+"_"):
		name = p.req.NewName + "-" + saved[len(p.req.Name)+1:]
	default:
		name = p.req.NewName + "-" + saved
	}

	if len(name) <= vmspec.MaxName {
		return name
	}
	hash := fmt.Sprintf("-%.4x", sha256.Sum256([]byte(name)))
	return name[:vmspec.MaxName-len(hash)] + hash
}

// tagsFor returns the labels and annotations with which a resource is restored. saved may be nil.
func (p *plan) tagsFor(saved *logv1.Tags) *logv1.Tags {
	// A program that selects by labels must not find a VM that exists only for a check.
	if p.req.Isolated {
		return &logv1.Tags{}
	}

	// A duplicate stays in the project whose data it has. With these annotations, the next deploy would delete it.
	tags := &logv1.Tags{Labels: saved.GetLabels(), Annotations: maps.Clone(saved.GetAnnotations())}
	if !p.isInPlace() {
		delete(tags.Annotations, vmspec.RecordAnnotation)
		delete(tags.Annotations, vmspec.ContainerAnnotation)
	}
	return tags
}

// hasOwnNetworks reports whether the duplicates get new networks. There the VMs of a project find each other under their
// old names, which in the old networks lead to the originals.
func (p *plan) hasOwnNetworks() bool {
	return p.req.Isolated || (p.kind == kindProject && !p.isInPlace())
}

// redirectDependencies lets a duplicate wait for the duplicates of its dependencies, because it can't reach the originals.
func (p *plan) redirectDependencies(vm *plannedVM) {
	// A host reports only of a replica whether its program listens. So a duplicate becomes a service of its own.
	vm.editContainers(func(container bootspec.Container, original *logv1.VM) {
		if original.Spec.Service != "" && !p.req.Isolated {
			container.Spec.Service = bootspec.JoinName(vm.op.Name, container.Name)
		}
	})

	for _, spec := range vm.specs() {
		saved := spec.StartAfter
		spec.StartAfter = nil
		for _, dependency := range saved {
			if name := p.duplicateOf(dependency.Name); name != "" {
				redirected := proto.CloneOf(dependency)
				redirected.Name = name
				spec.StartAfter = append(spec.StartAfter, redirected)
			}
		}
	}
}

// duplicateOf returns the new name of the first VM or container that had a name or a service, or "".
func (p *plan) duplicateOf(name string) string {
	for _, vm := range p.vms {
		if vm.saved.Vm.Name == name {
			return vm.op.Name
		}
		for _, container := range record.Containers(vm.saved.Vm) {
			if container.Spec.Service == name || container.Name == name {
				return bootspec.JoinName(vm.op.Name, record.ContainerName(container))
			}
		}
	}
	return ""
}

// adaptDuplicate takes from a VM all that its original may still use, or returns why that is impossible.
func (p *plan) adaptDuplicate(vm *plannedVM) error {
	original := vm.saved.Vm
	if why := p.whyInseparable(original); why != "" {
		return apierr.FailedPrecondition("the VM "+original.Name+" can't be kept apart from its original, because "+why, p.adviseOnInseparable(vm))
	}

	vm.starts = p.req.Isolated && (p.kind == kindVM || resumes(original))
	p.dropShares(vm, func(_ string, share *blixardv1.Share) bool { return !bootspec.SharesStore(share) })
	p.noteDropped(vm)

	vm.editContainers(func(container bootspec.Container, original *logv1.VM) {
		p.adaptContainer(vm.op.Name, container, original)
	})
	for _, spec := range vm.specs() {
		keepOldName(spec, original.Name)
		spec.Devices = nil
		spec.DeleteAfterEnd = false
		if p.req.Isolated {
			spec.Backup = calendar.Off
			spec.Prebuild = 0
		}
	}
	return nil
}

// adaptContainer is adaptDuplicate for one container of the VM with a name.
func (p *plan) adaptContainer(name string, container bootspec.Container, original *logv1.VM) {
	spec := container.Spec
	if container.PodEntry.GetNetworkOf() == "" {
		p.adaptInterfaces(spec, original)
	}
	p.adaptMounts(spec)
	spec.Service = ""
	spec.Domains = nil

	if entry := container.PodEntry; entry != nil {
		tags := p.tagsFor(&logv1.Tags{Labels: entry.Labels, Annotations: entry.Annotations})
		entry.Labels = tags.Labels
		entry.Annotations = tags.Annotations
	}

	if !record.RedirectProbe(spec.Health, original) {
		p.note("%s does not get the health check, which calls an address that is not its own.", bootspec.JoinName(name, container.Name))
		spec.Health = nil
	}
}

// adviseOnInseparable never sends a user who only wants a check to a command that replaces data.
func (p *plan) adviseOnInseparable(planned *plannedVM) string {
	vm := planned.saved.Vm
	advice := "restore it in place"
	if p.req.Isolated {
		advice = "check its data with 'restic check' and the values of the recovery sheet"
	}
	if disks := vmspec.OwnDisks(vm.Spec); len(disks) > 0 && disks[0].Name != vmspec.Directory {
		advice += fmt.Sprintf(", or get a disk as a volume: 'blixard backup restore %s/%s --name NAME'", vm.Name, disks[0].Name)
	}
	if i := slices.IndexFunc(planned.backup.Volumes, corebackup.IsShare); i >= 0 {
		advice += ", or get the files of a share: " + exportCommand(content{planned.backup, planned.backup.Volumes[i]}).Quoted()
	}
	return advice
}

// whyInseparable returns why a VM can't be restored apart from its original, or "".
func (p *plan) whyInseparable(vm *logv1.VM) string {
	// A duplicate gets other addresses, so its guest would have no network. A trial restore keeps them.
	if moved := vm.Spec.GetFlake().GetInterfaceChanges().GetMovedTaps(); len(moved) > 0 {
		return text.Sentence(text.HasMovedTap.With(moved[0].Tap))
	}
	if p.req.Isolated {
		return text.Sentence(record.WhyNotIsolable(vm))
	}
	return text.Sentence(record.WhyInseparable(vm))
}

// noteDropped tells the user which devices, ports and service a duplicate does not get.
func (p *plan) noteDropped(vm *plannedVM) {
	spec := vm.saved.Vm.Spec
	if len(spec.Devices) > 0 {
		p.note("%s does not get the devices of its original.", vm.op.Name)
	}
	if p.req.Isolated { // nobody expects to reach such a VM
		return
	}

	if slices.ContainsFunc(spec.Interfaces, func(nic *blixardv1.Interface) bool { return len(nic.Ports) > 0 }) {
		p.note("%s does not get the published ports of its original.", vm.op.Name)
	}
	for _, service := range vmspec.Services(spec) {
		p.note("%s does not join the service %s.", vm.op.Name, service)
	}
}

// adaptInterfaces gives a spec the interfaces of the original's effective spec, without their addresses and ports.
func (p *plan) adaptInterfaces(spec *blixardv1.VMSpec, original *logv1.VM) {
	spec.Interfaces = nil
	vmspec.DropIngressInterface(spec)
	for _, old := range original.Spec.Interfaces {
		if vmspec.IsIngressInterface(original.Spec, old) {
			continue
		}

		nic := proto.CloneOf(old)
		nic.Address = ""
		nic.Mac = ""
		nic.Ports = nil
		nic.Aliases = nil

		isOnNetwork := nic.GetNetwork() != ""
		switch {
		case isOnNetwork && p.hasOwnNetworks():
			nic.Kind = blixardv1.OnNetwork(p.nameFor(old.GetNetwork()))
			nic.Aliases = namesOf(original, old)
		case p.req.Isolated: // the other kinds lead out of the cluster's networks
			continue
		case nic.GetTap() != nil:
			nic.GetTap().Name = ""
		}
		spec.Interfaces = append(spec.Interfaces, nic)
	}

	// A spec without any interface would join the default network.
	spec.Interfaces = vmspec.AsRequest(spec).Interfaces
}

// namesOf returns the names under which other VMs have found a VM at one of its interfaces.
func namesOf(vm *logv1.VM, nic *blixardv1.Interface) (names []string) {
	service := path.Base(cmp.Or(vm.Spec.Service, vm.Name))
	for _, name := range slices.Concat([]string{service, path.Base(vm.Name)}, nic.Aliases) {
		if !slices.Contains(names, name) && len(names) < vmspec.MaxAliases {
			names = append(names, name)
		}
	}
	return names
}

// adaptMounts renames the volumes of a spec, and in isolation also its secrets. The guest finds both as before.
func (p *plan) adaptMounts(spec *blixardv1.VMSpec) {
	for _, mount := range spec.Volumes {
		mount.Disk = vmspec.DiskOf(mount)
		mount.Volume = p.nameFor(mount.Volume)
	}
	if !p.req.Isolated {
		return
	}

	for _, mount := range spec.Secrets {
		if mount.Variable == "" {
			mount.Path = cmp.Or(mount.Path, mount.Secret)
		}
		mount.Secret = p.nameFor(mount.Secret)
	}
}

// keepOldName sets the fields of a spec that default to the VM's name. Programs such as RabbitMQ store their data under the host name.
func keepOldName(spec *blixardv1.VMSpec, name string) {
	if flake := spec.GetFlake(); flake != nil {
		flake.Attribute = cmp.Or(flake.Attribute, name)
	}
	if !bootspec.IsHostName(name) {
		return
	}

	withHostname := func(options *blixardv1.GuestOptions) *blixardv1.GuestOptions {
		options = cmp.Or(options, &blixardv1.GuestOptions{})
		options.Hostname = cmp.Or(options.Hostname, name)
		return options
	}
	if image := spec.GetImage(); image != nil {
		image.Guest = withHostname(image.Guest)
	}
	if program := spec.GetBoot().GetProgram(); program != nil {
		program.Guest = withHostname(program.Guest)
	}
}
