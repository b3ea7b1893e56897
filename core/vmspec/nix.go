package vmspec

import (
	"cmp"
	"fmt"
	"path"
	"strconv"
	"strings"
	"unicode/utf8"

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
	maxFlakeBytes    = 64 << 20
	maxFlakeRef      = 2048
	maxHostPath      = 1024
	minVolumeMiB     = 16
	microvmSlots     = 20 // QEMU's microvm has 24 slots; the machine, the store and vsock use some
	qemuHangs        = 2048
	minCID, maxCID   = 3, 1<<32 - 2
	interfaceNameLen = 15
)

func checkNixos(s *blixardv1.VMSpec) *logv1.Error {
	n := s.GetNixos()
	field := "spec.nixos"
	h := s.GetHypervisor()
	if h == blixardv1.Hypervisor_HYPERVISOR_QEMU && s.MemoryMiB() == qemuHangs {
		return text.Invalid("spec.memory_bytes", text.QEMUHangsAt2048)
	}
	if h == blixardv1.Hypervisor_HYPERVISOR_QEMU && len(n.GetDisks())+len(s.NixosInterfaces()) > microvmSlots {
		return text.Invalid(field, text.QEMUTooManyDevices)
	}
	if c := n.GetVsockCid(); c != 0 && (c < minCID || c > maxCID) {
		return text.Invalid(field+".vsock_cid", text.OutOfRange, c, minCID, maxCID)
	}
	for _, check := range []func() *logv1.Error{
		func() *logv1.Error { return checkNixosInterfaces(s) },
		func() *logv1.Error { return checkMounts(s) },
		func() *logv1.Error { return checkModules(field, n) },
		func() *logv1.Error { return checkKernel(field+".kernel", n.GetKernel()) },
		func() *logv1.Error { return checkText(field+".init", n.GetInit(), maxInitBytes) },
	} {
		if err := check(); err != nil {
			return err
		}
	}
	return nil
}

// checkNixosInterfaces checks the tap and user interfaces of a NixOS system.
func checkNixosInterfaces(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.interfaces"
	if n := len(s.NixosInterfaces()); n > maxNetworks {
		return text.Invalid(field, text.TooMany, n, maxNetworks)
	}

	var earlier []*blixardv1.Interface
	for i, w := range s.Interfaces {
		if w.IsOnNetwork() {
			continue
		}
		if err := checkNixosInterface(fmt.Sprintf("%s[%d]", field, i), w, earlier); err != nil {
			return err
		}
		earlier = append(earlier, w)
	}
	return nil
}

func checkNixosInterface(at string, w *blixardv1.Interface, earlier []*blixardv1.Interface) *logv1.Error {
	if !logv1.Equal(w, &blixardv1.Interface{Kind: w.Kind, Mac: w.Mac}) {
		return text.Invalid(at, text.NixosInterfaceHasOnlyMAC)
	}

	tap := w.GetTap()
	if err := cmp.Or(checkInterface(at+".tap.name", tap.GetName()), checkInterface(at+".tap.bridge", tap.GetBridge())); err != nil {
		return err
	}
	if w.Mac != "" && !unicastMAC(w.Mac) {
		return text.Invalid(at+".mac", text.MACInvalid, w.Mac)
	}

	for _, other := range earlier {
		switch {
		case tap.GetName() != "" && tap.Name == other.GetTap().GetName():
			return text.Invalid(at+".tap.name", text.Duplicate, tap.Name)
		case w.GetUser() != nil && other.GetUser() != nil:
			return text.Invalid(at+".user", text.SecondUserNetwork)
		case w.Mac != "" && strings.EqualFold(w.Mac, other.Mac):
			return text.Invalid(at+".mac", text.Duplicate, strings.ToLower(w.Mac))
		}
	}
	return nil
}

func checkInterface(field, name string) *logv1.Error {
	if len(name) > interfaceNameLen {
		return text.Invalid(field, text.InterfaceNameInvalid, name)
	}
	if !consistsOf(name, func(r rune) bool { return wordRune(r) }) || strings.HasPrefix(name, "-") {
		return text.Invalid(field, text.InterfaceNameInvalid, name)
	}
	return nil
}

