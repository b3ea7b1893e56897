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
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// MakeNixMigratable gives some nixos VMs the hypervisor QEMU, so that they can migrate live. Half of
// these get a writable disk. The name of the VM decides both.
func MakeNixMigratable(s *logv1.VMSpec, name string) {
	n := s.GetNixos()
	if n == nil || (name[len(name)-1]-'0')%4 != 2 {
		return
	}
	s.Hypervisor = logv1.Hypervisor_HYPERVISOR_QEMU
	if s.MemoryMib == 2048 { // microvm.nix's QEMU hangs with exactly 2048 MiB
		s.MemoryMib--
	}
	s.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_REPLACE // the VM has no data on its host
	if name[len(name)-1] == '2' {
		s.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_WAIT
		n.Volumes = []*logv1.Volume{{Kind: &logv1.Volume_Data{Data: &logv1.DataVolume{Path: "a.img", SizeMib: 64}}}}
	}
}

// NetworkName is the bridge that image VMs use, in worlds with files.
const NetworkName = "lan"

// drawImage makes s boot the first file, with random interfaces and devices that other
// VMs compete for.
func drawImage(r *rand.Rand, s *logv1.VMSpec) {
	s.Source = &logv1.VMSpec_Image{Image: &logv1.Image{
		Kernel: File(FileName(0)), Disks: []*logv1.Disk{{Name: "data", Source: File(FileName(0))}}, // every update keeps this disk
	}}
	s.Hypervisor = logv1.Hypervisor_HYPERVISOR_QEMU
	for range r.IntN(3) {
		s.Networks = append(s.Networks, &logv1.Interface{Network: NetworkName})
	}
	if r.IntN(3) == 0 {
		s.Devices = append(s.Devices, &logv1.DeviceRequest{Kind: world.DeviceKind, Count: uint32(1 + r.IntN(2))})
		if r.IntN(4) == 0 {
			s.Devices = append(s.Devices, &logv1.DeviceRequest{Kind: world.OtherDeviceKind})
		}
	}
}

