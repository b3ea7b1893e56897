package bootspec

import (
	"math"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The parsers of the lists in GuestOptions. Each reports whether its text is valid.

// HostGateway stands for the gateway of a VM in an extra host.
const HostGateway = "host-gateway"

var hostName = regexp.MustCompile(`^[\w.-]{1,253}$`)

// IsHostName reports whether a name can be written to /etc/hosts and /etc/resolv.conf.
func IsHostName(name string) bool { return hostName.MatchString(name) }

// IsAddress reports whether a text is an IP address without a zone.
func IsAddress(text string) bool {
	a, err := netip.ParseAddr(text)
	return err == nil && a.Zone() == ""
}

// ParseExtraHost parses NAME:ADDRESS or NAME=ADDRESS.
func ParseExtraHost(text string) (name, address string, ok bool) {
	name, address, hasEquals := strings.Cut(text, "=")
	if !hasEquals {
		name, address, _ = strings.Cut(text, ":")
	}

	address = strings.Trim(address, "[]")
	isValidAddress := address == HostGateway || IsAddress(address)
	return name, address, IsHostName(name) && isValidAddress
}

// limitNames are the names of limits, in the order of their numbers in Linux.
var limitNames = strings.Fields("cpu fsize data stack core rss nproc nofile memlock as locks sigpending msgqueue nice rtprio rttime")

// ParseUlimit parses NAME=SOFT[:HARD], and returns the arguments of setrlimit(2).
func ParseUlimit(text string) (resource int, soft, hard uint64, ok bool) {
	name, values, _ := strings.Cut(text, "=")
	softText, hardText, hasHard := strings.Cut(values, ":")
	if !hasHard {
		hardText = softText
	}

	resource = slices.Index(limitNames, name)
	signedSoft, softErr := strconv.ParseInt(softText, 10, 64)
	signedHard, hardErr := strconv.ParseInt(hardText, 10, 64)
	parsed := resource >= 0 && softErr == nil && hardErr == nil

	// The conversion turns -1 into RLIM_INFINITY, so the limits are compared after it.
	soft = uint64(signedSoft)
	hard = uint64(signedHard)
	inRange := min(signedSoft, signedHard) >= -1 && soft <= hard
	return resource, soft, hard, parsed && inRange
}

// capabilityNames are in the order of their numbers in Linux.
var capabilityNames = []string{
	"CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID", "SETPCAP", "LINUX_IMMUTABLE",
	"NET_BIND_SERVICE", "NET_BROADCAST", "NET_ADMIN", "NET_RAW", "IPC_LOCK", "IPC_OWNER", "SYS_MODULE", "SYS_RAWIO", "SYS_CHROOT", "SYS_PTRACE",
	"SYS_PACCT", "SYS_ADMIN", "SYS_BOOT", "SYS_NICE", "SYS_RESOURCE", "SYS_TIME", "SYS_TTY_CONFIG", "MKNOD", "LEASE", "AUDIT_WRITE",
	"AUDIT_CONTROL", "SETFCAP", "MAC_OVERRIDE", "MAC_ADMIN", "SYSLOG", "WAKE_ALARM", "BLOCK_SUSPEND", "AUDIT_READ", "PERFMON", "BPF",
	"CHECKPOINT_RESTORE",
}

const (
	allCapabilities = math.MaxUint64
	// dockerCapabilities has the bits of the capabilities that Docker gives a container by default.
	dockerCapabilities = 0xa80425fb
)

// CapabilityMask returns the bits of capabilities such as NET_RAW, cap_net_raw or ALL. An unknown name has none.
func CapabilityMask(names ...string) (mask uint64) {
	for _, name := range names {
		name = strings.ToUpper(name)
		if name == "ALL" {
			return allCapabilities
		}
		if i := slices.Index(capabilityNames, strings.TrimPrefix(name, "CAP_")); i >= 0 {
			mask |= 1 << i
		}
	}
	return mask
}

// DroppedCapabilities returns the bits of the capabilities that a program lacks. A program has all of them by default.
// If any is dropped, the program starts from Docker's defaults instead, unless ALL is added.
func DroppedCapabilities(drop, add []string) uint64 {
	if CapabilityMask(drop...) == 0 {
		return 0
	}
	return DroppedByDocker(drop, add)
}

// DroppedByDocker is like DroppedCapabilities, but always starts from Docker's defaults, as a container of a pod does.
func DroppedByDocker(drop, add []string) uint64 {
	dropped := CapabilityMask(drop...)
	added := CapabilityMask(add...)
	if added == allCapabilities {
		return dropped
	}

	kept := (dockerCapabilities &^ dropped) | added
	return ^kept
}

// CapabilityNames returns the names for the bits of capabilities, such as CAP_CHOWN.
func CapabilityNames(mask uint64) (names []string) {
	for i, name := range capabilityNames {
		if mask&(1<<i) != 0 {
			names = append(names, "CAP_"+name)
		}
	}
	return names
}

var namespacedSysctl = regexp.MustCompile(`^(net\.|fs\.mqueue\.|kernel\.(msgmax|msgmnb|msgmni|sem|shmall|shmmax|shmmni|shm_rmid_forced|domainname)$)`)

// IsNamespacedSysctl reports whether a parameter of the kernel affects only one container. Docker accepts no others.
func IsNamespacedSysctl(name string) bool { return namespacedSysctl.MatchString(name) }

var sysctl = regexp.MustCompile(`^([\w-]+(?:\.[\w-]+)+)=([ -~]*)$`)

// ParseSysctl parses NAME=VALUE.
func ParseSysctl(text string) (name, value string, ok bool) {
	if m := sysctl.FindStringSubmatch(text); m != nil {
		return m[1], m[2], true
	}
	return "", "", false
}

// The flags of mount(2).
const (
	mountReadOnly    = 1 << 0
	mountNoSUID      = 1 << 1
	mountNoDev       = 1 << 2
	mountNoExec      = 1 << 3
	mountSync        = 1 << 4
	mountNoAtime     = 1 << 10
	mountNoDirAtime  = 1 << 11
	mountRelatime    = 1 << 21
	mountStrictAtime = 1 << 24
)

// mountFlags has the flags that each option sets and clears.
var mountFlags = map[string]struct{ set, clear uint32 }{
	"defaults":      {},
	"private":       {},
	"rprivate":      {},
	"ro":            {set: mountReadOnly},
	"rw":            {clear: mountReadOnly},
	"nosuid":        {set: mountNoSUID},
	"suid":          {clear: mountNoSUID},
	"nodev":         {set: mountNoDev},
	"dev":           {clear: mountNoDev},
	"noexec":        {set: mountNoExec},
	"exec":          {clear: mountNoExec},
	"sync":          {set: mountSync},
	"async":         {clear: mountSync},
	"noatime":       {set: mountNoAtime},
	"atime":         {clear: mountNoAtime},
	"nodiratime":    {set: mountNoDirAtime},
	"diratime":      {clear: mountNoDirAtime},
	"relatime":      {set: mountRelatime},
	"norelatime":    {clear: mountRelatime},
	"strictatime":   {set: mountStrictAtime},
	"nostrictatime": {clear: mountStrictAtime},
}

var tmpfsOption = regexp.MustCompile(`^((size|nr_blocks|nr_inodes)=\d+[kKmMgGtT]?|size=\d+%|mode=[0-7]{1,5}|[ug]id=\d+)$`)

// ParseTmpfs parses PATH[:OPTIONS], and returns the arguments of mount(2). The defaults are Docker's.
func ParseTmpfs(text string) (dir string, flags uint32, data string, ok bool) {
	dir, options, _ := strings.Cut(text, ":")
	isComma := func(r rune) bool { return r == ',' }

	flags = mountNoSUID | mountNoDev | mountNoExec
	var dataOptions []string
	for _, option := range strings.FieldsFunc(options, isComma) {
		change, isFlag := mountFlags[option]
		switch {
		case isFlag:
			flags &^= change.clear
			flags |= change.set
		case tmpfsOption.MatchString(option):
			dataOptions = append(dataOptions, option)
		default:
			return "", 0, "", false
		}
	}
	return path.Clean(dir), flags, strings.Join(dataOptions, ","), path.IsAbs(dir)
}

// Bind is an entry of GuestOptions.binds.
type Bind struct {
	Source, Target string
	ReadOnly       bool
}

func (b Bind) String() string {
	if b.ReadOnly {
		return b.Source + ":" + b.Target + ":ro"
	}
	return b.Source + ":" + b.Target
}

// ParseBind parses SOURCE:TARGET[:ro]. It does not check the paths.
func ParseBind(text string) (Bind, bool) {
	paths, isReadOnly := strings.CutSuffix(text, ":ro")
	source, target, hasTarget := strings.Cut(paths, ":")
	return Bind{Source: source, Target: target, ReadOnly: isReadOnly}, hasTarget
}

// HasGuestMount reports whether a tmpfs or a bind mount is at a path. options may be nil.
func HasGuestMount(options *blixardv1.GuestOptions, at string) bool {
	for _, text := range options.GetBinds() {
		if bind, _ := ParseBind(text); bind.Target == at {
			return true
		}
	}
	return slices.ContainsFunc(options.GetTmpfs(), func(text string) bool {
		dir, _, _, _ := ParseTmpfs(text)
		return dir == at
	})
}
