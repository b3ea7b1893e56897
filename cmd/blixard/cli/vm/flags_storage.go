package vm

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// StorageFlags are the part of [SpecFlags] for volumes and shares.
type StorageFlags struct {
	Volume []string `short:"v" sep:"none" placeholder:"[NAME:]/PATH[:ro]" help:"${spec_volume_help}"`
	Share  []string `sep:"none" placeholder:"TAG=/DIR[:ro]" help:"Host directory to share with the guest (mount -t virtiofs TAG DIR). Repeatable."`
	Copies *uint32  `placeholder:"N" help:"Number of hosts that store a copy of each writable disk and volume, 1 to 3 (default: the cluster's)."`
}

func (f *SpecFlags) applyStorage(d *draft.VM) error {
	for _, text := range f.Mount {
		if err := f.translateMount(text); err != nil {
			return err
		}
	}

	earlier := slices.Clone(d.Spec.Volumes)
	for _, text := range f.Volume {
		add := attachVolume
		if strings.Contains(text, "/") {
			add = f.mountVolume
		}
		if err := add(d, earlier, text); err != nil {
			return err
		}
	}

	if err := parseList(&d.Spec.Shares, f.Share, parseShare); err != nil {
		return err
	}
	return draft.CopiesFlag(&d.Spec.Copies, "--copies", f.Copies)
}

// attachVolume applies --volume NAME[:ro], which adds a disk or changes the mode of an earlier volume.
func attachVolume(d *draft.VM, earlier []*blixardv1.VolumeMount, text string) error {
	mount, parseErr := specfile.ParseMount(text) // for a container image, the error below is more useful
	if old := findMount(earlier, mount.GetVolume()); old != nil {
		old.ReadOnly = mount.ReadOnly
		return nil
	}

	// A user of Docker has most likely forgotten the path, and would lose the data with the writable layer.
	if d.Spec.GetImage() != nil {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "--volume " + text + ": want /PATH, NAME:/PATH or NAME:/PATH:ro",
			Next: "add an absolute path; --set 'volumes=[NAME]' attaches a volume without mounting it",
		}
	}
	if parseErr != nil {
		return failure.Usagef("--volume %s: %v", text, parseErr)
	}
	d.Spec.Volumes = append(d.Spec.Volumes, mount)
	return nil
}

// mountVolume applies --volume [SOURCE:]/PATH[:OPTIONS]. An earlier volume moves to the path.
func (f *SpecFlags) mountVolume(d *draft.VM, earlier []*blixardv1.VolumeMount, text string) error {
	mount, err := parseVolumeFlag(text)
	if err != nil {
		return err
	}
	image := d.Spec.GetImage()
	if image == nil {
		return refuseMountPoint(d, mount)
	}

	old := findMount(earlier, mount.Volume)
	switch {
	case mount.Volume == "":
		if !slices.Contains(image.Volumes, mount.MountPoint) {
			image.Volumes = append(image.Volumes, mount.MountPoint)
		}

	case isLocalPath(mount.Volume):
		local, err := newLocalMount(mount.Volume, mount.MountPoint, mount.ReadOnly)
		if err != nil {
			return err
		}
		removeLocalMount(d, mount.MountPoint)
		f.localMounts = append(f.localMounts, local)

	case old != nil:
		old.MountPoint = mount.MountPoint
		old.ReadOnly = mount.ReadOnly
		old.NoCopy = mount.NoCopy

	default:
		mount.Disk = unusedName(d, "mount-") // the name of the volume may be too long for a serial
		d.Spec.Volumes = append(d.Spec.Volumes, mount)
	}
	return nil
}

// refuseMountPoint returns the error for --volume with a path in a VM without a container image.
func refuseMountPoint(d *draft.VM, mount *blixardv1.VolumeMount) error {
	refusal := wrongKind(d, "--volume with a path", "a container image")
	hasGuest := d.Spec.Source != nil && d.Spec.GetProcess() == nil
	if !hasGuest {
		return refusal
	}
	if isLocalPath(mount.Volume) {
		refusal.Next = "use --share TAG=/DIR for a directory of the host, and mount it in the guest"
		return refusal
	}

	value := cmp.Or(mount.Volume, "NAME")
	if mount.ReadOnly {
		value += ":ro"
	}
	refusal.Next = "use -v " + advice.Word(value) + ", which attaches the volume as a disk, and mount it in the guest"
	return refusal
}

