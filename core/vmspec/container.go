package vmspec

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// DefaultSparseMiB is the default size of a writable layer and of a volume.
const DefaultSparseMiB = 20 << 10

const (
	minWritableLayerMiB   = 16
	maxReference          = 255
	maxReferences         = 64
	maxKeptWritableLayers = 8
	maxStopSignal         = 20
	maxImageVolumes       = 64
	maxConfigValue        = 1024 // bytes of an image's architecture, working directory, user or stop signal
)

// ImageReference returns the name under which the cluster stores an image: nginx, nginx:latest
// and docker.io/library/nginx are the same one.
func ImageReference(field, name string) (string, *logv1.Error) {
	reference := strings.TrimPrefix(name, "index.docker.io/")
	reference = strings.TrimPrefix(reference, "docker.io/")
	if short := strings.TrimPrefix(reference, "library/"); !strings.Contains(short, "/") {
		reference = short
	}

	// Only the last part can have a tag or a digest. An earlier colon belongs to the port of a registry.
	last := reference[strings.LastIndexByte(reference, '/')+1:]
	if !strings.ContainsAny(last, ":@") && last != "" {
		reference += ":latest"
	}

	if !isReference(reference) {
		return "", text.Invalid(field, text.ReferenceInvalid, name)
	}
	return reference, nil
}

func isReference(s string) bool {
	if !isToken(s, maxReference, referenceRune) || startsWithAny(s, "-./:@_") {
		return false
	}
	hasEmptyPart := strings.Contains(s, "//") || strings.Contains(s, "..")
	endsInSeparator := strings.ContainsAny(s[len(s)-1:], "/:@")
	return !hasEmptyPart && !endsInSeparator
}

func referenceRune(r rune) bool { return labelRune(r) || r == ':' || r == '@' }

// ValidateImageName checks the name of a kernel, an initrd or a disk image, such as debian.img.
func ValidateImageName(name string) *logv1.Error {
	if !isResourceName(name) {
		return text.Invalid("name", text.ImageNameInvalid, name)
	}
	return nil
}

// ValidateContainer checks the configuration of a container image.
func ValidateContainer(field string, config *logv1.ContainerConfig) *logv1.Error {
	if err := checkReferences(field+".references", config.GetReferences()); err != nil {
		return err
	}
	if digest := config.GetManifestDigest(); digest != "" {
		if err := ValidateDigest(field+".manifest_digest", digest); err != nil {
			return err
		}
	}

	for _, value := range []string{config.GetArchitecture(), config.GetWorkingDir(), config.GetUser(), config.GetStopSignal()} {
		if len(value) > maxConfigValue || !consistsOf(value, nonControlRune) {
			return text.Invalid(field, text.WordInvalid, value)
		}
	}
	if n := len(config.GetVolumes()); n > maxImageVolumes {
		return text.Invalid(field+".volumes", text.TooMany, n, maxImageVolumes)
	}

	if health := config.GetHealth(); health != nil {
		if err := checkHealthUnits(field+".health", health); err != nil {
			return err
		}
		if err := checkCommandCheck(field+".health", health); err != nil {
			return err
		}
	}

	words := slices.Concat(config.GetEntrypoint(), config.GetCommand(), config.GetVolumes(), config.GetExposedPorts())
	return checkProgramWords(field, words, config.GetEnv())
}

// checkReferences checks that the names of an image have the form that ImageReference returns.
func checkReferences(field string, references []string) *logv1.Error {
	if n := len(references); n > maxReferences {
		return text.Invalid(field, text.TooMany, n, maxReferences)
	}
	for i, reference := range references {
		at := fmt.Sprintf("%s[%d]", field, i)
		canonical, err := ImageReference(at, reference)
		if err != nil {
			return err
		}

		namesDigest := strings.HasPrefix(reference, "sha256:")
		if canonical != reference || namesDigest {
			return text.Invalid(at, text.ReferenceInvalid, reference)
		}
	}
	return nil
}