// drawFlake makes s a flake with a user network, whose host port other VMs compete for.
func drawFlake(r *rand.Rand, s *logv1.VMSpec) {
	if s.Hypervisor = logv1.Hypervisor_HYPERVISOR_QEMU; s.MemoryMib == 2048 { // microvm.nix's QEMU hangs with exactly 2048 MiB
		s.MemoryMib--
	}
	s.Source = &logv1.VMSpec_Flake{Flake: &logv1.Flake{
		From: &logv1.Flake_Ref{Ref: fmt.Sprint("github:me/infra/", r.IntN(3))},
		Config: &logv1.MicrovmConfig{
			Hypervisor: s.Hypervisor, Vcpus: s.Vcpus, MemoryMib: s.MemoryMib, HasInterfaces: true,
			Ports: []*logv1.PortForward{{HostPort: uint32(8000 + r.IntN(4)/3), GuestPort: 80}},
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
func DrawSpec(r *rand.Rand, client int, name string, lease uint32, mix *Workload) *logv1.VMSpec {
	files := mix.Files
	s := &logv1.VMSpec{
		Vcpus: uint32(1 + r.IntN(2)), MemoryMib: uint64(256 << r.IntN(4)),
		Source:      &logv1.VMSpec_Process{Process: &logv1.Process{Argv: []string{"/bin/vm"}}},
		Restart:     logv1.RestartPolicy_RESTART_POLICY_ALWAYS,
		OnHostLoss:  chance.Pick(r, logv1.OnHostLoss_ON_HOST_LOSS_REPLACE, logv1.OnHostLoss_ON_HOST_LOSS_REPLACE, logv1.OnHostLoss_ON_HOST_LOSS_WAIT),
		StopGraceMs: uint32(chance.Uniform(r, 1, 6)) * 1000,
		Priority:    int32(r.IntN(3)),
		Hypervisor:  logv1.Hypervisor_HYPERVISOR_PROCESS,
		Labels:      map[string]string{"a": "1", "b": "2", "client": fmt.Sprint(client)},
		Require:     nil,
	}
	if name[len(name)-1]%2 == 0 {
		a := r.IntN(3)
		modules := []*logv1.NixosModule{{Source: &logv1.NixosModule_Inline{Inline: fmt.Sprintf("{ a = %d; }", a)}}}
		if mix.LargeSpecs && a == 0 {
			modules[0].Source = &logv1.NixosModule_Inline{Inline: bulkyModule}
		}
		if files > 0 {
			modules = append(modules, FileModule(a%files))
		}
		s.Source = &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{Modules: modules}}
		s.Hypervisor = logv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
		s.Prebuild = uint32(r.IntN(3))
		if mix.NixShares {
			s.GetNixos().Shares = []*logv1.Share{{Tag: "data", Source: "/srv/0", MountPoint: "/data", ReadOnly: true}}
		}
	}
	if isFlake(name) {
		drawFlake(r, s)
	}
	if isImage(name, files) {
		drawImage(r, s)
	}
	if r.IntN(3) == 0 {
		s.Health = &logv1.Health{
			Probe:         &logv1.Health_Tcp{Tcp: &logv1.TCPProbe{Host: "10.0.0.1", Port: 80}},
			StartPeriodMs: uint32(1 + r.IntN(5000)), IntervalMs: uint32(chance.Uniform(r, 1000, 5000)), TimeoutMs: uint32(chance.Uniform(r, 100, 1000)),
			HealthyThreshold: uint32(1 + r.IntN(2)), UnhealthyThreshold: uint32(1 + r.IntN(3)),
		}
	}
	s.OnUpdate = chance.Pick(r, logv1.OnUpdate_ON_UPDATE_NEXT_START, logv1.OnUpdate_ON_UPDATE_RESTART)
	mark := r.Uint64()
	s.Labels["revision"] = fmt.Sprint(mark) // no two specs are equal
	drawVolumes(s, mark, mix.Volumes)
	drawShares(s, mark, mix.Shares)
	drawProgram(s, name, mark, mix)
	drawDisks(s, mark)
	drawRouted(s, name, mark)
	drawService(s, name, mark)
	switch r.IntN(10) {
	case 0, 1:
		s.Restart = logv1.RestartPolicy_RESTART_POLICY_NEVER
	case 2, 3:
		s.Restart = logv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
	case 4:
		if s.LeaseMs = LongOwnLeaseMs; mark>>40%4 != 0 {
			s.LeaseMs = lease + uint32(r.IntN(10))*1000
		}
	}
	return s
}

// File returns the artifact with the given content.
func File(holds string) *logv1.Artifact {
	sum := sha256.Sum256([]byte(holds))
	return &logv1.Artifact{Digest: hex.EncodeToString(sum[:]), Size: uint64(len(holds))}
}

// ImageMiB is the size of the disk that each uploaded file holds, as a qcow2 image would.
const ImageMiB = 64

// FileName returns the content of the i-th uploaded file, which is also its name in an operation.
func FileName(i int) string { return fmt.Sprintf("{ file = %d; }", i) }

// FileModule returns the i-th uploaded file as a NixOS module.
func FileModule(i int) *logv1.NixosModule {
	return &logv1.NixosModule{Source: &logv1.NixosModule_File{File: File(FileName(i))}}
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
func drawVolumes(s *logv1.VMSpec, mark uint64, most bool) {
	if s.GetImage() == nil || mark%2 != 0 && !most {
		return
	}
	s.Volumes = []*logv1.VolumeMount{{Volume: VolumeNames[mark>>8%uint64(len(VolumeNames))], ReadOnly: mark>>16%3 == 0 && !most}}
	if mark>>48%3 == 0 {
		s.Volumes = append(s.Volumes, &logv1.VolumeMount{Volume: VolumeNames[(mark>>8+1)%uint64(len(VolumeNames))], ReadOnly: mark>>52%3 == 0})
	}
	s.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_WAIT
}

// drawShares gives some image VMs a share. The choice derives from mark.
func drawShares(s *logv1.VMSpec, mark uint64, rate float64) {
	lot := chance.Scramble(mark ^ 0x5a5a)
	if s.GetImage() == nil || float64(lot>>11)/(1<<53) >= rate {
		return
	}
	s.Shares = []*logv1.Share{{Tag: "data", Source: []string{"/srv/0", "/srv/1", "/srv/2", "/srv/10"}[lot%4], ReadOnly: lot>>2&1 == 0}}
	if lot>>3%4 == 0 {
		s.Shares = append(s.Shares, &logv1.Share{Tag: "more", Source: fmt.Sprint("/srv/", lot>>5%3), ReadOnly: lot>>8&1 == 0})
	}
}

// usesTemplates reports whether the VM with this name may use templates.
func usesTemplates(name string, mx *Workload) bool {
	return mx.Templates > 0 && mx.Files > 0 && (name[len(name)-1]-'0')%4 == 3
}

// drawProgram turns eligible VMs into VMs with a program, most with templates. The choice derives from mark.
func drawProgram(s *logv1.VMSpec, name string, mark uint64, mx *Workload) {
	if !usesTemplates(name, mx) {
		return
	}
	s.Source = &logv1.VMSpec_Image{Image: ProgramImage()}
	s.Hypervisor = logv1.Hypervisor_HYPERVISOR_QEMU
	if float64(chance.Scramble(mark^0xa5a5)>>11)/(1<<53) >= mx.Templates {
		s.Template = logv1.TemplateUse_TEMPLATE_USE_OFF
	}
}

// ProgramImage returns an image whose agent starts a program.
func ProgramImage() *logv1.Image {
	return &logv1.Image{
		Kernel: File(FileName(0)), Initrd: File(FileName(0)), Program: &logv1.Program{Argv: []string{"serve"}},
		Disks: []*logv1.Disk{{Name: "root", Source: File(FileName(0)), ReadOnly: true}, {Name: "writable-layer", SizeMib: 64}},
	}
}

// drawRouted puts most VMs that can have interfaces on the default network, some with an alias and published
// ports. Each name has ports of its own, so no request is refused. The choices derive from mark.
func drawRouted(s *logv1.VMSpec, name string, mark uint64) {
	lot := chance.Scramble(mark ^ 0x3c3c)
	if s.GetProcess() != nil || lot%3 == 0 {
		if vmspec.JoinsDefaultNetwork(s) && lot>>8&1 == 0 {
			s.Networks = []*logv1.Interface{{Network: vmspec.NoNetwork}}
		}
		return
	}
	w := &logv1.Interface{Network: vmspec.DefaultNetwork}
	if lot>>8&1 == 0 {
		w.Aliases = []string{"service"}
	}
	if n, err := strconv.ParseUint(strings.TrimPrefix(name, "vm"), 10, 12); err == nil && lot>>9&1 == 0 {
		w.Ports = []*logv1.PortForward{{HostPort: 20_000 + 4*uint32(n), GuestPort: 80, Count: uint32(lot >> 10 % 4)}}
	}
	s.Networks = append(s.Networks, w)
}

// drawService makes half of the VMs replicas of one of two services. Those of one service share a port. The choices derive from mark.
func drawService(s *logv1.VMSpec, name string, mark uint64) {
	s.Service = []string{"", "", "", "shop/web", "shop/web", "blog/web"}[chance.Scramble(mark^0x6969)%6]
	for _, w := range s.Networks {
		if w.Network == vmspec.DefaultNetwork && s.Service == "shop/web" && strings.HasPrefix(name, "vm") {
			w.Ports = append(w.Ports, &logv1.PortForward{HostPort: 19_000, GuestPort: 80})
		}
	}
}

// LabelLossUnset is the label of specs whose author has not set on_host_loss.
const LabelLossUnset = "loss-left-open"

// drawDisks gives some image VMs no disk or a second one, and leaves on_host_loss unset for some.
// The choices derive from mark.
func drawDisks(s *logv1.VMSpec, mark uint64) {
	i := s.GetImage()
	if i == nil || len(s.Volumes)+len(s.Shares) > 0 || i.Program != nil {
		return
	}
	if mark>>24%3 == 0 {
		s.OnHostLoss, s.Labels[LabelLossUnset] = logv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED, "yes"
	}
	switch mark >> 32 % 4 {
	case 0:
		i.Disks = nil
	case 1:
		i.Disks = append(i.Disks, &logv1.Disk{Name: "more", SizeMib: 64})
	}
}

// inheritDisks turns s into an update of the spec that the client has read. The update keeps the
// disks, and an on_host_loss that the author never set.
func inheritDisks(s, read *logv1.VMSpec) {
	if s.GetImage() == nil || read.GetImage() == nil {
		return
	}
	for _, d := range read.GetImage().Disks {
		if !slices.ContainsFunc(s.GetImage().Disks, func(o *logv1.Disk) bool { return o.Name == d.Name }) {
			s.GetImage().Disks = append(s.GetImage().Disks, d)
		}
	}
	if read.Labels[LabelLossUnset] != "" && len(s.Volumes) == 0 {
		s.OnHostLoss, s.Labels[LabelLossUnset] = read.OnHostLoss, "yes"
	}
}

// ChoseReplace reports whether the owner of a VM has chosen that it starts with new disks when
// its host is lost.
func ChoseReplace(s *logv1.VMSpec) bool {
	return s.GetOnHostLoss() == logv1.OnHostLoss_ON_HOST_LOSS_REPLACE && s.Labels[LabelLossUnset] == ""
}

// missingDisks returns the names of the disks that a VM's record marks as missing.
func missingDisks(vm *logv1.VM) (names []string) {
	for _, d := range vm.GetDisks() {
		if d.Missing != "" {
			names = append(names, d.Name)
		}
	}
	return names
}

// PlainVM returns the base spec of transcripts, which list only the differing fields.
func PlainVM() *logv1.VMSpec {
	return &logv1.VMSpec{
		Vcpus: 1, MemoryMib: 256, Hypervisor: logv1.Hypervisor_HYPERVISOR_PROCESS,
		Source: &logv1.VMSpec_Process{Process: &logv1.Process{Argv: []string{"/bin/vm"}}},
	}
}
