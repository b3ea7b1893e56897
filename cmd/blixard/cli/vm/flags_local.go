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

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/compose"
)

// localMount is a file or a directory of this machine that a VM mounts.
type localMount struct {
	source, target  string // absolute, and source has no symbolic links
	readOnly, isDir bool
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
	readOnly = readOnly || compose.IsSystemFile(source)
	return localMount{source: path, target: target, readOnly: readOnly, isDir: info.IsDir()}, nil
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

// addLocalMounts adds local files to a draft. Read-only ones are uploaded. The others are shared if possible, and
// otherwise become volumes.
func addLocalMounts(cli *cmdclient.Client, d *draft.VM, mounts []localMount) error {
	var files []*blixardv1.MountedFiles
	for _, m := range mounts {
		if !m.readOnly {
			isShared, err := m.addShareOrVolume(cli, d)
			if err != nil {
				return err
			}
			if isShared {
				continue
			}
		}

		// An existing volume needs the files, too: its first VM may have failed before it was filled.
		source := d.Refer("--volume", m.source, draft.Files)
		files = append(files, &blixardv1.MountedFiles{Source: source, MountPoint: m.target})
		docker.RecordSource(d.Annotations, m.target, m.source)
	}

	image := d.Spec.GetImage()
	image.Files = append(image.Files, files...)
	return nil
}

// addShareOrVolume gives a draft a live share for a writable mount, or a volume if that is not possible.
func (m localMount) addShareOrVolume(cli *cmdclient.Client, d *draft.VM) (isShared bool, _ error) {
	share := &blixardv1.Share{
		Tag:        unusedName(d, "local-"),
		Source:     m.source,
		MountPoint: m.target,
		User:       strconv.Itoa(os.Geteuid()),
	}
	whyNot, err := draft.WhyNotShared(cli, d, share)
	if err != nil {
		return false, err
	}
	if whyNot != "" {
		return false, m.addVolume(cli, d, share.Tag, whyNot)
	}

	d.Spec.Shares = append(d.Spec.Shares, share)
	return true, nil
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

	sources := docker.Sources(other.Annotations)
	for _, files := range other.Spec.GetImage().GetFiles() {
		if f.isFreePath(d, files.MountPoint) {
			image := d.Spec.GetImage()
			image.Files = append(image.Files, files)
			docker.RecordSource(d.Annotations, files.MountPoint, sources[files.MountPoint])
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

// addVolume gives a draft the volume for a directory that can't be shared, and tells the user.
func (m localMount) addVolume(cli *cmdclient.Client, d *draft.VM, disk, why string) error {
	if !m.isDir {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "cannot share the file " + m.source,
			Why:  why,
			Next: "add :ro to upload the file, or mount its directory",
		}
	}

	name := m.volumeName()
	var outcome string
	_, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: name})
	switch {
	case err == nil:
		outcome = fmt.Sprintf("The volume %s has the files from an earlier run, without your later edits; 'blixard volume delete %[1]s' discards them.", name)
	case connect.CodeOf(err) == connect.CodeNotFound:
		if err := m.warnOfOtherVolumes(cli); err != nil {
			return err
		}
		usage, err := draft.MeasureDirectory(cli.Terminal, m.source)
		if err != nil {
			return fmt.Errorf("measure %s: %w", m.source, err)
		}
		if d.VolumeBytes == nil {
			d.VolumeBytes = map[string]uint64{}
		}
		d.VolumeBytes[name] = usage.VolumeBytes()
		outcome = fmt.Sprintf("The directory is copied into the volume %s once. Later changes are not copied in either direction.", name)
	default:
		return err
	}
	fmt.Fprintf(cli.Err, "%s can't be shared: %s.\n%s\n", m.source, why, outcome)

	if old := findMount(d.Spec.Volumes, name); old.GetMountPoint() == m.target { // an update has repeated the flag
		return nil
	}
	d.Spec.Volumes = append(d.Spec.Volumes, &blixardv1.VolumeMount{Volume: name, Disk: disk, MountPoint: m.target})
	return nil
}

// warnOfOtherVolumes names the volumes that clients with other host names have got for the same path. Only the user can
// tell a renamed machine, whose data are in such a volume, from another machine with unrelated files.
func (m localMount) warnOfOtherVolumes(cli *cmdclient.Client) error {
	const stale = false
	all, err := cli.ListVolumes(stale)
	if err != nil {
		return err
	}

	for _, volume := range all.Volumes {
		if strings.HasPrefix(volume.Name, m.volumePrefix()) {
			fmt.Fprintf(cli.Err, "Warning: the volume %s is from the same path on a client with another host name, and may have newer data. "+
				"To continue with those, use '-v %[1]s:%[2]s' instead.\n", volume.Name, m.target)
		}
	}
	return nil
}

var notAlphanumeric = regexp.MustCompile(`[^a-z0-9]+`)

// volumeName returns local-BASE-PATH-MACHINE, with hashes of the path and of this machine's host name.
func (m localMount) volumeName() string {
	machine, _ := os.Hostname() // without it, the path alone decides
	return fmt.Sprintf("%s%.4x", m.volumePrefix(), sha256.Sum256([]byte(machine)))
}

// volumePrefix returns the part of volumeName that is the same on all machines.
func (m localMount) volumePrefix() string {
	base := notAlphanumeric.ReplaceAllString(strings.ToLower(filepath.Base(m.source)), "")
	return fmt.Sprintf("local-%.20s-%.6x-", base, sha256.Sum256([]byte(m.source)))
}