func unicastMAC(s string) bool {
	if len(s) != 17 || strings.Trim(s, "0:") == "" {
		return false
	}
	for i, part := range strings.Split(s, ":") {
		b, err := strconv.ParseUint(part, 16, 8)
		if err != nil || len(part) != 2 || i == 0 && b&1 != 0 {
			return false
		}
	}
	return strings.Count(s, ":") == 5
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
	for i, d := range disks {
		if err := checkNixosDisk(fmt.Sprintf("%s[%d]", field, i), d, images, mounts); err != nil {
			return err
		}
		images[bootspec.ImageOf(d)] = true
	}
	if total := NixosDiskMiB(s.GetNixos()); total > MaxDiskMiB {
		return text.Invalid(field, text.DisksTooLarge, total)
	}

	tags := map[string]bool{}
	for i, sh := range s.Shares {
		at := fmt.Sprintf("spec.shares[%d]", i)
		if sh.GetUser() != "" {
			return invalidShareUser(at, sh)
		}
		if err := checkShare(at, sh, tags); err != nil {
			return err
		}
		if err := checkMountPoint(at+".mount_point", sh.GetMountPoint(), mounts); err != nil {
			return err
		}
	}
	return nil
}

// checkNixosDisk checks a disk against the images and the mount points of the disks before it.
func checkNixosDisk(at string, d *blixardv1.NixosDisk, images, mounts map[string]bool) *logv1.Error {
	if d.IsRoot() {
		if d.Path != "" || d.ReadOnly {
			return text.Invalid(at, text.RootDiskInvalid)
		}
		if images[bootspec.RootImage] {
			return text.Invalid(at, text.SecondRootVolume)
		}
		return checkVolumeSize(at, d.SizeMiB())
	}

	if err := checkDataDisk(at, d); err != nil {
		return err
	}
	if images[d.Path] {
		return text.Invalid(at+".path", text.Duplicate, d.Path)
	}
	if d.MountPoint == "" {
		return nil
	}
	return checkMountPoint(at+".mount_point", d.MountPoint, mounts)
}

func checkVolumeSize(field string, mib uint64) *logv1.Error {
	if mib < minVolumeMiB || mib > MaxDiskMiB {
		return text.Invalid(field+".size_bytes", text.SizeOutOfRange, mib, minVolumeMiB, MaxDiskMiB)
	}
	return nil
}

func checkDataDisk(field string, d *blixardv1.NixosDisk) *logv1.Error {
	p := d.GetPath()
	if strings.HasPrefix(p, "/") {
		if err := checkPath(field+".path", p); err != nil {
			return err
		}
	} else {
		bad := !consistsOf(p, pathRune)
		stem := strings.TrimSuffix(p, ".img")
		switch {
		case bad, strings.ContainsAny(p, "/+@"), len(p) > 64, stem == p, stem == "", stem[0] == '.', stem[0] == '-':
			return text.Invalid(field+".path", text.VolumeImageInvalid, p)
		case p == bootspec.RootImage:
			return text.Invalid(field+".path", text.RootImageReserved)
		}
	}
	if d.SizeMiB() == 0 {
		if !strings.HasPrefix(p, "/") {
			return text.Invalid(field+".size_bytes", text.VolumeSizeMissing)
		}
		return nil
	}
	if d.GetReadOnly() {
		return text.Invalid(field+".read_only", text.ReadOnlyBlankVolume)
	}
	return checkVolumeSize(field, d.SizeMiB())
}

func checkMountPoint(field, m string, seen map[string]bool) *logv1.Error {
	if m == "/" {
		return text.Invalid(field, text.MountPointIsRoot)
	}
	if err := checkPath(field, m); err != nil {
		return err
	}
	for _, own := range []string{"/proc", "/sys", "/dev"} {
		if m == own || strings.HasPrefix(m, own+"/") {
			return text.Invalid(field, text.MountPointReserved, m)
		}
	}
	if seen[m] {
		return text.Invalid(field, text.MountPointTaken, m)
	}
	seen[m] = true
	return nil
}

func checkPath(field, p string) *logv1.Error {
	if p == "" {
		return text.Invalid(field, text.PathInvalid, p)
	}
	if !consistsOf(p, pathRune) {
		return text.Invalid(field, text.PathInvalid, p)
	}
	if p[0] != '/' || p == "/" || path.Clean(p) != p || len(p) > maxHostPath {
		return text.Invalid(field, text.PathInvalid, p)
	}
	return nil
}

