package client

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// lastDigit returns the last digit of a name, which determines the kind of a VM.
func lastDigit(name string) byte { return name[len(name)-1] - '0' }

// MakeNixMigratable gives some nixos VMs the hypervisor QEMU, so that they can migrate live. Half of
// these get a writable disk. The name of the VM decides both.
func MakeNixMigratable(spec *blixardv1.VMSpec, name string) {
	nixos := spec.GetNixos()
	if nixos == nil || lastDigit(name)%4 != 2 {
		return
	}

	useQEMUOfNix(spec)
	if lot(spec.CpuShares).oneIn(2) { // see MarkSpec
		spec.CpuModel = world.CPUModels[0]
	}
	if lastDigit(name) == 2 {
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
		nixos.Disks = []*blixardv1.NixosDisk{{Path: "a.img", SizeBytes: 64 * blixardv1.MiB}}
	} else {
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE // the VM has no data on its host
	}
}

// useQEMUOfNix selects QEMU for a VM that Nix builds.
func useQEMUOfNix(spec *blixardv1.VMSpec) {
	spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU
	if spec.MemoryMiB() == 2048 { // microvm.nix's QEMU hangs with exactly 2048 MiB
		spec.MemoryBytes -= blixardv1.MiB
	}
}

// NetworkName is the bridge that image VMs use, in worlds with files.
const NetworkName = "lan"

// drawImage makes s boot the first file, with random interfaces and devices that other
// VMs compete for.
func drawImage(r *rand.Rand, s *blixardv1.VMSpec) {
	s.Source = &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{
		Kernel: File(FileName(0)),
		Disks:  []*blixardv1.Disk{{Name: "data", Source: File(FileName(0))}}, // every update keeps this disk
	}}
	s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU

	for range r.IntN(3) {
		s.Interfaces = append(s.Interfaces, &blixardv1.Interface{Kind: blixardv1.OnNetwork(NetworkName)})
	}
	if r.IntN(3) == 0 {
		s.Devices = append(s.Devices, &blixardv1.DeviceRequest{Kind: world.DeviceKind, Count: uint32(1 + r.IntN(2))})
		if r.IntN(4) == 0 {
			s.Devices = append(s.Devices, &blixardv1.DeviceRequest{Kind: world.OtherDeviceKind})
		}
	}
}

// drawFlake makes s a flake with a user network, whose host port other VMs compete for.
func drawFlake(r *rand.Rand, s *blixardv1.VMSpec) {
	useQEMUOfNix(s)
	s.Shares = nil // a flake declares its own

	version := r.IntN(3)
	hostPort := chance.Pick[uint32](r, 8000, 8000, 8000, 8001)
	s.Source = flakeOfVersion(version, &blixardv1.MicrovmConfig{
		Hypervisor:    s.Hypervisor,
		Vcpus:         s.Vcpus,
		MemoryBytes:   s.MemoryBytes,
		HasInterfaces: true,
		Ports:         []*blixardv1.PortForward{{HostPort: hostPort, GuestPort: 80}},
	})
}

// drawNixos makes s a NixOS system in one of three versions.
func drawNixos(r *rand.Rand, s *blixardv1.VMSpec, workload *Workload) {
	version := r.IntN(3)
	modules := []*blixardv1.NixosModule{versionModule(version)}
	if workload.LargeSpecs && version == 0 {
		modules[0].Source = &blixardv1.NixosModule_Inline{Inline: bulkyModule}
	}
	if workload.Files > 0 {
		modules = append(modules, FileModule(version%workload.Files))
	}

	s.Source = &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Modules: modules}}
	s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	s.Prebuild = uint32(r.IntN(3))
	if workload.NixShares {
		s.Shares = []*blixardv1.Share{{Tag: "data", Source: "/srv/0", MountPoint: "/data", ReadOnly: true}}
	}
}

