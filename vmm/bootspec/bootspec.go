package bootspec

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The disks of a VM with a program, by their names: the guest mounts WritableLayerDisk over RootDisk.
const (
	RootDisk          = "root"
	WritableLayerDisk = "writable-layer"
	// ModulesDisk is optional, and has the kernel's modules.
	ModulesDisk = "kernel-modules"
)

// SharedDisks returns the disks of an image for which all VMs of a host read the same file.
func SharedDisks(i *blixardv1.BootImage) (list []*blixardv1.Disk) {
	for _, d := range i.GetDisks() {
		isReadOnlyImage := i.Program != nil && d.Source != nil && d.ReadOnly
		if isReadOnlyImage && (d.Name == RootDisk || d.Name == ModulesDisk) {
			list = append(list, d)
		}
	}
	return list
}

// KernelOf returns the files of the kernel that a VM with a program boots.
func KernelOf(i *blixardv1.BootImage) *logv1.GuestKernel {
	k := &logv1.GuestKernel{Kernel: i.GetKernel(), Initrd: i.GetInitrd()}
	for _, d := range SharedDisks(i) {
		if d.Name == ModulesDisk {
			k.Modules = d.Source
		}
	}
	return k
}

// KernelFiles returns the artifacts of a kernel.
func KernelFiles(k *logv1.GuestKernel) []*blixardv1.ImageRef {
	if k.Modules == nil {
		return []*blixardv1.ImageRef{k.Kernel, k.Initrd}
	}
	return []*blixardv1.ImageRef{k.Kernel, k.Initrd, k.Modules}
}

// WritableLayerMiB returns the size of an image's writable layers. The files grow as the guest writes, so
// hosts overcommit this space.
func WritableLayerMiB(i *blixardv1.BootImage) (mib uint64) {
	for _, d := range i.GetDisks() {
		if i.GetProgram() != nil && d.GetName() == WritableLayerDisk && d.GetSource() == nil {
			mib += d.SizeMiB()
		}
	}
	return mib
}

// CompareVersions compares the versions of two kernels by their numbers.
func CompareVersions(a, b string) int {
	numbers := func(version string) (list []int) {
		for _, digits := range strings.FieldsFunc(version, func(r rune) bool { return r < '0' || r > '9' }) {
			n, _ := strconv.Atoi(digits) // the largest int after an overflow
			list = append(list, n)
		}
		return list
	}
	return cmp.Or(slices.Compare(numbers(a), numbers(b)), strings.Compare(a, b))
}

// RootOf returns the disk with the container image of a VM, or nil.
func RootOf(i *blixardv1.BootImage) *blixardv1.Disk {
	for _, d := range i.GetDisks() {
		if i.Program != nil && d.Name == RootDisk && d.Source != nil {
			return d
		}
	}
	return nil
}

// MicrovmStateDir is where microvm.nix's host module has the directories of its VMs.
const MicrovmStateDir = "/var/lib/microvms"

// SharesStore reports whether a share is the host's Nix store, read-only. Every host allows that.
func SharesStore(s *blixardv1.Share) bool { return s.ReadOnly && s.Source == "/nix/store" }

// NixArtifacts returns the files that a NixOS system or a flake is built from.
func NixArtifacts(spec *blixardv1.VMSpec) (list []*blixardv1.ImageRef) {
	for _, m := range spec.GetNixos().GetModules() {
		if f := m.GetFile(); f != nil {
			list = append(list, f)
		}
	}
	if p := cmp.Or(spec.GetFlake().GetPacked(), spec.GetFlake().GetClosure()); p != nil {
		list = append(list, p)
	}
	return list
}

// FilesDisk returns the name of the disk with the i-th of a container's mounted files.
func FilesDisk(i int) string { return filesPrefix + strconv.Itoa(i) }

const filesPrefix = "files-"

// IsFilesDisk reports whether a disk has mounted files. They may be private, so each VM has its own copy.
func IsFilesDisk(i *blixardv1.BootImage, d *blixardv1.Disk) bool {
	return i.GetProgram() != nil && d.Source != nil && d.ReadOnly && strings.HasPrefix(d.Name, filesPrefix)
}
