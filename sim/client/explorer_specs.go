package client

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/bootspec"
)

// drawVMSpec draws a valid spec for an explorer's VM of that name. It begins with a spec of the ordinary clients.
func (d fieldDrawer) drawVMSpec(name string) *blixardv1.VMSpec {
	spec := DrawSpec(d.Rand, name, d.w.Settings.GetLeaseMs(), d.c.workload)
	d.c.pool.LongestOwnLeaseMs = max(d.c.pool.LongestOwnLeaseMs, spec.LeaseMs())

	order := d.Perm(len(explored["volume"]))
	for i, mount := range spec.Volumes {
		mount.Volume = explored["volume"][order[i]]
	}
	d.varyInterfaces(spec)

	if spec.GetNixos() != nil && name == exploredFlake {
		d.makeFlake(name, spec)
	}
	if spec.GetBoot() != nil && name == exploredContainer {
		spec = d.drawContainerSpec(spec)
	}

	if spec.RestartPolicy == blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE {
		spec.MaxRestarts = uint32(d.IntN(3))
	}
	if d.c.workload.ScheduledBackups {
		spec.Backup = chance.Pick(d.Rand, BackupPolicies...)
		if vmspec.NixBuilt(spec) {
			spec.BackupSystem = chance.Pick(d.Rand, nil, new(false))
		}
	}
	if spec.GetNixos() != nil && d.IntN(2) == 0 {
		spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU
		spec.MemoryBytes = 500 * blixardv1.MiB
		spec.MemoryReservationBytes = min(spec.MemoryReservationBytes, spec.MemoryBytes)
	}

	if err := vmspec.ValidateVM(name, spec); err != nil {
		panic("sim: a client draws a spec that is not valid: " + err.Field + ": " + err.Message)
	}
	spec = d.varySpec(name, spec)

	// An update can't change the kind of a VM.
	isPod := d.IntN(2) == 0
	if present := d.w.Newest.VMs[name]; present != nil && d.IntN(8) > 0 {
		isPod = bootspec.IsPod(present.Spec)
	}
	if isPod && spec.GetImage() != nil {
		return d.drawPodOf(name, spec)
	}
	return spec
}

// drawPodOf returns a pod with the container of a spec and a second one, or the spec itself if that pod is invalid.
func (d fieldDrawer) drawPodOf(name string, single *blixardv1.VMSpec) *blixardv1.VMSpec {
	first := bootspec.WithSpec(&blixardv1.Container{Name: "a"}, single)
	second := d.c.drawPodContainer("side")
	d.c.drawTies(second, []*blixardv1.Container{first})
	second.Name = "b"
	second.Labels = map[string]string{"a": chance.Pick(d.Rand, "b", "c")}
	second.Annotations = map[string]string{"a": chance.Pick(d.Rand, "b", "c")}
	second.Source = &blixardv1.Container_Image{Image: proto.CloneOf(single.GetImage())}

	pod := bootspec.SpecOf(single, &blixardv1.Container{})
	pod.Source = &blixardv1.VMSpec_Pod{Pod: &blixardv1.Pod{Containers: []*blixardv1.Container{first, second}}}
	if vmspec.ValidateVM(name, pod) != nil {
		return single
	}

	pod = d.varySpec(name, pod)
	if d.IntN(4) == 0 {
		return resolved(pod)
	}
	return pod
}

// resolved returns a valid spec with files in place of the names of its images.
func resolved(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	file := File(FileName(0))
	config := &logv1.ContainerConfig{Entrypoint: []string{"/init"}}
	spec, _ = vmspec.Resolve(spec, func(container bootspec.Container) (*blixardv1.VMSpec, *logv1.Error) {
		return vmspec.WithImage(container.Spec, File(containerFile), config, &logv1.GuestKernel{Kernel: file, Initrd: file}), nil
	})
	return spec
}

