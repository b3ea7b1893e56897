package check

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/bootspec"
)

// importsChecker follows the data of shares that become disks. Each guest that runs with a share or a disk writes to it.
//
// The first guest with an imported disk must find all that was written to the share. From then on the share is outdated,
// and no guest may get it unless a user has named it for that VM.
type importsChecker struct {
	starts   map[original]int     // how many guests have had each share
	copies   map[string]*copyMade // by the uid of a volume that the state has awaited from a share; nil: not copied yet
	outdated map[original]string  // the name of the VM whose disk is newer
	named    map[string][]string  // by the uid of a VM: the paths that users have permitted, since its last import of them
	// importedOn has the machine of each node on which an import has run. A wiped machine no longer has its id.
	importedOn map[uint64]*world.Machine
}

// original is a directory of a machine.
type original struct {
	machine *world.Machine
	path    string
}

type copyMade struct {
	original
	starts int // of the share at that time
	isUsed bool
}

// The promises about imports.
const (
	ImportIsComplete = "an imported disk has the last data of its share"
	OriginalIsUnused = "no guest gets an outdated share"
)

func (ck *importsChecker) subscribe(w *env) {
	watchOldServices(w)
	w.onGap(ck.loadState)
	on(w, func(e world.EntryApplied) { ck.onEntry(w, w.access.acceptedCommand(e.Changes)) })
	on(w, func(e world.OriginalCopied) { ck.onCopy(w, e) })
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
}

// loadState begins again. A restored cluster may have forgotten an import, and only the list of the real host covers that.
func (ck *importsChecker) loadState(state *cluster.State) {
	*ck = importsChecker{starts: map[original]int{}, copies: map[string]*copyMade{}, outdated: map[original]string{}, named: map[string][]string{}}
	ck.importedOn = map[uint64]*world.Machine{}
	state.VMs("", func(vm *logv1.VM) bool {
		ck.named[vm.Uid] = slices.Clone(vm.ReusedOriginals)
		return true
	})
}

func (ck *importsChecker) onEntry(w *env, accepted *logv1.Command) {
	for _, change := range w.Newest.ChangedVMs {
		vm := change.New
		if vm == nil {
			continue
		}

		for _, path := range reusedBy(accepted, vm.Name) {
			ck.named[vm.Uid] = append(ck.named[vm.Uid], path)

			// The user has decided that the share is the data of its VM again.
			share := original{cmp.Or(w.ByID(vm.ShareNodeId), ck.importedOn[vm.ShareNodeId]), path}
			if ck.outdated[share] == vm.Name && bootspec.WritesPath(bootspec.DataUses(vm.Spec, nil), path) {
				delete(ck.outdated, share)
			}
		}

		for _, volume := range w.Newest.VolumesOf(vm) {
			isAwaited := bootspec.OriginOf(vm.Spec, volume.Disk) != nil && volume.GetPending().GetTakeOver() != ""
			if _, isKnown := ck.copies[volume.Uid]; isAwaited && !isKnown {
				ck.copies[volume.Uid] = nil
			}
		}
	}
}

// reusedBy returns the paths that a command, which may be nil, permits for a VM.
func reusedBy(cmd *logv1.Command, name string) []string {
	switch name {
	case cmd.GetCreateVm().GetName():
		return cmd.GetCreateVm().ReuseOriginals
	case cmd.GetUpdateVm().GetName():
		return cmd.GetUpdateVm().ReuseOriginals
	case cmd.GetRollbackVm().GetName():
		return cmd.GetRollbackVm().ReuseOriginals
	}

	for _, restored := range cmd.GetRestoreBackup().GetVms() {
		if restored.Name == name {
			return restored.ReuseOriginals
		}
	}
	return nil
}

func (ck *importsChecker) onCopy(w *env, e world.OriginalCopied) {
	w.checks["imports"]++
	share := original{e.Machine, e.Volume.TakeOver}
	for _, guest := range e.Machine.Guests {
		if guest.UsesPath(share.path) && !guest.Dying {
			w.FailRun(ImportIsComplete, "%s copies %s while %s has it", e.Machine.Name, share.path, guest.Instance)
		}
	}

	ck.checkIsCurrent(w, share, e.Volume.Owner)
	ck.importedOn[e.Machine.ID] = e.Machine
	ck.copies[e.Volume.Uid] = &copyMade{original: share, starts: ck.starts[share]}
}

func (ck *importsChecker) checkIsCurrent(w *env, share original, vmUID string) {
	if importer := ck.outdated[share]; importer != "" && !slices.Contains(ck.named[vmUID], share.path) {
		w.FailRun(OriginalIsUnused, "%s gives %s to the VM %s, although a disk of %s has newer data", share.machine.Name, share.path, vmUID, importer)
	}
}

func (ck *importsChecker) onGuestStart(w *env, g *world.Guest) {
	for _, use := range bootspec.DataUses(g.Spec, nil) {
		share := original{g.Machine, use.Path}
		ck.checkIsCurrent(w, share, g.Instance.UID)
		ck.starts[share]++
	}

	for _, mount := range g.Mounts {
		made, isImported := ck.copies[mount.Volume.Uid]
		if !isImported || (made != nil && made.isUsed) {
			continue
		}

		w.checks["imports"]++
		switch {
		case made == nil:
			w.FailRun(ImportIsComplete, "%s starts with the disk %s, which no host has copied", g.Instance, mount.Disk)
		case made.starts != ck.starts[made.original]:
			w.FailRun(ImportIsComplete, "%s starts with the disk %s, and a guest has had %s since the copy", g.Instance, mount.Disk, made.path)
		default:
			ck.beginUse(w, g, made)
		}
	}
}

// beginUse notes the first guest of an imported disk.
func (ck *importsChecker) beginUse(w *env, g *world.Guest, made *copyMade) {
	made.isUsed = true
	uid := g.Instance.UID

	// A user may have returned to the share already, and the host has yet to learn that.
	// any order: uids are unique
	for _, vm := range w.Newest.VMs {
		hasReturned := bootspec.HasPath(bootspec.DataUses(vm.Spec, nil), made.path) && slices.Contains(vm.ReusedOriginals, made.path)
		if vm.Uid == uid && !hasReturned {
			ck.outdated[made.original] = vm.Name
			ck.named[uid] = slices.DeleteFunc(ck.named[uid], func(path string) bool { return !slices.Contains(vm.ReusedOriginals, path) })
		}
	}
}
