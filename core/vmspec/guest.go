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
	maxGuestOptions = 256     // entries of each list
	maxGuestValue   = 1024    // bytes of an entry
	maxHostname     = 64      // the limit of Linux
	maxPids         = 1 << 22 // the limit of Linux
	// minProgramMiB is the least memory of a container image's program, as in Docker.
	minProgramMiB = 6
	// defaultMemoryMiB is the memory of a spec that sets none.
	defaultMemoryMiB = 512
	// guestBaseMiB is the memory for the kernel and the agent.
	guestBaseMiB = 96
)

// guestMemoryMiB returns the memory of a VM whose program gets the memory of a spec. The rest is for the kernel,
// the agent, and the tables that grow with the memory and the vCPUs.
func guestMemoryMiB(s *blixardv1.VMSpec) uint64 {
	const perExtraVCPUMiB = 2
	program := cmp.Or(s.MemoryMiB(), defaultMemoryMiB)

	// The tables get a sixteenth of the first 4 GiB, and half as much of the rest.
	tables := min(program, 4096)/32 + program/32
	extraVCPUs := uint64(max(s.GetVcpus(), 1) - 1)
	return program + guestBaseMiB + tables + extraVCPUs*perExtraVCPUMiB
}

// checkProgramMemory checks the memory of a spec with a container image.
func checkProgramMemory(s *blixardv1.VMSpec) *logv1.Error {
	const most = maxMemoryMiB / 16 * 15 // leaves enough for the guest
	if n := s.MemoryMiB(); isSetOutside(n, minProgramMiB, most) {
		return text.Invalid("spec.memory_bytes", text.SizeOutOfRange, n, minProgramMiB, most)
	}
	return checkReservations(s)
}

func checkGuestOptions(field string, options *blixardv1.GuestOptions) *logv1.Error {
	if name := options.GetHostname(); name != "" && !isGuestName(name) {
		return text.Invalid(field+".hostname", text.GuestNameInvalid, name)
	}
	if name := options.GetDomainName(); name != "" && !isGuestName(name) {
		return text.Invalid(field+".domain_name", text.GuestNameInvalid, name)
	}
	if n := options.GetPidsLimit(); n > maxPids {
		return text.Invalid(field+".pids_limit", text.OutOfRange, n, 0, maxPids)
	}

	lists := []struct {
		field   string
		values  []string
		isValid func(string) bool
		refusal *text.Template
	}{
		{"extra_hosts", options.GetExtraHosts(), isExtraHost, text.ExtraHostInvalid},
		{"dns", options.GetDns(), bootspec.IsAddress, text.NameServerInvalid},
		{"dns_search", options.GetDnsSearch(), bootspec.IsHostName, text.GuestNameInvalid},
		{"dns_options", options.GetDnsOptions(), isVisibleWord, text.WordInvalid},
		{"tmpfs", options.GetTmpfs(), isTmpfs, text.TmpfsInvalid},
		{"binds", options.GetBinds(), isBind, text.BindInvalid},
		{"ulimits", options.GetUlimits(), isUlimit, text.UlimitInvalid},
		{"groups", options.GetGroups(), isGroup, text.WordInvalid},
		{"cap_drop", options.GetCapDrop(), isCapability, text.CapabilityInvalid},
		{"cap_add", options.GetCapAdd(), isCapability, text.CapabilityInvalid},
		{"sysctls", options.GetSysctls(), isSysctl, text.SysctlInvalid},
		{"devices", options.GetDevices(), isGuestDevice, text.GuestDeviceInvalid},
	}
	for _, list := range lists {
		if n := len(list.values); n > maxGuestOptions {
			return text.Invalid(field+"."+list.field, text.TooMany, n, maxGuestOptions)
		}
		for i, value := range list.values {
			if len(value) > maxGuestValue || !list.isValid(value) {
				return text.Invalid(fmt.Sprintf("%s.%s[%d]", field, list.field, i), list.refusal, value)
			}
		}
	}
	return nil
}

func isGuestName(s string) bool { return len(s) <= maxHostname && bootspec.IsHostName(s) }

func isGuestDevice(s string) bool { return isGuestPath(s) && strings.HasPrefix(s, "/dev/") }

func isVisibleWord(s string) bool { return s != "" && consistsOf(s, visibleRune) }

func isGroup(s string) bool { return isVisibleWord(s) && !strings.Contains(s, ":") }

func isCapability(s string) bool { return bootspec.CapabilityMask(s) != 0 }

func isExtraHost(s string) bool {
	_, _, ok := bootspec.ParseExtraHost(s)
	return ok
}

func isTmpfs(s string) bool {
	_, _, _, ok := bootspec.ParseTmpfs(s)
	return ok
}

func isBind(s string) bool {
	bind, ok := bootspec.ParseBind(s)
	return ok && isGuestPath(bind.Source) && isGuestPath(bind.Target)
}

func isUlimit(s string) bool {
	_, _, _, ok := bootspec.ParseUlimit(s)
	return ok
}

func isSysctl(s string) bool {
	_, _, ok := bootspec.ParseSysctl(s)
	return ok
}

// checkTmpfsPoints checks that each tmpfs has a mount point of its own.
func checkTmpfsPoints(field string, options *blixardv1.GuestOptions, s *blixardv1.VMSpec) *logv1.Error {
	seen := map[string]bool{}
	for _, volume := range s.GetVolumes() {
		seen[volume.GetMountPoint()] = true
	}
	for _, share := range s.AttachedShares() {
		seen[share.GetMountPoint()] = true
	}

	for i, tmpfs := range options.GetTmpfs() {
		// A tmpfs at /dev/shm is the one mount that is allowed below /dev.
		dir, _, _, ok := bootspec.ParseTmpfs(tmpfs)
		if !ok || dir == "/dev/shm" {
			continue
		}
		if err := checkMountPoint(fmt.Sprintf("%s.tmpfs[%d]", field, i), dir, seen); err != nil {
			return err
		}
	}
	return nil
}