// WithImage returns a copy of spec with its container replaced by a bootable image. The image
// consists of kernel, root, a writable layer, and the program from config and spec. Apply stores the
// result, so a VM keeps these files when its tag moves to another image.
func WithImage(spec *blixardv1.VMSpec, root *blixardv1.ImageRef, config *logv1.ContainerConfig, kernel *logv1.GuestKernel) *blixardv1.VMSpec {
	container := spec.GetImage()
	layerMiB := cmp.Or(container.SizeMiB(), DefaultSparseMiB)
	boot := &blixardv1.BootImage{
		Kernel:  kernel.GetKernel(),
		Initrd:  kernel.GetInitrd(),
		Program: programOf(container, config),
		Disks: []*blixardv1.Disk{
			{Name: bootspec.RootDisk, Source: root, ReadOnly: true},
			{Name: bootspec.WritableLayerDisk, SizeBytes: layerMiB * blixardv1.MiB},
		},
	}
	addFiles(boot, container.GetFiles())
	if modules := kernel.GetModules(); modules != nil {
		boot.Disks = append(boot.Disks, modulesDisk(modules))
	}

	out := logv1.Shallow(spec)
	out.Source = &blixardv1.VMSpec_Boot{Boot: boot}
	out.MemoryBytes = guestMemoryMiB(spec) * blixardv1.MiB
	out.MemoryReservationBytes = guestReservationMiB(spec) * blixardv1.MiB
	out.Health = inheritHealth(spec.Health, config.GetHealth())
	return out
}

// WithKernelOf returns a copy of a spec with the kernel, the initrd and the modules of another image, if the spec has the files
// for containers. Any other spec is returned as it is, such as a written one that names images.
func WithKernelOf(spec *blixardv1.VMSpec, from *blixardv1.BootImage) *blixardv1.VMSpec {
	if !bootspec.HasPrograms(spec.GetBoot()) {
		return spec
	}

	boot := logv1.Shallow(spec.GetBoot())
	boot.Kernel = from.GetKernel()
	boot.Initrd = from.GetInitrd()
	boot.Disks = slices.Clone(boot.Disks)

	// The disk keeps its position, because the memory of a snapshot depends on the order of the disks.
	at := slices.IndexFunc(boot.Disks, func(disk *blixardv1.Disk) bool { return bootspec.IsModulesDisk(boot, disk) })
	if at < 0 {
		at = modulesPosition(boot)
	} else {
		boot.Disks = slices.Delete(boot.Disks, at, at+1)
	}
	if modules := findDisk(from, bootspec.ModulesDisk); modules != nil {
		boot.Disks = slices.Insert(boot.Disks, at, modules)
	}

	out := logv1.Shallow(spec)
	out.Source = &blixardv1.VMSpec_Boot{Boot: boot}
	return out
}

// KernelImage returns an image that has only the files of a kernel.
func KernelImage(kernel *logv1.GuestKernel) *blixardv1.BootImage {
	image := &blixardv1.BootImage{Kernel: kernel.Kernel, Initrd: kernel.Initrd}
	if kernel.Modules != nil {
		image.Disks = []*blixardv1.Disk{modulesDisk(kernel.Modules)}
	}
	return image
}

func modulesDisk(modules *blixardv1.ImageRef) *blixardv1.Disk {
	return &blixardv1.Disk{Name: bootspec.ModulesDisk, Source: modules, ReadOnly: true}
}

// modulesPosition returns the position that Resolve gives the modules among the disks of an image that lacks them.
func modulesPosition(boot *blixardv1.BootImage) int {
	if len(boot.Containers) > 0 {
		return min(1, len(boot.Disks)) // after the writable layers
	}
	return len(boot.Disks)
}

// checkKernelVersion checks the form of kernel_version. Only the cluster knows which versions exist.
func checkKernelVersion(spec *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.kernel_version"
	switch {
	case spec.KernelVersion == "":
		return nil
	case !NamesImages(spec) && !bootspec.HasPrograms(spec.GetBoot()):
		return text.Invalid(field, text.KernelVersionMisused)
	case !isKernelWord(spec.KernelVersion):
		return text.Invalid(field, text.WordInvalid, spec.KernelVersion)
	}
	return nil
}

