package vmspec

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Limits of a VM's spec. All other packages must support any spec within them.
const (
	maxVCPUs     = 256
	minMemoryMiB = 32
	maxMemoryMiB = 16 << 20
	maxDisks     = 16 // virtio-mmio has few slots
	maxBlobBytes = MaxDiskMiB << 20
	maxCmdline   = 1500 // x86 takes 2048 in all, and the executor adds its own
	maxDiskName  = 20
	maxLabels    = 256
	MaxName      = 63 // RFC 1123
	maxLabel     = 63
	maxArgv      = 4096
	maxEnv       = 4096
	maxProgram   = 128 << 10 // bytes of all of argv and env; as JSON, they must fit one request to the guest's agent
	minLeaseMs   = 1000
	maxLeaseMs   = 3600000
	MaxGraceMs   = 600000
	maxPriority  = 1000
)

// DefaultStopGraceMs is how long a guest or a container may take to stop, unless its spec has a time.
const DefaultStopGraceMs = 20_000

// OneOffClusterVersion is the cluster version that one_off needs.
const OneOffClusterVersion = 2

// ValidateVM returns the first error in a VM's name and spec, or nil. The API calls it to fail
// early, and Apply calls it again.
func ValidateVM(name string, spec *blixardv1.VMSpec) *logv1.Error {
	if err := ValidateName(name); err != nil {
		return err
	}
	if spec == nil {
		return text.Invalid("spec", text.SpecMissing)
	}
	if err := CheckNothingHidden(spec); err != nil {
		return err
	}
	// A flake chooses its own host name.
	if spec.GetNixos() != nil && !isNixosHostName(name) {
		return text.Invalid("name", text.NixosNameInvalid, name)
	}

	// These checks need the spec as its user has written it.
	if err := checkUnits(spec); err != nil {
		return err
	}
	if err := checkVariables(spec); err != nil {
		return err
	}
	if err := checkKernelVersion(spec); err != nil {
		return err
	}

	// The later checks depend on the configuration of a flake, which only its evaluation provides.
	if flake := spec.GetFlake(); flake != nil && flake.StorePath == "" {
		return runChecks(spec, checkEnums, checkVCPUs, checkMemory, checkFlake)
	}
	if err := checkTies(name, spec); err != nil {
		return err
	}

	switch {
	case spec.GetPod() != nil:
		return checkWrittenPod(spec)
	case bootspec.IsPod(spec):
		return checkEffectivePod(spec)
	case spec.GetImage() != nil:
		if err := checkImage(spec); err != nil {
			return err
		}
		spec = withPlaceholderImage(spec)
	}

	return runChecks(spec,
		checkEnums, checkVCPUs, checkMemory, checkCopies, CheckInterfaces,
		checkVolumes, checkDevices, checkShares, checkGuestMounts, checkFiles, checkSecrets,
		checkHypervisor, checkSource, checkScratchVolumes, checkSlots, checkProgramDisks,
		checkRequire, checkTimes, checkWeights, checkPolicies, checkHealth, checkService, checkDomains, checkDependencies)
}

// runChecks returns the error of the first check that fails. Each check may rely on the earlier ones.
func runChecks(spec *blixardv1.VMSpec, checks ...func(*blixardv1.VMSpec) *logv1.Error) *logv1.Error {
	for _, check := range checks {
		if err := check(spec); err != nil {
			return err
		}
	}
	return nil
}

func checkEnums(s *blixardv1.VMSpec) *logv1.Error {
	enums := []struct {
		field  string
		number int32
		names  map[int32]string
	}{
		{"spec.hypervisor", int32(s.GetHypervisor()), blixardv1.Hypervisor_name},
		{"spec.restart_policy", int32(s.GetRestartPolicy()), blixardv1.RestartPolicy_name},
		{"spec.machine", int32(s.GetMachine()), blixardv1.Machine_name},
		{"spec.template", int32(s.GetTemplate()), blixardv1.TemplateUse_name},
		{"spec.on_host_loss", int32(s.GetOnHostLoss()), blixardv1.OnHostLoss_name},
		{"spec.on_lease_end", int32(s.GetOnLeaseEnd()), blixardv1.OnLeaseEnd_name},
	}
	for _, enum := range enums {
		if _, known := enum.names[enum.number]; !known {
			return text.Invalid(enum.field, text.Unknown, enum.number, strings.Join(inOrder(enum.names), ", "))
		}
	}
	return nil
}

func checkVCPUs(s *blixardv1.VMSpec) *logv1.Error {
	if n := s.GetVcpus(); n > maxVCPUs {
		return text.Invalid("spec.vcpus", text.OutOfRange, n, 1, maxVCPUs)
	}
	return nil
}