// versionModule returns the module of a version of a NixOS system.
func versionModule(version int) *blixardv1.NixosModule {
	return &blixardv1.NixosModule{Source: &blixardv1.NixosModule_Inline{Inline: fmt.Sprintf("{ a = %d; }", version)}}
}

// flakeOfVersion returns a version of a flake. VMs with the same version and memory share their system. The
// client builds version 2 itself.
func flakeOfVersion(version int, config *blixardv1.MicrovmConfig) *blixardv1.VMSpec_Flake {
	flake := world.NewFlake(fmt.Sprint("infra/", version, "/", config.MemoryMiB()), config)
	if version == 2 {
		flake.Derivation = ""
	}
	return &blixardv1.VMSpec_Flake{Flake: flake}
}

// isFlake reports whether the VM with this name is a flake.
func isFlake(name string) bool { return strings.HasSuffix(name, "4") || strings.HasSuffix(name, "6") }

// isImage reports whether the VM with this name boots an uploaded file.
func isImage(name string, files int) bool { return files > 0 && lastDigit(name)%4 == 1 }

// SnapshotName returns the name of a VM's only snapshot.
func SnapshotName(vm string) string { return "snap-" + vm }

// originOf returns the VM whose snapshot is cloned to create vm.
func originOf(vm string) string {
	if vm == "vm1" {
		return "vm5"
	}
	return "vm1"
}

// LongOwnLeaseMs is a lease for specs that is longer than each long lease of a random world.
const LongOwnLeaseMs = 120_000

// bulkyModule makes an entry change more than one batch of the disk holds.
var bulkyModule = `{ a = "` + strings.Repeat("a", 70<<10) + `"; }`

// DrawSpec returns a random spec. The name determines the kind of source, so updates never change
// it. leaseMs is the cluster's short lease.
func DrawSpec(r *rand.Rand, name string, leaseMs uint32, workload *Workload) *blixardv1.VMSpec {
	spec := drawProcess(r)
	drawSource(r, spec, name, workload)
	if r.IntN(3) == 0 {
		spec.Health = drawTCPCheck(r)
	}
	spec.OnUpdate = chance.Pick(r, blixardv1.OnUpdate_ON_UPDATE_NEXT_START, blixardv1.OnUpdate_ON_UPDATE_RESTART)

	mark := lot(r.Uint64())
	MarkSpec(spec, uint64(mark))
	drawVolumes(spec, mark, workload.Volumes)
	drawShares(spec, mark, workload.Shares)
	drawProgram(spec, name, mark, workload)
	drawDisks(spec, mark)
	drawRouted(spec, name, mark)
	drawService(spec, name, mark)
	drawReservations(spec, mark, workload.Reservations)
	if spec.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_QEMU && mark.salted(108).oneIn(3) {
		spec.CpuModel = world.CPUModels[mark.salted(109).below(len(world.CPUModels))]
	}
	if mark.salted(74).oneIn(6) {
		spec.OnLeaseEnd = blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
	}

	switch r.IntN(10) {
	case 0, 1:
		spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
		spec.OneOff = mark.salted(2000).oneIn(2)
	case 2, 3:
		spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
	case 4:
		if mark.from(40).oneIn(4) {
			spec.Lease = blixardv1.Milliseconds(LongOwnLeaseMs)
		} else {
			spec.Lease = blixardv1.Milliseconds(leaseMs + uint32(r.IntN(10))*1000)
		}
	}
	return spec
}

// drawReservations lets a share of the VMs reserve only a part of their size.
func drawReservations(spec *blixardv1.VMSpec, mark lot, share float64) {
	if mark.salted(79).fraction() >= share {
		return
	}
	sixteenths := []uint64{1, 1, 2, 4, 12}[mark.salted(80).below(5)]
	spec.MemoryReservationBytes = spec.MemoryMiB() * sixteenths / 16 * blixardv1.MiB
	spec.VcpuReservation = uint32(mark.salted(81).below(2))
}

