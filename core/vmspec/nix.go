package vmspec

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file rejects specs that microvm.nix and its hypervisors don't support. Nix would fail too,
// but minutes later, on another machine, and with a less helpful message.
//
// Many values end up in shell scripts of microvm.nix, whose quoting is not safe against hostile
// input. Paths, tags and interface names may therefore contain no characters that are special to a
// shell, QEMU or systemd. Free text (modules, init, kernel arguments) is used only where it is
// quoted.
const (
	maxNetworks      = 8
	maxVolumes       = 16
	maxShares        = 16
	maxModules       = 64
	maxFlakeModules  = 16
	maxKernelParams  = 64
	maxParamBytes    = 1000 // NixOS adds its own, and x86 takes 2048 in all
	maxInlineBytes   = 256 << 10
	maxInitBytes     = 64 << 10
	maxModuleBytes   = 1 << 20
	maxHostPath      = 1024
	minVolumeMiB     = 16
	microvmSlots     = 20 // QEMU's microvm has 24 slots; the machine, the store and vsock use some
	qemuHangs        = 2048
	minCID           = 3
	maxCID           = 1<<32 - 2
	maxImageName     = 64
	maxModuleName    = 64
	interfaceNameLen = 15
)

func checkNixos(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.nixos"
	system := s.GetNixos()
	if s.GetHypervisor() == blixardv1.Hypervisor_HYPERVISOR_QEMU {
		if s.MemoryMiB() == qemuHangs {
			return text.Invalid("spec.memory_bytes", text.QEMUHangsAt2048)
		}
		if len(system.GetDisks())+len(s.NixosInterfaces()) > microvmSlots {
			return text.Invalid(field, text.QEMUTooManyDevices)
		}
	}

	if cid := system.GetVsockCid(); isSetOutside(cid, minCID, maxCID) {
		return text.Invalid(field+".vsock_cid", text.OutOfRange, cid, minCID, maxCID)
	}
	if err := checkNixosInterfaces(s); err != nil {
		return err
	}
	if err := checkMounts(s); err != nil {
		return err
	}

	if err := checkModules(field+".modules", system.GetModules()); err != nil {
		return err
	}
	if err := checkFlakeModules(field+".flake_modules", system.GetFlakeModules()); err != nil {
		return err
	}
	if err := checkKernel(field+".kernel", system.GetKernel()); err != nil {
		return err
	}
	return checkText(field+".init", system.GetInit(), maxInitBytes)
}

// checkNixosInterfaces checks the tap and user interfaces of a NixOS system.
func checkNixosInterfaces(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.interfaces"
	if n := len(s.NixosInterfaces()); n > maxNetworks {
		return text.Invalid(field, text.TooMany, n, maxNetworks)
	}

	var earlier []*blixardv1.Interface
	for i, iface := range s.Interfaces {
		if iface.IsOnNetwork() {
			continue
		}
		if err := checkNixosInterface(fmt.Sprintf("%s[%d]", field, i), iface, earlier); err != nil {
			return err
		}
		earlier = append(earlier, iface)
	}
	return nil
}

func checkNixosInterface(at string, iface *blixardv1.Interface, earlier []*blixardv1.Interface) *logv1.Error {
	if !logv1.Equal(iface, &blixardv1.Interface{Kind: iface.Kind, Mac: iface.Mac}) {
		return text.Invalid(at, text.NixosInterfaceHasOnlyMAC)
	}

	tap := iface.GetTap()
	if err := checkInterfaceName(at+".tap.name", tap.GetName()); err != nil {
		return err
	}
	if err := checkInterfaceName(at+".tap.bridge", tap.GetBridge()); err != nil {
		return err
	}
	if iface.Mac != "" && !unicastMAC(iface.Mac) {
		return text.Invalid(at+".mac", text.MACInvalid, iface.Mac)
	}

	for _, other := range earlier {
		switch {
		case tap.GetName() != "" && tap.Name == other.GetTap().GetName():
			return text.Invalid(at+".tap.name", text.Duplicate, tap.Name)
		case iface.GetUser() != nil && other.GetUser() != nil:
			return text.Invalid(at+".user", text.SecondUserNetwork)
		case iface.Mac != "" && strings.EqualFold(iface.Mac, other.Mac):
			return text.Invalid(at+".mac", text.Duplicate, strings.ToLower(iface.Mac))
		}
	}
	return nil
}

