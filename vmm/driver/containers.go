package driver

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/container"
)

// configOf returns the configuration of the containers that the guest's agent runs.
func (b Boot) configOf(a *logv1.Assignment) *container.Config {
	config := &container.Config{VM: a.Name, Token: b.Token, StopGrace: a.GetSpec().GetStopGrace().AsDuration()}
	for _, nic := range b.NICs {
		config.Nets = append(config.Nets, nic.GuestConfig)
	}

	hostDomains := boot.HostSearchDomains()
	byName := map[string]*container.Container{}
	for _, ctr := range bootspec.Containers(a.GetSpec()) {
		c := containerOf(a, ctr)
		c.HostDomains = hostDomains
		c.AwaitClient = b.AwaitClient && !c.InPod()
		config.Containers = append(config.Containers, c)
		byName[c.Name] = c
	}

	for _, c := range config.Containers {
		useNetworkOf(c, byName[c.NetworkOf])
		addIndirectNeeds(c, byName)
	}
	return config
}

// addIndirectNeeds completes Needs and Depth, so that the order of a stop also holds if a container in between has exited.
func addIndirectNeeds(c *container.Container, byName map[string]*container.Container) {
	if isComplete := c.Depth > 0; isComplete {
		return
	}

	for _, name := range slices.Clone(c.Needs) {
		needed := byName[name]
		addIndirectNeeds(needed, byName) // a valid spec has no cycle
		c.Needs = append(c.Needs, needed.Needs...)
		c.Depth = max(c.Depth, needed.Depth+1)
	}
	slices.Sort(c.Needs)
	c.Needs = slices.Compact(c.Needs)
}

// useNetworkOf gives a container the interfaces of their owner, and as in Docker also its names and name servers.
func useNetworkOf(c, owner *container.Container) {
	c.Nets = owner.Nets
	c.Hostname = owner.Hostname
	c.FixedHostname = owner.FixedHostname
	c.DomainName = owner.DomainName
	c.ExtraHosts = owner.ExtraHosts
	c.DNS = owner.DNS
	c.DNSSearch = owner.DNSSearch
	c.DNSOptions = owner.DNSOptions
}

func containerOf(a *logv1.Assignment, ctr bootspec.Container) *container.Container {
	spec := ctr.Spec
	program := spec.GetBoot().GetProgram()
	c := &container.Container{
		Name:           ctr.Name,
		Image:          diskNameOf(ctr, bootspec.RootDisk),
		Hostname:       cmp.Or(ctr.Name, a.Name),
		Argv:           program.Argv,
		Dir:            program.WorkingDir,
		User:           program.User,
		Terminal:       program.Terminal,
		KeepInput:      program.KeepInput,
		StopSignal:     program.StopSignal,
		StopGrace:      spec.GetStopGrace().AsDuration(),
		Secrets:        container.Span{First: ctr.FirstSecret, Count: len(spec.Secrets)},
		Nets:           container.Span{First: ctr.FirstInterface, Count: len(spec.NetworkInterfaces())},
		WritableLayers: append([]uint64{program.WritableLayer}, program.KeptWritableLayers...),
	}
	for _, name := range slices.Sorted(maps.Keys(program.Env)) {
		c.Env = append(c.Env, name+"="+program.Env[name])
	}

	// The uploads come first, because a volume at the same path is filled with them.
	for i, path := range program.FilePaths {
		c.Mounts = append(c.Mounts, container.Mount{Disk: diskNameOf(ctr, bootspec.FilesDisk(i)), Path: path, ReadOnly: true, Content: true})
	}
	addVolumes(c, spec.Volumes, a.Spec.Volumes)
	addShares(c, spec.Shares, a.Spec.Shares)
	applyGuestOptions(c, program.Guest)
	if ctr.PodEntry != nil {
		applyPodOptions(c, ctr.PodEntry)
	}

	// A directory must be mounted before those below it, which have longer paths.
	slices.SortStableFunc(c.Mounts, func(a, b container.Mount) int { return len(a.Path) - len(b.Path) })
	for _, text := range program.Guest.GetBinds() {
		bind, _ := bootspec.ParseBind(text)
		c.Mounts = insertBind(c.Mounts, bind)
	}
	return c
}

// diskNameOf returns the name that the VM has for a disk of a container.
func diskNameOf(ctr bootspec.Container, name string) string {
	for _, disk := range ctr.Spec.GetBoot().GetDisks() {
		if disk.Name == name {
			return ctr.DiskName(disk)
		}
	}
	return name // the guest reports that it is missing
}

// addVolumes adds the volumes of a container, whose disks are named by the VM's list.
func addVolumes(c *container.Container, own, ofVM []*blixardv1.VolumeMount) {
	for _, volume := range own {
		disk := volume.Disk
		if i := slices.IndexFunc(ofVM, func(v *blixardv1.VolumeMount) bool { return v.Volume == volume.Volume }); i >= 0 {
			disk = ofVM[i].Disk
		}

		if volume.MountPoint == "" {
			c.RawDisks = append(c.RawDisks, container.Disk{Name: disk, ReadOnly: volume.ReadOnly})
			continue
		}
		c.Mounts = append(c.Mounts, container.Mount{
			Disk:     disk,
			Volume:   volume.Volume,
			Subpath:  volume.Subpath,
			Path:     volume.MountPoint,
			ReadOnly: volume.ReadOnly,
			NoCopy:   volume.NoCopy,
			Sync:     volume.Sync,
		})
	}
}

// addShares adds the shares of a container. The VM's share with the same tag may be a directory further up.
func addShares(c *container.Container, own, ofVM []*blixardv1.Share) {
	for _, share := range own {
		if share.MountPoint == "" {
			continue
		}

		mount := container.Mount{Share: share.Tag, Path: share.MountPoint, ReadOnly: share.ReadOnly, Content: share.User != ""}
		if i := slices.IndexFunc(ofVM, func(s *blixardv1.Share) bool { return s.Tag == share.Tag }); i >= 0 {
			mount.Subpath = strings.Trim(strings.TrimPrefix(share.Source, ofVM[i].Source), "/")
		}
		c.Mounts = append(c.Mounts, mount)
	}
}

// insertBind adds a bind mount after the mounts that contain its source or its target, and before those below its target.
func insertBind(mounts []container.Mount, bind bootspec.Bind) []container.Mount {
	var before, after []container.Mount
	for _, mount := range mounts {
		isBelowTarget := bootspec.Within(mount.Path, []string{bind.Target})
		hasSource := bootspec.Within(bind.Source, []string{mount.Path})
		if isBelowTarget && !hasSource {
			after = append(after, mount)
		} else {
			before = append(before, mount)
		}
	}
	return slices.Concat(before, []container.Mount{{Bind: bind.Source, Path: bind.Target, ReadOnly: bind.ReadOnly}}, after)
}