// varySpec returns a valid spec with a few more secrets, devices and redrawn fields.
func (d fieldDrawer) varySpec(name string, spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	for spec.GetProcess() == nil && d.IntN(3) == 0 {
		spec = d.addSecret(name, spec)
	}
	for spec.GetNixos() != nil && d.IntN(3) == 0 {
		spec = d.addNixosDevice(name, spec)
	}

	// Most changes are valid, so this loop ends soon.
	changesLeft := d.IntN(4)
	for changesLeft > 0 {
		next := proto.CloneOf(spec)
		d.varyField(next.ProtoReflect())
		if vmspec.ValidateVM(name, next) == nil {
			spec = next
			changesLeft--
		}
	}
	return spec
}

// varyInterfaces gives some specs ports or a fixed address, which other VMs also request.
func (d fieldDrawer) varyInterfaces(spec *blixardv1.VMSpec) {
	interfaces := spec.NetworkInterfaces()
	if len(interfaces) == 0 {
		return
	}

	last := interfaces[len(interfaces)-1]
	if last.GetNetwork() == vmspec.DefaultNetwork && d.IntN(2) == 0 {
		for _, other := range interfaces {
			other.Ports = nil
		}
		d.contendForPorts(last)
	}

	first := interfaces[0]
	if first.GetNetwork() == NetworkName && d.IntN(2) == 0 {
		first.Address = chance.Pick(d.Rand, vocabulary["blixard.v1.Interface.address"]...)
	}
}

// contendForPorts gives a routed interface ports that other VMs and programs also request.
func (d fieldDrawer) contendForPorts(routed *blixardv1.Interface) {
	routed.Ports = []*blixardv1.PortForward{{
		HostPort:  uint32(7999 + d.IntN(3)),
		GuestPort: 80,
		Count:     uint32(d.IntN(3)),
		Address:   chance.Pick(d.Rand, "", "", "::", "127.0.0.1"),
	}}
	if d.IntN(4) == 0 {
		routed.Kind = blixardv1.OnNetwork(chance.Pick(d.Rand, explored["network"]...))
	}
}

// makeFlake turns the spec of a NixOS system into that of a flake, which may be a package without a configuration.
func (d fieldDrawer) makeFlake(name string, spec *blixardv1.VMSpec) {
	flake := world.NewFlake(chance.Pick(d.Rand, "infra", "other"), nil)
	flake.Attribute = chance.Pick(d.Rand, "", "web")

	spec.Source = &blixardv1.VMSpec_Flake{Flake: flake}
	spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED
	spec.Shares = nil // a flake declares its own

	isPackage := d.IntN(2) == 0
	if isPackage {
		return
	}

	flake.InterfaceChanges = d.drawInterfaceChanges(spec)

	// The resources move from the spec to the flake's configuration.
	flake.Config = &blixardv1.MicrovmConfig{
		Hypervisor:  blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR,
		Vcpus:       spec.Vcpus,
		MemoryBytes: spec.MemoryBytes,
	}
	spec.Vcpus = 0
	spec.MemoryBytes = 0
	spec.MemoryReservationBytes = 0

	d.varyField(flake.Config.ProtoReflect())
	if vmspec.ValidateVM(name, &blixardv1.VMSpec{Source: spec.Source, OnHostLoss: spec.OnHostLoss, Require: spec.Require}) != nil {
		flake.Config = nil
	}
}

// drawInterfaceChanges sometimes makes the first interface of a flake's spec a moved tap, or that for its domains.
func (d fieldDrawer) drawInterfaceChanges(spec *blixardv1.VMSpec) *blixardv1.InterfaceChanges {
	interfaces := spec.NetworkInterfaces()
	if len(interfaces) == 0 || vmspec.HasNoNetwork(spec) || d.IntN(2) == 0 {
		return nil
	}

	first := interfaces[0]
	first.Mac = chance.Pick(d.Rand, vocabulary["mac"]...)
	if d.IntN(3) == 0 {
		return &blixardv1.InterfaceChanges{Ingress: &blixardv1.IngressInterface{Mac: first.Mac, Cidr: "10.210.0.0/16"}}
	}
	moved := &blixardv1.MovedTap{Tap: "vm-a", Network: first.GetNetwork(), Address: first.Address, NamedAddress: d.IntN(2) == 0, Mac: first.Mac}
	return &blixardv1.InterfaceChanges{MovedTaps: []*blixardv1.MovedTap{moved}}
}

