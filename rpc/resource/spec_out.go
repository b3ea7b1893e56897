package resource

import (
	"google.golang.org/protobuf/types/known/durationpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Lists return thousands of specs, so this direction is written out for speed. The other direction
// (spec.go) uses reflection, because its errors need the paths of fields.

// Spec converts the spec of a record, without its labels.
func Spec(s *logv1.VMSpec) *blixardv1.VMSpec {
	if s == nil {
		return nil
	}
	out := &blixardv1.VMSpec{
		Hypervisor: blixardv1.Hypervisor(s.Hypervisor), Vcpus: s.Vcpus, MemoryBytes: s.MemoryMib * mib, Machine: blixardv1.Machine(s.Machine),
		Template:   blixardv1.TemplateUse(s.Template),
		Interfaces: Each(s.Networks, networkInterface), Volumes: convertMounts(s.Volumes), Shares: Each(s.Shares, convertShare),
		Devices: Each(s.Devices, func(d *logv1.DeviceRequest) *blixardv1.DeviceRequest {
			return &blixardv1.DeviceRequest{Kind: d.Kind, Count: d.Count}
		}),
		RestartPolicy: blixardv1.RestartPolicy(s.Restart), OnHostLoss: blixardv1.OnHostLoss(s.OnHostLoss), OnUpdate: blixardv1.OnUpdate(s.OnUpdate),
		Health: convertHealth(s.Health), Require: s.Require, Priority: s.Priority, Copies: s.Copies, MaxRestarts: s.MaxRestarts, CpuShares: s.CpuShares,
		Service: s.Service,
		Lease:   optionalDuration(s.LeaseMs), StopGrace: optionalDuration(s.StopGraceMs), Prebuild: s.Prebuild, DeleteAfterEnd: s.DeleteAfterEnd,
		Secrets: Each(s.Secrets, secretMount),
	}
	switch src := s.Source.(type) {
	case *logv1.VMSpec_Image:
		out.Source = &blixardv1.VMSpec_Boot{Boot: bootImage(src.Image)}
	case *logv1.VMSpec_Container:
		c := src.Container
		out.Source = &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{
			Reference: c.Reference, Entrypoint: c.Entrypoint, Args: c.Args, Env: c.Env, WorkingDir: c.WorkingDir, User: c.User, Guest: guestOptions(c.Guest),
			Files: Each(c.Files, func(f *logv1.MountedFiles) *blixardv1.MountedFiles {
				return &blixardv1.MountedFiles{Source: imageRef(f.Source), MountPoint: f.MountPoint}
			}),
			SizeBytes: c.SizeMib * mib, Terminal: c.Terminal, Volumes: c.Volumes, StopSignal: c.StopSignal, KeepInput: c.KeepInput,
		}}
	case *logv1.VMSpec_Process:
		out.Source = &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: src.Process.Argv, Env: src.Process.Env}}
	case *logv1.VMSpec_Nixos:
		n := src.Nixos
		out.Interfaces, out.Shares = append(Each(n.Networks, nixosInterface), out.Interfaces...), Each(n.Shares, convertShare)
		to := &blixardv1.Nixos{
			Disks: Each(n.Volumes, nixosDisk), Modules: Each(n.Modules, convertModule), FlakeModules: n.FlakeModules, Init: n.Init, VsockCid: n.VsockCid,
		}
		if k := n.Kernel; k != nil {
			to.Kernel = &blixardv1.Kernel{Package: k.Package, Params: k.Params}
		}
		out.Source = &blixardv1.VMSpec_Nixos{Nixos: to}
	case *logv1.VMSpec_Flake:
		to := &blixardv1.Flake{Attribute: src.Flake.Attribute, StorePath: src.Flake.StorePath, Config: microvmConfig(src.Flake.Config)}
		switch from := src.Flake.From.(type) {
		case *logv1.Flake_Ref:
			to.From = &blixardv1.Flake_Ref{Ref: from.Ref}
		case *logv1.Flake_Closure:
			to.From = &blixardv1.Flake_Closure{Closure: imageRef(from.Closure)}
		case *logv1.Flake_Packed:
			to.From = &blixardv1.Flake_Packed{Packed: imageRef(from.Packed)}
		}
		out.Source = &blixardv1.VMSpec_Flake{Flake: to}
	}
	return out
}

