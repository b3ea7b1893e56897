package backups

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/sim/files/memrestic"
	"github.com/blixard/blixard/sim/files/strictfs"
)

// record is what the judge knows about one backup.
type record struct {
	// view is the state with which the backup has begun. Its revision orders the backups.
	view    *cluster.State
	subject corebackup.Subject
	// contents has what the host has sent, by the uid of the volume or the share.
	contents map[string]string

	// id is set when the manifest is stored. summary is what the first listing has shown.
	id      string
	summary *logv1.BackupSummary

	// isReported means that the saving server has told the cluster of the backup.
	isReported bool
	// isReleased means that the retention has ended by the clock of any task, or that a user has given the backup up.
	isReleased bool
	// isLate means that the server has lost its lock while restic was storing the manifest, so a pruning that had not listed it
	// may remove its data (docs/untried.md). Such a backup is never reported. The flag ends with the last such pruning.
	isLate bool
	// isJudged is set after the first check, and isGone after the first one that has not found the manifest.
	isJudged, isGone bool
}

func newRecord(view *cluster.State, task corebackup.Task) *record {
	return &record{view: view, subject: task.Subject, contents: map[string]string{}}
}

func (r *record) String() string { return fmt.Sprintf("the backup %.8s of %v", r.id, r.subject) }

func (r *record) isNewerThan(other *record) bool { return r.view.Revision() > other.view.Revision() }

func (r *record) has(uid string) bool { return r.contents[uid] != "" }

// hasName reports whether the backup is of a VM, a volume or a project with a name.
func (r *record) hasName(name string) bool {
	isInProject := name == project && r.subject.Kind != corebackup.KindCluster
	return isInProject || r.subject.Name == name || r.hasVolume(name)
}

func (r *record) hasVolume(name string) bool {
	return slices.ContainsFunc(r.subject.Volumes, func(volume *logv1.ClusterVolume) bool { return volume.Name == name })
}

func (t *trial) recordOf(id string) *record {
	if i := slices.IndexFunc(t.records, func(r *record) bool { return r.id == id }); i >= 0 {
		return t.records[i]
	}
	return nil
}

// noteSnapshot adds the record of a new backup.
func (p *process) noteSnapshot(snapshot *memrestic.Snapshot) {
	p.Tracef("%s stores the snapshot %.8s, a %s", p.name, snapshot.ID, snapshot.Tags[0])
	if snapshot.Tags[0] != "blixard-backup" {
		return
	}

	r := p.saving
	r.id = snapshot.ID
	r.isLate = p.hadLock && !p.holdsLock()
	r.summary = p.newInspection().summaryOf(r.id)
	p.records = append(p.records, r)
}

// judgeSuccess checks the id in the result of a task, which is "" unless that task has saved a backup with success.
func (p *process) judgeSuccess(id string) {
	if id != "" && (id != p.saving.id || !p.saving.isReported) {
		p.Failf(Kept, "%s reports the backup %.8s, and has stored %.8q", p.name, id, p.saving.id)
	}
}

// releaseAtListing releases the backups whose retention has ended when a task looks at the repository.
func (p *process) releaseAtListing(view *cluster.State) {
	began := p.clock()
	p.onListing = func() {
		for _, r := range slices.Concat(p.expired(view, began), p.expired(view, p.clock())) {
			r.isReleased = true
		}
	}
}

// expired returns the backups whose retention has ended. core/backup defines the retention, and the profile "backups" checks
// that. But no retention ends for the last backup of a volume or a share.
func (t *trial) expired(view *cluster.State, clock corebackup.Clock) (expired []*record) {
	isExpected := map[string]bool{}
	for expected := range view.ExpectedBackups {
		isExpected[expected.Summary.Id] = true
	}
	known := slices.DeleteFunc(slices.Clone(t.records), func(r *record) bool { return !isExpected[r.id] && t.target.Find(r.id) == nil })

	var summaries []*logv1.BackupSummary
	for _, r := range known {
		summaries = append(summaries, r.summary)
	}
	ids, _ := corebackup.Prune(view, summaries, clock) // the repository has no other writer

	for _, id := range ids {
		if r := t.recordOf(id); !r.isLastAmong(known) {
			expired = append(expired, r)
		}
	}
	return expired
}