// addSecret returns a spec with a secret, if that is valid.
func (d fieldDrawer) addSecret(name string, spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	mount := &blixardv1.SecretMount{}
	d.fillMessage(mount.ProtoReflect())

	// Only a container gets a secret as a variable, and then not as a file.
	if spec.GetImage() == nil {
		mount.Variable = ""
	} else if mount.Variable != "" {
		mount = &blixardv1.SecretMount{Secret: mount.Secret, Variable: mount.Variable}
	}

	next := proto.CloneOf(spec)
	next.Secrets = append(next.Secrets, mount)
	if vmspec.ValidateVM(name, next) != nil {
		return spec
	}
	return next
}

// addNixosDevice returns the spec of a NixOS system with another built-in interface or share, if that is valid.
func (d fieldDrawer) addNixosDevice(name string, spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	next := proto.CloneOf(spec)
	switch d.IntN(3) {
	case 0:
		tap := &blixardv1.TapInterface{}
		d.fillMessage(tap.ProtoReflect())
		next.Interfaces = append(next.Interfaces, &blixardv1.Interface{Kind: &blixardv1.Interface_Tap{Tap: tap}})
	case 1:
		user := &blixardv1.UserInterface{}
		next.Interfaces = append(next.Interfaces, &blixardv1.Interface{Kind: &blixardv1.Interface_User{User: user}})
	case 2:
		share := &blixardv1.Share{}
		d.fillMessage(share.ProtoReflect())
		next.Shares = append(next.Shares, share)
	}

	if vmspec.ValidateVM(name, next) != nil {
		return spec
	}
	return next
}

// drawContainerSpec makes spec run a container image, given by reference or already resolved.
func (d fieldDrawer) drawContainerSpec(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	image := &blixardv1.ContainerImage{
		Reference: chance.Pick(d.Rand, vocabulary["reference"]...),
		Args:      []string{"serve"},
		SizeBytes: 1024 * blixardv1.MiB,
	}
	spec.Source = &blixardv1.VMSpec_Image{Image: image}

	if d.IntN(2) == 0 {
		spec.Health = drawCommandCheck(d.Rand)
		image.Guest = &blixardv1.GuestOptions{}
		d.fillMessage(image.Guest.ProtoReflect())
		if len(image.Guest.Tmpfs) > 1 { // a path can be mounted only once
			image.Guest.Tmpfs = slices.Clone(vocabulary["tmpfs"])
		}
	}
	d.drawMounts(spec, image)

	if d.IntN(4) == 0 {
		return resolved(spec)
	}
	return spec
}

// drawMounts draws where a container mounts its files, shares and volumes.
func (d fieldDrawer) drawMounts(spec *blixardv1.VMSpec, image *blixardv1.ContainerImage) {
	if d.IntN(2) == 0 {
		mountPoint := chance.Pick(d.Rand, "/site", "/etc/app")
		image.Files = []*blixardv1.MountedFiles{{Source: File(FileName(0)), MountPoint: mountPoint}}
	}
	for _, share := range spec.Shares {
		share.User = chance.Pick(d.Rand, "", "1000")
		share.MountPoint = "/shares/" + share.Tag
	}
	for i, volume := range spec.Volumes {
		volume.MountPoint = chance.Pick(d.Rand, "", fmt.Sprint("/data/", i))
		volume.NoCopy = volume.MountPoint != "" && d.IntN(2) == 0
		volume.Sync = volume.NoCopy
		if volume.MountPoint != "" {
			volume.Subpath = chance.Pick(d.Rand, "", "sub")
		}
	}
}