// bootImage copies scalar fields by name, so that a new option of the hypervisor needs no code here.
func bootImage(i *logv1.Image) *blixardv1.BootImage {
	out := &blixardv1.BootImage{Kernel: imageRef(i.Kernel), Initrd: imageRef(i.Initrd), Disks: Each(i.Disks, convertDisk), Program: convertProgram(i.Program)}
	from, to := i.ProtoReflect(), out.ProtoReflect()
	fields := to.Descriptor().Fields()
	for n := range fields.Len() {
		f := fields.Get(n)
		if f.Message() != nil || f.IsList() {
			continue
		}
		if twin := twins[f]; twin != nil && twin.Name() == f.Name() && from.Has(twin) {
			to.Set(f, from.Get(twin))
		}
	}
	return out
}

func convertProgram(p *logv1.Program) *blixardv1.Program {
	if p == nil {
		return nil
	}
	return &blixardv1.Program{
		Argv: p.Argv, Env: p.Env, WorkingDir: p.WorkingDir, User: p.User, StopSignal: p.StopSignal, Terminal: p.Terminal, KeepInput: p.KeepInput,
		Guest: guestOptions(p.Guest), FilePaths: p.FilePaths, Image: p.Image, WritableLayer: p.WritableLayer, KeptWritableLayers: p.KeptWritableLayers,
	}
}

func guestOptions(g *logv1.GuestOptions) *blixardv1.GuestOptions {
	if g == nil {
		return nil
	}
	return &blixardv1.GuestOptions{
		Hostname: g.Hostname, DomainName: g.DomainName, ExtraHosts: g.ExtraHosts, Dns: g.Dns, DnsSearch: g.DnsSearch, DnsOptions: g.DnsOptions,
		Tmpfs: g.Tmpfs, ReadOnly: g.ReadOnly, Ulimits: g.Ulimits, ShmSizeBytes: g.ShmSizeBytes, Init: g.Init, Groups: g.Groups, Sysctls: g.Sysctls,
		CapDrop: g.CapDrop, CapAdd: g.CapAdd, NoNewPrivileges: g.NoNewPrivileges, PidsLimit: g.PidsLimit,
	}
}

// Each converts a list.
func Each[T, U any](list []T, f func(T) U) (out []U) {
	for _, x := range list {
		out = append(out, f(x))
	}
	return out
}

// optionalDuration converts milliseconds, and returns nil for 0, which means the default.
func optionalDuration(ms uint32) *durationpb.Duration {
	if ms == 0 {
		return nil
	}
	return durationFromMs(ms)
}

func imageRef(a *logv1.Artifact) *blixardv1.ImageRef {
	if a == nil {
		return nil
	}
	return &blixardv1.ImageRef{Digest: a.Digest, SizeBytes: a.Size}
}

func convertDisk(d *logv1.Disk) *blixardv1.Disk {
	return &blixardv1.Disk{Name: d.Name, Source: imageRef(d.Source), SizeBytes: d.SizeMib * mib, ReadOnly: d.ReadOnly, Limit: convertLimit(d.Limit)}
}

func convertLimit(l *logv1.DiskLimit) *blixardv1.DiskLimit {
	if l == nil {
		return nil
	}
	return &blixardv1.DiskLimit{BytesPerSecond: l.BytesPerSecond, OpsPerSecond: l.OpsPerSecond}
}

// convertMounts leaves out the volumes that hold the VM's own disks.
func convertMounts(list []*logv1.VolumeMount) (out []*blixardv1.VolumeMount) {
	for _, m := range list {
		if !m.Own {
			out = append(out, &blixardv1.VolumeMount{
				Volume: m.Volume, ReadOnly: m.ReadOnly, Disk: m.Disk, Limit: convertLimit(m.Limit), MountPoint: m.MountPoint, NoCopy: m.NoCopy,
			})
		}
	}
	return out
}

func convertShare(s *logv1.Share) *blixardv1.Share {
	return &blixardv1.Share{Tag: s.Tag, Source: s.Source, MountPoint: s.MountPoint, ReadOnly: s.ReadOnly, User: s.User}
}

func networkInterface(n *logv1.Interface) *blixardv1.Interface {
	out := &blixardv1.Interface{
		Address: n.Address, Mac: n.Mac, Receive: convertBandwidth(n.Receive), Send: convertBandwidth(n.Send),
		Ports: Each(n.Ports, portForward), Aliases: n.Aliases,
	}
	if n.Network != "" {
		out.Kind = &blixardv1.Interface_Network{Network: n.Network}
	}
	return out
}