// findMount returns the mount of a volume, or nil.
func findMount(mounts []*blixardv1.VolumeMount, volume string) *blixardv1.VolumeMount {
	for _, mount := range mounts {
		if mount.Volume == volume {
			return mount
		}
	}
	return nil
}

func hasVolumeAt(spec *blixardv1.VMSpec, path string) bool {
	return slices.ContainsFunc(spec.Volumes, func(mount *blixardv1.VolumeMount) bool { return mount.MountPoint == path })
}

// unusedName returns a name for a disk or a share: the prefix, and the first number that the VM does not use.
func unusedName(d *draft.VM, prefix string) string {
	used := map[string]bool{}
	for _, mount := range slices.Concat(d.Spec.Volumes, d.Existing.GetEffectiveSpec().GetVolumes()) {
		used[mount.Disk] = true
	}
	for _, share := range d.Spec.Shares {
		used[share.Tag] = true
	}

	for i := 0; ; i++ {
		if name := prefix + strconv.Itoa(i); !used[name] {
			return name
		}
	}
}

// parseVolumeFlag parses [NAME:]/PATH[:OPTIONS]. An unnamed volume has an empty name.
func parseVolumeFlag(text string) (*blixardv1.VolumeMount, error) {
	name, rest, named := strings.Cut(text, ":")
	if !named {
		name = ""
		rest = text
	}
	target, options, _ := strings.Cut(rest, ":")

	isVolume := !isLocalPath(name)
	readOnly, noCopy, err := parseMountOptions(text, options, isVolume)
	if err != nil {
		return nil, err
	}
	hasEmptyName := named && name == ""
	if hasEmptyName || !strings.HasPrefix(target, "/") {
		return nil, failure.Usagef("--volume %s: want /PATH, NAME:/PATH or NAME:/PATH:ro", text)
	}
	return &blixardv1.VolumeMount{Volume: name, MountPoint: path.Clean(target), ReadOnly: readOnly, NoCopy: noCopy}, nil
}

// parseMountOptions parses the last part of the value of --volume.
func parseMountOptions(flag, options string, isVolume bool) (readOnly, noCopy bool, _ error) {
	for option := range strings.SplitSeq(options, ",") {
		switch option {
		case "ro":
			readOnly = true
		case "nocopy":
			noCopy = true
			if !isVolume {
				return false, false, failure.Usagef("--volume %s: nocopy is only for volumes with a name", flag)
			}
		case "", "rw", "z", "Z", "cached", "delegated", "consistent", "private", "rprivate": // each mount of a VM has these properties
		default:
			return false, false, failure.Usagef("--volume %s: the option %q is not supported: want ro, rw or nocopy", flag, option)
		}
	}
	return readOnly, noCopy, nil
}

// mountFlag is a value of --mount.
type mountFlag struct {
	kind, source, target string
	options              []string // in the syntax of --volume and --tmpfs
}

func parseMountFlag(text string) (mountFlag, error) {
	mount := mountFlag{kind: "volume"}
	for field := range strings.SplitSeq(text, ",") {
		key, value, _ := strings.Cut(field, "=")
		switch key {
		case "type":
			mount.kind = value
		case "source", "src":
			mount.source = value
		case "target", "dst", "destination":
			mount.target = value

		case "readonly", "ro", "volume-nocopy":
			isSet, err := strconv.ParseBool(cmp.Or(value, "true"))
			if err != nil {
				return mountFlag{}, failure.Usagef("--mount %s: want true or false for %s", text, key)
			}
			option := "ro"
			if key == "volume-nocopy" {
				option = "nocopy"
			}
			if isSet {
				mount.options = append(mount.options, option)
			}

		case "tmpfs-size", "tmpfs-mode":
			mount.options = append(mount.options, strings.TrimPrefix(field, "tmpfs-"))
		default:
			return mountFlag{}, failure.Usagef("--mount %s: the option %q is not supported", text, key)
		}
	}
	return mount, nil
}