// A lot is one random number from which several choices derive. A further choice thus needs no draw, and changes no other.
type lot uint64

// from returns the bits from a position upwards, for another choice.
func (l lot) from(bit int) lot { return l >> bit }

// salted returns an unrelated lot.
func (l lot) salted(salt uint64) lot { return lot(chance.Scramble(uint64(l) ^ salt)) }

// below returns a number in [0, n).
func (l lot) below(n int) int { return int(l % lot(n)) }

// oneIn returns true with probability 1/n.
func (l lot) oneIn(n int) bool { return l.below(n) == 0 }

// fraction returns a number in [0, 1), from the 53 highest bits.
func (l lot) fraction() float64 { return float64(l>>11) / (1 << 53) }

// drawProcess draws the spec of a process, with the fields that all kinds of VMs have.
func drawProcess(r *rand.Rand) *blixardv1.VMSpec {
	const replace = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE

	spec := PlainVM()
	spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
	spec.Vcpus = uint32(1 + r.IntN(2))
	spec.MemoryBytes = chance.Pick[uint64](r, 256, 512, 1024, 2048) * blixardv1.MiB
	spec.OnHostLoss = chance.Pick(r, replace, replace, blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT)
	spec.StopGrace = blixardv1.Milliseconds(uint32(chance.Uniform(r, 1, 6)) * 1000)
	spec.Priority = int32(r.IntN(3))
	return spec
}

// drawSource replaces the process of a spec by the kind of source that its name requires.
func drawSource(r *rand.Rand, spec *blixardv1.VMSpec, name string, workload *Workload) {
	if lastDigit(name)%2 == 0 {
		drawNixos(r, spec, workload)
	}
	if isFlake(name) {
		drawFlake(r, spec)
		if lastDigit(name) == 4 { // this flake has a directory, and the other has no disk
			spec.GetFlake().Config.OtherStorage = []string{"state"}
		}
	}
	if isImage(name, workload.Files) {
		drawImage(r, spec)
	}
}

func drawTCPCheck(r *rand.Rand) *blixardv1.Health {
	return &blixardv1.Health{
		Probe:              &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: "10.0.0.1", Port: 80}},
		StartPeriod:        blixardv1.Milliseconds(uint32(1 + r.IntN(5000))),
		Interval:           blixardv1.Milliseconds(uint32(chance.Uniform(r, 1000, 5000))),
		Timeout:            blixardv1.Milliseconds(uint32(chance.Uniform(r, 100, 1000))),
		HealthyThreshold:   uint32(1 + r.IntN(2)),
		UnhealthyThreshold: uint32(1 + r.IntN(3)),
	}
}

// MarkSpec makes a spec differ from nearly all with another mark, in a field that simulated hosts ignore.
func MarkSpec(s *blixardv1.VMSpec, mark uint64) { s.CpuShares = 2 + uint32(mark%(1<<18-1)) }

// File returns the artifact with the given content.
func File(holds string) *blixardv1.ImageRef {
	sum := sha256.Sum256([]byte(holds))
	return &blixardv1.ImageRef{Digest: hex.EncodeToString(sum[:]), SizeBytes: uint64(len(holds))}
}

// ImageMiB is the size of the disk that each uploaded file holds, as a qcow2 image would.
const ImageMiB = 64

// FileName returns the content of the i-th uploaded file, which is also its name in an operation.
func FileName(i int) string { return fmt.Sprintf("{ file = %d; }", i) }

// FileModule returns the i-th uploaded file as a NixOS module.
func FileModule(i int) *blixardv1.NixosModule {
	return &blixardv1.NixosModule{Source: &blixardv1.NixosModule_File{File: File(FileName(i))}}
}

// VolumeNames are the volume names that clients use in worlds with files.
var VolumeNames = []string{"vol0", "vol1", "vol2"}

// importedMiB is the size of the volumes that clients create with content.
const importedMiB = 4096

