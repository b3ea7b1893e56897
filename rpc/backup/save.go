package backup

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/repository"
)

// Hosts has the methods of [hostapi.Client] that a backup needs.
type Hosts interface {
	CaptureDisks(ctx context.Context, host *logv1.Node, req *hostv1.CaptureDisksRequest, receive func(*hostv1.CaptureDisksResponse) error) error
	CopyClosure(ctx context.Context, host *logv1.Node, storePath string, w io.Writer) error
	Retrieve(ctx context.Context, view *cluster.State, image *logv1.ArtifactRecord, holders ...uint64) error
}

// Keys decrypts the values of the state, as [hostapi.Keys] does.
type Keys interface {
	Open(ctx context.Context, label string, encrypted []byte) ([]byte, error)
}

// Keyring has the lines of secrets.key, as hostkey.Keyring does.
type Keyring interface {
	Secrets() ([]string, error)
}

// Saver writes backups to a repository, and prunes it. All fields are required.
type Saver struct {
	Repository *repository.Repository
	Hosts      Hosts
	Keys       Keys
	Report     Reporter
	// Images and Keyring are those of this server.
	Images  Images
	Keyring Keyring
	// Server is the name of this server, and Version that of Blixard.
	Server, Version string
}

// draft is a backup before its manifest is written.
type draft struct {
	*Saver
	view     *cluster.State
	listing  *repository.Listing
	manifest *logv1.BackupManifest
	summary  *logv1.BackupSummary // that of the manifest

	// state and keyring are the files of the cluster's backup.
	state   bytes.Buffer
	keyring []string

	// systemBytes counts what the hosts have sent of Nix systems.
	systemBytes uint64

	warnings []string
	// lacking has the paths that the VM writes and the backup lacks.
	lacking []lackingPath
	// gap is why the backup lacks an image, a system, a secret or a host key, or nil.
	gap error
	// vmUID and specGeneration are those of the saved VM, or zero.
	vmUID          string
	specGeneration uint32
}

// Run saves the subject of a task, or prunes.
func (s *Saver) Run(ctx context.Context, view *cluster.State, task backup.Task) (*logv1.BackupResult, error) {
	if task.Kind == backup.KindPruning {
		return s.Prune(ctx, view, ClockAt(view, s.Repository.Now()))
	}
	return s.Save(ctx, view, task)
}

// Save makes one backup, with the records of a state. The result has the id, the sizes, read_all, missed_change and the warning.
// Its advice is set if the backup lacks a path that the VM writes.
//
// If the cluster can't provide an image, a system, a secret or a host key, Save returns an error, but the rest is still saved.
func (s *Saver) Save(ctx context.Context, view *cluster.State, task backup.Task) (*logv1.BackupResult, error) {
	start := s.Repository.Now()
	summary := &logv1.BackupSummary{
		Time:       timestamppb.New(start),
		ClusterId:  view.Meta().ClusterId,
		Generation: view.Meta().Generation,
		Revision:   view.Revision(),
		Server:     s.Server,
	}
	d := &draft{Saver: s, view: view, manifest: &logv1.BackupManifest{Summary: summary}, summary: summary}

	// The records come first, because the keyring may lose a line that they need. The volumes are next, so that their
	// moment is close to that of the records.
	images, err := d.addRecords(ctx, task.Subject)
	if err != nil {
		return nil, err
	}
	d.listing, _, err = s.takeInventory(ctx, view, ClockAt(view, start)) // a loss must not prevent new backups
	if err != nil {
		return nil, err
	}
	summary.MissedChange = d.hasUnreportedChange()
	if err := d.addVolumes(ctx, task.Volumes, task.ReadAll); err != nil {
		return nil, err
	}

	// The cluster's backup has all images and systems, so only this one repairs them. Its first one has nothing to repair.
	repairs := task.Kind == backup.KindCluster && task.ReadAll && d.listing.HasCluster(summary.ClusterId)
	if err := d.addImages(ctx, images, repairs); err != nil {
		return nil, err
	}
	if err := d.addSystems(ctx, task.Kind, repairs); err != nil {
		return nil, err
	}

	summary.Incomplete = d.gap != nil || len(d.lacking) > 0
	summary.Duration = durationpb.New(s.Repository.Now().Sub(start))
	if err := d.commit(ctx); err != nil {
		return nil, err
	}
	if err := s.Report.Inventory(backup.Expect(summary)); err != nil {
		return nil, err
	}
	if d.gap != nil {
		return nil, fmt.Errorf("the backup %.8s has all other data, but %w", summary.Id, d.gap)
	}
	return d.result(), nil
}

// takeInventory lists the repository, records how it differs from the inventory, and returns the backups that are missing.
func (s *Saver) takeInventory(ctx context.Context, view *cluster.State, clock backup.Clock) (*repository.Listing, []*logv1.BackupSummary, error) {
	listing, err := s.Repository.List(ctx)
	if err != nil {
		return nil, nil, err
	}

	comparison := backup.Compare(view, listing.Backups, clock)
	for _, change := range comparison.Changes {
		if err := s.Report.Inventory(change); err != nil {
			return nil, nil, err
		}
	}
	return listing, comparison.Missing, nil
}

// hasUnreportedChange reports whether the subject's previous backup has found a missed change, and its result has not
// reached the state. No later backup could find that change again.
func (d *draft) hasUnreportedChange() bool {
	for _, previous := range backup.Lineage(d.view.Meta(), d.listing.Backups) {
		if previous.Kind == d.summary.Kind && previous.Uid == d.summary.Uid {
			return previous.MissedChange && previous.Id != d.view.BackupStatus(previous.Uid).GetSaved().GetBackupId()
		}
	}
	return false
}

func (d *draft) commit(ctx context.Context) error {
	// If this server was cut off meanwhile, its successor may have pruned the snapshots that the manifest would name.
	confirmLock := confirmWith(d.Report.Inventory)
	if err := confirmLock(); err != nil {
		return err
	}

	if d.summary.Kind == logv1.SubjectKind_SUBJECT_KIND_CLUSTER {
		return d.Repository.CommitCluster(ctx, d.manifest, d.state.Bytes(), d.keyring)
	}
	return d.Repository.Commit(ctx, d.manifest)
}

func (d *draft) warnf(format string, args ...any) {
	d.warnings = append(d.warnings, fmt.Sprintf(format, args...))
}

func (d *draft) result() *logv1.BackupResult {
	if why := d.summary.WhyLongPause; why != "" {
		d.warnf("the VM was paused for %v: %s", time.Duration(d.summary.PausedMs)*time.Millisecond, why)
	}
	lacks, advice := d.describeLacking()
	return &logv1.BackupResult{
		BackupId:     d.summary.Id,
		ReadBytes:    d.summary.ReadBytes,
		StoredBytes:  d.summary.AddedBytes,
		ReadAll:      d.summary.ReadAll,
		MissedChange: d.summary.MissedChange,
		Warning:      strings.Join(append(lacks, d.warnings...), "; "),
		Advice:       advice,
	}
}
