package executor

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// The cluster refuses a spec that uses the original of an import. But it does not see links, nor the shares that only a
// runner shows, and a restore of the cluster may take it back to before the import. So the host has its own list.
//
// The copy leaves a note in the VM's directory. The first start with the volume moves that note to STATE/originals, because
// the original is outdated only from then on.

// outdatedOriginal is such a note.
type outdatedOriginal struct {
	Path string `json:"path"` // without symbolic links
	VM   string `json:"vm"`

	file string
}

func (l layout) originalsDir() string { return filepath.Join(l.state, "originals") }

func (v *vm) noteOf(volume *logv1.DesiredVolume) string {
	return filepath.Join(v.paths.State, "original-"+hostfs.ShortHash(16, volume.GetUid())+".json")
}

func (v *vm) noteOriginal(vmName string, disk *importedDisk) error {
	content, err := json.Marshal(outdatedOriginal{Path: disk.path, VM: vmName})
	if err != nil {
		return err
	}
	return durable.WriteFile(v.noteOf(disk.volume), content, 0o600)
}

func readNote(file string) (outdatedOriginal, error) {
	note := outdatedOriginal{file: file}
	content, err := os.ReadFile(file)
	if err != nil {
		return note, err
	}
	if err := json.Unmarshal(content, &note); err != nil {
		return note, fmt.Errorf("read %s: %w", file, err)
	}
	return note, nil
}

// outdateOriginals lists the originals of the volumes that a start is about to open, if this host has copied them.
func (v *vm) outdateOriginals(assignment *logv1.Assignment) error {
	for _, mount := range assignment.Volumes {
		if bootspec.OriginOf(assignment.Spec, mount.Disk) == nil {
			continue
		}
		note, err := readNote(v.noteOf(mount.Volume))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}

		dir := v.h.paths.originalsDir()
		if err := durable.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		if err := durable.Rename(note.file, filepath.Join(dir, hostfs.ShortHash(32, note.Path)+".json")); err != nil {
			return err
		}
	}
	return nil
}

func (h *Host) outdatedOriginals() (list []outdatedOriginal, _ error) {
	entries, err := os.ReadDir(h.paths.originalsDir())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	for _, entry := range entries {
		note, err := readNote(filepath.Join(h.paths.originalsDir(), entry.Name()))
		if errors.Is(err, fs.ErrNotExist) { // its VM has just returned to it
			continue
		}
		if err != nil {
			return nil, err
		}
		list = append(list, note)
	}
	return list, nil
}

// refusal returns the error for a VM that would use the original under a name.
func (o outdatedOriginal) refusal(vmName, name string) error {
	return advice.ReuseOriginal.For(fmt.Errorf("%s is out of date, because the VM %s has imported it into a disk", o.Path, o.VM), vmName, name)
}

// checkImportIsCurrent refuses to copy an original again without a user's permission. name is its path in the spec.
func (h *Host) checkImportIsCurrent(assignment *logv1.Assignment, name, resolved string) error {
	isInReusedDirectory := !filepath.IsAbs(name) && slices.Contains(assignment.ReusedOriginals, assignment.TakeOver)
	if isInReusedDirectory || slices.Contains(assignment.ReusedOriginals, name) {
		return nil
	}

	outdated, err := h.outdatedOriginals()
	for _, note := range outdated {
		if bootspec.Overlap(note.Path, resolved) {
			return note.refusal(assignment.Name, name)
		}
	}
	return err
}

// claimOriginals refuses a start with an outdated original, unless a user has permitted that.
func (v *vm) claimOriginals(assignment *logv1.Assignment) error {
	if err := v.outdateOriginals(assignment); err != nil {
		return fmt.Errorf("record the imported paths: %w", err)
	}

	uses, err := usesOf(assignment)
	if err != nil || len(uses) == 0 {
		return err
	}
	outdated, err := v.h.outdatedOriginals()
	if err != nil || len(outdated) == 0 {
		return err
	}

	// The error is that of a missing disk, because another host would start the VM with an empty directory.
	missing := &missingDisks{}
	for _, use := range uses {
		path := v.resolveUse(assignment, use.Path)
		for _, note := range outdated {
			isReturn := note.Path == path && note.VM == assignment.Name && !use.ReadOnly
			switch {
			case !bootspec.Overlap(note.Path, path):
			case !slices.Contains(assignment.ReusedOriginals, use.Path):
				missing.add(use.Path, note.refusal(assignment.Name, use.Path))
			case isReturn: // the original is the VM's data again
				v.h.warnIfError("failed to forget an import", os.Remove(note.file))
			}
		}
	}
	return missing.orNil()
}

// usesOf returns the shares and images that a built assignment uses in place.
func usesOf(assignment *logv1.Assignment) ([]bootspec.PathUse, error) {
	runner := &logv1.Runner{}
	if isNixSpec(assignment.Spec) {
		shares, err := nix.Shares(assignment.Runner.StorePath)
		if err != nil {
			return nil, err
		}
		for _, share := range shares {
			if share.OnHost {
				runner.HostShares = append(runner.HostShares, share.Source)
			}
		}
	}
	return bootspec.DataUses(assignment.Spec, runner), nil
}

// resolveUse returns the absolute path of a share or an image, without symbolic links if it exists.
func (v *vm) resolveUse(assignment *logv1.Assignment, path string) string {
	if !filepath.IsAbs(path) {
		path = filepath.Join(v.realWorkDir(assignment), path)
	}
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	return path
}
