package repository

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// The files of a snapshot with backupTag.
const (
	manifestFile = "manifest.json"
	stateFile    = "cluster.backup"
	keyringFile  = "secrets.key"
)

// summaryPrefix begins each tag with a part of the summary, in base64.
const summaryPrefix = "summary="

// formatPrefix begins the tag with the [cluster.BackupFormat] of a backup.
const formatPrefix = "format="

// Commit completes the backup of a VM or a volume, whose volumes, images and systems are stored. It sets the id in the summary.
func (r *Repository) Commit(ctx context.Context, manifest *logv1.BackupManifest) error {
	return r.commit(ctx, manifest, map[string][]byte{})
}

// CommitCluster is Commit for the cluster. The arguments are the results of ReadCluster.
func (r *Repository) CommitCluster(ctx context.Context, manifest *logv1.BackupManifest, state []byte, keyring []string) error {
	return r.commit(ctx, manifest, map[string][]byte{
		stateFile:   state,
		keyringFile: []byte(strings.Join(keyring, "\n") + "\n"),
	})
}

func (r *Repository) commit(ctx context.Context, manifest *logv1.BackupManifest, files map[string][]byte) error {
	tags, err := tagsOf(manifest.Summary)
	if err != nil {
		return fmt.Errorf("encode the summary: %w", err)
	}
	files[manifestFile], err = protojson.MarshalOptions{Multiline: true, UseProtoNames: true}.Marshal(manifest)
	if err != nil {
		return fmt.Errorf("encode the manifest: %w", err)
	}

	dir, err := r.newTempDir("backup")
	if err != nil {
		return err
	}
	defer func() { _ = r.parts.Machine.RemoveAll(dir) }() // Close tries again
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := writeFile(r.parts.Machine, filepath.Join(dir, name), files[name], 0); err != nil {
			return fmt.Errorf("stage the manifest on the server: %w", err)
		}
	}

	stored, err := r.parts.Restic.StoreDir(ctx, dir, "", tags...)
	if stored.ShortID != "" && stored.NewFiles != len(files) {
		return r.withdraw(ctx, stored, len(files))
	}
	if err != nil {
		return err
	}
	manifest.Summary.Id, err = r.parts.Restic.FullID(ctx, stored.ShortID)
	return err
}

// withdraw removes a snapshot that lacks some files of a manifest, and returns the error of its backup. The snapshot has the
// tags of a backup, so the retention would keep it in the place of a complete one.
func (r *Repository) withdraw(ctx context.Context, stored restic.Stored, files int) error {
	failure := fmt.Sprintf("restic could read only %d of the %d files of the manifest on the server's disk", stored.NewFiles, files)
	if err := r.parts.Restic.Forget(ctx, []string{stored.ShortID}); err != nil {
		return fmt.Errorf("%s, and the unusable backup %.8s stays until you delete it: %w", failure, stored.ShortID, err)
	}
	return errors.New(failure)
}

// tagsOf returns the tags of a backup. Blixard reads only the format and the summary. The others select a backup with plain restic.
func tagsOf(summary *logv1.BackupSummary) ([]string, error) {
	tags := []string{backupTag, formatPrefix + strconv.Itoa(cluster.BackupFormat)}
	switch summary.Kind {
	case logv1.SubjectKind_SUBJECT_KIND_CLUSTER:
		tags = append(tags, "cluster")
	case logv1.SubjectKind_SUBJECT_KIND_VM:
		tags = append(tags, "vm="+summary.Name)
	}
	for _, volume := range summary.Volumes {
		tags = append(tags, "volume="+asTag(volume.Name))
	}

	encoded, err := proto.Marshal(summary)
	if err != nil {
		return nil, err
	}

	// Short tags keep the table of 'restic snapshots' readable. A multiple of 3 bytes needs no padding.
	const bytesPerTag = 48
	for part := range slices.Chunk(encoded, bytesPerTag) {
		tags = append(tags, summaryPrefix+base64.StdEncoding.EncodeToString(part))
	}
	return tags, nil
}

// asTag returns the name of a volume without commas, at which restic splits a tag. The path of a share may have them.
func asTag(name string) string { return strings.ReplaceAll(name, ",", "_") }

// summaryOf decodes the tags of a backup. The error is restic.ErrUnknownFormat if its summary may refer to data in a way
// that this version lacks.
func summaryOf(snapshot restic.Snapshot) (*logv1.BackupSummary, error) {
	errChanged := restic.Damagedf("the tags of the backup %.8s were changed", snapshot.ID)
	format, err := strconv.Atoi(tagValue(snapshot, formatPrefix))
	if err != nil {
		return nil, errChanged
	}
	if format != cluster.BackupFormat {
		return nil, &restic.Error{Cause: restic.ErrUnknownFormat, Detail: fmt.Sprintf("the backup %.8s has format %d", snapshot.ID, format)}
	}

	summary := &logv1.BackupSummary{}
	encoded, err := base64.StdEncoding.DecodeString(tagValue(snapshot, summaryPrefix))
	if err != nil || proto.Unmarshal(encoded, summary) != nil || !summary.Time.IsValid() {
		return nil, errChanged
	}
	summary.Id = snapshot.ID
	return summary, nil
}

// tagValue joins what follows a prefix in the tags of a snapshot.
func tagValue(snapshot restic.Snapshot, prefix string) string {
	var value strings.Builder
	for _, tag := range snapshot.Tags {
		if part, ok := strings.CutPrefix(tag, prefix); ok {
			value.WriteString(part)
		}
	}
	return value.String()
}

// Manifest returns the manifest of the backup with a BackupSummary.id. It contains secrets, and its records are not
// validated.
func (r *Repository) Manifest(ctx context.Context, id string) (*logv1.BackupManifest, error) {
	content, err := r.parts.Restic.ReadFile(ctx, id, "/"+manifestFile)
	if err != nil {
		return nil, err
	}

	// An unknown field is an error, because a restore would silently drop it. The decoder's message may quote a secret.
	manifest := &logv1.BackupManifest{}
	if protojson.Unmarshal(content, manifest) != nil || manifest.Summary == nil {
		return nil, restic.Damagedf("the manifest of the backup %.8s is not valid, or is from a newer version of Blixard", id)
	}
	manifest.Summary.Id = id
	return manifest, nil
}

// ReadCluster returns the files of a backup of the cluster: the state for cluster.ReadBackup, and the lines of secrets.key.
func (r *Repository) ReadCluster(ctx context.Context, id string) (state []byte, keyring []string, err error) {
	state, err = r.parts.Restic.ReadFile(ctx, id, "/"+stateFile)
	if err != nil {
		return nil, nil, err
	}
	keys, err := r.parts.Restic.ReadFile(ctx, id, "/"+keyringFile)
	if err != nil {
		return nil, nil, err
	}
	return state, strings.Fields(string(keys)), nil
}