// checkInterfaceName checks the name of an interface of the host, which may be empty.
func checkInterfaceName(field, name string) *logv1.Error {
	if name == "" {
		return nil
	}
	if !isToken(name, interfaceNameLen, wordRune) || name[0] == '-' {
		return text.Invalid(field, text.InterfaceNameInvalid, name)
	}
	return nil
}

// checkMounts checks the disks and shares of a NixOS system together, because their mount points must not collide.
func checkMounts(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.nixos.disks"
	disks := s.GetNixos().GetDisks()
	if len(disks) > maxVolumes {
		return text.Invalid(field, text.TooMany, len(disks), maxVolumes)
	}
	if len(s.Shares) > maxShares {
		return text.Invalid("spec.shares", text.TooMany, len(s.Shares), maxShares)
	}

	mounts := map[string]bool{}
	images := map[string]bool{}
	for i, disk := range disks {
		if err := checkNixosDisk(fmt.Sprintf("%s[%d]", field, i), disk, images, mounts); err != nil {
			return err
		}
		images[bootspec.ImageOf(disk)] = true
	}
	if total := NixosDiskMiB(s.GetNixos()); total > MaxDiskMiB {
		return text.Invalid(field, text.DisksTooLarge, total)
	}

	tags := map[string]bool{}
	for i, share := range s.Shares {
		at := fmt.Sprintf("spec.shares[%d]", i)
		if share.GetUser() != "" {
			return invalidShareUser(at, share)
		}
		if err := checkShare(at, share, tags); err != nil {
			return err
		}
		if err := checkNixosMountPoint(at+".mount_point", share.GetMountPoint(), mounts); err != nil {
			return err
		}
	}
	return nil
}

// checkNixosDisk checks a disk against the images and the mount points of the disks before it.
func checkNixosDisk(at string, disk *blixardv1.NixosDisk, images, mounts map[string]bool) *logv1.Error {
	if disk.IsRoot() {
		if disk.Path != "" || disk.ReadOnly {
			return text.Invalid(at, text.RootDiskInvalid)
		}
		if images[bootspec.RootImage] {
			return text.Invalid(at, text.SecondRootVolume)
		}
		return checkVolumeSize(at, disk.SizeMiB())
	}

	if err := checkDataDisk(at, disk); err != nil {
		return err
	}
	if images[disk.Path] {
		return text.Invalid(at+".path", text.Duplicate, disk.Path)
	}
	if disk.MountPoint == "" {
		return nil
	}
	return checkNixosMountPoint(at+".mount_point", disk.MountPoint, mounts)
}

func checkVolumeSize(field string, mib uint64) *logv1.Error {
	if mib < minVolumeMiB || mib > MaxDiskMiB {
		return text.Invalid(field+".size_bytes", text.SizeOutOfRange, mib, minVolumeMiB, MaxDiskMiB)
	}
	return nil
}

// checkDataDisk checks a disk other than the root. An absolute path names a file of the host, and any other an image.
func checkDataDisk(field string, disk *blixardv1.NixosDisk) *logv1.Error {
	file := disk.GetPath()
	isOnHost := strings.HasPrefix(file, "/")
	switch {
	case isOnHost:
		if err := checkPath(field+".path", file); err != nil {
			return err
		}
	case !isImageName(file):
		return text.Invalid(field+".path", text.VolumeImageInvalid, file)
	case file == bootspec.RootImage:
		return text.Invalid(field+".path", text.RootImageReserved)
	}

	// Only a file of the host can exist already, and so needs no size.
	if disk.SizeMiB() == 0 {
		if isOnHost {
			return nil
		}
		return text.Invalid(field+".size_bytes", text.VolumeSizeMissing)
	}
	if disk.GetReadOnly() {
		return text.Invalid(field+".read_only", text.ReadOnlyBlankVolume)
	}
	return checkVolumeSize(field, disk.SizeMiB())
}