// translateMount adds a value of --mount to --volume or --tmpfs.
func (f *SpecFlags) translateMount(text string) error {
	mount, err := parseMountFlag(text)
	if err != nil {
		return err
	}

	source := mount.source
	targetWithOptions := strings.TrimSuffix(mount.target+":"+strings.Join(mount.options, ","), ":")
	hasOnlyTarget := source == "" && len(mount.options) == 0
	switch {
	case mount.kind == "tmpfs" && source == "":
		f.Tmpfs = append(f.Tmpfs, targetWithOptions)

	case mount.kind == "volume" && hasOnlyTarget:
		f.Volume = append(f.Volume, mount.target)

	case mount.kind == "volume" && vmspec.ValidateName(source) == nil:
		f.Volume = append(f.Volume, source+":"+targetWithOptions)

	case mount.kind == "bind" && source != "":
		if _, err := os.Stat(source); err != nil { // --volume would create it
			return failure.Usagef("--mount %s: %v", text, err)
		}
		if !path.IsAbs(source) {
			source = "./" + source
		}
		f.Volume = append(f.Volume, source+":"+targetWithOptions)

	default:
		return failure.Usagef("--mount %s: want type=volume with a name, type=bind with a path, or type=tmpfs without a source", text)
	}
	return nil
}

// parseShare parses TAG=/DIR[:ro].
func parseShare(text string) (*blixardv1.Share, error) {
	tag, dir, _ := strings.Cut(text, "=")
	dir, readOnly := strings.CutSuffix(dir, ":ro")
	if tag == "" || !strings.HasPrefix(dir, "/") {
		return nil, failure.Usagef("--share %s: want TAG=/DIRECTORY or TAG=/DIRECTORY:ro, with a directory of the host", text)
	}
	return &blixardv1.Share{Tag: tag, Source: dir, ReadOnly: readOnly}, nil
}

// addVolumesOfVMs applies --volumes-from. The draft keeps its own mounts.
func (f *SpecFlags) addVolumesOfVMs(cli *cmdclient.Client, d *draft.VM) error {
	for _, text := range f.VolumesFrom {
		name, options, _ := strings.Cut(text, ":")
		const notVolume = false
		readOnly, _, err := parseMountOptions(text, options, notVolume)
		if err != nil {
			return err
		}
		other, err := cli.GetVM(name)
		if err != nil {
			return err
		}

		for _, mount := range other.EffectiveSpec.Volumes {
			if f.isFreePath(d, mount.MountPoint) {
				mount.Disk = unusedName(d, "other-")
				mount.ReadOnly = mount.ReadOnly || readOnly
				d.Spec.Volumes = append(d.Spec.Volumes, mount)
			}
		}
		f.addLocalMountsOf(other, d, readOnly)
	}
	return nil
}

// mountedVolumes returns the volumes that a draft mounts at a path, and that its VM does not have yet.
// As in Docker, the command creates those that are missing.
func mountedVolumes(d *draft.VM) (names []string) {
	for _, mount := range d.Spec.Volumes {
		isNew := findMount(d.Existing.GetEffectiveSpec().GetVolumes(), mount.Volume) == nil
		if isNew && mount.MountPoint != "" {
			names = append(names, mount.Volume)
		}
	}
	return names
}

// withVolumes calls change, which creates or updates the VM of a draft, after it has created the missing
// volumes. If the change fails, the new volumes are deleted unless a VM uses them.
func withVolumes(cli *cmdclient.Client, d *draft.VM, validateOnly bool, change func() error) error {
	if validateOnly {
		if err := omitMissingVolumes(cli, d); err != nil {
			return err
		}
		return change()
	}

	var created creation
	if err := created.createVolumes(cli, d); err != nil {
		created.undo(cli)
		return err
	}
	if err := change(); err != nil {
		created.undo(cli)
		return err
	}
	return nil
}

// omitMissingVolumes removes the volumes that the command would create from a draft, so that the cluster can validate the rest.
func omitMissingVolumes(cli *cmdclient.Client, d *draft.VM) error {
	for _, name := range mountedVolumes(d) {
		_, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: name})
		if err == nil {
			continue
		}
		if connect.CodeOf(err) != connect.CodeNotFound {
			return err
		}

		fmt.Fprintf(cli.Err, "The volume %s would be created. The VM is validated without it.\n", name)
		d.Spec.Volumes = slices.DeleteFunc(d.Spec.Volumes, func(mount *blixardv1.VolumeMount) bool { return mount.Volume == name })
	}
	return nil
}
