package restore

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// plan is all that one restore changes.
type plan struct {
	sources
	req     *blixardv1.RestoreBackupRequest
	kind    blixardv1.RestoreKind
	backups candidates
	// project is the newest chosen backup of a project, which lists its members. It is nil for another kind.
	project *logv1.BackupManifest

	group
	needs
	// groups divides the VMs and the volumes by the hosts that they need. The rehearsal sets it.
	groups []*group
	// deleted and retired are the VMs of state that the restore displaces. The retired ones are only stopped.
	deleted, retired []*logv1.VM
	notes            []string
	// shares are replaced on their hosts, or only read in an isolated restore.
	shares    []*plannedShare
	omissions []*blixardv1.RestoreOmission
	// owner is the VM whose own disk RestoreDisk replaces, or nil.
	owner *logv1.VM
}

// sources are the inputs of a plan.
type sources struct {
	state *cluster.State
	// server is the id of this node.
	server  uint64
	listing *repository.Listing
	// missing has the backups that the listing should have and lacks.
	missing       []*logv1.BackupSummary
	readManifest  func(id string) (*logv1.BackupManifest, error)
	secretDiffers func(present *logv1.Secret, value []byte) bool
	inspectShare  func(host *logv1.Node, share *hostv1.HostShare) (*hostv1.InspectShareResponse, error)
	// keptSuffix ends the path under which a replaced share is kept.
	keptSuffix string
}

// plannedVolume is a named volume or an own disk that gets the data of a backup.
type plannedVolume struct {
	content
	// orphan, if set, has the data in place of content.
	orphan *blixardv1.OrphanedDisk
	// record is the volume as the backup has it.
	record *logv1.ClusterVolume
	// op gets its staged_uid in the rehearsal, and again in the real restore.
	op   *logv1.RestoredVolume
	host string
	// key is nil unless the staged volume survives an interruption.
	key *logv1.RestoreKey
}

// chooseBackups returns a plan that has only the kind of a request, and the backups that it may use.
func chooseBackups(from sources, req *blixardv1.RestoreBackupRequest) (*plan, error) {
	// The damaged backup may be the one that the user means.
	if damage := from.listing.Unreadable; damage != nil && len(req.BackupIds) == 0 {
		return nil, apierr.FailedPrecondition("a backup can't be read, and may be the newest one: "+damage.Error(),
			"choose one from 'blixard backup list', and pass its id to --at")
	}

	// A missing backup takes part in the choice, so that an older one does not replace it unasked. For a request with
	// ids, checkFallbacks ensures that.
	all := from.listing.Backups
	if len(req.BackupIds) == 0 {
		all = slices.Concat(all, from.missing)
	}
	subject, parts, err := candidatesFor(req, from.state.Meta(), all)
	if err != nil {
		return nil, err
	}
	kind, err := subject.kindOf(req)
	if err != nil {
		return nil, err
	}
	return &plan{sources: from, req: req, kind: kind, backups: parts}, nil
}

// newPlan returns the rehearsed plan for a request, or a refusal.
func newPlan(from sources, req *blixardv1.RestoreBackupRequest) (*plan, error) {
	p, err := chooseBackups(from, req)
	if err != nil {
		return nil, err
	}
	vms, volumes, err := p.projectResources()
	if err != nil {
		return nil, err
	}
	if err := p.displace(vms); err != nil {
		return nil, err
	}

	// The data in a VM's backup are from one moment, so they take precedence over other backups of the same volumes.
	for _, name := range vms {
		if err := p.addVM(name); err != nil {
			return nil, err
		}
	}
	for _, name := range volumes {
		if err := p.addNamedVolume(name); err != nil {
			return nil, err
		}
	}
	for _, vm := range p.vms {
		if err := p.addOtherMounts(vm); err != nil {
			return nil, err
		}
		if err := p.addSharesOf(vm); err != nil {
			return nil, err
		}
		if p.hasOwnNetworks() {
			p.redirectDependencies(vm)
		}
	}

	if err := p.checkFallbacks(p.parts()); err != nil {
		return nil, err
	}

	slices.SortStableFunc(p.vms, func(a, b *plannedVM) int { return cmp.Compare(startOrder(a.saved.Vm), startOrder(b.saved.Vm)) })
	p.setKeys()
	return p, p.rehearse()
}

