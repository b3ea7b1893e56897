package runner

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// A VM's own disks are files in its directory. Each has a uid, which the replicated state
// gives and the VM's record keeps:
//
//	STATE/vms/<uid>/disks/NAME.raw   a disk of an image
//	STATE/vms/<uid>/vm/PATH          a volume of a NixOS system
//	STATE/vms/<uid>/vm/              all that a flake or a program keeps ("directory")
//
// A start takes only files with the uid that its assignment names. A file with another uid
// is left behind (left.go). A disk that was made before and is missing fails the start: an
// empty disk in its place would hide the loss.

// directoryDisk is the name of the disk that is a whole folder.
const directoryDisk = "directory"

// ownDisk is a disk that belongs to one VM, as its record keeps it.
type ownDisk struct {
	UID string `json:"uid"`
	// Path is relative to the VM's directory, or absolute.
	Path string `json:"path"`
	// Made: a start has seen the file.
	Made bool `json:"made,omitempty"`
}

func (d ownDisk) in(state string) string {
	if filepath.IsAbs(d.Path) {
		return d.Path
	}
	return filepath.Join(state, d.Path)
}

// pathOfDisk returns where a VM has its own disk of a name.
func pathOfDisk(spec *logv1.VMSpec, name string) (string, error) {
	path := filepath.Join(machineFolder, name)
	switch {
	case spec.GetImage() != nil:
		return filepath.Join(disksFolder, name+".raw"), checkDisk(&logv1.Disk{Name: name, SizeMib: 1})
	case filepath.IsAbs(name):
		return name, nil
	case name == directoryDisk && spec.GetNixos() == nil:
		return machineFolder, nil
	case !filepath.IsLocal(name):
		return "", fmt.Errorf("the disk %.80q is outside of its VM's directory", name)
	}
	return path, nil
}

// missingDisks is why a VM does not start that has lost disks.
type missingDisks struct{ uids, paths []string }

func (m *missingDisks) Error() string {
	return fmt.Sprintf("this host had %s, and the file is missing; the VM does not start without it", strings.Join(m.paths, " and "))
}

// claimDisks looks for the disks of an assignment before its start, and notes them in the
// record of the start. Files of the same names that are other disks are left behind.
func (v *vm) claimDisks(a vmm.Action, r *record) error {
	r.Own = map[string]ownDisk{}
	if v.rec != nil {
		maps.Copy(r.Own, v.rec.Own)
	}
	missing := &missingDisks{}
	for _, d := range a.Assignment.GetDisks() {
		path, err := pathOfDisk(a.Assignment.Spec, d.Name)
		if err != nil {
			return err
		}
		own, had := r.Own[d.Name], false
		file := ownDisk{UID: d.Uid, Path: path}.in(v.at.state)
		if isThere(file) {
			had = own.UID == d.Uid || filepath.IsAbs(path)
			if !had && v.rec != nil && v.rec.Copies[d.Name] != "" { // it was read-only
				if err := os.Remove(file); err != nil {
					return err
				}
			} else if !had {
				if err := v.leaveDisk(file, d.Name, own.UID, "another disk of the VM has this name now"); err != nil {
					return err
				}
			}
		}
		if !had && d.TakeOver != "" && own.UID != d.Uid {
			return fmt.Errorf("%s was not taken over yet", d.TakeOver)
		}
		restored := a.Restore != nil && a.Assignment.Spec.GetImage() != nil // the snapshot has it
		if !had && !restored && (d.Made || own.UID == d.Uid && own.Made) {
			missing.uids, missing.paths = append(missing.uids, d.Uid), append(missing.paths, file)
			continue
		}
		r.Own[d.Name] = ownDisk{UID: d.Uid, Path: path, Made: had}
	}
	if len(missing.uids) > 0 {
		return missing
	}
	return v.claimCopies(a.Assignment.Spec, r)
}