// parseVolumeName splits an operation's name, such as vol1:2048, into name and size.
func parseVolumeName(text string) (name string, mib uint64) {
	name, size, _ := strings.Cut(text, ":")
	mib, _ = strconv.ParseUint(size, 10, 64)
	return name, mib
}

// drawVolumes gives half of the image VMs a volume or, with always, each a writable one. Some get a second one.
func drawVolumes(s *blixardv1.VMSpec, mark lot, always bool) {
	hasVolume := always || mark.oneIn(2)
	if s.GetBoot() == nil || !hasVolume {
		return
	}

	first := mark.from(8).below(len(VolumeNames))
	isReadOnly := mark.from(16).oneIn(3) && !always
	s.Volumes = []*blixardv1.VolumeMount{{Volume: VolumeNames[first], ReadOnly: isReadOnly}}
	s.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	if mark.salted(110).oneIn(4) {
		s.Volumes[0].Limit = &blixardv1.DiskLimit{BytesPerSecond: 10 * blixardv1.MiB}
	}

	if mark.from(48).oneIn(3) {
		second := (first + 1) % len(VolumeNames)
		s.Volumes = append(s.Volumes, &blixardv1.VolumeMount{Volume: VolumeNames[second], ReadOnly: mark.from(52).oneIn(3)})
	}
}

// drawShares gives an image VM one or two shares, with probability rate.
func drawShares(s *blixardv1.VMSpec, mark lot, rate float64) {
	choice := mark.salted(0x5a5a)
	if s.GetBoot() == nil || choice.fraction() >= rate {
		return
	}

	sources := []string{"/srv/0", "/srv/1", "/srv/2", "/srv/10"}
	s.Shares = []*blixardv1.Share{{
		Tag:      "data",
		Source:   sources[choice.below(len(sources))],
		ReadOnly: choice.from(2).oneIn(2),
	}}

	if choice.from(3).oneIn(4) {
		s.Shares = append(s.Shares, &blixardv1.Share{
			Tag:      "more",
			Source:   sources[choice.from(5).below(3)],
			ReadOnly: choice.from(8).oneIn(2),
		})
	}
}

// usesTemplates reports whether the VM with this name may use templates.
func usesTemplates(name string, workload *Workload) bool {
	return workload.Templates > 0 && workload.Files > 0 && lastDigit(name)%4 == 3
}

// drawProgram turns eligible VMs into VMs with a program, most with templates.
func drawProgram(s *blixardv1.VMSpec, name string, mark lot, workload *Workload) {
	if !usesTemplates(name, workload) {
		return
	}

	s.Source = &blixardv1.VMSpec_Boot{Boot: ProgramImage()}
	s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU
	if mark.salted(0xa5a5).fraction() >= workload.Templates {
		s.Template = blixardv1.TemplateUse_TEMPLATE_USE_OFF
	}
}

// ProgramImage returns an image whose agent starts a program.
func ProgramImage() *blixardv1.BootImage {
	return &blixardv1.BootImage{
		Kernel:  File(FileName(0)),
		Initrd:  File(FileName(0)),
		Program: &blixardv1.Program{Argv: []string{"serve"}},
		Disks: []*blixardv1.Disk{
			{Name: "root", Source: File(FileName(0)), ReadOnly: true},
			{Name: "writable-layer", SizeBytes: 64 * blixardv1.MiB},
		},
	}
}