// checkNotMissing returns a refusal if a chosen backup has vanished from the repository.
func (p *plan) checkNotMissing(backup *logv1.BackupSummary) error {
	if !slices.Contains(p.missing, backup) {
		return nil
	}
	return apierr.FailedPrecondition(corebackup.DescribeMissing(backup),
		"put its files back; or choose another one from 'blixard backup list', and pass its id to --at")
}

func (p *plan) manifestOf(backup *logv1.BackupSummary) (*logv1.BackupManifest, error) {
	if err := p.checkNotMissing(backup); err != nil {
		return nil, err
	}
	return p.readManifest(backup.Id)
}

// startOrder returns the place of a VM among the dependencies of its project.
func startOrder(vm *logv1.VM) int { return rollout.RecordOf(vm.Tags.GetAnnotations()).Order }

func (p *plan) isInPlace() bool { return p.req.NewName == "" && !p.req.Isolated }

func (p *plan) note(format string, args ...any) {
	if note := fmt.Sprintf(format, args...); !slices.Contains(p.notes, note) {
		p.notes = append(p.notes, note)
	}
}

// projectResources returns the names of the VMs and the volumes that the request stands for.
func (p *plan) projectResources() (vms, volumes []string, _ error) {
	switch p.kind {
	case kindVM:
		return []string{p.req.Name}, nil, nil
	case kindVolume:
		return nil, []string{p.req.Name}, nil
	}

	// The repository also has the last backups of VMs that had left the project by then, or had opted out.
	newest, err := p.manifestOf(p.backups.find(kindProject, p.req.Name))
	if err != nil {
		return nil, nil, err
	}
	if len(newest.ProjectVms) == 0 {
		p.note("The project had only volumes at this backup. An earlier one may have its VMs: choose it with --at.")
	}

	p.project = newest
	return slices.Sorted(maps.Keys(newest.ProjectVms)), slices.Sorted(maps.Keys(newest.ProjectVolumes)), nil
}

// backupOfResource returns the preferred backup of a VM or a volume that the request stands for, or nil.
func (p *plan) backupOfResource(kind blixardv1.RestoreKind, name string) *logv1.BackupSummary {
	if p.project == nil {
		return p.backups.find(kind, name)
	}

	// A backup with another uid is that of an earlier or a later namesake.
	isInProject := func(backup *logv1.BackupSummary) bool {
		if kind == kindVolume {
			return volumeNamed(backup, name).GetUid() == p.project.ProjectVolumes[name]
		}
		return backup.Uid == p.project.ProjectVms[name]
	}
	if backup := p.backups.where(isInProject).find(kind, name); backup != nil || kind != kindVM {
		return backup
	}
	return p.backups.where(p.isOfPredecessor).find(kind, name)
}

// isOfPredecessor reports whether a backup can stand in for a VM that a deploy has created again, and that has no backup
// yet. That requires the same data: all volumes of the backup, except a writable layer, are still those of the project.
func (p *plan) isOfPredecessor(backup *logv1.BackupSummary) bool {
	isGone := func(saved *logv1.SavedVolume) bool {
		return !isWritableLayer(saved) && !corebackup.IsShare(saved) && saved.Uid != p.project.ProjectVolumes[saved.Name]
	}
	return backup.Project == p.req.Name && !slices.ContainsFunc(backup.Volumes, isGone)
}

// lacksBackup handles a VM or a volume that should have a backup. A restore continues without it, but a check must not pass.
func (p *plan) lacksBackup(kind, name string) error {
	if p.req.Isolated {
		return apierr.FailedPrecondition("the "+kind+" "+name+" has no backup from that time, although it has not opted out",
			"'blixard backup status' shows why, and 'blixard backup create' makes one")
	}
	p.note("The %s %s has no backup, and is not restored.", kind, name)
	return nil
}

