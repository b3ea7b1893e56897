package project

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A directory is copied into its volume only once, because the service writes there afterwards. So a later local edit
// does not arrive, and the command must fail. Three versions of a file decide that:
//
//	local = baseline    not an edit, whatever the service has written since; a fresh checkout passes
//	local = guest       the user has sent the edit, and it becomes the baseline
//	guest = baseline    the edit is unsent, and a command can send it
//	otherwise           a conflict: sending the edit would destroy what the service has written

// Edits has the directories of a project that are in volumes. The zero value has none.
type Edits struct{ dirs []*copiedDirectory }

// copiedDirectory compares a local directory with the baseline of its volume. Its paths are relative to the volume's root.
type copiedDirectory struct {
	project *specfile.Project
	volume  localVolume
	// top is the part of the volume that the project mounts, and mounts are its users, with the writers first.
	top    string
	mounts []serviceMount

	local      contents
	unreadable []string
	baseline   baseline
	// unsent are the entries of the folded contents that differ from the baseline.
	unsent []string
	// findings has those of them that the last Verify has compared with a guest.
	findings map[string]finding
}

type serviceMount struct {
	service, vm string
	specfile.LocalMount
}

// compareDirectory returns the comparison for the volume of a mount, which all mounts of that directory share.
func (m mounter) compareDirectory(mount specfile.LocalMount, volume localVolume) *copiedDirectory {
	top := path.Join(".", Subpath(volume.root, mount.Root()))
	if d := find(m.edits.dirs, func(d *copiedDirectory) bool { return d.volume.name == volume.name && d.top == top }); d != nil {
		return d
	}

	d := &copiedDirectory{project: m.project, volume: volume, top: top}
	for service, other := range m.sharedMounts(mount) {
		user := serviceMount{service: service.Name, vm: cmp.Or(m.existing[service.Name].GetName(), service.Name), LocalMount: other}
		if other.ReadOnly {
			d.mounts = append(d.mounts, user)
		} else {
			d.mounts = slices.Insert(d.mounts, 0, user)
		}
	}
	d.compare()
	m.edits.dirs = append(m.edits.dirs, d)
	return d
}

// compare reads the local files, and finds those that differ from the baseline.
func (d *copiedDirectory) compare() {
	old := d.volume.old
	copied, err := time.Parse(time.RFC3339, old.GetAnnotations()[rollout.ImportAnnotation])
	if err != nil {
		copied = old.GetCreateTime().AsTime()
	}
	older := d.readLocal(copied)

	stored, isStored := parseBaseline(old.GetAnnotations()[vmspec.BaselineAnnotation])
	switch {
	case isStored:
		d.baseline = stored
	case old == nil:
		d.baseline = newBaseline(d.volume.root, d.local)
	default: // an import or 'vm unshare' has filled the volume, and only the times show what it may lack
		d.baseline = newBaseline(d.volume.root, d.local)
		d.baseline.Files = older.fold(d.baseline.Depth)
	}

	// Another checkout lacks the files that Git ignores, and a user may delete the whole outdated directory.
	countsDeletions := d.baseline.Checkout == checkoutOf(d.volume.root) && len(d.local) > 0
	present := d.local.fold(d.baseline.Depth)
	d.baseline.completeFrom(present)
	all := maps.Clone(present)
	if countsDeletions {
		maps.Copy(all, d.baseline.Files)
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if present[name] != d.baseline.Files[name] && d.isKnown(name) {
			d.unsent = append(d.unsent, name)
		}
	}
}

// readLocal sets local and unreadable, and returns the files that were last modified before a time.
func (d *copiedDirectory) readLocal(before time.Time) (older contents) {
	d.local = contents{}
	older = contents{}
	_ = filepath.Walk(filepath.Join(d.volume.root, d.top), func(file string, info fs.FileInfo, err error) error {
		name := path.Join(".", Subpath(d.volume.root, file))
		var hash fingerprint
		if err == nil {
			hash, err = hashLocal(file, info)
		}

		switch {
		case err != nil: // such as the directory of a database, which belongs to another user
			d.unreadable = append(d.unreadable, name)
		case hash != fingerprint{}:
			d.local[name] = hash
			if !info.ModTime().After(before) {
				older[name] = hash
			}
		}
		return nil
	})
	return older
}

// isKnown reports whether all local files at or below a path were read.
func (d *copiedDirectory) isKnown(name string) bool {
	overlaps := func(other string) bool { return isWithin(name, other) || isWithin(other, name) }
	return isWithin(name, d.top) && !slices.ContainsFunc(d.unreadable, overlaps)
}

