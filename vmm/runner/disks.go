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
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A VM's own disks are files in its directory. Each has a uid, which the replicated state
// gives and the VM's record keeps:
//
//	STATE/vms/<uid>/disks/NAME.raw   a disk of an image
//	STATE/vms/<uid>/vm/PATH          a volume of a NixOS system
//	STATE/vms/<uid>/vm/              all that a flake or a program keeps ("directory")
//
// A start takes only files with the uid that its assignment names. A file with another uid
// is orphaned (storage.Orphans). A disk that was made before and is missing fails the start: an
// empty disk in its place would hide the loss. So does a disk that is smaller than it was: see disk_sizes.go.

// directoryDisk is the name of the disk that is the whole working directory.
const directoryDisk = "directory"

// ownDisk is a disk that belongs to one VM, as its record keeps it.
type ownDisk struct {
	UID string `json:"uid"`
	// Path is relative to the VM's directory, or absolute.
	Path string `json:"path"`
	// Created is set once a start has seen the file.
	Created bool `json:"made,omitempty"`
	// Sizes has the bytes that each image of the disk has durably had, by a path like Path. The map is never modified.
	Sizes map[string]int64 `json:"sizes,omitempty"`
}

func (d ownDisk) absPath(state string) string {
	if filepath.IsAbs(d.Path) {
		return d.Path
	}
	return filepath.Join(state, d.Path)
}

// pathOfDisk returns the ownDisk.Path of a VM's disk.
func pathOfDisk(spec *blixardv1.VMSpec, name string) (string, error) {
	path := filepath.Join(driver.WorkDirName, name)
	switch {
	case spec.GetBoot() != nil:
		return filepath.Join(storage.DisksDir, name+".raw"), storage.CheckDisk(&blixardv1.Disk{Name: name, SizeBytes: blixardv1.MiB})
	case filepath.IsAbs(name):
		return name, nil
	case name == directoryDisk && spec.GetNixos() == nil:
		return driver.WorkDirName, nil
	case !filepath.IsLocal(name):
		return "", fmt.Errorf("the disk %.80q is outside of its VM's directory", name)
	}
	return path, nil
}

// missingDisks is the error of a start that did not find disks which were created earlier.
type missingDisks struct {
	uids, paths []string
	shares      bool     // the paths are directories, which have no record in the cluster
	shrunk      []string // a message for each disk that is too small, and so not in paths
}

// addShrunk adds a disk of a VM that is smaller than it was.
func (m *missingDisks) addShrunk(vm string, d *logv1.DiskOrder, cause error) {
	m.uids = append(m.uids, d.Uid)
	m.shrunk = append(m.shrunk, fmt.Sprintf("disk %[1]s: %[2]v; 'blixard vm start %[3]s --new-disks %[1]s' gives the disk up, and keeps the file",
		d.Name, cause, vm))
}

func (m *missingDisks) Error() string {
	if m.shares {
		return fmt.Sprintf("this host had the share %s, and the directory is missing; restore it, or create it to start the VM with an empty one",
			strings.Join(m.paths, " and "))
	}

	var causes []string
	if len(m.paths) > 0 {
		causes = append(causes, fmt.Sprintf("this host had %s, and the file is missing; the VM does not start without it", strings.Join(m.paths, " and ")))
	}
	return strings.Join(append(causes, m.shrunk...), "; ")
}