// isImageName reports whether name is that of a plain file such as data.img.
func isImageName(name string) bool {
	imageRune := func(r rune) bool { return wordRune(r) || r == '.' }
	return isToken(name, maxImageName, imageRune) && strings.HasSuffix(name, ".img") && !startsWithAny(name, ".-")
}

func checkModules(field string, modules []*blixardv1.NixosModule) *logv1.Error {
	if n := len(modules); n > maxModules {
		return text.Invalid(field, text.TooMany, n, maxModules)
	}

	inlineBytes := 0
	for i, module := range modules {
		if err := checkModule(fmt.Sprintf("%s[%d]", field, i), module); err != nil {
			return err
		}
		inlineBytes += len(module.GetInline())
		if inlineBytes > maxInlineBytes {
			return text.Invalid(field, text.InlineModulesTooLarge)
		}
	}
	return nil
}

func checkModule(at string, module *blixardv1.NixosModule) *logv1.Error {
	switch source := module.GetSource().(type) {
	case *blixardv1.NixosModule_Inline:
		at += ".inline"
		if strings.TrimSpace(source.Inline) == "" {
			return text.Invalid(at, text.ModuleEmpty)
		}
		return checkText(at, source.Inline, maxInlineBytes)
	case *blixardv1.NixosModule_File:
		return checkPacked(at+".file", source.File, maxModuleBytes)
	case *blixardv1.NixosModule_FlakePart:
		return checkModuleName(at+".flake_part", source.FlakePart)
	}
	return text.Invalid(at, text.ModuleSourceMissing)
}

func checkFlakeModules(field string, names []string) *logv1.Error {
	if n := len(names); n > maxFlakeModules {
		return text.Invalid(field, text.TooMany, n, maxFlakeModules)
	}

	seen := map[string]bool{}
	for i, name := range names {
		at := fmt.Sprintf("%s[%d]", field, i)
		if err := checkModuleName(at, name); err != nil {
			return err
		}
		if seen[name] {
			return text.Invalid(at, text.Duplicate, name)
		}
		seen[name] = true
	}
	return nil
}

func checkModuleName(field, name string) *logv1.Error {
	if !isToken(name, maxModuleName, wordRune) || startsWithAny(name, "-0123456789") {
		return text.Invalid(field, text.ModuleNameInvalid, name)
	}
	return nil
}

func checkKernel(field string, kernel *blixardv1.Kernel) *logv1.Error {
	if attribute := kernel.GetPackage(); attribute != "" {
		if err := checkAttribute(field+".package", attribute); err != nil {
			return err
		}
	}
	if n := len(kernel.GetParams()); n > maxKernelParams {
		return text.Invalid(field+".params", text.TooMany, n, maxKernelParams)
	}

	size := 0
	for i, param := range kernel.GetParams() {
		if !isVisibleWord(param) || strings.ContainsAny(param, `"'`) {
			return text.Invalid(fmt.Sprintf("%s.params[%d]", field, i), text.KernelArgumentInvalid, param)
		}
		size += len(param) + len(" ")
	}
	if size > maxParamBytes {
		return text.Invalid(field+".params", text.TextTooLong, size, maxParamBytes)
	}
	return nil
}

// checkPacked checks an artifact of at most maxBytes.
func checkPacked(field string, artifact *blixardv1.ImageRef, maxBytes uint64) *logv1.Error {
	size := artifact.GetSizeBytes()
	if err := ValidateArtifact(field, artifact.GetDigest(), size); err != nil {
		return err
	}
	if size > maxBytes {
		return text.Invalid(field+".size_bytes", text.TextTooLong, size, maxBytes)
	}
	return nil
}

func checkText(field, content string, maxBytes int) *logv1.Error {
	if len(content) > maxBytes {
		return text.Invalid(field, text.TextTooLong, len(content), maxBytes)
	}
	return checkWord(field, content)
}

// nixosStopGraceMs is the time that microvm.nix's host module gives a guest to shut down.
const nixosStopGraceMs = 150_000

