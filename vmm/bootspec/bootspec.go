package bootspec

import (
	"crypto/sha256"
	"encoding/hex"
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
	if !HasPrograms(i) {
		return nil
	}

	for _, disk := range i.GetDisks() {
		isReadOnlyImage := disk.Source != nil && disk.ReadOnly
		hasSharedName := disk.Name == RootDisk || disk.Name == ModulesDisk || strings.HasPrefix(disk.Name, rootPrefix)
		if isReadOnlyImage && hasSharedName {
			list = append(list, disk)
		}
	}
	return list
}

// KernelOf returns the files of the kernel that a VM with a program boots.
func KernelOf(i *blixardv1.BootImage) *logv1.GuestKernel {
	k := &logv1.GuestKernel{Kernel: i.GetKernel(), Initrd: i.GetInitrd()}
	for _, d := range i.GetDisks() {
		if IsModulesDisk(i, d) {
			k.Modules = d.Source
		}
	}
	return k
}

// IsModulesDisk reports whether a disk has the modules of the kernel that a VM with a program boots.
func IsModulesDisk(i *blixardv1.BootImage, d *blixardv1.Disk) bool {
	return HasPrograms(i) && d.GetName() == ModulesDisk && d.Source != nil && d.ReadOnly
}

// KernelFiles returns the artifacts of a kernel, which may be nil.
func KernelFiles(k *logv1.GuestKernel) []*blixardv1.ImageRef {
	if k == nil {
		return nil
	}
	if k.Modules == nil {
		return []*blixardv1.ImageRef{k.Kernel, k.Initrd}
	}
	return []*blixardv1.ImageRef{k.Kernel, k.Initrd, k.Modules}
}

// KernelID returns a short name for the files of a kernel, which include the agent. The result is "" for nil.
func KernelID(k *logv1.GuestKernel) string {
	if k == nil {
		return ""
	}
	sum := sha256.Sum256([]byte(k.Kernel.GetDigest() + k.Initrd.GetDigest() + k.Modules.GetDigest()))
	return hex.EncodeToString(sum[:8])
}

// KernelIDOf returns the KernelID of an effective spec with containers, and "" for any other spec.
func KernelIDOf(spec *blixardv1.VMSpec) string {
	if !HasPrograms(spec.GetBoot()) {
		return ""
	}
	return KernelID(KernelOf(spec.GetBoot()))
}

// WritableLayerMiB returns the size of an image's writable layers. The files grow as the guest writes, so
// hosts overcommit this space.
func WritableLayerMiB(i *blixardv1.BootImage) (mib uint64) {
	if !HasPrograms(i) {
		return 0
	}

	for _, disk := range i.GetDisks() {
		if disk.GetName() == WritableLayerDisk && disk.GetSource() == nil {
			mib += disk.SizeMiB()
		}
	}
	return mib
}

// replacedMark separates the release of a kernel from the name of its replaced agent.
const replacedMark = "+agent-"

// ReplacedVersion returns the version under which a kernel stays stored after its release has got another agent.
func ReplacedVersion(k *logv1.GuestKernel) string {
	return ReleaseOf(k.Version) + replacedMark + KernelID(k)[:6]
}

// ReleaseOf returns the version of a stored kernel as uname -r prints it.
func ReleaseOf(version string) string {
	release, _, _ := strings.Cut(version, replacedMark)
	return release
}

// CompareVersions compares two versions by their numbers, and then as text. A ReplacedVersion is older than its release. The
// result is as for cmp.Compare.
func CompareVersions(a, b string) int {
	releaseA := ReleaseOf(a)
	releaseB := ReleaseOf(b)
	byNumbers := slices.Compare(numbersIn(releaseA), numbersIn(releaseB))
	if byNumbers != 0 {
		return byNumbers
	}
	if releaseA == releaseB {
		return strings.Compare(b, a)
	}
	return strings.Compare(releaseA, releaseB)
}

// numbersIn returns the numbers in a version: 6, 1, 0 and 18 for "6.1.0-18-cloud".
func numbersIn(version string) (numbers []int) {
	isSeparator := func(r rune) bool { return r < '0' || r > '9' }
	for _, digits := range strings.FieldsFunc(version, isSeparator) {
		number, _ := strconv.Atoi(digits) // the largest int after an overflow
		numbers = append(numbers, number)
	}
	return numbers
}

// RootOf returns the disk with the container image of a VM, or nil.
func RootOf(i *blixardv1.BootImage) *blixardv1.Disk {
	if i.GetProgram() == nil {
		return nil
	}

	for _, disk := range i.GetDisks() {
		if disk.Name == RootDisk && disk.Source != nil {
			return disk
		}
	}
	return nil
}

// MicrovmStateDir is where microvm.nix's host module has the directories of its VMs.
const MicrovmStateDir = "/var/lib/microvms"

// SharesStore reports whether a share is the host's Nix store, read-only. Every host allows that.
func SharesStore(s *blixardv1.Share) bool { return s.ReadOnly && s.Source == "/nix/store" }

// NixArtifacts returns the files that a NixOS spec is built from.
func NixArtifacts(spec *blixardv1.VMSpec) (list []*blixardv1.ImageRef) {
	for _, module := range spec.GetNixos().GetModules() {
		if file := module.GetFile(); file != nil {
			list = append(list, file)
		}
	}
	return list
}

// FilesDisk returns the name of the disk with the i-th of a container's mounted files.
func FilesDisk(i int) string { return filesPrefix + strconv.Itoa(i) }

const filesPrefix = "files-"

// IsFilesDisk reports whether a disk has mounted files. They may be private, so each VM has its own copy.
func IsFilesDisk(i *blixardv1.BootImage, d *blixardv1.Disk) bool {
	if !HasPrograms(i) {
		return false
	}
	isReadOnlyImage := d.Source != nil && d.ReadOnly
	return isReadOnlyImage && strings.HasPrefix(d.Name, filesPrefix)
}

// Overlap reports whether one of two clean paths is within the other.
func Overlap(a, b string) bool { return Within(a, []string{b}) || Within(b, []string{a}) }