func checkMemory(s *blixardv1.VMSpec) *logv1.Error {
	if n := s.MemoryMiB(); isSetOutside(n, minMemoryMiB, maxMemoryMiB) {
		return text.Invalid("spec.memory_bytes", text.SizeOutOfRange, n, minMemoryMiB, maxMemoryMiB)
	}
	return checkReservations(s)
}

func checkSource(s *blixardv1.VMSpec) *logv1.Error {
	switch src := s.GetSource().(type) {
	case *blixardv1.VMSpec_Boot:
		return checkBoot(src.Boot)
	case *blixardv1.VMSpec_Process:
		return checkProcess(src.Process)
	case *blixardv1.VMSpec_Nixos:
		return checkNixos(s)
	case *blixardv1.VMSpec_Flake:
		return checkFlake(s)
	}
	return text.Invalid("spec.source", text.SourceMissing)
}

func checkTimes(s *blixardv1.VMSpec) *logv1.Error {
	if ms := s.LeaseMs(); isSetOutside(ms, minLeaseMs, maxLeaseMs) {
		return durationOutOfRange("spec.lease", ms, minLeaseMs, maxLeaseMs)
	}
	if ms := s.StopGraceMs(); ms > MaxGraceMs {
		return durationOutOfRange("spec.stop_grace", ms, 0, MaxGraceMs)
	}
	return nil
}

// The range of CPU shares is that of Docker.
const (
	minCPUShares = 2
	maxCPUShares = 1 << 18
)

// checkWeights checks the fields that rank a VM among others.
func checkWeights(s *blixardv1.VMSpec) *logv1.Error {
	if n := s.GetPriority(); n < -maxPriority || n > maxPriority {
		return text.Invalid("spec.priority", text.OutOfRange, n, -maxPriority, maxPriority)
	}
	if n := s.GetCpuShares(); isSetOutside(n, minCPUShares, maxCPUShares) {
		return text.Invalid("spec.cpu_shares", text.OutOfRange, n, minCPUShares, maxCPUShares)
	}
	return nil
}

// checkPolicies checks when a VM is restarted, built and backed up.
func checkPolicies(s *blixardv1.VMSpec) *logv1.Error {
	if s.GetMaxRestarts() != 0 && s.GetRestartPolicy() != blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE {
		return text.Invalid("spec.max_restarts", text.MaxRestartsNeedsPolicy)
	}
	if s.GetOneOff() && s.GetRestartPolicy() != blixardv1.RestartPolicy_RESTART_POLICY_NEVER {
		return text.Invalid("spec.one_off", text.OneOffNeedsPolicy)
	}
	if s.GetPrebuild() != 0 && !NixBuilt(s) {
		return text.Invalid("spec.prebuild", text.PrebuildNeedsNix)
	}
	if s.BackupSystem != nil && !NixBuilt(s) {
		return text.Invalid("spec.backup_system", text.BackupSystemNeedsNix)
	}
	if _, known := blixardv1.OnUpdate_name[int32(s.GetOnUpdate())]; !known {
		return text.Invalid("spec.on_update", text.Unknown, s.GetOnUpdate(), "ON_UPDATE_NEXT_START or ON_UPDATE_RESTART")
	}
	if err := cmp.Or(CheckBackup(s.GetBackup()), checkBackupExclude(s)); err != nil {
		return err
	}
	return CheckPrebuild(s.GetPrebuild())
}

// CheckBackup returns an error unless the field backup of a VM or a volume is empty, off or a schedule.
func CheckBackup(policy string) *logv1.Error {
	if policy == "" || policy == calendar.Off {
		return nil
	}
	if _, isSchedule := calendar.Parse(policy); isSchedule {
		return nil
	}
	return text.Invalid("spec.backup", text.BackupPolicyInvalid, policy)
}

// firstError returns the first result of some independent checks that is not nil.
func firstError(results ...*logv1.Error) *logv1.Error { return cmp.Or(results...) }

// isSetOutside reports whether an optional number is set, and is not in the range from low to high.
func isSetOutside[N uint32 | uint64](n, low, high N) bool { return n != 0 && (n < low || n > high) }

// clamp returns the number from low to high that is nearest to n.
func clamp[N cmp.Ordered](n, low, high N) N { return min(max(n, low), high) }

// keysOf returns the sorted keys of m, and does not allocate for an empty map.
func keysOf(m map[string]string) []string {
	if len(m) == 0 {
		return nil
	}
	keys := make([]string, 0, len(m))
	// any order: sorted below
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// inOrder returns the names of an enum's values, in the order of their numbers.
func inOrder(names map[int32]string) []string {
	var out []string
	for _, n := range slices.Sorted(maps.Keys(names)) {
		out = append(out, names[n])
	}
	return out
}