// isKernelWord reports whether a string can be the version or the distribution of a kernel.
func isKernelWord(s string) bool {
	return isToken(s, maxLabel, func(r rune) bool { return labelRune(r) || r == '+' || r == '~' })
}

// programOf returns the program of a container. The values of the spec take precedence over those of the image.
func programOf(container *blixardv1.ContainerImage, config *logv1.ContainerConfig) *blixardv1.Program {
	// As in Docker, another entrypoint also discards the image's command.
	entrypoint := config.GetEntrypoint()
	args := config.GetCommand()
	if len(container.GetEntrypoint()) > 0 {
		entrypoint = container.Entrypoint
		args = nil
	}
	if len(container.GetArgs()) > 0 {
		args = container.Args
	}

	env := map[string]string{}
	maps.Copy(env, config.GetEnv())
	maps.Copy(env, container.GetEnv())

	return &blixardv1.Program{
		Argv:       slices.Concat(entrypoint, args),
		Env:        env,
		WorkingDir: cmp.Or(container.GetWorkingDir(), config.GetWorkingDir()),
		User:       cmp.Or(container.GetUser(), config.GetUser()),
		StopSignal: cmp.Or(container.GetStopSignal(), config.GetStopSignal()),
		Terminal:   container.GetTerminal(),
		KeepInput:  container.GetKeepInput(),
		Guest:      container.GetGuest(),
		Image:      container.GetReference(),
	}
}

// withPlaceholderImage returns a spec with a placeholder for its container image. The rest of the spec
// can then be checked without the cluster.
func withPlaceholderImage(s *blixardv1.VMSpec) *blixardv1.VMSpec {
	file := &blixardv1.ImageRef{Digest: strings.Repeat("0", digestLen), SizeBytes: 1}
	config := &logv1.ContainerConfig{Command: []string{"program"}, Health: CommandCheck("check")}
	return WithImage(s, file, config, &logv1.GuestKernel{Kernel: file, Initrd: file})
}

// checkImage checks the parts of a spec with a container image that WithImage replaces.
func checkImage(s *blixardv1.VMSpec) *logv1.Error {
	if err := checkContainerImage(s.GetImage()); err != nil {
		return err
	}
	if err := checkProgramMemory(s); err != nil {
		return err
	}
	return checkTmpfsPoints("spec.image.guest", s.GetImage().GetGuest(), s)
}

func checkContainerImage(container *blixardv1.ContainerImage) *logv1.Error {
	const field = "spec.image"
	if err := checkDigestOrReference(field+".reference", container.GetReference()); err != nil {
		return err
	}
	if n := container.SizeMiB(); isSetOutside(n, minWritableLayerMiB, MaxDiskMiB/2) {
		return text.Invalid(field+".size_bytes", text.SizeOutOfRange, n, minWritableLayerMiB, MaxDiskMiB/2)
	}
	argv := slices.Concat(container.GetEntrypoint(), container.GetArgs())
	if err := checkProgramWords(field, argv, container.GetEnv()); err != nil {
		return err
	}

	if n := len(container.GetVolumes()); n > maxImageVolumes {
		return text.Invalid(field+".volumes", text.TooMany, n, maxImageVolumes)
	}
	seen := map[string]bool{}
	for i, path := range container.GetVolumes() {
		if err := checkMountPoint(fmt.Sprintf("%s.volumes[%d]", field, i), path, seen); err != nil {
			return err
		}
	}

	if err := checkDirAndUser(field, container.GetWorkingDir(), container.GetUser()); err != nil {
		return err
	}
	return checkGuestOptions(field+".guest", container.GetGuest())
}

func checkDigestOrReference(field, name string) *logv1.Error {
	if digest, ok := strings.CutPrefix(name, "sha256:"); ok {
		return ValidateDigest(field, digest)
	}
	_, err := ImageReference(field, name)
	return err
}

