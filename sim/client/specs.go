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

// MakeNixMigratable gives some nixos VMs the hypervisor QEMU, so that they can migrate live. Half of
// these get a writable disk. The name of the VM decides both.
func MakeNixMigratable(s *blixardv1.VMSpec, name string) {
	n := s.GetNixos()
	if n == nil || (name[len(name)-1]-'0')%4 != 2 {
		return
	}
	s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU
	if s.MemoryMiB() == 2048 { // microvm.nix's QEMU hangs with exactly 2048 MiB
		s.MemoryBytes -= blixardv1.MiB
	}
	s.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE // the VM has no data on its host
	if name[len(name)-1] == '2' {
		s.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
		n.Disks = []*blixardv1.NixosDisk{{Path: "a.img", SizeBytes: 64 * blixardv1.MiB}}
	}
}

// NetworkName is the bridge that image VMs use, in worlds with files.
const NetworkName = "lan"

// drawImage makes s boot the first file, with random interfaces and devices that other
// VMs compete for.
func drawImage(r *rand.Rand, s *blixardv1.VMSpec) {
	s.Source = &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{
		Kernel: File(FileName(0)), Disks: []*blixardv1.Disk{{Name: "data", Source: File(FileName(0))}}, // every update keeps this disk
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
	s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU
	if s.MemoryMiB() == 2048 { // microvm.nix's QEMU hangs with exactly 2048 MiB
		s.MemoryBytes -= blixardv1.MiB
	}
	s.Shares = nil // a flake declares its own
	s.Source = &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{
		From: &blixardv1.Flake_Ref{Ref: fmt.Sprint("github:me/infra/", r.IntN(3))},
		Config: &blixardv1.MicrovmConfig{
			Hypervisor: s.Hypervisor, Vcpus: s.Vcpus, MemoryBytes: s.MemoryBytes, HasInterfaces: true,
			Ports: []*blixardv1.PortForward{{HostPort: uint32(8000 + r.IntN(4)/3), GuestPort: 80}},
		},
	}}
}

// isFlake reports whether the VM with this name is a flake.
func isFlake(name string) bool { return strings.HasSuffix(name, "4") || strings.HasSuffix(name, "6") }

// isImage reports whether the VM with this name boots an uploaded file.
func isImage(name string, files int) bool { return files > 0 && (name[len(name)-1]-'0')%4 == 1 }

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
// it.
func DrawSpec(r *rand.Rand, name string, lease uint32, mix *Workload) *blixardv1.VMSpec {
	files := mix.Files
	s := &blixardv1.VMSpec{
		Vcpus: uint32(1 + r.IntN(2)), MemoryBytes: uint64(256<<r.IntN(4)) * blixardv1.MiB,
		Source:        &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/vm"}}},
		RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS,
		OnHostLoss:    chance.Pick(r, blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE, blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE, blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT),
		StopGrace:     blixardv1.Milliseconds(uint32(chance.Uniform(r, 1, 6)) * 1000),
		Priority:      int32(r.IntN(3)),
		Hypervisor:    blixardv1.Hypervisor_HYPERVISOR_PROCESS,
		Require:       nil,
	}
	if name[len(name)-1]%2 == 0 {
		a := r.IntN(3)
		modules := []*blixardv1.NixosModule{{Source: &blixardv1.NixosModule_Inline{Inline: fmt.Sprintf("{ a = %d; }", a)}}}
		if mix.LargeSpecs && a == 0 {
			modules[0].Source = &blixardv1.NixosModule_Inline{Inline: bulkyModule}
		}
		if files > 0 {
			modules = append(modules, FileModule(a%files))
		}
		s.Source = &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Modules: modules}}
		s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
		s.Prebuild = uint32(r.IntN(3))
		if mix.NixShares {
			s.Shares = []*blixardv1.Share{{Tag: "data", Source: "/srv/0", MountPoint: "/data", ReadOnly: true}}
		}
	}
	if isFlake(name) {
		drawFlake(r, s)
		if strings.HasSuffix(name, "4") { // this flake has a directory, and the other has no disk
			s.GetFlake().Config.OtherStorage = []string{"state"}
		}
	}
	if isImage(name, files) {
		drawImage(r, s)
	}
	if r.IntN(3) == 0 {
		s.Health = &blixardv1.Health{
			Probe:            &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: "10.0.0.1", Port: 80}},
			StartPeriod:      blixardv1.Milliseconds(uint32(1 + r.IntN(5000))),
			Interval:         blixardv1.Milliseconds(uint32(chance.Uniform(r, 1000, 5000))),
			Timeout:          blixardv1.Milliseconds(uint32(chance.Uniform(r, 100, 1000))),
			HealthyThreshold: uint32(1 + r.IntN(2)), UnhealthyThreshold: uint32(1 + r.IntN(3)),
		}
	}
	s.OnUpdate = chance.Pick(r, blixardv1.OnUpdate_ON_UPDATE_NEXT_START, blixardv1.OnUpdate_ON_UPDATE_RESTART)
	mark := r.Uint64()
	MarkSpec(s, mark)
	drawVolumes(s, mark, mix.Volumes)
	drawShares(s, mark, mix.Shares)
	drawProgram(s, name, mark, mix)
	drawDisks(s, mark)
	drawRouted(s, name, mark)
	drawService(s, name, mark)
	switch r.IntN(10) {
	case 0, 1:
		s.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	case 2, 3:
		s.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
	case 4:
		s.Lease = blixardv1.Milliseconds(LongOwnLeaseMs)
		if mark>>40%4 != 0 {
			s.Lease = blixardv1.Milliseconds(lease + uint32(r.IntN(10))*1000)
		}
	}
	return s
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