// locate returns a mount that has all of a path, or nil.
func (d *copiedDirectory) locate(name string) *serviceMount {
	for i, mount := range d.mounts {
		if bootspec.Within(filepath.Join(d.volume.root, name), []string{mount.Source}) {
			return &d.mounts[i]
		}
	}
	return nil
}

// inGuest returns the path under which a mount has a path of the volume.
func (d *copiedDirectory) inGuest(mount *serviceMount, name string) string {
	return path.Join(mount.Target, Subpath(mount.Source, filepath.Join(d.volume.root, name)))
}

// accept makes the local version of some entries the baseline.
func (d *copiedDirectory) accept(names []string) {
	present := d.local.fold(d.baseline.Depth)
	isAccepted := map[string]bool{}
	for _, name := range names {
		isAccepted[name] = true
		delete(d.baseline.Files, name)
		if present.has(name) {
			d.baseline.Files[name] = present[name]
		}
	}
	d.unsent = slices.DeleteFunc(slices.Clone(d.unsent), func(name string) bool { return isAccepted[name] })
}

// Ignore accepts that the volumes lack the edits.
func (e *Edits) Ignore() {
	for _, d := range e.dirs {
		d.accept(d.unsent)
	}
}

// maxMisses limits the comparisons that find an unsent edit. The command fails anyway, and each call is an event.
const maxMisses = 20

// Verify compares the edits with the files of the guests, and drops those that have arrived. running has one VM of each
// service. An edit stays if no guest answers.
func (e *Edits) Verify(cli *cmdclient.Client, running map[string]*blixardv1.VM) {
	progress := cli.NewProgress()
	defer progress.Clear()

	for _, d := range e.dirs {
		for i, mount := range d.mounts {
			d.mounts[i].vm = cmp.Or(running[mount.service].GetName(), mount.vm)
		}
		d.verify(func(mount *serviceMount, name string) guestReader {
			if !d.runsWith(running[mount.service], mount) {
				return nil
			}
			progress.Set("comparing %s with the files of %s", output.OneLine(d.shown(name)), mount.vm)
			return readerOf(cli, mount.vm)
		})
	}
}

// runsWith reports whether a VM runs, and has the volume at the path of a mount. A deploy may be about to change that path.
func (d *copiedDirectory) runsWith(vm *blixardv1.VM, mount *serviceMount) bool {
	isMount := func(other *blixardv1.VolumeMount) bool {
		return other.Volume == d.volume.name && other.MountPoint == mount.Target && other.Subpath == Subpath(d.volume.root, mount.Source)
	}
	return vm.GetStatus().GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING && slices.ContainsFunc(vm.Spec.Volumes, isMount)
}

// verify is Verify for one directory. guestFor returns the guest in which an entry is compared, or nil.
func (d *copiedDirectory) verify(guestFor func(mount *serviceMount, name string) guestReader) {
	present := d.local.fold(d.baseline.Depth)
	d.findings = map[string]finding{}

	var accepted []string
	for checked, name := range d.unsent {
		if checked-len(accepted) >= maxMisses {
			break
		}
		mount := d.locate(name)
		if mount == nil {
			continue
		}
		read := guestFor(mount, name)
		if read == nil {
			continue
		}

		found, err := d.examine(read, mount, name, present[name])
		if err != nil && connect.CodeOf(err) != connect.CodeFailedPrecondition { // each further call could wait as long
			break
		}
		d.findings[name] = found
		if found.verdict == arrived {
			accepted = append(accepted, name)
		}
	}
	d.accept(accepted)
}

// Record stores the baselines that have changed. A new volume gets its first one when it is created.
func (e *Edits) Record(ctx context.Context, cli *cmdclient.Client) error {
	var errs []error
	for _, d := range e.dirs {
		old := d.volume.old
		b := d.baseline
		if !b.fits() && len(d.unsent) == 0 {
			b = newBaseline(d.volume.root, d.local)
		}
		if old == nil || !b.fits() || b.String() == old.Annotations[vmspec.BaselineAnnotation] {
			continue
		}

		_, err := cli.API.Volume.UpdateVolume(ctx, &blixardv1.UpdateVolumeRequest{
			Name:        old.Name,
			Uid:         old.Uid,
			Annotations: map[string]string{vmspec.BaselineAnnotation: b.String()},
			UpdateMask:  []string{"annotations." + vmspec.BaselineAnnotation},
		})
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (d *copiedDirectory) shown(name string) string {
	return d.project.Relative(filepath.Join(d.volume.root, name))
}