// addNamedVolume plans a volume from its preferred backup, unless the backup of a planned VM has it.
func (p *plan) addNamedVolume(name string) error {
	if p.hasVolume(name) {
		return nil
	}
	backup := p.backupOfResource(kindVolume, name)
	if backup == nil {
		return p.lacksBackup("volume", name)
	}

	manifest, err := p.manifestOf(backup)
	if err != nil {
		return err
	}
	saved := volumeNamed(backup, name)
	position := slices.IndexFunc(manifest.Volumes, func(v *logv1.ClusterVolume) bool { return v.Uid == saved.Uid })
	if position < 0 {
		return errIncomplete(backup)
	}

	volume := proto.CloneOf(manifest.Volumes[position])
	if volume.Spec.GetFormat() == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY {
		return apierr.FailedPrecondition(name+" is a directory, and can't become a volume",
			"restore its VM from a backup in which it used the directory, or read the files with restic: see docs/spec/backup.md")
	}
	if volume.Owner != "" && p.isInPlace() {
		return apierr.FailedPrecondition(name+" is an own disk of a VM", "restore that VM, or turn the disk into a volume with --name")
	}
	volume.Name = name
	if volume.Owner != "" {
		volume.Project = manifest.Vm.GetProject()
	}
	return p.addVolume(volume, content{backup, saved})
}

func errIncomplete(backup *logv1.BackupSummary) error {
	return apierr.FailedPrecondition(fmt.Sprintf("the backup %.8s lacks a record of what it contains", backup.Id), "choose another backup with --at")
}

// hasVolume reports whether the volume that had a name at its backup is planned.
func (p *plan) hasVolume(name string) bool {
	return slices.ContainsFunc(p.volumes, func(v *plannedVolume) bool { return v.record.Name == name })
}

// addVolume plans a named volume with its record and its data from a backup.
func (p *plan) addVolume(saved *logv1.ClusterVolume, data content) error {
	if p.hasVolume(saved.Name) {
		return nil
	}

	op := &logv1.RestoredVolume{Name: p.nameFor(saved.Name), Spec: p.volumeSpecFor(saved), Project: saved.Project, Tags: p.tagsFor(saved.Tags)}
	if present := p.state.Volume(op.Name); present != nil && p.isInPlace() {
		if err := checkSameProject("volume "+op.Name, present, saved); err != nil {
			return err
		}
		op.ReplacesUid = present.Uid

		// Older data are no reason for less protection.
		op.Spec.CopyCount = max(op.Spec.CopyCount, present.Spec.CopyCount)
		op.Spec.Backup = present.Spec.Backup
	}
	p.volumes = append(p.volumes, &plannedVolume{content: data, record: saved, op: op})
	return nil
}

// projectResource is a VM or a volume.
type projectResource interface {
	GetUid() string
	GetProject() string
}

// checkSameProject refuses to replace a resource that has only the name in common with that of a backup.
func checkSameProject(what string, present, saved projectResource) error {
	if present.GetUid() == saved.GetUid() || present.GetProject() == saved.GetProject() {
		return nil
	}
	return apierr.FailedPrecondition("the present "+what+" is not that of the backup, and they are not in the same project",
		"restore beside it with --name, or delete it first")
}

// volumeSpecFor returns the spec with which a named volume is restored.
func (p *plan) volumeSpecFor(saved *logv1.ClusterVolume) *logv1.VolumeSpec {
	spec := &logv1.VolumeSpec{
		SizeMib:   saved.Spec.GetSizeMib(),
		Format:    saved.Spec.GetFormat(),
		CopyCount: p.copyCountFor(saved.Spec.GetCopyCount()),
		Backup:    saved.Spec.GetBackup(),
	}
	if p.req.Isolated {
		spec.Backup = calendar.Off
	}
	return spec
}

// copyCountFor returns the number of copies for data that had a number at their backup.
func (p *plan) copyCountFor(saved uint32) uint32 {
	if p.req.Isolated {
		return min(saved, 1)
	}

	hosts := uint32(max(p.state.HostCount(), 1))
	if saved > hosts {
		p.note("Data that had %d copies get %d, one for each host of the cluster. When more hosts have joined, "+
			"deploy the project again, or use --copies of 'blixard vm update' or 'blixard volume update'.", saved, hosts)
	}
	return min(saved, hosts)
}

