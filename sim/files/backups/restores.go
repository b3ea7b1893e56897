package backups

import (
	"context"
	"io"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/nixflake/nixstore"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/populate"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restore"
	"github.com/blixard/blixard/sim/seed/chance"
)

// A restore plans with the real planner, and reads all data of its plan. It changes neither the state nor the host.

const (
	kindProject = blixardv1.RestoreKind_RESTORE_KIND_PROJECT
	kindVM      = blixardv1.RestoreKind_RESTORE_KIND_VM
	kindVolume  = blixardv1.RestoreKind_RESTORE_KIND_VOLUME
)

// restore restores a project, a VM or a volume: its newest backup, one with an id, or the last one before a time.
func (t *trial) restore() {
	if len(t.records) == 0 {
		return
	}
	example := chance.Pick(t.Random, t.drawRecent(), t.drawRecent(), chance.Pick(t.Random, t.records...))

	req := &blixardv1.RestoreBackupRequest{Kind: kindProject, Name: project}
	switch {
	case example.subject.Kind == corebackup.KindVM && t.Random.IntN(4) > 0:
		req.Kind = kindVM
		req.Name = example.subject.Name
	case example.subject.Kind != corebackup.KindCluster:
		req.Kind = kindVolume
		req.Name = chance.Pick(t.Random, volumeNames...)
	}

	switch t.Random.IntN(5) {
	case 0:
		req.BackupIds = []string{example.id}
	case 1:
		req.Time = timestamppb.New(example.summary.Time.AsTime())
	case 2:
		req.NewName = "copy"
	}

	t.Tracef("a user restores %v %s as %q, from %.8s or until %v", req.Kind, req.Name, req.NewName, req.BackupIds, req.Time.GetSeconds())
	t.start(chance.Pick(t.Random, t.servers[:]...), "restore", func(p *process) error { return p.runRestore(req) })
}

// restoreEachVolume requires that each volume with a backup can be restored. Nothing may interrupt that.
func (t *trial) restoreEachVolume() {
	for _, name := range volumeNames {
		if !slices.ContainsFunc(t.records, func(r *record) bool { return r.isReported && !r.isReleased && r.hasVolume(name) }) {
			continue
		}

		t.start(t.leader, "restore", func(p *process) error {
			err := p.runRestore(&blixardv1.RestoreBackupRequest{Kind: kindVolume, Name: name, NewName: "copy"})
			if err != nil {
				t.Failf(Recovers, "the restore of %s fails without a fault: %v", name, err)
			}
			return err
		})
	}
}

func (p *process) runRestore(req *blixardv1.RestoreBackupRequest) error {
	earlier := p.view()
	var available []*record
	p.onListing = func() {
		// An expired backup never counts as missing.
		expired := p.expired(earlier, p.clock())
		available = slices.DeleteFunc(slices.Clone(p.records), func(r *record) bool {
			snapshot := p.target.Find(r.id)
			return r.isReleased || snapshot == nil || (snapshot.IsMislaid && slices.Contains(expired, r))
		})
	}

	var view *cluster.State
	readState := func() (*cluster.State, error) {
		view = p.view()
		return view, nil
	}

	repo := p.openRepository()
	selection, err := restore.Planner{
		Repository: repo,
		Server:     cluster.FirstID,
		ReadState:  readState,
		InspectShare: func(_ *logv1.Node, share *hostv1.HostShare) (*hostv1.InspectShareResponse, error) {
			return &hostv1.InspectShareResponse{ResolvedPath: share.Path, Exists: true}, nil
		},
	}.Select(p.ctx, req, earlier)
	if err != nil {
		return err
	}

	p.judgeChoice(req, view, selection, available)
	if err := p.readSelection(repo, selection); err != nil {
		return err
	}
	p.CountEvent("BackupRestored")
	return nil
}

// readSelection judges each part as soon as it has arrived, because the cluster keeps it even if a later one fails.
func (p *process) readSelection(repo *repository.Repository, selection *restore.Selection) error {
	to := &receiver{}
	populator := populate.Populator{Hosts: to, Artifacts: to, Repository: repo}
	judge := func(what, want string, err error) error {
		if err == nil && to.content != want {
			p.Failf(Exact, "%s gets %.80q for %s, and not %.80q", p.name, to.content, what, want)
		}
		return err
	}

	for _, volume := range selection.Volumes {
		err := populator.Read(p.ctx, volume.Saved, nil, func(reader *repository.VolumeReader) (err error) {
			to.content, err = receiveVolume(reader)
			return err
		})
		if err := judge(volume.Saved.Name, p.recordOf(volume.BackupID).contents[volume.Saved.Uid], err); err != nil {
			return err
		}
	}

	ignoreProgress := func(_, _ uint64) {}
	for _, image := range selection.Images {
		err := populator.Image(p.ctx, selection.Listing, image, ignoreProgress)
		if err := judge("an image", imageWith(image.Digest), err); err != nil {
			return err
		}
	}
	for _, system := range selection.Systems {
		err := populator.System(p.ctx, system, p.state.Node(cluster.FirstID), ignoreProgress)
		if err := judge("a system", exportOf(system.StorePath), err); err != nil {
			return err
		}
	}
	return nil
}

