package restore

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/storage"
)

// Invariant: a restore writes a path of a host only if the present VM may write it, and with the rights of that VM.
//
// Suppose that a forged backup has the share /etc. The path, the user and the host all come from the VM in the state, and
// the backup only provides the content for that path. So /etc is reported as not restored. Duplicates and trials have no
// present VM in this sense, and write nothing.

// plannedShare is a share that gets the data of a backup.
type plannedShare struct {
	content
	// host and target are nil if the data are only read.
	host   *logv1.Node
	target *hostv1.HostShare
	found  *hostv1.InspectShareResponse
	// chosen is the backup that the share's VM gets. It is newer than the content if it has skipped the share.
	chosen *logv1.BackupSummary

	isStaged, isSwapped bool
}

func (s *plannedShare) path() string { return s.saved.Name }

// item returns the share for the caller.
func (s *plannedShare) item(keptSuffix string) *blixardv1.RestoreItem {
	item := &blixardv1.RestoreItem{
		Kind:         kindShare,
		Name:         s.path(),
		OriginalName: s.path(),
		BackupId:     s.backup.Id,
		BackupTime:   s.backup.Time,
		Replaces:     s.found.GetExists(),
		Node:         s.host.GetName(),
		SizeBytes:    s.saved.DataBytes,
	}
	if item.Replaces {
		item.KeptPath = s.found.ResolvedPath + keptSuffix
	}
	return item
}

// backupPathsOf returns the paths that a VM wrote at its backup. Those that have opted out since count as left out.
func (p *plan) backupPathsOf(vm *plannedVM) vmspec.BackupPaths {
	saved := logv1.Shallow(vm.saved.Vm)
	saved.Spec = logv1.Shallow(saved.Spec)
	saved.Spec.BackupExclude = slices.Concat(saved.Spec.BackupExclude, vm.present.GetSpec().GetBackupExclude())
	return corebackup.PathsOf(p.state, saved)
}

func (p *plan) omit(next, format string, args ...any) {
	p.omissions = append(p.omissions, &blixardv1.RestoreOmission{Message: fmt.Sprintf(format, args...), Advice: next})
}

// addSharesOf plans the shares of a VM, and reports each path that the VM wrote and that is not restored.
func (p *plan) addSharesOf(vm *plannedVM) error {
	const ownBackupAdvice = "get those files from a backup of your own; 'blixard backup status' shows what the next backups contain"
	name := vm.backup.Name
	p.reportLostShares(vm)

	paths := p.backupPathsOf(vm)
	for _, image := range paths.Images {
		p.omit(ownBackupAdvice, "no backup contains the disk %s of %s", image, name)
	}

	for _, share := range paths.Shares {
		data := p.contentOfShare(vm.backup, share.Path)
		switch {
		case data.saved == nil:
			p.omit(ownBackupAdvice, "no backup from that time contains the share %s of %s", share.Path, name)
		case p.req.Isolated && data.backup != vm.backup:
			p.omit("'blixard backup status' shows why", "the backup %.8s lacks the share %s of %s", vm.backup.Id, share.Path, name)
		case p.req.Isolated:
			p.shares = append(p.shares, &plannedShare{content: data})
		case !p.isInPlace() || p.state.IsTrial():
			p.note("%s copies the files of %s from the backup.", exportCommand(data).Quoted(), share.Path)
		default:
			if err := p.addShareInPlace(vm, data); err != nil {
				return err
			}
		}
	}

	// The guest may have run an earlier spec than that of the backup.
	for _, saved := range vm.backup.Volumes {
		if corebackup.IsShare(saved) && !paths.Saves(saved.Name) && !p.req.Isolated {
			p.note("%s keeps its present files. %s copies those of the backup.", saved.Name, exportCommand(content{vm.backup, saved}).Quoted())
		}
	}
	return nil
}

// contentOfShare returns the data of a share in a backup of its VM, or else in the newest earlier one that has them.
func (p *plan) contentOfShare(backup *logv1.BackupSummary, path string) content {
	earlier := p.backups.before(backup).where(func(b *logv1.BackupSummary) bool { return b.Project == backup.Project })
	data := slices.Concat(candidates{backup}, earlier).contentOf(corebackup.ShareUID(backup.Name, path))
	if data.saved.GetName() != path {
		return content{}
	}
	return data
}

