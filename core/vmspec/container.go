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
)

// ImageReference returns the name under which the cluster stores an image: nginx, nginx:latest
// and docker.io/library/nginx are the same one.
func ImageReference(field, name string) (string, *logv1.Error) {
	r := name
	for _, prefix := range []string{"index.docker.io/", "docker.io/"} {
		r = strings.TrimPrefix(r, prefix)
	}
	if short := strings.TrimPrefix(r, "library/"); !strings.Contains(short, "/") {
		r = short
	}
	last := r[strings.LastIndexByte(r, '/')+1:]
	if !strings.ContainsAny(last, ":@") && last != "" {
		r += ":latest"
	}
	ok := last != "" && len(r) <= maxReference && consistsOf(r, referenceRune) && !strings.Contains(r, "//") && !strings.Contains(r, "..")
	if !ok || strings.ContainsAny(r[:1], "-./:@_") || strings.HasSuffix(r, ":") || strings.HasSuffix(r, "@") {
		return "", text.Invalid(field, text.ReferenceInvalid, name)
	}
	return r, nil
}

func referenceRune(r rune) bool { return labelRune(r) || r == ':' || r == '@' }

// ValidateImageName checks the name of a kernel, an initrd or a disk image, such as debian.img.
func ValidateImageName(name string) *logv1.Error {
	if name == "" || len(name) > MaxName || strings.ContainsAny(name[:1], "-._/") || strings.Contains(name, "/") || !consistsOf(name, labelRune) {
		return text.Invalid("name", text.ImageNameInvalid, name)
	}
	return nil
}

// ValidateContainer checks the configuration of a container image.
func ValidateContainer(field string, c *logv1.ContainerConfig) *logv1.Error {
	if n := len(c.GetReferences()); n > maxReferences {
		return text.Invalid(field+".references", text.TooMany, n, maxReferences)
	}
	for i, r := range c.GetReferences() {
		at := fmt.Sprintf("%s.references[%d]", field, i)
		switch name, err := ImageReference(at, r); {
		case err != nil:
			return err
		case name != r, strings.HasPrefix(r, "sha256:"): // that names a digest
			return text.Invalid(at, text.ReferenceInvalid, r)
		}
	}
	if m := c.GetManifestDigest(); m != "" {
		if err := ValidateDigest(field+".manifest_digest", m); err != nil {
			return err
		}
	}
	for _, w := range []string{c.GetArchitecture(), c.GetWorkingDir(), c.GetUser(), c.GetStopSignal()} {
		if len(w) > maxHostPath || !consistsOf(w, func(r rune) bool { return r >= ' ' }) {
			return text.Invalid(field, text.WordInvalid, w)
		}
	}
	if n := len(c.GetVolumes()); n > maxLabels {
		return text.Invalid(field+".volumes", text.TooMany, n, maxLabels)
	}
	if h := c.GetHealth(); h != nil {
		if err := cmp.Or(checkHealthUnits(field+".health", h), checkCommandCheck(field+".health", h)); err != nil {
			return err
		}
	}
	return checkProgramWords(field, slices.Concat(c.GetEntrypoint(), c.GetCommand(), c.GetVolumes(), c.GetExposedPorts()), c.GetEnv())
}

// WithImage returns a copy of spec with its container replaced by a bootable image. The image
// consists of kernel, root, a writable layer, and the program from config and spec. Apply stores the
// result, so a VM keeps these files when its tag moves to another image.
func WithImage(spec *blixardv1.VMSpec, root *blixardv1.ImageRef, config *logv1.ContainerConfig, kernel *logv1.GuestKernel) *blixardv1.VMSpec {
	c := spec.GetImage()
	p := &blixardv1.Program{
		Argv: slices.Concat(config.GetEntrypoint(), config.GetCommand()), Env: map[string]string{},
		WorkingDir: config.GetWorkingDir(), User: config.GetUser(), StopSignal: cmp.Or(c.GetStopSignal(), config.GetStopSignal()),
		Terminal: c.GetTerminal(), KeepInput: c.GetKeepInput(), Guest: c.GetGuest(), Image: c.GetReference(),
	}
	if len(c.GetArgs()) > 0 {
		p.Argv = slices.Concat(config.GetEntrypoint(), c.Args)
	}
	if len(c.GetEntrypoint()) > 0 {
		p.Argv = slices.Concat(c.Entrypoint, c.Args)
	}
	maps.Copy(p.Env, config.GetEnv())
	maps.Copy(p.Env, c.GetEnv())
	if c.GetWorkingDir() != "" {
		p.WorkingDir = c.WorkingDir
	}
	if c.GetUser() != "" {
		p.User = c.User
	}
	size := c.SizeMiB()
	if size == 0 {
		size = DefaultSparseMiB
	}
	out := logv1.Shallow(spec)
	out.Source = &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{
		Kernel: kernel.GetKernel(), Initrd: kernel.GetInitrd(), Program: p,
		Disks: []*blixardv1.Disk{{Name: bootspec.RootDisk, Source: root, ReadOnly: true}, {Name: bootspec.WritableLayerDisk, SizeBytes: size * blixardv1.MiB}},
	}}
	addFiles(out.GetBoot(), c.GetFiles())
	if modules := kernel.GetModules(); modules != nil {
		out.GetBoot().Disks = append(out.GetBoot().Disks, &blixardv1.Disk{Name: bootspec.ModulesDisk, Source: modules, ReadOnly: true})
	}
	out.MemoryBytes = guestMemoryMiB(spec) * blixardv1.MiB
	out.Health = inheritHealth(spec.Health, config.GetHealth())
	return out
}

