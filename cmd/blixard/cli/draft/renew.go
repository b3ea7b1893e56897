package draft

import (
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient/contexts"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// A VM records the local path of each mount with :ro, so that a later start can upload the files again. But any editor
// can write that record, and another machine has other files at the same path. If a client trusted the record, an
// editor could enter /root/.ssh, and read the keys after an admin's restart.
//
// Invariant: a client uploads only a path that the same user has named on this machine. The proof is a seal, an HMAC of
// the path and of the upload's digest. The path has no links, because a guest with a live share can create some.
// A path without a valid seal is only compared.

// localUpload is the local path of some MountedFiles.
type localUpload struct {
	// Both are absolute. resolved is given without its symbolic links.
	given, resolved string
	files           *blixardv1.MountedFiles
}

// seal returns "" if the user has no key, as without a home directory.
func (u localUpload) seal() string {
	key, err := contexts.Open().SealKey()
	if err != nil {
		return ""
	}

	mac := hmac.New(sha256.New, key)
	fmt.Fprintf(mac, "%q %q", u.resolved, u.files.Source.GetDigest())
	return fmt.Sprintf("%.16x", mac.Sum(nil))
}

// MountUpload adds a read-only mount of local files to a container image. [VM.ResolveImages] uploads them, and records
// their path. See localUpload for the paths.
func (d *VM) MountUpload(given, resolved, mountPoint string) {
	files := &blixardv1.MountedFiles{Source: d.Refer("--volume", resolved, Files), MountPoint: mountPoint}
	image := d.Spec.GetImage()
	image.Files = append(image.Files, files)
	d.uploads = append(d.uploads, localUpload{given: given, resolved: resolved, files: files})
}

func (d *VM) recordSource(u localUpload) {
	docker.MountSources.Set(d.Annotations, u.files.MountPoint, u.given)
	docker.MountSeals.Set(d.Annotations, u.files.MountPoint, u.seal())
}

// InheritSource gives a draft the record of the path from which another VM has an upload. For nil, the record is removed.
func (d *VM) InheritSource(other *blixardv1.VM, mountPoint string) {
	for _, key := range []docker.MountAnnotation{docker.MountSources, docker.MountSeals} {
		key.Set(d.Annotations, mountPoint, key.Get(other.GetAnnotations(), mountPoint))
	}
}

// ForgetReplacedSources removes the paths of the uploads that the resolved draft of a file no longer has.
func (d *VM) ForgetReplacedSources() {
	for _, old := range d.Existing.GetSpec().GetImage().GetFiles() {
		isKept := slices.ContainsFunc(d.Spec.GetImage().GetFiles(), func(files *blixardv1.MountedFiles) bool {
			return files.MountPoint == old.MountPoint && files.Source.GetDigest() == old.Source.GetDigest()
		})
		if !isKept {
			d.InheritSource(nil, old.MountPoint)
		}
	}
}

// An OutdatedUpload is a mount that may lack the present content of its local path.
type OutdatedUpload struct {
	Path, MountPoint string
	Why              string
	// NeedsConsent means that the path has other files, which only an explicit mount uploads.
	NeedsConsent bool
}

// RenewUploads gives the draft of an existing VM the present files of its mounts with :ro, and returns the mounts for
// which that has failed.
func (d *VM) RenewUploads(cli *cmdclient.Client) (outdated []OutdatedUpload) {
	for _, files := range d.Spec.GetImage().GetFiles() {
		given := docker.MountSources.Get(d.Annotations, files.MountPoint)
		isNew := slices.ContainsFunc(d.uploads, func(u localUpload) bool { return u.files == files })
		fillsVolume := slices.ContainsFunc(d.Spec.Volumes, func(v *blixardv1.VolumeMount) bool { return v.MountPoint == files.MountPoint })
		if !filepath.IsAbs(given) || isNew || fillsVolume {
			continue
		}

		err := d.renewUpload(cli, given, files)

		// Each machine has its own time zone and certificates, which nobody has edited for the VM.
		if err == nil || compose.IsSystemFile(given) {
			continue
		}
		outdated = append(outdated, OutdatedUpload{
			Path:         given,
			MountPoint:   files.MountPoint,
			Why:          failure.AsFailure(err).Error(),
			NeedsConsent: errors.Is(err, errNotSealed),
		})
	}
	return outdated
}

var errNotSealed = errors.New("the files there differ, and nothing shows that the upload came from them")

func (d *VM) renewUpload(cli *cmdclient.Client, given string, files *blixardv1.MountedFiles) error {
	resolved, err := filepath.EvalSymlinks(given)
	if errors.Is(err, fs.ErrNotExist) {
		return errors.New("this machine does not have that path")
	}
	if err != nil {
		return err
	}
	upload := localUpload{given: given, resolved: resolved, files: files}
	present := ref{Reference: specfile.Reference{Position: specfile.Position{File: "--volume"}, Text: resolved, Field: Files, Target: &blixardv1.ImageRef{}}}

	seal := docker.MountSeals.Get(d.Annotations, files.MountPoint)
	if seal == "" || !hmac.Equal([]byte(seal), []byte(upload.seal())) {
		return present.checkEqual(cli, files.Source)
	}

	image, err := present.resolve(cli, ref.upload)
	if err != nil {
		return err
	}
	files.Source = &blixardv1.ImageRef{Digest: image.Spec.GetDigest(), SizeBytes: image.Spec.GetSizeBytes()}
	d.recordSource(upload)
	return nil
}

// checkEqual returns errNotSealed unless the local files of r are those of an upload.
func (r ref) checkEqual(cli *cmdclient.Client, uploaded *blixardv1.ImageRef) error {
	// The path may be anything, such as /, so it is packed only if it could fit.
	const minEntryBytes = 32
	var bytes uint64
	linked := map[fileID]bool{}
	err := filepath.Walk(r.Text, func(_ string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		if isFirstLink(linked, info) && info.Mode().IsRegular() {
			bytes += uint64(info.Size())
		}
		bytes += minEntryBytes
		if bytes > 2*uploaded.GetSizeBytes() {
			return errNotSealed
		}
		return nil
	})
	if err != nil {
		return err
	}

	image, err := r.resolve(cli, ref.digestOnly)
	if err != nil {
		return err
	}
	if image.Spec.GetDigest() != uploaded.GetDigest() {
		return errNotSealed
	}
	return nil
}