// claimDisks checks an assignment's disks before a start, and lists them in r. A file with the same
// name but another uid is moved to the orphaned files.
func (v *vm) claimDisks(a vmm.Action, r *record) error {
	r.Own = map[string]ownDisk{}
	if v.rec != nil {
		maps.Copy(r.Own, v.rec.Own)
	}
	missing := &missingDisks{}
	disks := slices.Clone(a.Assignment.GetDisks())
	mounts := a.Assignment.GetVolumes()
	isHere := func(m *logv1.VolumeConfig) bool { return v.h.volumes.Has(m.GetVolume().GetUid()) }
	for _, m := range mounts {
		// An earlier start may have turned the directory of a flake into other volumes, before the cluster has noticed.
		isTaken := m.From.GetName() != m.Disk && r.Own[directoryDisk].UID == "" && slices.ContainsFunc(mounts, isHere)
		isListed := slices.ContainsFunc(disks, func(d *logv1.DiskOrder) bool { return d.Name == m.From.GetName() })
		if m.From != nil && !isHere(m) && !isTaken && !isListed { // this start turns the disk into a volume
			disks = append(disks, m.From)
		}
	}
	for _, d := range disks {
		path, err := pathOfDisk(a.Assignment.Spec, d.Name)
		if err != nil {
			return err
		}
		own, had := r.Own[d.Name], false
		file := ownDisk{UID: d.Uid, Path: path}.absPath(v.paths.State)
		if hostfs.Exists(file) {
			had = own.UID == d.Uid || filepath.IsAbs(path)
			if !had && v.rec != nil && v.rec.Copies[d.Name] != "" { // a read-only copy holds no user data
				if err := os.Remove(file); err != nil {
					return err
				}
			} else if !had {
				if err := v.moveToOrphans(file, d.Name, own.UID, "another disk of the VM has this name now"); err != nil {
					return err
				}
			}
		}
		if !had && d.TakeOver != "" && own.UID != d.Uid {
			return fmt.Errorf("%s was not taken over yet", d.TakeOver)
		}
		restored := a.Restore != nil && a.Assignment.Spec.GetBoot() != nil // the snapshot provides the disk
		if !had && !restored && (d.Made || own.UID == d.Uid && own.Created) {
			missing.uids, missing.paths = append(missing.uids, d.Uid), append(missing.paths, file)
			if err := v.expectDisk(d, path); err != nil {
				return err
			}
			continue
		}

		claimed := ownDisk{UID: d.Uid, Path: path, Created: had}
		if had && own.UID == d.Uid {
			claimed.Sizes = own.Sizes
		}
		// A disk that becomes a volume is grown before the snapshot replaces it.
		isReplaced := restored && slices.Contains(a.Assignment.Disks, d)
		if err := claimed.checkSizes(v.paths.State); err != nil && !isReplaced {
			missing.addShrunk(a.Assignment.Name, d, err)
			continue
		}
		r.Own[d.Name] = claimed
	}
	if len(missing.uids) > 0 {
		return missing
	}
	if isNixSpec(a.Assignment.Spec) {
		return v.claimShares(a.Assignment.Runner.StorePath, r)
	}
	return v.claimCopies(a.Assignment.Spec, r)
}

// claimShares lists the shares of a Nix runner in r. The driver creates a missing directory, so the start
// fails here if an earlier one has seen it.
func (v *vm) claimShares(runner string, r *record) error {
	shares, err := nix.Shares(runner)
	if err != nil {
		return err
	}
	r.Shares = map[string]bool{}
	if v.rec != nil {
		maps.Copy(r.Shares, v.rec.Shares)
	}
	missing := &missingDisks{shares: true}
	for _, s := range shares {
		share := ownDisk{Path: s.Source}
		if !filepath.IsAbs(s.Source) {
			share.Path = filepath.Join(driver.WorkDirName, s.Source)
		}
		dir := share.absPath(v.paths.State)
		isNew := !s.OnHost && !hostfs.Exists(v.paths.WorkDir()) // the user has given up the VM's directory
		if r.Shares[share.Path] && !isNew && !hostfs.Exists(dir) {
			missing.uids, missing.paths = append(missing.uids, "share/"+s.Tag), append(missing.paths, dir)
		}
		r.Shares[share.Path] = hostfs.Exists(dir)
	}
	if len(missing.uids) > 0 {
		return missing
	}
	return nil
}

// expectDisk records a missing disk, so that a file which a user brings to its path has its uid.
func (v *vm) expectDisk(d *logv1.DiskOrder, path string) error {
	if v.rec == nil || v.rec.Own == nil || v.rec.Own[d.Name].UID == d.Uid {
		return nil
	}
	r := *v.rec
	r.Own = maps.Clone(r.Own)
	r.Own[d.Name] = ownDisk{UID: d.Uid, Path: path, Created: true}
	return v.replaceRecord(r)
}

