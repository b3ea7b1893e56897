package vmspec

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Limits of a VM's spec. All other packages must support any spec within them.
const (
	maxVCPUs     = 256
	minMemoryMiB = 32
	maxMemoryMiB = 16 << 20
	maxDisks     = 16 // virtio-mmio has few slots
	maxBlobBytes = MaxDiskMiB << 20
	maxCmdline   = 1500 // x86 takes 2048 in all, and the runner adds its own
	maxLabels    = 64
	MaxName      = 63 // RFC 1123
	maxLabel     = 63
	maxArgv      = 256
	maxEnv       = 256
	maxProgram   = 64 << 10 // bytes of all of argv and env
	minLeaseMs   = 1000
	maxLeaseMs   = 3600000
	MaxGraceMs   = 600000
	maxPriority  = 1000
)

// ValidateVM returns the first error in a VM's name and spec, or nil. The API calls it to fail
// early, and Apply calls it again. A change here therefore changes Apply, and needs a new
// cluster.Level.
func ValidateVM(name string, spec *blixardv1.VMSpec) *logv1.Error {
	if err := ValidateName(name); err != nil {
		return err
	}
	if spec == nil {
		return text.Invalid("spec", text.SpecMissing)
	}
	if err := ValidateDNSLabel(name); err != nil && NixBuilt(spec) {
		return err
	}
	if err := cmp.Or(checkUnits(spec), checkVariables(spec)); err != nil {
		return err
	}
	if c := spec.GetImage(); c != nil {
		if err := cmp.Or(checkContainer(c), checkProgramMemory(spec), checkTmpfsPoints("spec.image.guest", c.GetGuest(), spec)); err != nil {
			return err
		}
		spec = withPlaceholderImage(spec)
	}
	for _, check := range []func(*blixardv1.VMSpec) *logv1.Error{
		checkEnums, checkSize, checkCopies, CheckInterfaces, checkVolumes, checkDevices, checkShares, checkGuestMounts, checkFiles,
		checkSecrets, checkHypervisor, checkSource, checkSlots, checkProgramDisks, checkRequire, checkTimes, checkHealth, checkService,
	} {
		if err := check(spec); err != nil {
			return err
		}
	}
	return nil
}

// ValidateName checks the name of a VM, a volume, a network or a snapshot. The characters are those of Docker.
func ValidateName(name string) *logv1.Error {
	if name == "" || len(name) > MaxName || strings.ContainsAny(name[:1], "-._") || strings.Contains(name, "/") || !consistsOf(name, labelRune) {
		return text.Invalid("name", text.NameInvalid, name)
	}
	// Requests must not reach the disk of a VM by the name of its volume.
	if IsOwnVolumeName(name) {
		return text.Invalid("name", text.NameReserved, name)
	}
	return nil
}

// IsOwnVolumeName reports whether a name has the form VM.DISK.UID, as that of a volume which holds a VM's disk.
func IsOwnVolumeName(name string) bool {
	return strings.Count(name, ".") >= 2 && isUID(name[strings.LastIndexByte(name, '.')+1:])
}

func isUID(s string) bool {
	return strings.Contains(s, "-") && consistsOf(s, func(r rune) bool { return r >= '0' && r <= '9' || r == '-' })
}

// ValidateDNSLabel checks the name of a node, a user, a kind of device or a NixOS VM. These names are
// also in certificates or Nix expressions, so they are DNS labels in lower case.
func ValidateDNSLabel(name string) *logv1.Error {
	if name == "" || len(name) > MaxName || name[0] == '-' || name[len(name)-1] == '-' || !consistsOf(name, nameRune) {
		return text.Invalid("name", text.DNSLabelInvalid, name)
	}
	return nil
}

// ValidateDigest checks the name of an artifact.
func ValidateDigest(field, digest string) *logv1.Error {
	if len(digest) != 64 {
		return text.Invalid(field, text.DigestInvalid, digest)
	}
	for _, c := range []byte(digest) {
		if (c < '0' || c > '9') && (c < 'a' || c > 'f') {
			return text.Invalid(field, text.DigestInvalid, digest)
		}
	}
	return nil
}

// ValidateArtifact checks a reference to content.
func ValidateArtifact(field string, digest string, size uint64) *logv1.Error {
	if err := ValidateDigest(field+".digest", digest); err != nil {
		return err
	}
	if size == 0 {
		return text.Invalid(field+".size_bytes", text.ArtifactEmpty)
	}
	if size > maxBlobBytes {
		return text.Invalid(field+".size_bytes", text.ArtifactTooLarge, size)
	}
	return nil
}