func (r *record) isLastAmong(known []*record) bool {
	for uid := range r.contents { // any order: the result is the same
		if !slices.ContainsFunc(known, func(other *record) bool { return other.has(uid) && other.isNewerThan(r) }) {
			return true
		}
	}
	return false
}

// releaseDeleted releases those of some backups that a user has named.
func (t *trial) releaseDeleted(ids []string, name string) {
	for _, id := range ids {
		if r := t.recordOf(id); r.id == name || r.hasName(name) {
			r.isReleased = true
		}
	}
}

// judgeChanges checks the new backups, or all if a snapshot may have been removed.
func (p *process) judgeChanges() {
	if p.hasRemoved {
		p.hasRemoved = false
		p.judgeRepository()
		return
	}
	p.judge(slices.DeleteFunc(slices.Clone(p.records), func(r *record) bool { return r.isJudged }))
}

func (t *trial) judgeRepository() { t.judge(t.records) }

func (t *trial) judge(records []*record) {
	if len(records) == 0 {
		return
	}

	inspection := t.newInspection()
	for _, r := range records {
		snapshot := t.target.Find(r.id)
		if snapshot == nil && !r.isGone {
			r.isGone = true
			t.CountEvent("ManifestForgotten")
		}

		isExcused := r.isLate && t.lacksSnapshot(r, inspection.listing)
		switch {
		case r.isReported && !r.isReleased:
			if err := inspection.check(r); err != nil {
				t.Failf(Kept, "%v: %v", r, err)
			}
		case snapshot != nil && !snapshot.IsMislaid && !isExcused:
			if err := inspection.check(r); err != nil {
				t.Failf(Complete, "%v: %v", r, err)
			}
			r.isLate = r.isLate && slices.ContainsFunc(t.processes, func(p *process) bool { return p.removes })
		}
		r.isJudged = true
	}
}

// lacksSnapshot reports whether a snapshot that a manifest names was removed. Each later pruning notices that, and refuses.
func (t *trial) lacksSnapshot(r *record, listing *repository.Listing) bool {
	return slices.ContainsFunc(r.summary.Volumes, func(v *logv1.SavedVolume) bool { return t.target.Find(v.Snapshot) == nil }) ||
		slices.ContainsFunc(r.summary.Systems, func(s *logv1.SavedSystem) bool { return t.target.Find(s.Snapshot) == nil }) ||
		slices.ContainsFunc(r.summary.Images, func(digest string) bool { return !listing.HasImage(digest) })
}

// inspection reads the repository with the real readers, without faults, and as it is when all mislaid files are back.
type inspection struct {
	repository *repository.Repository
	listing    *repository.Listing
	// contents has what was read already, by the id of the snapshot or the digest of the image.
	contents map[string]string
}

func (t *trial) newInspection() *inspection {
	files := strictfs.New(t.Random).Start(strictfs.Faults{}, nil)
	client := &memrestic.Client{Target: t.target, Files: files, SeesThroughFaults: true}
	repo := newRepository(client, machine{Process: files, now: func() time.Time { return epoch }}, 100)

	listing, err := repo.List(context.Background())
	if err != nil {
		panic(err) // no command of this client fails
	}
	return &inspection{repository: repo, listing: listing, contents: map[string]string{}}
}

func (i *inspection) summaryOf(id string) *logv1.BackupSummary {
	if position := slices.IndexFunc(i.listing.Backups, func(b *logv1.BackupSummary) bool { return b.Id == id }); position >= 0 {
		return i.listing.Backups[position]
	}
	return nil
}

