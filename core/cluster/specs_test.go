package cluster

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// statelessSpec returns an image with 3 vCPUs, 300 MiB of memory and a read-only disk of 70 MiB.
func statelessSpec(changes ...fields) *blixardv1.VMSpec {
	spec := edited(imageSpec(), fields{"Vcpus": 3, "MemoryBytes": 300 << 20})
	spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "base", Source: aKernel, SizeBytes: 70 << 20, ReadOnly: true}}
	return edited(spec, changes...)
}

// statefulSpec adds the writable disks data and logs to statelessSpec, for 100 MiB in all.
func statefulSpec(changes ...fields) *blixardv1.VMSpec {
	spec := statelessSpec(changes...)
	spec.GetBoot().Disks = append(spec.GetBoot().Disks, &blixardv1.Disk{Name: "data", SizeBytes: 20 << 20}, &blixardv1.Disk{Name: "logs", SizeBytes: 10 << 20})
	return spec
}

// systemSpec returns a NixOS system under QEMU, with a volume of 40 MiB at each path.
func systemSpec(paths ...string) *blixardv1.VMSpec {
	spec := edited(inlineSpec("{ }", 600), fields{"Vcpus": 3, "Hypervisor": kindQEMU})
	for _, path := range paths {
		spec.GetNixos().Disks = append(spec.GetNixos().Disks, &blixardv1.NixosDisk{Path: path, SizeBytes: 40 << 20})
	}
	return spec
}

func specWithDisks(disks ...*blixardv1.Disk) *blixardv1.VMSpec {
	spec := imageSpec()
	spec.GetBoot().Disks = disks
	return spec
}

// flakeWithPorts returns a flake under QEMU that has microvm.forwardPorts.
func flakeWithPorts(vcpus uint32, memoryMiB, diskMiB uint64, ports ...uint32) *blixardv1.VMSpec {
	config := &blixardv1.MicrovmConfig{Hypervisor: kindQEMU, Vcpus: vcpus, MemoryBytes: memoryMiB * blixardv1.MiB, DiskBytes: diskMiB * blixardv1.MiB, HasInterfaces: true}
	for _, p := range ports {
		config.Ports = append(config.Ports, &blixardv1.PortForward{HostPort: p, GuestPort: 80})
	}
	flake := &blixardv1.Flake{Ref: "github:me/infra", StorePath: "/nix/store/runner", Config: config}
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: flake}}
	if diskMiB == 0 {
		spec.OnHostLoss = replace
	}
	return spec
}

// forwardingSpec returns such a flake with 3 vCPUs, 300 MiB of memory and no disk.
func forwardingSpec(ports ...uint32) *blixardv1.VMSpec { return flakeWithPorts(3, 300, 0, ports...) }

func onlyOn(host string) fields { return fields{"Require": map[string]string{"host": host}} }

// onHost restricts a spec to one host.
func onHost(host string, spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	spec.Require = map[string]string{"host": host}
	return spec
}

// restartWith returns an update that restarts the VM, and so may take a disk away.
func restartWith(name string, spec *blixardv1.VMSpec) *logv1.Command {
	return commandOf(&logv1.UpdateVMOp{Name: name, Spec: spec, Restart: true})
}

// processSpec returns a process VM with 64 MiB of memory.
func processSpec() *blixardv1.VMSpec { return createOp("", 64, replace).GetCreateVm().Spec }