// receiver is a host and a store of images that have nothing, and verify nothing. Volumes arrive without WriteDisk.
type receiver struct {
	populate.Hosts
	content string
}

func (*receiver) Has(string) (size uint64, ok bool) { return 0, false }

func (r *receiver) Put(_ context.Context, image io.Reader, _ string, _ uint64) (err error) {
	r.content, err = readAll(io.NopCloser(image), nil)
	return err
}

func (r *receiver) WriteClosure(_ context.Context, _ *logv1.Node, _ string, export io.Reader) (err error) {
	r.content, err = readAll(io.NopCloser(export), nil)
	if r.content == nixstore.EmptyExport {
		return nixstore.ErrIncomplete
	}
	return err
}

// judgeChoice checks that a plan uses nothing later than the user has asked for, and passes over none of the available backups.
func (p *process) judgeChoice(req *blixardv1.RestoreBackupRequest, view *cluster.State, selection *restore.Selection, available []*record) {
	isAllowed := func(r *record) bool {
		if len(req.BackupIds) > 0 {
			return !r.isNewerThan(p.recordOf(req.BackupIds[0]))
		}
		return req.Time == nil || !r.summary.Time.AsTime().After(req.Time.AsTime())
	}
	available = slices.DeleteFunc(available, func(r *record) bool { return !isAllowed(r) })

	requireNewest := func(what string, used *record, hasIt func(*record) bool) {
		if !isAllowed(used) || !hasIt(used) {
			p.Failf(Chosen, "%s takes %s from %v, which is too late or has something else", p.name, what, used)
		}
		if i := slices.IndexFunc(available, func(r *record) bool { return hasIt(r) && r.isNewerThan(used) }); i >= 0 {
			p.Failf(Chosen, "%s takes %s from %v, although %v is newer", p.name, what, used, available[i])
		}
	}

	var ofVMs []*record
	for _, item := range selection.Plan.Items {
		if item.Kind != kindVM {
			continue
		}
		used := p.recordOf(item.BackupId)
		ofVMs = append(ofVMs, used)
		requireNewest(item.Name, used, func(r *record) bool {
			return r.subject.UID == used.subject.UID || (req.Kind == kindVM && r.subject.Name == req.Name)
		})
	}

	for _, volume := range selection.Volumes {
		used := p.recordOf(volume.BackupID)
		saved := volume.Saved
		switch {
		case isShare(saved.Uid):
			// The share may be older than its VM, but not newer. Of two VMs with the same share, the newer backup counts.
			ofVM := ofVMs[slices.IndexFunc(ofVMs, func(r *record) bool { return r.subject.Name == used.subject.Name })]
			requireNewest(saved.Name, used, func(r *record) bool {
				isOfOtherVM := slices.Contains(ofVMs, r) && r.has(corebackup.ShareUID(r.subject.Name, saved.Name)) && writes(view.VM(r.subject.Name), saved.Name)
				return isOfOtherVM || (r.has(saved.Uid) && !r.isNewerThan(ofVM))
			})
		case req.Kind == kindVolume:
			requireNewest(saved.Name, used, func(r *record) bool { return r.hasVolume(req.Name) })
		case !slices.Contains(ofVMs, used): // the backup of a VM has one moment of its volumes, and takes precedence
			requireNewest(saved.Name, used, func(r *record) bool { return r.has(saved.Uid) })
		}

		if req.Kind == kindProject && !isShare(saved.Uid) {
			p.judgeMember(saved, available, isAllowed)
		}
	}
}

// writes reports whether a VM, which may be nil, has a share.
func writes(vm *logv1.VM, path string) bool {
	return slices.ContainsFunc(vm.GetSpec().GetShares(), func(share *blixardv1.Share) bool { return share.Source == path })
}

// judgeMember checks that a volume was still in its project at the newest backup of that project, and is not an earlier namesake.
func (p *process) judgeMember(saved *logv1.SavedVolume, available []*record, isAllowed func(*record) bool) {
	isNewestWithIt := func(r *record) bool {
		isNewer := func(other *record) bool { return other.hasName(project) && other.isNewerThan(r) }
		return isAllowed(r) && r.view.VolumeByUID(saved.Uid) != nil && !slices.ContainsFunc(available, isNewer)
	}
	if !slices.ContainsFunc(p.records, isNewestWithIt) {
		p.Failf(Chosen, "%s brings back %s with the uid %s, which had left the project", p.name, saved.Name, saved.Uid)
	}
}