// CompleteNixos sets the defaults that are special to NixOS VMs, and the values that a flake decides.
func CompleteNixos(spec *blixardv1.VMSpec) {
	if NixBuilt(spec) && spec.StopGraceMs() == 0 {
		spec.StopGrace = blixardv1.Milliseconds(nixosStopGraceMs)
	}

	// A VM without data would otherwise start on any host, where its tap may lead to another network.
	startsAnywhere := spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED && !KeepsData(spec)
	if startsAnywhere && len(unlabelledInterfaces(spec)) > 0 {
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}

	if config := spec.GetFlake().GetConfig(); config != nil {
		spec.Hypervisor = config.Hypervisor
		spec.Vcpus = config.Vcpus
		spec.MemoryBytes = config.MemoryBytes
	}
	if spec.GetNixos() != nil && spec.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED {
		spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	}
}

// NixosDiskMiB returns the total size of a NixOS system's volumes.
func NixosDiskMiB(n *blixardv1.Nixos) (mib uint64) {
	for _, disk := range n.GetDisks() {
		mib += disk.SizeMiB()
	}
	return mib
}

// ValidatePins checks the sources of the inputs of NixOS VMs. Unlike a spec, pins may name a local
// directory, which the operator must keep identical on all hosts.
func ValidatePins(p *logv1.Pins) *logv1.Error {
	sources := []struct{ field, ref string }{
		{"pins.nixpkgs", p.GetNixpkgs()},
		{"pins.flake_parts", p.GetFlakeParts()},
		{"pins.microvm", p.GetMicrovm()},
		{"pins.modules", p.GetModules()},
	}
	for _, source := range sources {
		if err := checkPin(source.field, source.ref); err != nil {
			return err
		}
	}

	if p.GetLock() == nil {
		return nil
	}
	return checkPacked("pins.lock", p.Lock, maxModuleBytes)
}

// checkPin checks one source, which may be empty.
func checkPin(field, ref string) *logv1.Error {
	if ref == "" {
		return nil
	}

	local := strings.TrimPrefix(ref, "git+file://")
	local = strings.TrimPrefix(local, "path:")
	if !strings.HasPrefix(local, "/") {
		return checkFlakeRef(field, ref)
	}
	dir, _, _ := strings.Cut(local, "?")
	return checkPath(field, dir)
}

// NixBuilt reports whether Nix builds the VM, from a spec or a flake.
func NixBuilt(spec *blixardv1.VMSpec) bool { return spec.GetNixos() != nil || spec.GetFlake() != nil }

const maxPrebuild = 16

// CheckPrebuild checks on how many hosts a VM is built in advance.
func CheckPrebuild(n uint32) *logv1.Error {
	if n <= maxPrebuild {
		return nil
	}
	return text.Invalid("spec.prebuild", text.OutOfRange, n, 0, maxPrebuild)
}

// MayOutliveShim reports whether a VM is a program that can fork, on a host that can't contain its children.
func MayOutliveShim(spec *blixardv1.VMSpec, host *logv1.HostFacts) bool {
	return (spec.GetProcess() != nil || NixBuilt(spec)) && !host.GetHoldsForks()
}

// WhyNixNotLive returns why a VM built by Nix can't migrate live, or "". advice is set only if there
// is a better remedy than an offline move.
func WhyNixNotLive(vm *logv1.VM) (why, advice string) {
	runner := vm.Runner
	switch {
	case !NixBuilt(vm.Spec):
		return "", ""
	case runner == nil || vm.Fresh:
		return text.IsBeingBuilt.With(), text.WaitForBuild.With(vm.Name)
	case runner.Stays != "":
		return runner.Stays, ""
	}

	if paths := bootspec.HostPaths(vm.Spec); vm.Spec.GetFlake() != nil && len(paths) > 0 {
		return text.UsesHostPath.With(paths[0]), ""
	}
	for _, disk := range vm.Spec.GetNixos().GetDisks() {
		if file := disk.GetPath(); strings.HasPrefix(file, "/") {
			return text.VolumeIsHostFile.With(file), ""
		}
	}
	return "", ""
}