func checkEnums(s *blixardv1.VMSpec) *logv1.Error {
	for _, e := range []struct {
		field  string
		number int32
		names  map[int32]string
	}{
		{"spec.hypervisor", int32(s.GetHypervisor()), blixardv1.Hypervisor_name},
		{"spec.restart_policy", int32(s.GetRestartPolicy()), blixardv1.RestartPolicy_name},
		{"spec.machine", int32(s.GetMachine()), blixardv1.Machine_name},
		{"spec.template", int32(s.GetTemplate()), blixardv1.TemplateUse_name},
		{"spec.on_host_loss", int32(s.GetOnHostLoss()), blixardv1.OnHostLoss_name},
	} {
		if _, ok := e.names[e.number]; !ok {
			return text.Invalid(e.field, text.Unknown, e.number, strings.Join(inOrder(e.names), ", "))
		}
	}
	return nil
}

func checkSize(s *blixardv1.VMSpec) *logv1.Error {
	if n := s.GetVcpus(); n > maxVCPUs {
		return text.Invalid("spec.vcpus", text.OutOfRange, n, 1, maxVCPUs)
	}
	if n := s.MemoryMiB(); n != 0 && (n < minMemoryMiB || n > maxMemoryMiB) {
		return text.Invalid("spec.memory_bytes", text.SizeOutOfRange, n, minMemoryMiB, maxMemoryMiB)
	}
	return nil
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

func checkBoot(i *blixardv1.BootImage) *logv1.Error {
	if i.GetKernel() == nil {
		return text.Invalid("spec.boot.kernel", text.KernelMissing)
	}
	if err := ValidateArtifact("spec.boot.kernel", i.GetKernel().GetDigest(), i.GetKernel().GetSizeBytes()); err != nil {
		return err
	}
	if r := i.GetInitrd(); r != nil {
		if err := ValidateArtifact("spec.boot.initrd", r.GetDigest(), r.GetSizeBytes()); err != nil {
			return err
		}
	}
	if err := checkCmdline(i.GetCmdline()); err != nil {
		return err
	}
	if err := checkProgram(i); err != nil {
		return err
	}
	if n := len(i.GetDisks()); n > maxDisks {
		return text.Invalid("spec.boot.disks", text.TooMany, n, maxDisks)
	}
	seen := map[string]bool{}
	total := uint64(0)
	for n, d := range i.GetDisks() {
		field := fmt.Sprintf("spec.boot.disks[%d]", n)
		if err := checkDisk(field, d); err != nil {
			return err
		}
		if err := checkDiskLimit(field, d.GetLimit()); err != nil {
			return err
		}
		if seen[d.GetName()] {
			return text.Invalid(field+".name", text.Duplicate, d.GetName())
		}
		seen[d.GetName()] = true
		// Each is at most 64 TiB and there are at most 16: no overflow.
		total += max(d.SizeMiB(), Mebibytes(d.GetSource().GetSizeBytes()))
	}
	if total > MaxDiskMiB {
		return text.Invalid("spec.boot.disks", text.DisksTooLarge, total)
	}
	return nil
}

func checkCmdline(c string) *logv1.Error {
	const field = "spec.boot.cmdline"
	if len(c) > maxCmdline {
		return text.Invalid(field, text.TextTooLong, len(c), maxCmdline)
	}
	if !consistsOf(c, func(r rune) bool { return r >= ' ' && r <= '~' }) {
		return text.Invalid(field, text.CmdlineInvalid)
	}
	return nil
}

func checkDisk(field string, d *blixardv1.Disk) *logv1.Error {
	if n := len(d.GetName()); n == 0 || n > 20 {
		return text.Invalid(field+".name", text.DiskNameInvalid, d.GetName())
	}
	if !consistsOf(d.GetName(), nameRune) {
		return text.Invalid(field+".name", text.DiskNameInvalid, d.GetName())
	}
	if d.SizeMiB() > MaxDiskMiB {
		return text.Invalid(field+".size_bytes", text.SizeOutOfRange, d.SizeMiB(), 1, MaxDiskMiB)
	}
	src := d.GetSource()
	if src == nil {
		if d.SizeMiB() == 0 {
			return text.Invalid(field+".size_bytes", text.DiskSizeMissing)
		}
		if d.GetReadOnly() {
			return text.Invalid(field+".read_only", text.ReadOnlyBlankDisk)
		}
		return nil
	}
	if err := ValidateArtifact(field+".source", src.GetDigest(), src.GetSizeBytes()); err != nil {
		return err
	}
	if need := Mebibytes(src.GetSizeBytes()); d.SizeMiB() != 0 && d.SizeMiB() < need {
		return text.Invalid(field+".size_bytes", text.DiskSmallerThanSource, d.SizeMiB(), need)
	}
	return nil
}

func checkProcess(p *blixardv1.Process) *logv1.Error {
	const argv, env = "spec.process.argv", "spec.process.env"
	if len(p.GetArgv()) == 0 {
		return text.Invalid(argv, text.ProgramMissing)
	}
	if a := p.GetArgv()[0]; !strings.HasPrefix(a, "/") || strings.HasSuffix(a, "/") {
		return text.Invalid(argv+"[0]", text.ProgramPathInvalid, a)
	}
	if n := len(p.GetArgv()); n > maxArgv {
		return text.Invalid(argv, text.TooMany, n, maxArgv)
	}
	if n := len(p.GetEnv()); n > maxEnv {
		return text.Invalid(env, text.TooMany, n, maxEnv)
	}
	size := 0
	for i, a := range p.GetArgv() {
		if err := checkWord(argv, a); err != nil {
			err.Field = fmt.Sprintf("%s[%d]", argv, i)
			return err
		}
		size += len(a)
	}
	for _, k := range keysOf(p.GetEnv()) {
		if k == "" || strings.Contains(k, "=") {
			return text.Invalid(env, text.VariableNameInvalid, k)
		}
		field := fmt.Sprintf("%s[%+q]", env, k)
		if err := checkWord(field, k); err != nil {
			return err
		}
		if err := checkWord(field, p.GetEnv()[k]); err != nil {
			return err
		}
		size += len(k) + len(p.GetEnv()[k])
	}
	if size > maxProgram {
		return text.Invalid("spec.process", text.ProgramTooLong, size, maxProgram)
	}
	return nil
}

// checkWord checks an argument or variable for execve: valid UTF-8 without NUL.
func checkWord(field, w string) *logv1.Error {
	if strings.ContainsRune(w, 0) {
		return text.Invalid(field, text.NULByte)
	}
	if !utf8.ValidString(w) {
		return text.Invalid(field, text.NotUTF8)
	}
	return nil
}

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

func checkRequire(s *blixardv1.VMSpec) *logv1.Error {
	return ValidateLabels("spec.require", s.GetRequire())
}

// ValidateLabels checks labels, of a VM, of a host or of a selector.
func ValidateLabels(field string, labels map[string]string) *logv1.Error {
	if n := len(labels); n > maxLabels {
		return text.Invalid(field, text.TooMany, n, maxLabels)
	}
	for _, k := range keysOf(labels) {
		if k == "" {
			return text.Invalid(field, text.LabelKeyMissing)
		}
		for _, w := range []string{k, labels[k]} {
			if len(w) > maxLabel {
				return text.Invalid(field, text.LabelInvalid, w)
			}
			if !consistsOf(w, labelRune) {
				return text.Invalid(field, text.LabelInvalid, w)
			}
		}
	}
	return nil
}

// The range of CPU shares is that of Docker.
const minCPUShares, maxCPUShares = 2, 1 << 18

func checkTimes(s *blixardv1.VMSpec) *logv1.Error {
	if n := s.LeaseMs(); n != 0 && (n < minLeaseMs || n > maxLeaseMs) {
		return durationOutOfRange("spec.lease", n, minLeaseMs, maxLeaseMs)
	}
	if n := s.StopGraceMs(); n > MaxGraceMs {
		return durationOutOfRange("spec.stop_grace", n, 0, MaxGraceMs)
	}
	if n := s.GetPriority(); n < -maxPriority || n > maxPriority {
		return text.Invalid("spec.priority", text.OutOfRange, n, -maxPriority, maxPriority)
	}
	if n := s.GetCpuShares(); n != 0 && (n < minCPUShares || n > maxCPUShares) {
		return text.Invalid("spec.cpu_shares", text.OutOfRange, n, minCPUShares, maxCPUShares)
	}
	if s.GetMaxRestarts() != 0 && s.GetRestartPolicy() != blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE {
		return text.Invalid("spec.max_restarts", text.MaxRestartsNeedsPolicy)
	}
	if s.GetPrebuild() != 0 && !NixBuilt(s) {
		return text.Invalid("spec.prebuild", text.PrebuildNeedsNix)
	}
	if _, known := blixardv1.OnUpdate_name[int32(s.GetOnUpdate())]; !known {
		return text.Invalid("spec.on_update", text.Unknown, s.GetOnUpdate(), "ON_UPDATE_NEXT_START or ON_UPDATE_RESTART")
	}
	return CheckPrebuild(s.GetPrebuild())
}

func nameRune(r rune) bool { return r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '-' }

func labelRune(r rune) bool {
	return nameRune(r) || r >= 'A' && r <= 'Z' || r == '.' || r == '_' || r == '/'
}

// consistsOf reports whether s is valid UTF-8 and has only good runes.
func consistsOf(s string, good func(rune) bool) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return !good(r) || r == unicode.ReplacementChar })
}

// Mebibytes converts bytes to MiB, rounding up without overflow.
func Mebibytes(bytes uint64) uint64 {
	if bytes > math.MaxUint64-(1<<20-1) {
		return bytes >> 20
	}
	return (bytes + 1<<20 - 1) >> 20
}

func inOrder(names map[int32]string) []string {
	var out []string
	for _, n := range slices.Sorted(maps.Keys(names)) {
		out = append(out, names[n])
	}
	return out
}

func durationOutOfRange(field string, ms, low, high uint32) *logv1.Error {
	return text.Invalid(field, text.DurationOutOfRange, text.Millis(ms), text.Millis(low), text.Millis(high))
}