// exportCommand returns the command that copies a saved share into a directory of the user.
func exportCommand(data content) advice.Command { return exportCommandTo(data, "DIRECTORY") }

func exportCommandTo(data content, directory string) advice.Command {
	return advice.Blixard("backup", "restore", "vm/"+data.backup.Name, "--at", fmt.Sprintf("%.8s", data.backup.Id),
		"--share", data.saved.Name, "--to", directory)
}

// restoreAgainCommand returns the command that restores only one VM. A restore is backed up at once, so it names the backup.
func restoreAgainCommand(backup *logv1.BackupSummary) advice.Command {
	return advice.Blixard("backup", "restore", "vm/"+backup.Name, "--at", fmt.Sprintf("%.8s", backup.Id))
}

func (p *plan) addShareInPlace(vm *plannedVM, data content) error {
	if err := p.checkNotMissing(data.backup); err != nil {
		return err
	}
	path := data.saved.Name
	export := exportCommand(data).Quoted() + " copies its files into an empty directory"

	present := corebackup.PathsOf(p.state, vm.present).Shares
	position := slices.IndexFunc(present, func(share bootspec.PathUse) bool { return share.Path == path })
	if position < 0 && slices.Contains(vm.lostShares, path) {
		return nil // see reportLostShares
	}
	if position < 0 {
		p.omit(export+"; or, now that the VM has that share, restore again with "+restoreAgainCommand(vm.backup).Quoted(),
			"the share %s is not restored, because no present VM %s writes it", path, vm.op.Name)
		return nil
	}

	share := &plannedShare{
		content: data,
		host:    corebackup.HostOfPaths(p.state, vm.present),
		target:  hostapi.ShareOf(vm.present, present[position]),
		chosen:  vm.backup,
	}
	found, err := p.inspectShare(share.host, share.target)
	if err != nil {
		return err
	}
	if found.Obstacle != "" {
		p.omit(export, "the share %s of %s is not restored: %s", path, vm.op.Name, found.Obstacle)
		return nil
	}
	share.found = found
	if p.hasRepository(share) {
		p.omit(export, "the share %s of %s is not restored: it contains the repository, which would lose its newer backups", path, vm.op.Name)
		return nil
	}

	if data.backup != vm.backup {
		p.note("The backup of %s lacks the share %s, which comes from an earlier backup.", vm.op.Name, path)
	}
	p.addOutermost(share)
	return nil
}

// hasRepository reports whether the backups are in a directory inside of a share.
func (p *plan) hasRepository(share *plannedShare) bool {
	settings := p.state.BackupConfig().GetSettings()
	return settings.GetServer() == share.host.Name && bootspec.Within(settings.GetTarget(), []string{share.path(), share.found.ResolvedPath})
}

// addOutermost plans a share, unless the share of another VM contains it. Of two with the same path, the newer one stays.
func (p *plan) addOutermost(share *plannedShare) {
	covers := func(outer, inner *plannedShare) bool {
		if outer.host.Id != inner.host.Id || !bootspec.Within(inner.found.ResolvedPath, []string{outer.found.ResolvedPath}) {
			return false
		}
		return outer.found.ResolvedPath != inner.found.ResolvedPath || !slices.Contains(p.backups.before(inner.backup), outer.backup)
	}
	if i := slices.IndexFunc(p.shares, func(other *plannedShare) bool { return covers(other, share) }); i >= 0 {
		p.reportCovered(p.shares[i], share)
		return
	}

	var remaining []*plannedShare
	for _, other := range p.shares {
		if covers(share, other) {
			p.reportCovered(share, other)
		} else {
			remaining = append(remaining, other)
		}
	}
	p.shares = append(remaining, share)
}

// reportCovered reports a share that gets its files as a part of a larger one. Suppose that web shares the project's directory,
// and db its subdirectory data. The backup of web has not paused db, and may be weeks older if later ones have skipped the share.
func (p *plan) reportCovered(outer, inner *plannedShare) {
	if outer.found.ResolvedPath == inner.found.ResolvedPath {
		return
	}
	p.omit("run "+restoreAgainCommand(inner.chosen).Quoted()+" to give that VM the files of its own backup",
		"the share %s of %s gets its files from the backup of %s, which is from another moment", inner.path(), inner.chosen.Name, outer.chosen.Name)
}