// claimCopies removes read-only disks that are not complete copies of the spec's artifacts, and records the
// digests in r. A file that may hold user data is orphaned instead.
func (v *vm) claimCopies(spec *blixardv1.VMSpec, r *record) error {
	r.Copies = map[string]string{}
	for _, d := range spec.GetBoot().GetDisks() {
		if !d.ReadOnly {
			continue
		}
		digest, file, had := cmp.Or(d.Source.GetDigest(), "none"), storage.DiskPath(v.paths.State, d.Name), ""
		if v.rec != nil {
			had = v.rec.Copies[d.Name]
		}
		r.Copies[d.Name] = digest
		isComplete := storage.CheckSize(file, max(int64(d.SizeBytes), int64(d.Source.GetSizeBytes()))) == nil
		var err error
		switch {
		case !hostfs.Exists(file), had == digest && isComplete:
		case had != "":
			err = os.Remove(file)
		default:
			err = v.moveToOrphans(file, d.Name, r.Own[d.Name].UID, "a read-only disk of the VM has this name now")
			delete(r.Own, d.Name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// markCreatedDisks records which disks and shares exist.
func (r *record) markCreatedDisks(state string) {
	for path, seen := range r.Shares {
		r.Shares[path] = seen || hostfs.Exists(ownDisk{Path: path}.absPath(state))
	}
	for name, d := range r.Own {
		if !d.Created && hostfs.Exists(d.absPath(state)) {
			d.Created = true
			r.Own[name] = d
		}
	}
}

// presentDisks returns the uids of the VM's disks that exist, have not shrunk, and are taken over.
func (v *vm) presentDisks() (uids []string) {
	if v.rec.Incoming {
		return nil
	}
	for _, d := range v.rec.Own {
		if hostfs.Exists(d.absPath(v.paths.State)) && d.checkSizes(v.paths.State) == nil {
			uids = append(uids, d.UID)
		}
	}
	slices.Sort(uids)
	return uids
}

// diskScanInterval is how often the host checks whether missing disks have reappeared.
const diskScanInterval = 5 * time.Second

// rescanDisks reports stopped VMs whose disks have changed, because a user may have restored a
// missing file.
func (h *Host) rescanDisks() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, v := range h.vms {
		v.q.push(func() {
			if v.rec != nil && !v.alive && !slices.Equal(v.presentDisks(), v.reportedDisks) {
				v.sendReport()
			}
		})
	}
}

// preserveData moves the data of a VM that is being removed to the orphaned files, except the
// disks that may be deleted.
func (v *vm) preserveData(disposal *logv1.Disposal) error {
	if disposal.GetAll() || !hostfs.Exists(v.paths.State) {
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
		file := d.absPath(v.paths.State)
		if known[file] = true; slices.Contains(disposal.GetDisks(), d.UID) || filepath.IsAbs(d.Path) {
			if err := removeOwn(v.paths.State, file); err != nil {
				return err
			}
			continue
		}
		if err := v.moveToOrphans(file, name, d.UID, why); err != nil {
			return err
		}
	}
	// A file that no record names may be the only copy of something, too.
	others, err := filepath.Glob(storage.DiskPath(v.paths.State, "*"))
	if err != nil {
		return err
	}
	for _, file := range others {
		name := strings.TrimSuffix(filepath.Base(file), ".raw")
		if known[file] || r.Copies[name] != "" {
			continue
		}
		if err := v.moveToOrphans(file, name, "", why); err != nil {
			return err
		}
	}
	return v.moveToOrphans(v.paths.WorkDir(), directoryDisk, "", why)
}

// removeOwn deletes a disk inside a VM's directory. Files elsewhere belong to the user, and are
// kept.
func removeOwn(state, file string) error {
	if !hostfs.IsWithin(file, state) {
		return nil
	}
	return os.RemoveAll(file)
}

// moveToOrphans moves a disk of the VM to the orphaned files, if it holds anything.
func (v *vm) moveToOrphans(file, name, uid, why string) error {
	d := storage.Orphan{VMUID: v.uid, Disk: name, UID: uid, Reason: why}
	if v.rec != nil {
		d.VM = v.rec.Name
		own := v.rec.Own[name]
		d.FileBytes = own.Sizes[own.Path]
	}
	if !holdsData(file) {
		return os.RemoveAll(file)
	}
	return v.h.orphans.Add(file, d)
}

// holdsData reports whether a file, or any file in a directory, has content.
func holdsData(path string) bool {
	errFound := errors.New("some")
	return filepath.WalkDir(path, func(p string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return errFound // an unreadable file may hold data
		}
		if e.Type().IsRegular() && hostfs.Usage(p) > 0 {
			return errFound
		}
		return nil
	}) != nil
}