func portForward(p *logv1.PortForward) *blixardv1.PortForward {
	return &blixardv1.PortForward{Address: p.Address, HostPort: p.HostPort, GuestPort: p.GuestPort, Count: p.Count, Protocol: blixardv1.Protocol(p.Protocol)}
}

func microvmConfig(c *logv1.MicrovmConfig) *blixardv1.MicrovmConfig {
	if c == nil {
		return nil
	}
	return &blixardv1.MicrovmConfig{
		Hypervisor: blixardv1.Hypervisor(c.Hypervisor), Vcpus: c.Vcpus, MemoryBytes: c.MemoryMib * mib, DiskBytes: c.DiskMib * mib,
		HostPaths: c.HostPaths, HostVolumes: c.HostVolumes, HostInterfaces: c.HostInterfaces, PciDevices: c.PciDevices, Ports: Each(c.Ports, portForward),
		Stateless: c.Stateless, HasInterfaces: c.HasInterfaces, HostLinks: c.HostLinks, NeedsBridgeHelper: c.NeedsBridgeHelper,
		OtherStorage: c.OtherStorage, Volumes: Each(c.Volumes, func(v *logv1.MicrovmVolume) *blixardv1.MicrovmVolume {
			return &blixardv1.MicrovmVolume{Image: v.Image, SizeBytes: v.SizeMib * mib}
		}),
	}
}

func convertBandwidth(b *logv1.Bandwidth) *blixardv1.Bandwidth {
	if b == nil {
		return nil
	}
	return &blixardv1.Bandwidth{BytesPerSecond: b.BytesPerSecond, BurstBytes: b.BurstBytes}
}

func nixosInterface(n *logv1.Network) *blixardv1.Interface {
	if t := n.GetTap(); t != nil {
		return &blixardv1.Interface{Kind: &blixardv1.Interface_Tap{Tap: &blixardv1.TapInterface{Name: t.Id, Bridge: t.Bridge}}, Mac: t.Mac}
	}
	return &blixardv1.Interface{Kind: &blixardv1.Interface_User{User: &blixardv1.UserInterface{}}, Mac: n.GetUser().GetMac()}
}

func nixosDisk(v *logv1.Volume) *blixardv1.NixosDisk {
	if d := v.GetData(); d != nil {
		return &blixardv1.NixosDisk{Path: d.Path, SizeBytes: d.SizeMib * mib, ReadOnly: d.ReadOnly, MountPoint: d.MountPoint}
	}
	return &blixardv1.NixosDisk{MountPoint: "/", SizeBytes: v.GetRoot().GetSizeMib() * mib}
}

func convertModule(m *logv1.NixosModule) *blixardv1.NixosModule {
	switch src := m.Source.(type) {
	case *logv1.NixosModule_Inline:
		return &blixardv1.NixosModule{Source: &blixardv1.NixosModule_Inline{Inline: src.Inline}}
	case *logv1.NixosModule_File:
		return &blixardv1.NixosModule{Source: &blixardv1.NixosModule_File{File: imageRef(src.File)}}
	case *logv1.NixosModule_FlakePart:
		return &blixardv1.NixosModule{Source: &blixardv1.NixosModule_FlakePart{FlakePart: src.FlakePart}}
	}
	return &blixardv1.NixosModule{}
}

func convertHealth(h *logv1.Health) *blixardv1.Health {
	if h == nil {
		return nil
	}
	out := &blixardv1.Health{
		StartPeriod: optionalDuration(h.StartPeriodMs), Interval: optionalDuration(h.IntervalMs), Timeout: optionalDuration(h.TimeoutMs),
		HealthyThreshold: h.HealthyThreshold, UnhealthyThreshold: h.UnhealthyThreshold, StartInterval: optionalDuration(h.StartIntervalMs),
	}
	switch p := h.Probe.(type) {
	case *logv1.Health_Process:
		out.Probe = &blixardv1.Health_Process{Process: &blixardv1.ProcessProbe{}}
	case *logv1.Health_Agent:
		out.Probe = &blixardv1.Health_Agent{Agent: &blixardv1.AgentProbe{}}
	case *logv1.Health_Command:
		out.Probe = &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{Argv: p.Command.Argv}}
	case *logv1.Health_Tcp:
		out.Probe = &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: p.Tcp.Host, Port: p.Tcp.Port}}
	case *logv1.Health_Http:
		out.Probe = &blixardv1.Health_Http{Http: &blixardv1.HTTPProbe{Host: p.Http.Host, Port: p.Http.Port, Path: p.Http.Path, Status: p.Http.Status}}
	}
	return out
}
