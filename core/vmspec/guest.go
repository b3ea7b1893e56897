package vmspec

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	maxGuestOptions = 64      // entries of each list
	maxHostname     = 64      // the limit of Linux
	maxPids         = 1 << 22 // the limit of Linux
	// minProgramMiB is the least memory of a container image's program, as in Docker.
	minProgramMiB = 6
)

// guestMemoryMiB returns the memory of a VM whose program gets the memory of a spec. The rest is for the kernel,
// the agent, and the tables that grow with the memory and the vCPUs.
func guestMemoryMiB(s *blixardv1.VMSpec) uint64 {
	program := cmp.Or(s.MemoryMiB(), 512)
	return program + 96 + min(program, 4096)/32 + program/32 + 2*uint64(max(s.GetVcpus(), 1)-1)
}

// checkProgramMemory checks the memory of a spec with a container image.
func checkProgramMemory(s *blixardv1.VMSpec) *logv1.Error {
	const most = maxMemoryMiB / 16 * 15 // leaves enough for the guest
	if n := s.MemoryMiB(); n != 0 && (n < minProgramMiB || n > most) {
		return text.Invalid("spec.memory_bytes", text.SizeOutOfRange, n, minProgramMiB, most)
	}
	return nil
}

func checkGuestOptions(field string, g *blixardv1.GuestOptions) *logv1.Error {
	for _, name := range []struct{ field, value string }{{"hostname", g.GetHostname()}, {"domain_name", g.GetDomainName()}} {
		if name.value != "" && (len(name.value) > maxHostname || !bootspec.IsHostName(name.value)) {
			return text.Invalid(field+"."+name.field, text.GuestNameInvalid, name.value)
		}
	}
	if n := g.GetPidsLimit(); n > maxPids {
		return text.Invalid(field+".pids_limit", text.OutOfRange, n, 0, maxPids)
	}
	isWord := func(w string) bool { return w != "" && consistsOf(w, func(r rune) bool { return r > ' ' && r < 0x7f }) }
	isCapability := func(name string) bool { return bootspec.CapabilityMask(name) != 0 }
	for _, list := range []struct {
		field   string
		values  []string
		isValid func(string) bool
		refusal *text.Template
	}{
		{"extra_hosts", g.GetExtraHosts(), func(v string) bool { _, _, ok := bootspec.ParseExtraHost(v); return ok }, text.ExtraHostInvalid},
		{"dns", g.GetDns(), bootspec.IsAddress, text.NameServerInvalid},
		{"dns_search", g.GetDnsSearch(), bootspec.IsHostName, text.GuestNameInvalid},
		{"dns_options", g.GetDnsOptions(), isWord, text.WordInvalid},
		{"tmpfs", g.GetTmpfs(), func(v string) bool { _, _, _, ok := bootspec.ParseTmpfs(v); return ok }, text.TmpfsInvalid},
		{"ulimits", g.GetUlimits(), func(v string) bool { _, _, _, ok := bootspec.ParseUlimit(v); return ok }, text.UlimitInvalid},
		{"groups", g.GetGroups(), func(v string) bool { return isWord(v) && !strings.Contains(v, ":") }, text.WordInvalid},
		{"cap_drop", g.GetCapDrop(), isCapability, text.CapabilityInvalid},
		{"cap_add", g.GetCapAdd(), isCapability, text.CapabilityInvalid},
		{"sysctls", g.GetSysctls(), func(v string) bool { _, _, ok := bootspec.ParseSysctl(v); return ok }, text.SysctlInvalid},
	} {
		if n := len(list.values); n > maxGuestOptions {
			return text.Invalid(field+"."+list.field, text.TooMany, n, maxGuestOptions)
		}
		for i, v := range list.values {
			if len(v) > maxHostPath || !list.isValid(v) {
				return text.Invalid(fmt.Sprintf("%s.%s[%d]", field, list.field, i), list.refusal, v)
			}
		}
	}
	return nil
}

// checkTmpfsPoints checks that each tmpfs has a mount point of its own.
func checkTmpfsPoints(field string, g *blixardv1.GuestOptions, s *blixardv1.VMSpec) *logv1.Error {
	seen := map[string]bool{}
	for _, v := range s.GetVolumes() {
		seen[v.GetMountPoint()] = true
	}
	for _, share := range s.AttachedShares() {
		seen[share.GetMountPoint()] = true
	}
	for i, tmpfs := range g.GetTmpfs() {
		if dir, _, _, ok := bootspec.ParseTmpfs(tmpfs); ok && dir != "/dev/shm" {
			if err := checkMountPoint(fmt.Sprintf("%s.tmpfs[%d]", field, i), dir, seen); err != nil {
				return err
			}
		}
	}
	return nil
}