// drawVolumes gives half of the image VMs a volume or, with most, each a writable one. Some get a second one.
// The choices derive from mark.
func drawVolumes(s *blixardv1.VMSpec, mark uint64, most bool) {
	if s.GetBoot() == nil || mark%2 != 0 && !most {
		return
	}
	s.Volumes = []*blixardv1.VolumeMount{{Volume: VolumeNames[mark>>8%uint64(len(VolumeNames))], ReadOnly: mark>>16%3 == 0 && !most}}
	if mark>>48%3 == 0 {
		s.Volumes = append(s.Volumes, &blixardv1.VolumeMount{Volume: VolumeNames[(mark>>8+1)%uint64(len(VolumeNames))], ReadOnly: mark>>52%3 == 0})
	}
	s.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
}

// drawShares gives some image VMs a share. The choice derives from mark.
func drawShares(s *blixardv1.VMSpec, mark uint64, rate float64) {
	lot := chance.Scramble(mark ^ 0x5a5a)
	if s.GetBoot() == nil || float64(lot>>11)/(1<<53) >= rate {
		return
	}
	s.Shares = []*blixardv1.Share{{Tag: "data", Source: []string{"/srv/0", "/srv/1", "/srv/2", "/srv/10"}[lot%4], ReadOnly: lot>>2&1 == 0}}
	if lot>>3%4 == 0 {
		s.Shares = append(s.Shares, &blixardv1.Share{Tag: "more", Source: fmt.Sprint("/srv/", lot>>5%3), ReadOnly: lot>>8&1 == 0})
	}
}

// usesTemplates reports whether the VM with this name may use templates.
func usesTemplates(name string, mx *Workload) bool {
	return mx.Templates > 0 && mx.Files > 0 && (name[len(name)-1]-'0')%4 == 3
}

// drawProgram turns eligible VMs into VMs with a program, most with templates. The choice derives from mark.
func drawProgram(s *blixardv1.VMSpec, name string, mark uint64, mx *Workload) {
	if !usesTemplates(name, mx) {
		return
	}
	s.Source = &blixardv1.VMSpec_Boot{Boot: ProgramImage()}
	s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU
	if float64(chance.Scramble(mark^0xa5a5)>>11)/(1<<53) >= mx.Templates {
		s.Template = blixardv1.TemplateUse_TEMPLATE_USE_OFF
	}
}

