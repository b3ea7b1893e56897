package vm

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/vmm/bootspec"
)

// localMount is a file or a directory of this machine that a VM mounts.
type localMount struct {
	// All paths are absolute. source is given without its symbolic links.
	given, source, target string
	readOnly, isDir       bool
}

// isLocalPath reports whether the source of a mount is a path, and not the name of a volume.
func isLocalPath(source string) bool {
	return strings.HasPrefix(source, "/") || strings.HasPrefix(source, ".")
}

// newLocalMount checks the source of a mount. As in Docker, a missing one becomes a directory.
func newLocalMount(source, target string, readOnly bool) (localMount, error) {
	refusal := &failure.Failure{Code: failure.ExitUsage, What: "cannot mount " + source}

	// Some paths are refused by their names. A directory in place of its socket would keep Docker from starting.
	refusal.Why, refusal.Next = compose.WhyNotMountable(filepath.Clean(source), fs.ModeDir)
	if refusal.Why != "" {
		return localMount{}, refusal
	}

	path, info, err := resolveOrCreate(source)
	if err != nil {
		refusal.Why = err.Error()
		return localMount{}, refusal
	}

	refusal.Why, refusal.Next = compose.WhyNotMountable(path, info.Mode())
	if refusal.Why != "" {
		return localMount{}, refusal
	}
	given, err := filepath.Abs(source)
	if err != nil {
		return localMount{}, err
	}
	readOnly = readOnly || compose.IsSystemFile(source)
	return localMount{given: given, source: path, target: target, readOnly: readOnly, isDir: info.IsDir()}, nil
}

// resolveOrCreate returns the absolute path of a file without symbolic links. A missing file is created as a directory.
func resolveOrCreate(source string) (string, fs.FileInfo, error) {
	if _, err := os.Stat(source); errors.Is(err, fs.ErrNotExist) {
		if err := os.MkdirAll(source, 0o777); err != nil {
			return "", nil, err
		}
	}
	info, err := os.Stat(source)
	if err != nil {
		return "", nil, err
	}

	absolute, err := filepath.Abs(source)
	if err != nil {
		return "", nil, err
	}
	path, err := filepath.EvalSymlinks(absolute)
	return path, info, err
}

// addLocalMounts adds local files to a draft. Read-only ones are uploaded, and the others are shared.
func addLocalMounts(cli *cmdclient.Client, d *draft.VM, mounts []localMount) error {
	for _, m := range mounts {
		if err := m.checkTargetIsFree(d); err != nil {
			return err
		}
		if m.readOnly {
			d.MountUpload(m.given, m.source, m.target)
			continue
		}
		if err := m.addShare(cli, d); err != nil {
			return err
		}
	}
	return nil
}

// checkTargetIsFree returns an error if a volume has the mount point. The guest would see its files instead of an upload.
func (m localMount) checkTargetIsFree(d *draft.VM) error {
	i := slices.IndexFunc(d.Spec.Volumes, func(mount *blixardv1.VolumeMount) bool { return mount.MountPoint == m.target })
	if i < 0 {
		return nil
	}

	volume := d.Spec.Volumes[i].Volume
	refusal := &failure.Failure{
		Code: failure.ExitConflict,
		What: output.OneLine("cannot mount " + m.source + " at " + m.target),
		Why:  "the volume " + volume + " is mounted there",
		Next: "leave out the mount to use the volume's files, or choose another path in the guest",
	}
	if findMount(d.Existing.GetSpec().GetVolumes(), volume) != nil {
		refusal.Next += "; --detach-volume " + volume + " frees the path, and keeps the volume"
	}
	return refusal
}

// addShare gives a draft a live share for a writable mount. A copy is no substitute, because the VM would miss later
// edits, and the user its results.
func (m localMount) addShare(cli *cmdclient.Client, d *draft.VM) error {
	if err := m.checkCopies(cli); err != nil {
		return err
	}

	share := &blixardv1.Share{
		Tag:        unusedName(d, "local-"),
		Source:     m.source,
		MountPoint: m.target,
		User:       strconv.Itoa(os.Geteuid()),
	}
	whyNot, err := draft.WhyNotShareable(cli, d, share)
	if err != nil {
		return err
	}
	if whyNot != "" {
		return m.refuseShare(whyNot, "run the command as an admin on a host that has the files, without --server and --context")
	}
	if d.Spec.Copies > 1 || d.Spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE {
		return m.refuseShare("the VM is meant to survive its host, but only this machine has the files", "use --copies 1 and --on-host-loss wait")
	}

	d.Spec.Shares = append(d.Spec.Shares, share)
	return nil
}

// refuseShare returns the error for a path that can't be live. toShare is the step that would make it possible.
func (m localMount) refuseShare(why, toShare string) error {
	ways := []string{"add :ro to upload a copy, if the VM only reads"}
	if m.isDir {
		ways = append(ways, fmt.Sprintf("or copy the files into a new volume with %s, use %s, and fetch the results with %s",
			advice.Blixard("volume", "import", "NAME", m.source).Quoted(), m.flagFor("NAME"), advice.Blixard("volume", "export", "NAME", "DIR").Quoted()))
	}
	ways = append(ways, "or, for a live share, "+toShare)

	return &failure.Failure{
		Code: failure.ExitConflict,
		What: output.OneLine("cannot share " + m.source + " with the VM"),
		Why:  why,
		Next: strings.Join(ways, project.NextLine),
	}
}

