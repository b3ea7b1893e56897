package project

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/archive"
)

// A directory is copied into its volume only once, because the service writes there afterwards. So a later local edit
// does not arrive, and the command must fail. Three versions of a file decide that:
//
//	local = baseline    not an edit, whatever the service has written since; a fresh checkout passes
//	local = guest       the user has sent the edit, and it becomes the baseline
//	otherwise           the edit is unsent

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

// locate returns a mount that has a path, and the path in its guest. The mount is nil if none has all of it.
func (d *copiedDirectory) locate(name string) (*serviceMount, string) {
	file := filepath.Join(d.volume.root, name)
	for i, mount := range d.mounts {
		if bootspec.Within(file, []string{mount.Source}) {
			return &d.mounts[i], path.Join(mount.Target, Subpath(mount.Source, file))
		}
	}
	return nil, ""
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

// Verify drops the edits that the guests have. running has one VM of each service. An edit stays if no guest answers.
func (e *Edits) Verify(cli *cmdclient.Client, running map[string]*blixardv1.VM) {
	const maxMisses = 20 // the command fails anyway, and each call is an event

	progress := cli.NewProgress()
	defer progress.Clear()

	for _, d := range e.dirs {
		for i, mount := range d.mounts {
			d.mounts[i].vm = cmp.Or(running[mount.service].GetName(), mount.vm)
		}

		var arrived []string
		for checked, name := range d.unsent {
			if checked-len(arrived) >= maxMisses {
				break
			}
			mount, inGuest := d.locate(name)
			if mount == nil || running[mount.service].GetStatus().GetPhase() != blixardv1.VMPhase_VM_PHASE_RUNNING {
				continue
			}

			progress.Set("comparing %s with the files of %s", output.OneLine(d.shown(name)), mount.vm)
			isSame, err := guestHas(cli.CommandContext(), cli, mount.vm, inGuest, name, d.local.below(name))
			if err != nil { // each further call could wait as long
				break
			}
			if isSame {
				arrived = append(arrived, name)
			}
		}
		d.accept(arrived)
	}
}

// guestHas reports whether a path in a guest has exactly some files. name is that path in the volume.
func guestHas(ctx context.Context, cli *cmdclient.Client, vm, inGuest, name string, files contents) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	in := archive.Pipe(func(w io.Writer) error {
		stream, err := cli.API.Guest.CopyFromVM(ctx, &blixardv1.CopyFromVMRequest{Name: vm, Path: inGuest})
		if err != nil {
			return err
		}
		defer stream.Close()
		for stream.Receive() {
			if _, err := w.Write(stream.Msg().GetData()); err != nil {
				return err
			}
		}
		return stream.Err()
	})
	defer in.Close()

	isSame, err := files.matchesArchive(name, in)
	if connect.CodeOf(err) == connect.CodeFailedPrecondition { // the agent passes on only the text of an errno
		isMissing := strings.Contains(err.Error(), syscall.ENOENT.Error())
		return isMissing && len(files) == 0, nil
	}
	return isSame, err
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

// Err returns the failure for the unsent edits, with the commands that send them, or nil.
func (e *Edits) Err() *failure.Failure {
	const maxShown = 5

	var names, steps, services []string
	for _, d := range e.dirs {
		for _, name := range d.unsent {
			names = append(names, d.shown(name))
			if len(steps) >= maxShown {
				continue
			}
			if step := output.OneLine(d.remedy(name)); !slices.Contains(steps, step) {
				steps = append(steps, step)
			}
			services = append(services, d.mounts[0].service)
		}
	}
	if len(names) == 0 {
		return nil
	}

	edited := strings.Join(names[:min(len(names), maxShown)], ", ")
	if len(names) > maxShown {
		edited += fmt.Sprintf(" and %d more", len(names)-maxShown)
	}
	steps = append(steps, "or deploy once with --ignore-edits, if the service doesn't need them")
	return &failure.Failure{
		Code: failure.ExitPartial,
		What: output.OneLine("your edits of " + edited + " have not reached " + strings.Join(slices.Compact(services), ", ")),
		Why:  "a writable directory is copied into its volume only once; only a running service shows that you have sent an edit",
		Next: strings.Join(steps, NextLine),
	}
}

func (d *copiedDirectory) shown(name string) string {
	return d.project.Relative(filepath.Join(d.volume.root, name))
}

// remedy returns the step that sends an edit.
func (d *copiedDirectory) remedy(name string) string {
	mount, inGuest := d.locate(name)
	if mount == nil || mount.ReadOnly {
		return fmt.Sprintf("stop the service, and replace all its files with 'blixard volume import %s %s --replace'", d.volume.name, quote(d.volume.root))
	}

	switch {
	case len(d.local.below(name)) == 0:
		return "blixard exec " + mount.vm + " -- rm -r " + quote(inGuest)
	case !d.local.has(name): // a copy of the whole directory could overwrite newer data of the service
		return fmt.Sprintf("send the files that you have edited in %s with 'blixard cp'", d.shown(name))
	}

	// cp creates no parents, so a new directory is copied as a whole.
	file := filepath.Join(d.volume.root, name)
	source := file
	for dir := path.Dir(name); len(d.baseline.Files.below(dir)) == 0; dir = path.Dir(dir) {
		file = filepath.Dir(file)
		if !strings.HasPrefix(file, mount.Source+"/") {
			break
		}
		source = file + "/."
		inGuest = path.Dir(inGuest)
	}
	return "blixard cp -a " + quote(source) + " " + quote(mount.vm+":"+inGuest)
}
