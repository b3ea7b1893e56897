package driver

import (
	"cmp"
	"syscall"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/guest/seccomp"
)

// applyGuestOptions adds the options of a spec to config. Parsing can't fail, because the servers have
// validated the options.
func applyGuestOptions(config *container.Container, options *blixardv1.GuestOptions) {
	if options == nil {
		return
	}

	if options.Hostname != "" {
		config.Hostname = options.Hostname
	}
	config.Options = container.Options{
		FixedHostname: options.Hostname != "",
		DomainName:    options.DomainName,
		DNS:           options.Dns,
		DNSSearch:     options.DnsSearch,
		DNSOptions:    options.DnsOptions,
		ReadOnly:      options.ReadOnly,
		ShmBytes:      options.ShmSizeBytes,
		Init:          options.Init,
		Groups:        options.Groups,
		Limits:        limitsOf(options),
	}

	for _, text := range options.ExtraHosts {
		name, address, _ := bootspec.ParseExtraHost(text)
		if address == bootspec.HostGateway {
			address = "" // the guest inserts its gateway
		}
		config.ExtraHosts = append(config.ExtraHosts, [2]string{address, name})
	}
	for _, text := range options.Sysctls {
		name, value, _ := bootspec.ParseSysctl(text)
		config.Sysctls = append(config.Sysctls, [2]string{name, value})
	}
	for _, text := range options.Tmpfs {
		dir, flags, data, _ := bootspec.ParseTmpfs(text)
		tmpfs := &container.Tmpfs{Flags: flags, Data: data}
		config.Mounts = append(config.Mounts, container.Mount{Path: dir, Tmpfs: tmpfs})
	}
}

func limitsOf(options *blixardv1.GuestOptions) container.Limits {
	resources := map[int]syscall.Rlimit{}
	for _, text := range options.Ulimits {
		resource, soft, hard, _ := bootspec.ParseUlimit(text)
		resources[resource] = syscall.Rlimit{Cur: soft, Max: hard}
	}

	return container.Limits{
		Resources:           resources,
		DroppedCapabilities: bootspec.DroppedCapabilities(options.CapDrop, options.CapAdd),
		NoNewPrivileges:     options.NoNewPrivileges,
		Pids:                options.PidsLimit,
	}
}

// applyPodOptions adds what only a container of a pod has: its relations, its part of the VM, and Docker's confinement.
func applyPodOptions(c *container.Container, spec *blixardv1.Container) {
	c.NetworkOf = cmp.Or(spec.NetworkOf, spec.Name)
	c.PIDOf = cmp.Or(spec.PidOf, spec.Name)
	c.IPCOf = cmp.Or(spec.IpcOf, spec.Name)
	for _, owner := range []string{spec.NetworkOf, spec.PidOf, spec.IpcOf} {
		if owner != "" {
			c.Needs = append(c.Needs, owner)
		}
	}
	for _, dependency := range spec.StartAfter {
		c.Needs = append(c.Needs, dependency.Name)
	}

	c.Limits.MemoryBytes = spec.MemoryBytes
	c.Limits.ReservedBytes = spec.MemoryReservationBytes
	c.Limits.CPUs = spec.Vcpus
	c.Limits.CPUShares = spec.CpuShares

	options := spec.GetProgram().GetGuest()
	if options.GetPrivileged() {
		c.Limits.DroppedCapabilities = 0
		return
	}
	c.Confined = true
	c.Devices = options.GetDevices()
	c.Limits.DroppedCapabilities = bootspec.DroppedByDocker(options.GetCapDrop(), options.GetCapAdd())
	if !options.GetSeccompUnconfined() {
		c.Limits.Filter = seccomp.DefaultFilter(bootspec.CapabilityNames(^c.Limits.DroppedCapabilities))
	}
}