// claimCopies has each read-only disk be a copy of the artifact that the spec names: other
// files of their names are removed, or left behind if they may be data.
func (v *vm) claimCopies(spec *logv1.VMSpec, r *record) error {
	r.Copies = map[string]string{}
	for _, d := range spec.GetImage().GetDisks() {
		if !d.ReadOnly {
			continue
		}
		digest, file, had := cmp.Or(d.Source.GetDigest(), "none"), diskPath(v.at.state, d.Name), ""
		if v.rec != nil {
			had = v.rec.Copies[d.Name]
		}
		r.Copies[d.Name] = digest
		var err error
		switch {
		case !isThere(file) || had == digest:
		case had != "":
			err = os.Remove(file)
		default:
			err = v.leaveDisk(file, d.Name, r.Own[d.Name].UID, "a read-only disk of the VM has this name now")
			delete(r.Own, d.Name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// noteMade notes which disks are there, once what a start needs was made.
func (r *record) noteMade(state string) {
	for name, d := range r.Own {
		if !d.Made && isThere(d.in(state)) {
			d.Made = true
			r.Own[name] = d
		}
	}
}

// disksHere returns the uids of the VM's disks that are complete and exist.
func (v *vm) disksHere() (uids []string) {
	if v.rec.Incoming && v.incoming != vmm.Loaded {
		return nil
	}
	for _, d := range v.rec.Own {
		if isThere(d.in(v.at.state)) {
			uids = append(uids, d.UID)
		}
	}
	slices.Sort(uids)
	return uids
}

// lookEvery is how often a host looks whether missing disks of VMs are there again.
const lookEvery = 5 * time.Second

// lookForDisks reports VMs that have ended and whose disks are others than before: a user
// may have brought back a missing one.
func (h *Host) lookForDisks() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, v := range h.vms {
		v.q.put(func() {
			if v.rec != nil && !v.alive && !slices.Equal(v.disksHere(), v.reported) {
				v.tell()
			}
		})
	}
}

// leaveData moves whatever holds data of a VM that is removed to the left-behind files,
// except what may be deleted.
func (v *vm) leaveData(may *logv1.Disposal) error {
	if may.GetAll() || !isThere(v.at.state) {
		return nil
	}
	const why = "the VM was removed from this host"
	r := v.rec
	if r == nil {
		r = &record{}
	}
	known := map[string]bool{}
	for _, name := range slices.Sorted(maps.Keys(r.Own)) {
		d := r.Own[name]
		file := d.in(v.at.state)
		if known[file] = true; slices.Contains(may.GetDisks(), d.UID) || filepath.IsAbs(d.Path) {
			if err := removeOwn(v.at.state, file); err != nil {
				return err
			}
			continue
		}
		if err := v.leaveDisk(file, name, d.UID, why); err != nil {
			return err
		}
	}
	// A file that no record names may be the only copy of something, too.
	others, err := filepath.Glob(diskPath(v.at.state, "*"))
	if err != nil {
		return err
	}
	for _, file := range others {
		name := strings.TrimSuffix(filepath.Base(file), ".raw")
		if known[file] || r.Copies[name] != "" {
			continue
		}
		if err := v.leaveDisk(file, name, "", why); err != nil {
			return err
		}
	}
	return v.leaveDisk(machineDir(v.at), directoryDisk, "", why)
}

// removeOwn deletes a disk inside a VM's directory. Files elsewhere are not ours to delete.
func removeOwn(state, file string) error {
	if !within(file, state) {
		return nil
	}
	return os.RemoveAll(file)
}

// leaveDisk moves a disk of the VM to the left-behind files, if it holds anything.
func (v *vm) leaveDisk(file, name, uid, why string) error {
	d := leftRecord{VMUID: v.uid, Disk: name, UID: uid, Reason: why}
	if v.rec != nil {
		d.VM = v.rec.Name
	}
	if !holdsData(file) {
		return os.RemoveAll(file)
	}
	return v.h.leave(file, d)
}

// holdsData reports whether a file, or any file in a folder, has content.
func holdsData(path string) bool {
	some := errors.New("some")
	return filepath.WalkDir(path, func(p string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return some // what cannot be read may be data
		}
		if e.Type().IsRegular() && blocksOf(p) > 0 {
			return some
		}
		return nil
	}) != nil
}
