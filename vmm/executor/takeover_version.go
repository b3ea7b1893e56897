package executor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage/original"
)

// If the first boot after a take-over fails, its user may run the original again. The copy is then outdated, and the
// user would delete the newer files once the VM works. So the host records which version it has copied.

// copiedVersion describes the directory of a take-over, as it was before the first of its files was copied.
type copiedVersion struct {
	Directory string    `json:"directory"`
	LeftOut   []string  `json:"leftOut"`
	LastWrite time.Time `json:"lastWrite"`
	// Named is the directory as in the request, which may contain links.
	Named string `json:"named"`
	// Imports has the originals of the imported volumes, by the uid of the volume.
	Imports map[string]importedVersion `json:"imports,omitempty"`
}

type importedVersion struct {
	Path    string `json:"path"`
	Version string `json:"version"`
}

func (v *vm) copiedVersionFile() string { return filepath.Join(v.paths.State, "take-over.json") }

// noteCopiedVersion records the version of a directory that is about to be copied, unless the VM has a part of an earlier one.
func (v *vm) noteCopiedVersion(assignment *logv1.Assignment, dir string, leftOut []string) error {
	isCopied := func(mount *logv1.VolumeConfig) bool { return !v.h.volumes.IsNew(mount.Volume) }
	hasWorkDir, err := vfs.Exists(vfs.OS, v.paths.WorkDir())
	if err != nil || hasWorkDir || slices.ContainsFunc(assignment.Volumes, isCopied) {
		return err
	}

	// The host module writes the reference of the flake at each rebuild of the host.
	leftOut = append(slices.Clip(leftOut), filepath.Join(dir, "flake"))
	lastWrite, err := lastWriteBelow(dir, leftOut)
	if err != nil {
		return err
	}
	content, err := json.Marshal(copiedVersion{Directory: dir, Named: assignment.TakeOver, LeftOut: leftOut, LastWrite: lastWrite})
	if err != nil {
		return err
	}
	return durable.WriteFile(v.copiedVersionFile(), content, 0o600)
}

// forgetCopiedVersionAfterBoot ends the comparison with the original if the previous attempt has booted. For a guest that
// does not report its boot, any run counts.
func (v *vm) forgetCopiedVersionAfterBoot() error {
	if v.rec == nil || v.rec.Nix == nil || v.rec.HasNeverRun() {
		return nil
	}

	hasBooted := v.rec.GuestBoot != nil && v.rec.GuestBoot.Report.GetState() == logv1.BootState_BOOT_STATE_BOOTED
	hasSwitched := len(v.rec.Nix.Activated) > 0 // which resets the report
	if !hasBooted && !hasSwitched && nix.ReportsBoot(v.rec.Nix.Booted) {
		return nil
	}
	return os.RemoveAll(v.copiedVersionFile())
}

// readCopiedVersion returns nil if this incarnation has taken nothing over, or has booted.
func (v *vm) readCopiedVersion() (*copiedVersion, error) {
	content, err := os.ReadFile(v.copiedVersionFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	copied := &copiedVersion{Imports: map[string]importedVersion{}}
	if err := json.Unmarshal(content, copied); err != nil {
		return nil, fmt.Errorf("read %s: %w", v.copiedVersionFile(), err)
	}
	return copied, nil
}

// noteImportedVersion adds the original of a disk to the version of a take-over, if there is one.
func (v *vm) noteImportedVersion(disk *importedDisk) error {
	copied, err := v.readCopiedVersion()
	if copied == nil {
		return err
	}

	copied.Imports[disk.volume.Uid] = importedVersion{Path: disk.path, Version: disk.survey.Version}
	content, err := json.Marshal(copied)
	if err != nil {
		return err
	}
	return durable.WriteFile(v.copiedVersionFile(), content, 0o600)
}

// checkCopiedVersion fails if the original has written since its directory was copied, or its shares were imported.
func (v *vm) checkCopiedVersion(ctx context.Context, assignment *logv1.Assignment) error {
	copied, err := v.readCopiedVersion()
	if copied == nil {
		return err
	}

	// The cluster may count the originals as outdated, because it does not know that the guest has never booted.
	flags := advice.Command{"--reuse-original", copied.Named}
	for _, imported := range bootspec.Imports(assignment.Spec) {
		flags = flags.With("--reuse-original", imported.Origin.Source)
	}
	refusal := func(path string) error {
		return fmt.Errorf("%s has changed since it was copied, so the VM would start with outdated data; "+
			"run 'blixard vm delete %s' and repeat the take-over with %s, or keep the VM's data by deleting %s",
			path, assignment.Name, flags, v.copiedVersionFile())
	}
	lastWrite, err := lastWriteBelow(copied.Directory, copied.LeftOut)
	if err != nil {
		return err
	}
	if lastWrite.After(copied.LastWrite) {
		return refusal(copied.Directory)
	}

	for _, mount := range assignment.Volumes {
		imported, isImported := copied.Imports[mount.Volume.GetUid()]
		if !isImported {
			continue
		}
		exists, err := vfs.Exists(vfs.OS, imported.Path)
		if err != nil {
			return err
		}
		if !exists { // a deleted original has no newer data
			continue
		}
		if survey, err := original.Inspect(ctx, imported.Path, original.Options{}); err != nil || survey.Version != imported.Version {
			return cmp.Or(ctx.Err(), refusal(imported.Path))
		}
	}
	return nil
}

// lastWriteBelow returns the newest modification time of the files below a directory, without some paths.
func lastWriteBelow(dir string, leftOut []string) (last time.Time, _ error) {
	err := filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		isLeftOut := slices.Contains(leftOut, path)
		switch {
		case errors.Is(err, fs.ErrNotExist): // a deleted original has no newer data
		case errors.Is(err, fs.ErrPermission): // the copy reports that
		case err != nil && isLeftOut:
		case err != nil:
			return err
		case isLeftOut && info.IsDir():
			return fs.SkipDir
		case !isLeftOut && info.Mode().IsRegular() && info.ModTime().After(last):
			last = info.ModTime()
		}
		return nil
	})
	return last, err
}