// check returns an error unless the repository has all of a backup.
func (i *inspection) check(r *record) error {
	ctx := context.Background()
	summary := i.summaryOf(r.id)
	if summary == nil {
		return errors.New("the manifest is gone")
	}
	if err := i.checkRecords(r, summary); err != nil {
		return err
	}

	var errs []error
	for _, uid := range slices.Sorted(maps.Keys(r.contents)) {
		position := slices.IndexFunc(summary.Volumes, func(saved *logv1.SavedVolume) bool { return saved.Uid == uid })
		if position < 0 {
			return fmt.Errorf("the manifest lacks %s", uid)
		}
		saved := summary.Volumes[position]
		errs = append(errs, i.compare(saved.Snapshot, r.contents[uid], func() (string, error) {
			reader := i.repository.OpenVolume(ctx, saved)
			defer reader.Close()
			return receiveVolume(reader)
		}))
	}

	for _, digest := range summary.Images {
		errs = append(errs, i.compare(digest, imageWith(digest), func() (string, error) {
			return readAll(i.repository.OpenImage(ctx, i.listing, digest, uint64(len(imageWith(digest))), func(uint64) {}))
		}))
	}
	for _, system := range summary.Systems {
		errs = append(errs, i.compare(system.Snapshot, exportOf(system.StorePath), func() (string, error) {
			return readAll(i.repository.OpenSystem(ctx, system, func(uint64) {}))
		}))
	}
	return cmp.Or(errs...)
}

// checkRecords checks the files beside the summary, and that a backup either has all that its subject needs, or admits that.
func (i *inspection) checkRecords(r *record, summary *logv1.BackupSummary) error {
	if r.isJudged { // a snapshot never changes, and a pruning that frees its data removes it
		return nil
	}
	ctx := context.Background()
	manifest, err := i.repository.Manifest(ctx, r.id)
	if err != nil {
		return err
	}

	switch r.subject.Kind {
	case corebackup.KindCluster:
		file, keyring, err := i.repository.ReadCluster(ctx, r.id)
		if err != nil {
			return err
		}
		_, state, err := cluster.ReadBackup(bytes.NewReader(file))
		if err != nil || state.Revision() != r.view.Revision() || !slices.Equal(keyring, []string{keyringLine}) {
			return cmp.Or(err, errors.New("it has another state or keyring"))
		}

	case corebackup.KindVM:
		vm := r.subject.VM
		hasProgram := len(summary.Images)+len(summary.Systems) > 0
		hasAllData := len(r.contents) == len(r.subject.Volumes)+len(vm.Spec.Shares)
		if !logv1.Equal(manifest.Vm, vm) || (!summary.Incomplete && (!hasProgram || !hasAllData)) {
			return errors.New("it has another record of the VM, or lacks a part without admitting that")
		}
	}
	return nil
}

func (i *inspection) compare(key, want string, read func() (string, error)) error {
	if i.contents[key] == "" {
		content, err := read()
		if err != nil {
			return err
		}
		i.contents[key] = content
	}

	if got := i.contents[key]; got != want {
		return fmt.Errorf("%.8s has %.80q, and not %.80q", key, got, want)
	}
	return nil
}

func readAll(reader io.ReadCloser, err error) (string, error) {
	if err != nil {
		return "", err
	}
	defer reader.Close()
	content, err := io.ReadAll(reader)
	return string(content), err
}

// receiveVolume returns as soon as the end arrives, because a host accepts the volume then.
func receiveVolume(reader *repository.VolumeReader) (string, error) {
	var content []byte
	for {
		part, err := reader.Next()
		switch {
		case err != nil:
			return "", err
		case part.GetHeader() != nil:
			content = make([]byte, part.GetHeader().Bytes)
		case part.GetChunk() != nil:
			copy(content[part.GetChunk().Offset:], part.GetChunk().Data)
		default:
			return string(content), nil
		}
	}
}