// withPlaceholderImage returns a spec with a placeholder for its container image. The rest of the spec
// can then be checked without the cluster.
func withPlaceholderImage(s *blixardv1.VMSpec) *blixardv1.VMSpec {
	any := &blixardv1.ImageRef{Digest: strings.Repeat("0", 64), SizeBytes: 1}
	config := &logv1.ContainerConfig{Command: []string{"program"}, Health: CommandCheck("check")}
	return WithImage(s, any, config, &logv1.GuestKernel{Kernel: any, Initrd: any})
}

func checkContainer(c *blixardv1.ContainerImage) *logv1.Error {
	const field = "spec.image"
	if d, ok := strings.CutPrefix(c.GetReference(), "sha256:"); ok {
		if err := ValidateDigest(field+".reference", d); err != nil {
			return err
		}
	} else if _, err := ImageReference(field+".reference", c.GetReference()); err != nil {
		return err
	}
	if n := c.SizeMiB(); n != 0 && (n < minWritableLayerMiB || n > MaxDiskMiB/2) {
		return text.Invalid(field+".size_bytes", text.SizeOutOfRange, n, minWritableLayerMiB, MaxDiskMiB/2)
	}
	if err := checkProgramWords(field, slices.Concat(c.GetEntrypoint(), c.GetArgs()), c.GetEnv()); err != nil {
		return err
	}
	if n := len(c.GetVolumes()); n > maxDisks {
		return text.Invalid(field+".volumes", text.TooMany, n, maxDisks)
	}
	seen := map[string]bool{}
	for i, path := range c.GetVolumes() {
		if err := checkMountPoint(fmt.Sprintf("%s.volumes[%d]", field, i), path, seen); err != nil {
			return err
		}
	}
	return cmp.Or(checkDirAndUser(field, c.GetWorkingDir(), c.GetUser()), checkGuestOptions(field+".guest", c.GetGuest()))
}

// checkProgram checks the program that the guest agent starts.
func checkProgram(i *blixardv1.BootImage) *logv1.Error {
	const field = "spec.boot.program"
	p := i.GetProgram()
	if p == nil {
		return nil
	}
	if i.GetInitrd() == nil {
		return text.Invalid("spec.boot.initrd", text.ProgramNeedsAgent)
	}
	if len(p.GetArgv()) == 0 {
		return text.Invalid(field+".argv", text.ProgramMissing)
	}
	if err := checkProgramWords(field, p.GetArgv(), p.GetEnv()); err != nil {
		return err
	}
	if n := len(p.GetKeptWritableLayers()); n > maxKeptWritableLayers {
		return text.Invalid(field+".kept_writable_layers", text.TooMany, n, maxKeptWritableLayers)
	}
	if name := p.GetImage(); len(name) > 2*maxReference || !consistsOf(name, referenceRune) {
		return text.Invalid(field+".image", text.ReferenceInvalid, name)
	}
	if s := p.GetStopSignal(); len(s) > 20 || !consistsOf(s, func(r rune) bool { return labelRune(r) || r == '+' }) {
		return text.Invalid(field+".stop_signal", text.WordInvalid, s)
	}
	return cmp.Or(checkDirAndUser(field, p.GetWorkingDir(), p.GetUser()), checkGuestOptions(field+".guest", p.GetGuest()))
}

func checkDirAndUser(field, dir, user string) *logv1.Error {
	if dir != "" && (dir[0] != '/' || len(dir) > maxHostPath || strings.ContainsRune(dir, 0) || !consistsOf(dir, func(rune) bool { return true })) {
		return text.Invalid(field+".working_dir", text.PathInvalid, dir)
	}
	if len(user) > maxReference || !consistsOf(user, func(r rune) bool { return r > ' ' && r < 0x7f && r != '/' }) {
		return text.Invalid(field+".user", text.WordInvalid, user)
	}
	return nil
}