// flagFor returns the flag that mounts a volume in place of the local files.
func (m localMount) flagFor(volume string) string {
	return advice.Command{"-v", volume + ":" + m.target}.Quoted()
}

// removeLocalMount removes the share or the uploaded files at a path, so that an update can replace them.
func removeLocalMount(d *draft.VM, target string) {
	image := d.Spec.GetImage()
	image.Files = slices.DeleteFunc(image.Files, func(files *blixardv1.MountedFiles) bool { return files.MountPoint == target })
	d.Spec.Shares = slices.DeleteFunc(d.Spec.Shares, func(share *blixardv1.Share) bool { return share.MountPoint == target })
}

// addLocalMountsOf adds the shares and mounted files of another VM, at the paths where a draft has no mount.
func (f *SpecFlags) addLocalMountsOf(other *blixardv1.VM, d *draft.VM, readOnly bool) {
	for _, share := range other.Spec.Shares {
		if f.isFreePath(d, share.MountPoint) {
			share.Tag = unusedName(d, "other-")
			share.ReadOnly = share.ReadOnly || readOnly
			d.Spec.Shares = append(d.Spec.Shares, share)
		}
	}

	for _, files := range other.Spec.GetImage().GetFiles() {
		if f.isFreePath(d, files.MountPoint) {
			image := d.Spec.GetImage()
			image.Files = append(image.Files, files)
			d.InheritSource(other, files.MountPoint)
		}
	}
}

// isFreePath reports whether a path is not empty, and neither a volume of a draft nor a local mount of the flags has it.
func (f *SpecFlags) isFreePath(d *draft.VM, path string) bool {
	if path == "" || hasVolumeAt(d.Spec, path) {
		return false
	}
	return !slices.ContainsFunc(f.localMounts, func(m localMount) bool { return m.target == path })
}

// isClosedShare reports whether a share has the rights of a user, and the caller is not that user or root at a node's socket.
func isClosedShare(cli *cmdclient.Client, share *blixardv1.Share) bool {
	if share.User == "" {
		return false
	}

	isOwnerOrRoot := os.Geteuid() == 0 || strconv.Itoa(os.Geteuid()) == share.User
	usesSocket := strings.HasPrefix(cli.Flags.Server[0], client.UnixScheme)
	return !isOwnerOrRoot || !usesSocket
}

// checkCopies returns an error if 'run' of 0.1.0 has copied the directory into a volume, because the earlier runs have
// written only there. Other volumes with versions of the files cause a warning: their names don't show whether they are
// from this machine, and a tool may be meant to work on the local files of a project.
func (m localMount) checkCopies(cli *cmdclient.Client) error {
	all, err := cli.ListVolumes(freshRead)
	if err != nil {
		return err
	}

	for _, volume := range all.Volumes {
		copied := project.CopiedDirectory(volume)
		switch {
		case volume.Status.GetPhase() == blixardv1.VolumePhase_VOLUME_PHASE_DELETING:
		case volume.Name == m.volumeName():
			return &failure.Failure{
				Code: failure.ExitConflict,
				What: output.OneLine("cannot share " + m.source + " with the VM"),
				Why:  "an earlier run has copied the directory into the volume " + volume.Name + ", which may have newer data",
				Next: "use " + m.flagFor(volume.Name) + " to continue with the volume" + project.NextLine + "or " + mergeAdvice(volume.Name),
			}
		case strings.HasPrefix(volume.Name, m.volumePrefix()):
			fmt.Fprintf(cli.Err, "Warning: the volume %s is from the same path on a client with another host name, and may have newer data. "+
				"To continue with those, use %s instead.\n", volume.Name, m.flagFor(volume.Name))
		case copied != "" && bootspec.Overlap(copied, m.source):
			fmt.Fprintf(cli.Err, "Warning: the VM gets the local files, but the volume %s has its own version of %s.\n", volume.Name, output.OneLine(copied))
		}
	}
	return nil
}

// mergeAdvice returns the steps that give up a volume in favour of the local directory from which it was filled.
func mergeAdvice(volume string) string {
	return fmt.Sprintf("run %s, merge those files into your directory, and then run %s",
		advice.Blixard("volume", "export", volume, "DIR").Quoted(), advice.Blixard("volume", "delete", volume).Quoted())
}

var notAlphanumeric = regexp.MustCompile(`[^a-z0-9]+`)

// volumeName returns the name that 0.1.0 gave the volume for a directory: local-BASE-PATH-MACHINE, with hashes
// of the path and of this machine's host name.
func (m localMount) volumeName() string {
	machine, _ := os.Hostname() // without it, the path alone decides
	return fmt.Sprintf("%s%.4x", m.volumePrefix(), sha256.Sum256([]byte(machine)))
}

// volumePrefix returns the part of volumeName that is the same on all machines.
func (m localMount) volumePrefix() string {
	base := notAlphanumeric.ReplaceAllString(strings.ToLower(filepath.Base(m.source)), "")
	return fmt.Sprintf("local-%.20s-%.6x-", base, sha256.Sum256([]byte(m.source)))
}
