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

	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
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
	refuse := func(why, next string) (localMount, error) {
		return localMount{}, &failure.Failure{Code: failure.ExitUsage, What: "cannot mount " + source, Why: why, Next: next}
	}
	info, err := os.Stat(source)
	if errors.Is(err, fs.ErrNotExist) {
		if err = os.MkdirAll(source, 0o777); err == nil {
			info, err = os.Stat(source)
		}
	}
	var path string
	if err == nil {
		path, err = filepath.Abs(source)
	}
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	if err != nil {
		return refuse(err.Error(), "")
	}
	if why, next := compose.WhyNotMountable(path, info.Mode()); why != "" {
		return refuse(why, next)
	}
	return localMount{source: path, target: target, readOnly: readOnly, isDir: info.IsDir()}, nil
}

// addLocalMounts adds local files to a draft. Read-only ones are uploaded. The others are shared if possible, and
// otherwise become volumes.
func addLocalMounts(s *session.Session, d *draft.VM, mounts []localMount) error {
	var files []*blixardv1.MountedFiles
	for _, m := range mounts {
		if !m.readOnly {
			share := &blixardv1.Share{Tag: unusedName(d, "local-"), Source: m.source, MountPoint: m.target, User: strconv.Itoa(os.Geteuid())}
			why, err := draft.WhyNotShared(s, d, share)
			if err == nil && why == "" {
				d.Spec.Shares = append(d.Spec.Shares, share)
				continue
			}
			if err == nil {
				err = m.addVolume(s, d, share.Tag, why)
			}
			if err != nil {
				return err
			}
		}
		// An existing volume needs the files, too: its first VM may have failed before it was filled.
		files = append(files, &blixardv1.MountedFiles{Source: d.Refer("--volume", m.source, draft.Files), MountPoint: m.target})
		docker.RecordSource(d.Annotations, m.target, m.source)
	}
	d.Spec.GetImage().Files = append(d.Spec.GetImage().Files, files...)
	return nil
}

// removeLocalMount removes the share or the uploaded files at a path, so that an update can replace them.
func removeLocalMount(d *draft.VM, target string) {
	image := d.Spec.GetImage()
	image.Files = slices.DeleteFunc(image.Files, func(files *blixardv1.MountedFiles) bool { return files.MountPoint == target })
	d.Spec.Shares = slices.DeleteFunc(d.Spec.Shares, func(share *blixardv1.Share) bool { return share.MountPoint == target })
}

// addLocalMountsOf adds the shares and mounted files of another VM, at the paths where a draft has no mount.
func (f *SpecFlags) addLocalMountsOf(other *blixardv1.VM, d *draft.VM, readOnly bool) {
	isFree := func(path string) bool {
		return path != "" && !slices.ContainsFunc(d.Spec.Volumes, func(m *blixardv1.VolumeMount) bool { return m.MountPoint == path }) &&
			!slices.ContainsFunc(f.localMounts, func(m localMount) bool { return m.target == path })
	}
	for _, share := range other.Spec.Shares {
		if isFree(share.MountPoint) {
			share.Tag = unusedName(d, "other-")
			share.ReadOnly = share.ReadOnly || readOnly
			d.Spec.Shares = append(d.Spec.Shares, share)
		}
	}
	for _, files := range other.Spec.GetImage().GetFiles() {
		if isFree(files.MountPoint) {
			d.Spec.GetImage().Files = append(d.Spec.GetImage().Files, files)
			docker.RecordSource(d.Annotations, files.MountPoint, docker.Sources(other.Annotations)[files.MountPoint])
		}
	}
}

// isClosedShare reports whether a share has the rights of a user, and the caller is not that user or root at a node's socket.
func isClosedShare(s *session.Session, share *blixardv1.Share) bool {
	isAllowed := os.Geteuid() == 0 || strconv.Itoa(os.Geteuid()) == share.User
	return share.User != "" && !(isAllowed && strings.HasPrefix(s.Flags.Server[0], client.UnixScheme))
}

// addVolume gives a draft the volume for a directory that can't be shared, and tells the user. Each run with the
// same directory on the same machine gets the same volume.
func (m localMount) addVolume(s *session.Session, d *draft.VM, disk, why string) error {
	if !m.isDir {
		return &failure.Failure{Code: failure.ExitConflict, What: "cannot share the file " + m.source, Why: why,
			Next: "add :ro to upload the file, or mount its directory"}
	}
	machine, _ := os.Hostname()
	base := regexp.MustCompile(`[^a-z0-9]+`).ReplaceAllString(strings.ToLower(filepath.Base(m.source)), "")
	name := fmt.Sprintf("local-%.30s-%.6x", base, sha256.Sum256([]byte(machine+":"+m.source)))
	outcome := "The volume %s has the files from an earlier run; 'blixard volume delete %[1]s' discards them."
	if _, err := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: name}); connect.CodeOf(err) == connect.CodeNotFound {
		outcome = "The directory is copied into the volume %s once. Later changes are not copied in either direction."
	} else if err != nil {
		return err
	}
	fmt.Fprintf(s.Err, "%s can't be shared: %s.\n%s\n", m.source, why, fmt.Sprintf(outcome, name))

	if old := findMount(d.Spec.Volumes, name); old.GetMountPoint() == m.target { // an update has repeated the flag
		return nil
	}
	d.Spec.Volumes = append(d.Spec.Volumes, &blixardv1.VolumeMount{Volume: name, Disk: disk, MountPoint: m.target})
	return nil
}