// checkProgram checks the program that the guest agent starts.
func checkProgram(boot *blixardv1.BootImage) *logv1.Error {
	const field = "spec.boot.program"
	program := boot.GetProgram()
	if program == nil {
		return nil
	}
	if boot.GetInitrd() == nil {
		return text.Invalid("spec.boot.initrd", text.ProgramNeedsAgent)
	}

	if len(program.Argv) == 0 {
		return text.Invalid(field+".argv", text.ProgramMissing)
	}
	if err := checkProgramWords(field, program.Argv, program.Env); err != nil {
		return err
	}

	if n := len(program.KeptWritableLayers); n > maxKeptWritableLayers {
		return text.Invalid(field+".kept_writable_layers", text.TooMany, n, maxKeptWritableLayers)
	}
	if name := program.Image; len(name) > 2*maxReference || !consistsOf(name, referenceRune) {
		return text.Invalid(field+".image", text.ReferenceInvalid, name)
	}

	signalRune := func(r rune) bool { return labelRune(r) || r == '+' }
	if signal := program.StopSignal; len(signal) > maxStopSignal || !consistsOf(signal, signalRune) {
		return text.Invalid(field+".stop_signal", text.WordInvalid, signal)
	}
	if err := checkDirAndUser(field, program.WorkingDir, program.User); err != nil {
		return err
	}
	return checkGuestOptions(field+".guest", program.Guest)
}

// checkDirAndUser checks the working directory and the user of a program. Both may be empty.
func checkDirAndUser(field, dir, user string) *logv1.Error {
	dirRune := func(r rune) bool { return r != 0 }
	isDir := path.IsAbs(dir) && isToken(dir, maxHostPath, dirRune)
	if dir != "" && !isDir {
		return text.Invalid(field+".working_dir", text.PathInvalid, dir)
	}

	userRune := func(r rune) bool { return visibleRune(r) && r != '/' }
	if user != "" && !isToken(user, maxReference, userRune) {
		return text.Invalid(field+".user", text.WordInvalid, user)
	}
	return nil
}

// checkProgramWords checks the number, the form and the total size of a program's arguments and variables.
func checkProgramWords(field string, argv []string, env map[string]string) *logv1.Error {
	if n := len(argv); n > maxArgv {
		return text.Invalid(field, text.TooMany, n, maxArgv)
	}
	if n := len(env); n > maxEnv {
		return text.Invalid(field+".env", text.TooMany, n, maxEnv)
	}

	size := 0
	for _, arg := range argv {
		if err := checkWord(field, arg); err != nil {
			return err
		}
		size += len(arg)
	}
	for _, name := range keysOf(env) {
		if !isVariableName(name) {
			return text.Invalid(field+".env", text.VariableNameInvalid, name)
		}
		for _, word := range []string{name, env[name]} {
			if err := checkWord(field+".env", word); err != nil {
				return err
			}
			size += len(word)
		}
	}

	if size > maxProgram {
		return text.Invalid(field, text.ProgramTooLong, size, maxProgram)
	}
	return nil
}

// checkProgramDisks checks that a VM with a program has its image and its writable layer. After the restore of
// a backup, the writable layer is a volume.
func checkProgramDisks(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.boot.disks"
	if s.GetBoot().GetProgram() == nil {
		return nil
	}
	if !bootspec.RootOf(s.GetBoot()).GetReadOnly() {
		return text.Invalid(field, text.ProgramNeedsDisk, bootspec.RootDisk)
	}

	isLayer := func(m *blixardv1.VolumeMount) bool {
		return DiskOf(m) == bootspec.WritableLayerDisk && !m.GetReadOnly()
	}
	hasLayer := bootspec.HasOwnDisk(s, bootspec.WritableLayerDisk) || slices.ContainsFunc(s.Volumes, isLayer)
	if !hasLayer {
		return text.Invalid(field, text.ProgramNeedsDisk, bootspec.WritableLayerDisk)
	}
	return nil
}