// usersOfShares returns the VMs of a state whose guests may read or write a file that the plan replaces.
func (p *plan) usersOfShares(state *cluster.State) (users []*logv1.VM) {
	if len(p.shares) == 0 {
		return nil
	}
	state.VMs("", func(vm *logv1.VM) bool {
		if slices.ContainsFunc(p.shares, func(share *plannedShare) bool { return share.isUsedBy(state, vm) }) {
			users = append(users, vm)
		}
		return true
	})
	return users
}

func (s *plannedShare) isUsedBy(state *cluster.State, vm *logv1.VM) bool {
	if s.host == nil || vm.Placement.GetNodeId() != s.host.Id {
		return false
	}
	overlaps := func(path string) bool {
		return bootspec.Overlap(path, s.path()) || bootspec.Overlap(path, s.found.ResolvedPath)
	}

	// A guest keeps the shares of the spec that it was started with.
	specs, _ := gate.RunningSpecs(state.VMDetails(vm.Name))
	return slices.ContainsFunc(specs, func(spec *blixardv1.VMSpec) bool {
		return slices.ContainsFunc(vmspec.DataPaths(spec, vm.Runner), overlaps)
	})
}

// describeSwapped returns a clause about the shares that have their restored data already, or "".
func (p *plan) describeSwapped() string {
	var clauses []string
	for _, share := range p.shares {
		if !share.isSwapped {
			continue
		}
		clause := "the share " + share.path() + " was restored"
		if kept := share.item(p.keptSuffix).KeptPath; kept != "" {
			clause += " (" + kept + " has its earlier data)"
		}
		clauses = append(clauses, clause)
	}
	return strings.Join(clauses, ", ")
}

func (r *run) staged(share *plannedShare) *hostv1.StagedShare {
	return &hostv1.StagedShare{Share: share.target, Id: r.plan.req.Session}
}

// copyShare fills a new directory beside a share. In an isolated restore it only reads the data, which compares their hashes.
func (r *run) copyShare(ctx context.Context, share *plannedShare) error {
	return r.populator.Read(ctx, share.saved, r.beginStep("reading the share "+share.path()), func(reader *repository.VolumeReader) error {
		if share.host == nil {
			return storage.CopyRaw(io.Discard, reader.Next)
		}

		share.isStaged = true // also if the answer is lost
		leftOut, err := r.Hosts.StageShare(ctx, share.host, r.staged(share), reader.Next)
		for _, omission := range leftOut {
			r.leftOut = append(r.leftOut, omission+" in the share "+share.path())
		}
		return err
	})
}

// swapShares puts the staged shares in place, once stopVMs has succeeded.
func (r *run) swapShares(ctx context.Context) error {
	for _, share := range r.plan.shares {
		if !share.isStaged {
			continue
		}
		r.setStep("putting the share " + share.path() + " in place")
		if err := r.swapShare(ctx, share); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) swapShare(ctx context.Context, share *plannedShare) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	if err := r.checkSharesUnused(ctx); err != nil {
		return err
	}

	// Without an answer, the host may have swapped the share all the same.
	err := r.Hosts.FinishShare(ctx, share.host, &hostv1.FinishShareRequest{Staged: r.staged(share), KeptSuffix: r.plan.keptSuffix})
	if err != nil {
		return fmt.Errorf("replace %s, whose present data are either there or in %[1]s%s: %w", share.path(), r.plan.keptSuffix, err)
	}
	share.isSwapped = true

	// A guest that has started meanwhile may write to the earlier directory.
	return r.checkSharesUnused(ctx)
}

func (r *run) checkSharesUnused(ctx context.Context) error {
	view, err := r.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}
	for _, vm := range r.plan.usersOfShares(view) {
		if !vm.Deallocated {
			return apierr.FailedPrecondition("the VM "+vm.Name+" uses a share of the restore, and was started meanwhile",
				"run the command again, and leave that VM alone until the restore has ended")
		}
	}
	return nil
}

// discardShares removes the staged shares that were not swapped.
func (r *run) discardShares(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	for _, share := range r.plan.shares {
		if share.isStaged && !share.isSwapped {
			_ = r.Hosts.FinishShare(ctx, share.host, &hostv1.FinishShareRequest{Staged: r.staged(share)}) // the next restore removes them too
		}
	}
}