// ProgramImage returns an image whose agent starts a program.
func ProgramImage() *blixardv1.BootImage {
	return &blixardv1.BootImage{
		Kernel: File(FileName(0)), Initrd: File(FileName(0)), Program: &blixardv1.Program{Argv: []string{"serve"}},
		Disks: []*blixardv1.Disk{{Name: "root", Source: File(FileName(0)), ReadOnly: true}, {Name: "writable-layer", SizeBytes: 64 * blixardv1.MiB}},
	}
}

// drawRouted puts most VMs that can have interfaces on the default network, some with an alias and published
// ports. Each name has ports of its own, so no request is refused. The choices derive from mark.
func drawRouted(s *blixardv1.VMSpec, name string, mark uint64) {
	lot := chance.Scramble(mark ^ 0x3c3c)
	if s.GetProcess() != nil || lot%3 == 0 {
		if vmspec.JoinsDefaultNetwork(s) && lot>>8&1 == 0 {
			s.Interfaces = []*blixardv1.Interface{{Kind: blixardv1.OnNetwork(vmspec.NoNetwork)}}
		}
		return
	}
	w := &blixardv1.Interface{Kind: blixardv1.OnNetwork(vmspec.DefaultNetwork)}
	if lot>>8&1 == 0 {
		w.Aliases = []string{"service"}
	}
	if n, err := strconv.ParseUint(strings.TrimPrefix(name, "vm"), 10, 12); err == nil && lot>>9&1 == 0 {
		w.Ports = []*blixardv1.PortForward{{HostPort: 20_000 + 4*uint32(n), GuestPort: 80, Count: uint32(lot >> 10 % 4)}}
	}
	s.Interfaces = append(s.Interfaces, w)
}

// drawService makes half of the VMs replicas of one of two services. Those of one service share a port. The choices derive from mark.
func drawService(s *blixardv1.VMSpec, name string, mark uint64) {
	s.Service = []string{"", "", "", "shop/web", "shop/web", "blog/web"}[chance.Scramble(mark^0x6969)%6]
	for _, w := range s.NetworkInterfaces() {
		if w.GetNetwork() == vmspec.DefaultNetwork && s.Service == "shop/web" && strings.HasPrefix(name, "vm") {
			w.Ports = append(w.Ports, &blixardv1.PortForward{HostPort: 19_000, GuestPort: 80})
		}
	}
}

// LossUnset is the kernel command line of specs whose author has not set on_host_loss.
const LossUnset = "loss-left-open"

// drawDisks gives some image VMs no disk or a second one, and leaves on_host_loss unset for some.
// The choices derive from mark.
func drawDisks(s *blixardv1.VMSpec, mark uint64) {
	i := s.GetBoot()
	if i == nil || len(s.Volumes)+len(s.Shares) > 0 || i.Program != nil {
		return
	}
	if mark>>24%3 == 0 {
		s.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
		i.Cmdline = LossUnset
	}
	switch mark >> 32 % 4 {
	case 0:
		i.Disks = nil
	case 1:
		i.Disks = append(i.Disks, &blixardv1.Disk{Name: "more", SizeBytes: 64 * blixardv1.MiB})
	}
}

// inheritDisks turns s into an update of the spec that the client has read. The update keeps the
// disks, and an on_host_loss that the author never set.
func inheritDisks(s, read *blixardv1.VMSpec) {
	if s.GetBoot() == nil || read.GetBoot() == nil {
		return
	}
	for _, d := range read.GetBoot().Disks {
		if !slices.ContainsFunc(s.GetBoot().Disks, func(o *blixardv1.Disk) bool { return o.Name == d.Name }) {
			s.GetBoot().Disks = append(s.GetBoot().Disks, d)
		}
	}
	if read.GetBoot().Cmdline == LossUnset && len(s.Volumes) == 0 {
		s.OnHostLoss = read.OnHostLoss
		s.GetBoot().Cmdline = LossUnset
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
		Vcpus: 1, MemoryBytes: 256 * blixardv1.MiB, Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS,
		Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/vm"}}},
	}
}