// checkGuestMounts checks where the agent of a guest mounts volumes and shares.
func checkGuestMounts(s *blixardv1.VMSpec) *logv1.Error {
	hasProgram := s.GetBoot().GetProgram() != nil
	seen := map[string]bool{}
	checkPoint := func(at, path string) *logv1.Error {
		if path == "" {
			return nil
		}
		return checkMountPoint(at+".mount_point", path, seen)
	}

	for i, volume := range s.GetVolumes() {
		at := fmt.Sprintf("spec.volumes[%d]", i)
		if volume.GetMountPoint() != "" && !hasProgram {
			return text.Invalid(at+".mount_point", text.VolumeMountPoint)
		}
		if volume.GetNoCopy() && volume.GetMountPoint() == "" {
			return text.Invalid(at+".no_copy", text.VolumeNoCopy)
		}
		if volume.GetSync() && volume.GetMountPoint() == "" {
			return text.Invalid(at+".sync", text.VolumeSync)
		}
		if err := checkPoint(at, volume.GetMountPoint()); err != nil {
			return err
		}
	}

	for i, share := range s.AttachedShares() {
		at := fmt.Sprintf("spec.shares[%d]", i)
		if share.GetMountPoint() != "" && !hasProgram {
			return text.Invalid(at+".mount_point", text.ShareMountPoint, share.GetTag(), share.GetMountPoint())
		}
		if err := checkPoint(at, share.GetMountPoint()); err != nil {
			return err
		}
	}

	return checkTmpfsPoints("spec.boot.program.guest", s.GetBoot().GetProgram().GetGuest(), s)
}

// ValidateKernel checks a kernel for VMs with container images.
func ValidateKernel(kernel *logv1.GuestKernel) *logv1.Error {
	if !isKernelWord(kernel.GetVersion()) {
		return text.Invalid("kernel.version", text.WordInvalid, kernel.GetVersion())
	}
	if name := kernel.GetDistribution(); name != "" && !isKernelWord(name) {
		return text.Invalid("kernel.distribution", text.WordInvalid, name)
	}

	if err := ValidateArtifact("kernel.kernel", kernel.GetKernel().GetDigest(), kernel.GetKernel().GetSizeBytes()); err != nil {
		return err
	}
	if err := ValidateArtifact("kernel.initrd", kernel.GetInitrd().GetDigest(), kernel.GetInitrd().GetSizeBytes()); err != nil {
		return err
	}
	if modules := kernel.GetModules(); modules != nil {
		if err := ValidateArtifact("kernel.modules", modules.GetDigest(), modules.GetSizeBytes()); err != nil {
			return err
		}
	}

	if kernel.GetAgent() == "" {
		return nil
	}
	return ValidateDigest("kernel.agent", kernel.GetAgent())
}

// VolumePaths returns the VOLUME paths of an image and the other paths, if a volume can be mounted there.
// Images with systemd also declare /sys/fs/cgroup, which the guest provides.
func VolumePaths(c *logv1.ContainerConfig, others ...string) (paths []string) {
	seen := map[string]bool{}
	for _, declared := range slices.Concat(c.GetVolumes(), others) {
		point := path.Clean("/" + declared)
		if checkMountPoint("", point, seen) == nil {
			paths = append(paths, point)
		}
	}
	return paths
}

// AddImageMount adds a volume of the image to a spec, and reports whether it did. The mounts of the
// user take precedence. A VM with a volume is never replaced.
func AddImageMount(spec *blixardv1.VMSpec, m *blixardv1.VolumeMount) bool {
	isSameVolume := func(other *blixardv1.VolumeMount) bool { return other.Volume == m.Volume }
	if slices.ContainsFunc(spec.Volumes, isSameVolume) || hasMountAt(spec, m.MountPoint) {
		return false
	}

	spec.Volumes = append(slices.Clip(spec.Volumes), m)
	if spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE {
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	return true
}

// hasMountAt reports whether a spec mounts a volume, a share, files or a tmpfs at a path.
func hasMountAt(spec *blixardv1.VMSpec, point string) bool {
	for _, volume := range spec.Volumes {
		if volume.MountPoint == point {
			return true
		}
	}
	for _, share := range spec.Shares {
		if share.MountPoint == point {
			return true
		}
	}

	program := spec.GetBoot().GetProgram()
	return slices.Contains(program.GetFilePaths(), point) || bootspec.HasGuestMount(program.GetGuest(), point)
}
