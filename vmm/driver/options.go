package driver

import (
	"cmp"
	"strings"
	"syscall"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/container"
)

// applyGuestOptions adds the options of a spec, which the servers have validated.
func applyGuestOptions(c *container.Config, g *blixardv1.GuestOptions) {
	if g == nil {
		return
	}
	c.Hostname = cmp.Or(g.Hostname, c.Hostname)
	c.Options = container.Options{
		FixedHostname: g.Hostname != "", DomainName: g.DomainName, DNS: g.Dns, DNSSearch: g.DnsSearch, DNSOptions: g.DnsOptions,
		ReadOnly: g.ReadOnly, ShmBytes: g.ShmSizeBytes, Init: g.Init, Groups: g.Groups,
		Limits: container.Limits{
			Resources: map[int]syscall.Rlimit{}, DroppedCapabilities: bootspec.DroppedCapabilities(g.CapDrop, g.CapAdd), NoNewPrivileges: g.NoNewPrivileges,
			Pids: g.PidsLimit,
		},
	}
	for _, text := range g.ExtraHosts {
		name, address, _ := bootspec.ParseExtraHost(text)
		c.ExtraHosts = append(c.ExtraHosts, [2]string{strings.TrimPrefix(address, bootspec.HostGateway), name})
	}
	for _, text := range g.Sysctls {
		name, value, _ := bootspec.ParseSysctl(text)
		c.Sysctls = append(c.Sysctls, [2]string{name, value})
	}
	for _, text := range g.Ulimits {
		resource, soft, hard, _ := bootspec.ParseUlimit(text)
		c.Limits.Resources[resource] = syscall.Rlimit{Cur: soft, Max: hard}
	}
	for _, text := range g.Tmpfs {
		dir, flags, data, _ := bootspec.ParseTmpfs(text)
		c.Mounts = append(c.Mounts, container.Mount{Path: dir, Tmpfs: &container.Tmpfs{Flags: flags, Data: data}})
	}
}