func checkProgramWords(field string, argv []string, env map[string]string) *logv1.Error {
	if n := len(argv); n > maxArgv {
		return text.Invalid(field, text.TooMany, n, maxArgv)
	}
	if n := len(env); n > maxEnv {
		return text.Invalid(field+".env", text.TooMany, n, maxEnv)
	}
	size := 0
	for _, a := range argv {
		if err := checkWord(field, a); err != nil {
			return err
		}
		size += len(a)
	}
	for _, k := range keysOf(env) {
		if k == "" || strings.Contains(k, "=") {
			return text.Invalid(field+".env", text.VariableNameInvalid, k)
		}
		for _, w := range []string{k, env[k]} {
			if err := checkWord(field+".env", w); err != nil {
				return err
			}
			size += len(w)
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
	isLayer := func(m *blixardv1.VolumeMount) bool {
		return DiskOf(m) == bootspec.WritableLayerDisk && !m.GetReadOnly()
	}
	switch {
	case s.GetBoot().GetProgram() == nil:
	case !bootspec.RootOf(s.GetBoot()).GetReadOnly():
		return text.Invalid(field, text.ProgramNeedsDisk, bootspec.RootDisk)
	case !bootspec.HasOwnDisk(s, bootspec.WritableLayerDisk) && !slices.ContainsFunc(s.Volumes, isLayer):
		return text.Invalid(field, text.ProgramNeedsDisk, bootspec.WritableLayerDisk)
	}
	return nil
}

// checkGuestMounts checks where the agent of a guest mounts volumes and shares.
func checkGuestMounts(s *blixardv1.VMSpec) *logv1.Error {
	program := s.GetBoot().GetProgram() != nil
	seen := map[string]bool{}
	check := func(at, path string) *logv1.Error {
		if path == "" {
			return nil
		}
		return checkMountPoint(at+".mount_point", path, seen)
	}
	for i, v := range s.GetVolumes() {
		at := fmt.Sprintf("spec.volumes[%d]", i)
		if v.GetMountPoint() != "" && !program {
			return text.Invalid(at+".mount_point", text.VolumeMountPoint)
		}
		if v.GetNoCopy() && v.GetMountPoint() == "" {
			return text.Invalid(at+".no_copy", text.VolumeNoCopy)
		}
		if err := check(at, v.GetMountPoint()); err != nil {
			return err
		}
	}
	for i, sh := range s.AttachedShares() {
		at := fmt.Sprintf("spec.shares[%d]", i)
		if sh.GetMountPoint() != "" && !program {
			return text.Invalid(at+".mount_point", text.ShareMountPoint, sh.GetTag(), sh.GetMountPoint())
		}
		if err := check(at, sh.GetMountPoint()); err != nil {
			return err
		}
	}
	return checkTmpfsPoints("spec.boot.program.guest", s.GetBoot().GetProgram().GetGuest(), s)
}

// ValidateKernel checks a kernel for VMs with container images.
func ValidateKernel(k *logv1.GuestKernel) *logv1.Error {
	if v := k.GetVersion(); v == "" || len(v) > maxLabel || !consistsOf(v, func(r rune) bool { return labelRune(r) || r == '+' || r == '~' }) {
		return text.Invalid("kernel.version", text.WordInvalid, v)
	}
	if err := ValidateArtifact("kernel.kernel", k.GetKernel().GetDigest(), k.GetKernel().GetSizeBytes()); err != nil {
		return err
	}
	if err := ValidateArtifact("kernel.initrd", k.GetInitrd().GetDigest(), k.GetInitrd().GetSizeBytes()); err != nil {
		return err
	}
	if m := k.GetModules(); m != nil {
		if err := ValidateArtifact("kernel.modules", m.GetDigest(), m.GetSizeBytes()); err != nil {
			return err
		}
	}
	if k.GetAgent() == "" {
		return nil
	}
	return ValidateDigest("kernel.agent", k.GetAgent())
}

// VolumePaths returns the VOLUME paths of an image and the other paths, if a volume can be mounted there.
// Images with systemd also declare /sys/fs/cgroup, which the guest provides.
func VolumePaths(c *logv1.ContainerConfig, others ...string) (paths []string) {
	seen := map[string]bool{}
	for _, p := range slices.Concat(c.GetVolumes(), others) {
		if p = path.Clean("/" + p); checkMountPoint("", p, seen) == nil {
			paths = append(paths, p)
		}
	}
	return paths
}

// AddImageMount adds a volume of the image to a spec, and reports whether it did. The mounts of the
// user take precedence. A VM with a volume is never replaced.
func AddImageMount(spec *blixardv1.VMSpec, m *blixardv1.VolumeMount) bool {
	if slices.ContainsFunc(spec.Volumes, func(o *blixardv1.VolumeMount) bool { return o.MountPoint == m.MountPoint || o.Volume == m.Volume }) ||
		slices.ContainsFunc(spec.Shares, func(o *blixardv1.Share) bool { return o.MountPoint == m.MountPoint }) ||
		slices.Contains(spec.GetBoot().GetProgram().GetFilePaths(), m.MountPoint) ||
		bootspec.HasTmpfs(spec.GetBoot().GetProgram().GetGuest().GetTmpfs(), m.MountPoint) {
		return false
	}
	spec.Volumes = append(slices.Clip(spec.Volumes), m)
	if spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE {
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	return true
}