func checkModules(field string, n *blixardv1.Nixos) *logv1.Error {
	if c := len(n.GetModules()); c > maxModules {
		return text.Invalid(field+".modules", text.TooMany, c, maxModules)
	}
	total := 0
	for i, m := range n.GetModules() {
		at := fmt.Sprintf("%s.modules[%d]", field, i)
		switch src := m.GetSource().(type) {
		case *blixardv1.NixosModule_Inline:
			at += ".inline"
			if strings.TrimSpace(src.Inline) == "" {
				return text.Invalid(at, text.ModuleEmpty)
			}
			if err := checkText(at, src.Inline, maxInlineBytes); err != nil {
				return err
			}
			if total += len(src.Inline); total > maxInlineBytes {
				return text.Invalid(field+".modules", text.InlineModulesTooLarge)
			}
		case *blixardv1.NixosModule_File:
			if err := checkPacked(at+".file", src.File, maxModuleBytes); err != nil {
				return err
			}
		case *blixardv1.NixosModule_FlakePart:
			if err := checkModuleName(at+".flake_part", src.FlakePart); err != nil {
				return err
			}
		default:
			return text.Invalid(at, text.ModuleSourceMissing)
		}
	}
	if c := len(n.GetFlakeModules()); c > maxFlakeModules {
		return text.Invalid(field+".flake_modules", text.TooMany, c, maxFlakeModules)
	}
	seen := map[string]bool{}
	for i, name := range n.GetFlakeModules() {
		at := fmt.Sprintf("%s.flake_modules[%d]", field, i)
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
	if !consistsOf(name, wordRune) || name == "" || len(name) > 64 || name[0] == '-' || isDigit(name[0]) {
		return text.Invalid(field, text.ModuleNameInvalid, name)
	}
	return nil
}

func checkKernel(field string, k *blixardv1.Kernel) *logv1.Error {
	if p := k.GetPackage(); p != "" {
		if err := checkAttribute(field+".package", p); err != nil {
			return err
		}
	}
	if c := len(k.GetParams()); c > maxKernelParams {
		return text.Invalid(field+".params", text.TooMany, c, maxKernelParams)
	}
	size := 0
	for i, p := range k.GetParams() {
		bad := !consistsOf(p, func(r rune) bool { return r > ' ' && r <= '~' && r != '"' && r != '\'' })
		if bad || p == "" {
			return text.Invalid(fmt.Sprintf("%s.params[%d]", field, i), text.KernelArgumentInvalid, p)
		}
		size += len(p) + 1
	}
	if size > maxParamBytes {
		return text.Invalid(field+".params", text.TextTooLong, size, maxParamBytes)
	}
	return nil
}

func checkFlake(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.flake"
	f := s.GetFlake()
	if a := f.GetAttribute(); a != "" {
		if err := checkAttribute(field+".attribute", a); err != nil {
			return err
		}
	}
	if err := checkMicrovmConfig(s); err != nil {
		return err
	}
	if p := f.GetStorePath(); (p != "" || f.GetClosure() != nil) && (!path.IsAbs(p) || len(p) > maxHostPath) {
		return text.Invalid(field+".store_path", text.PathInvalid, p)
	}
	switch from := f.GetFrom().(type) {
	case *blixardv1.Flake_Closure:
		return checkPacked(field+".closure", from.Closure, maxBlobBytes)
	case *blixardv1.Flake_Ref:
		return checkFlakeRef(field+".ref", from.Ref)
	case *blixardv1.Flake_Packed:
		return checkPacked(field+".packed", from.Packed, maxFlakeBytes)
	}
	return text.Invalid(field, text.FlakeMissing)
}

func checkFlakeRef(field, ref string) *logv1.Error {
	if !consistsOf(ref, func(r rune) bool { return r > ' ' && r <= '~' && !strings.ContainsRune("\"'`\\#${}<>", r) }) {
		return text.Invalid(field, text.FlakeRefInvalid, ref)
	}
	scheme, rest, ok := strings.Cut(ref, ":")
	if !ok || rest == "" || len(ref) > maxFlakeRef || scheme == "" || scheme[0] < 'a' || scheme[0] > 'z' {
		return text.Invalid(field, text.FlakeRefInvalid, ref)
	}
	if scheme == "path" || scheme == "file" || scheme == "flake" || strings.HasSuffix(scheme, "+file") {
		return text.Invalid(field, text.FlakeRefInvalid, ref)
	}
	return nil
}

// checkAttribute checks a path of attributes: a.b.c.
func checkAttribute(field, attribute string) *logv1.Error {
	for part := range strings.SplitSeq(attribute, ".") {
		if !consistsOf(part, func(r rune) bool { return wordRune(r) || r == '+' }) || part == "" || part[0] == '-' || len(attribute) > 256 {
			return text.Invalid(field, text.AttributeInvalid, attribute)
		}
	}
	return nil
}

func checkPacked(field string, a *blixardv1.ImageRef, most uint64) *logv1.Error {
	if err := ValidateArtifact(field, a.GetDigest(), a.GetSizeBytes()); err != nil {
		return err
	}
	if a.GetSizeBytes() > most {
		return text.Invalid(field+".size_bytes", text.TextTooLong, a.GetSizeBytes(), most)
	}
	return nil
}

func checkText(field, content string, most int) *logv1.Error {
	switch {
	case len(content) > most:
		return text.Invalid(field, text.TextTooLong, len(content), most)
	case strings.ContainsRune(content, 0):
		return text.Invalid(field, text.NULByte)
	case !utf8.ValidString(content):
		return text.Invalid(field, text.NotUTF8)
	}
	return nil
}

func isDigit(b byte) bool { return b >= '0' && b <= '9' }

func wordRune(r rune) bool { return nameRune(r) || r >= 'A' && r <= 'Z' || r == '_' }

func pathRune(r rune) bool { return wordRune(r) || strings.ContainsRune("./+@", r) }

// nixosStopGraceMs is the time that microvm.nix's host module gives a guest to shut down.
const nixosStopGraceMs = 150_000

// CompleteNixos sets the defaults that are special to NixOS VMs, and the values that a flake decides.
func CompleteNixos(spec *blixardv1.VMSpec) {
	if NixBuilt(spec) && spec.StopGraceMs() == 0 {
		spec.StopGrace = blixardv1.Milliseconds(nixosStopGraceMs)
	}
	if c := spec.GetFlake().GetConfig(); c != nil {
		spec.Hypervisor = c.Hypervisor
		spec.Vcpus = c.Vcpus
		spec.MemoryBytes = c.MemoryBytes
	}
	if spec.GetNixos() != nil && spec.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED {
		spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	}
}

// NixosDiskMiB returns the total size of a NixOS system's volumes.
func NixosDiskMiB(n *blixardv1.Nixos) (mib uint64) {
	for _, v := range n.GetDisks() {
		mib += v.SizeMiB()
	}
	return mib
}

// ValidatePins checks the sources of the inputs of NixOS VMs. Unlike a spec, pins may name a local
// directory, which the operator must keep identical on all hosts.
func ValidatePins(p *logv1.Pins) *logv1.Error {
	for _, f := range []struct{ field, ref string }{
		{"pins.nixpkgs", p.GetNixpkgs()}, {"pins.flake_parts", p.GetFlakeParts()},
		{"pins.microvm", p.GetMicrovm()}, {"pins.modules", p.GetModules()},
	} {
		if f.ref == "" {
			continue
		}
		if local, ok := strings.CutPrefix(strings.TrimPrefix(strings.TrimPrefix(f.ref, "git+file://"), "path:"), "/"); ok {
			dir, _, _ := strings.Cut("/"+local, "?")
			if err := checkPath(f.field, dir); err != nil {
				return err
			}
			continue
		}
		if err := checkFlakeRef(f.field, f.ref); err != nil {
			return err
		}
	}
	if p.GetLock() == nil {
		return nil
	}
	return checkPacked("pins.lock", p.Lock, maxModuleBytes)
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
	r := vm.Runner
	switch {
	case !NixBuilt(vm.Spec):
		return "", ""
	case r == nil || vm.Fresh:
		return text.IsBeingBuilt.With(), text.WaitForBuild.With(vm.Name)
	case r.Stays != "":
		return r.Stays, ""
	}
	if paths := vm.Spec.GetFlake().GetConfig().GetHostPaths(); len(paths) > 0 {
		return text.UsesHostPath.With(paths[0]), ""
	}
	for _, v := range vm.Spec.GetNixos().GetDisks() {
		if p := v.GetPath(); strings.HasPrefix(p, "/") {
			return text.VolumeIsHostFile.With(p), ""
		}
	}
	return "", ""
}