// addOtherMounts plans the named volumes of a VM whose data are not in its own backup.
func (p *plan) addOtherMounts(vm *plannedVM) error {
	for _, mount := range vm.saved.Vm.Spec.Volumes {
		if p.hasVolume(mount.Volume) {
			continue
		}

		position := slices.IndexFunc(vm.saved.Volumes, func(v *logv1.ClusterVolume) bool { return v.Name == mount.Volume })
		if position < 0 {
			return errIncomplete(vm.backup)
		}
		if err := p.addOtherMount(vm.saved.Volumes[position], mount.ReadOnly); err != nil {
			return err
		}
	}
	return nil
}

// addOtherMount plans a volume that its VM only reads, that has opted out, or that has a schedule of its own.
func (p *plan) addOtherMount(saved *logv1.ClusterVolume, isReadOnly bool) error {
	// A backup from before the volume opted out may be arbitrarily old.
	data := p.backups.contentOf(saved.Uid)
	hasOptedOut := saved.Spec.GetBackup() == calendar.Off
	hasBackup := data.saved != nil && !hasOptedOut
	hadData := saved.IsCreated()
	exists := p.isInPlace() && p.state.Volume(saved.Name) != nil

	switch {
	case exists && isReadOnly:
		p.note("The volume %s is only read, and keeps its present data.", saved.Name)
	case hasBackup:
		if err := p.checkNotMissing(data.backup); err != nil {
			return err
		}
		return p.addVolume(saved, data)
	case exists, p.req.Isolated && hadData && !hasOptedOut:
		return p.lacksBackup("volume", saved.Name)
	case p.isInPlace() && hadData: // an empty disk never replaces a missing one unless the user asks for that
		return apierr.FailedPrecondition("the volume "+saved.Name+" no longer exists, and has no backup",
			fmt.Sprintf("create an empty one with 'blixard volume create %s --size %d', and restore again", saved.Name, saved.Spec.GetSizeMib()))
	default:
		p.needEmptyVolume(saved)
	}
	return nil
}

// shouldRun reports whether a VM, which may be nil, is started and has not finished.
func shouldRun(vm *logv1.VM) bool { return vm.GetRun() && !record.HasFinished(vm) }

// resumes reports whether a saved VM starts when it is restored. A one-off has done its work since the backup, or a part of it.
func resumes(saved *logv1.VM) bool { return shouldRun(saved) && !saved.Spec.GetOneOff() }

// mayStartAgain returns those of some stopped VMs that may run with the restored data.
func (p *plan) mayStartAgain(stopped []*logv1.VM) []*logv1.VM {
	return slices.DeleteFunc(p.withoutDisplaced(slices.Clone(stopped)), p.hasLostShare)
}

// public returns the plan for the caller.
func (p *plan) public() *blixardv1.RestorePlan {
	out := &blixardv1.RestorePlan{Kind: p.kind, Notes: p.notes, Omissions: p.omissions}
	for _, vm := range p.vms {
		out.Items = append(out.Items, &blixardv1.RestoreItem{
			Kind:         kindVM,
			Name:         vm.op.Name,
			OriginalName: vm.saved.Vm.Name,
			BackupId:     vm.backup.GetId(),
			BackupTime:   vm.backup.GetTime(),
			Replaces:     vm.op.Uid != "",
			Node:         vm.host,
			Starts:       vm.starts,
		})
	}
	for _, volume := range p.volumes {
		out.Items = append(out.Items, &blixardv1.RestoreItem{
			Kind:         kindVolume,
			Name:         volume.op.Name,
			OriginalName: volume.record.Name,
			BackupId:     volume.backup.GetId(),
			BackupTime:   volume.backup.GetTime(),
			Replaces:     volume.op.ReplacesUid != "",
			Node:         volume.host,
		})
	}

	for _, share := range p.shares {
		out.Items = append(out.Items, share.item(p.keptSuffix))
	}

	out.RestartedVms = namesOfVMs(p.mayStartAgain(onlyRunning(p.vmsToStop(p.state))))
	for _, network := range p.networks {
		out.Networks = append(out.Networks, network.Name)
	}
	return out
}
