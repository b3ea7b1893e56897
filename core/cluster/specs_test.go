package cluster

import logv1 "github.com/blixard/blixard/proto/blixard/log/v1"

// statelessSpec returns an image with 3 vCPUs, 300 MiB of memory and a read-only disk of 70 MiB.
func statelessSpec(changes ...fields) *logv1.VMSpec {
	spec := edited(imageSpec(), fields{"Vcpus": 3, "MemoryMib": 300})
	spec.GetImage().Disks = []*logv1.Disk{{Name: "base", Source: aKernel, SizeMib: 70, ReadOnly: true}}
	return edited(spec, changes...)
}

// statefulSpec adds the writable disks data and logs to statelessSpec, for 100 MiB in all.
func statefulSpec(changes ...fields) *logv1.VMSpec {
	spec := statelessSpec(changes...)
	spec.GetImage().Disks = append(spec.GetImage().Disks, &logv1.Disk{Name: "data", SizeMib: 20}, &logv1.Disk{Name: "logs", SizeMib: 10})
	return spec
}

// systemSpec returns a NixOS system under QEMU, with a volume of 40 MiB at each path.
func systemSpec(paths ...string) *logv1.VMSpec {
	spec := edited(inlineSpec("{ }", 600), fields{"Vcpus": 3, "Hypervisor": kindQEMU})
	for _, path := range paths {
		spec.GetNixos().Volumes = append(spec.GetNixos().Volumes, &logv1.Volume{Kind: &logv1.Volume_Data{Data: &logv1.DataVolume{Path: path, SizeMib: 40}}})
	}
	return spec
}

func specWithDisks(disks ...*logv1.Disk) *logv1.VMSpec {
	spec := imageSpec()
	spec.GetImage().Disks = disks
	return spec
}

// flakeWithPorts returns a flake under QEMU that has microvm.forwardPorts.
func flakeWithPorts(vcpus uint32, memoryMiB, diskMiB uint64, ports ...uint32) *logv1.VMSpec {
	config := &logv1.MicrovmConfig{Hypervisor: kindQEMU, Vcpus: vcpus, MemoryMib: memoryMiB, DiskMib: diskMiB, HasInterfaces: true}
	for _, p := range ports {
		config.Ports = append(config.Ports, &logv1.PortForward{HostPort: p, GuestPort: 80})
	}
	flake := &logv1.Flake{From: &logv1.Flake_Ref{Ref: "github:me/infra"}, Config: config}
	spec := &logv1.VMSpec{Source: &logv1.VMSpec_Flake{Flake: flake}}
	if diskMiB == 0 {
		spec.OnHostLoss = replace
	}
	return spec
}

// forwardingSpec returns such a flake with 3 vCPUs, 300 MiB of memory and no disk.
func forwardingSpec(ports ...uint32) *logv1.VMSpec { return flakeWithPorts(3, 300, 0, ports...) }

func onlyOn(host string) fields { return fields{"Require": map[string]string{"host": host}} }

// onHost restricts a spec to one host.
func onHost(host string, spec *logv1.VMSpec) *logv1.VMSpec {
	spec.Require = map[string]string{"host": host}
	return spec
}