// drawRouted puts most VMs that can have interfaces on the default network, some with an alias and published
// ports. Each name has ports of its own, so no request is refused.
func drawRouted(s *blixardv1.VMSpec, name string, mark lot) {
	choice := mark.salted(0x3c3c)
	if s.GetProcess() != nil || choice.oneIn(3) {
		if vmspec.JoinsDefaultNetwork(s) && choice.from(8).oneIn(2) {
			s.Interfaces = []*blixardv1.Interface{{Kind: blixardv1.OnNetwork(vmspec.NoNetwork)}}
		}
		return
	}

	routed := &blixardv1.Interface{Kind: blixardv1.OnNetwork(vmspec.DefaultNetwork)}
	s.Interfaces = append(s.Interfaces, routed)
	if choice.from(8).oneIn(2) {
		routed.Aliases = []string{"service"}
	}

	// Only the VMs vm0 to vm4095 have ports.
	const portsPerVM = 4
	number, err := strconv.ParseUint(strings.TrimPrefix(name, "vm"), 10, 12)
	if err == nil && choice.from(9).oneIn(2) {
		routed.Ports = []*blixardv1.PortForward{{
			HostPort:  20_000 + portsPerVM*uint32(number),
			GuestPort: 80,
			Count:     uint32(choice.from(10).below(portsPerVM)),
		}}
	}
}

// drawService makes half of the VMs replicas of one of two services. Those of one service share a port.
func drawService(s *blixardv1.VMSpec, name string, mark lot) {
	services := []string{"", "", "", "shop/web", "shop/web", "blog/web"}
	s.Service = services[mark.salted(0x6969).below(len(services))]
	if s.Service != "shop/web" || !strings.HasPrefix(name, "vm") {
		return
	}

	for _, nic := range s.NetworkInterfaces() {
		if nic.GetNetwork() == vmspec.DefaultNetwork {
			nic.Ports = append(nic.Ports, &blixardv1.PortForward{HostPort: 19_000, GuestPort: 80})
		}
	}
}

// LossUnset is the kernel command line of specs whose author has not set on_host_loss.
const LossUnset = "loss-left-open"

// drawDisks gives some image VMs no disk, a second one or a read-only seed, and leaves on_host_loss unset for some.
func drawDisks(s *blixardv1.VMSpec, mark lot) {
	image := s.GetBoot()
	if image == nil || image.Program != nil {
		return
	}
	if len(s.Volumes) > 0 || len(s.Shares) > 0 {
		return
	}

	if mark.from(24).oneIn(3) {
		s.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
		image.Cmdline = LossUnset
	}

	switch mark.from(32).below(4) {
	case 0:
		image.Disks = nil
	case 1:
		image.Disks = append(image.Disks, &blixardv1.Disk{Name: "more", SizeBytes: 64 * blixardv1.MiB})
	case 2:
		size := uint64(1+mark.from(36).below(2)) * ImageMiB * blixardv1.MiB
		image.Disks = append(image.Disks, &blixardv1.Disk{Name: "seed", Source: File(FileName(0)), SizeBytes: size, ReadOnly: true})
	}
}

// inheritDisks turns s into an update of the spec that the client has read. The update keeps the
// writable disks, and an on_host_loss that the author never set.
func inheritDisks(s, read *blixardv1.VMSpec) {
	image := s.GetBoot()
	readImage := read.GetBoot()
	if image == nil || readImage == nil {
		return
	}

	for _, disk := range readImage.Disks {
		hasSameName := func(other *blixardv1.Disk) bool { return other.Name == disk.Name }
		if !disk.ReadOnly && !slices.ContainsFunc(image.Disks, hasSameName) {
			image.Disks = append(image.Disks, disk)
		}
	}

	if readImage.Cmdline == LossUnset && len(s.Volumes) == 0 {
		s.OnHostLoss = read.OnHostLoss
		image.Cmdline = LossUnset
	}
}

// ChoseReplace reports whether the owner of a VM has chosen that it starts with new disks when
// its host is lost.
func ChoseReplace(s *blixardv1.VMSpec) bool {
	return s.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE && s.GetBoot().GetCmdline() != LossUnset
}

// PlainVM returns the base spec of transcripts, which list only the differing fields.
func PlainVM() *blixardv1.VMSpec {
	return &blixardv1.VMSpec{
		Vcpus:       1,
		MemoryBytes: 256 * blixardv1.MiB,
		Hypervisor:  blixardv1.Hypervisor_HYPERVISOR_PROCESS,
		Source:      &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/vm"}}},
	}
}
