package resource

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// BackupSettings converts the settings of the backups, which may be nil.
func BackupSettings(settings *logv1.BackupSettings) *blixardv1.BackupSettings {
	if settings == nil {
		return nil
	}

	keep := settings.Retention
	return &blixardv1.BackupSettings{
		Target:    settings.Target,
		Server:    settings.Server,
		Schedule:  settings.Schedule,
		TimeZone:  cmp.Or(settings.TimeZone, "UTC"),
		Retention: &blixardv1.BackupRetention{Hours: new(keep.Hours), Daily: new(keep.Daily), Weekly: new(keep.Weekly), Monthly: new(keep.Monthly)},
	}
}

// RepositorySize converts a measurement of the repository, which may be nil.
func RepositorySize(size *logv1.RepositorySize) *blixardv1.RepositorySize {
	if size == nil {
		return nil
	}
	return &blixardv1.RepositorySize{SizeBytes: size.Bytes, MeasureTime: size.Time}
}

var subjectKinds = map[backup.Kind]blixardv1.BackupKind{
	backup.KindCluster: blixardv1.BackupKind_BACKUP_KIND_CLUSTER,
	backup.KindVM:      blixardv1.BackupKind_BACKUP_KIND_VM,
	backup.KindVolume:  blixardv1.BackupKind_BACKUP_KIND_VOLUME,
}

// BackupSubject converts a subject with its results, but without the fields about its next backup.
func BackupSubject(view *cluster.State, subject backup.Subject) *blixardv1.BackupSubject {
	status := view.BackupStatus(subject.UID)
	out := &blixardv1.BackupSubject{
		Kind:     subjectKinds[subject.Kind],
		Name:     subject.Name,
		Schedule: subject.Schedule.String(),
		Saved:    backupAttempt(backup.Newest(view, subject.UID)),
		Failed:   backupAttempt(status.GetFailed()),
	}
	for _, volume := range subject.Volumes {
		out.Volumes = append(out.Volumes, view.ShownVolumeName(volume))
	}
	if subject.Kind == backup.KindVM {
		paths := backup.PathsOf(view, subject.VM)
		out.UncoveredPaths = slices.Concat(paths.Images, paths.LeftOut)
		for _, share := range paths.Shares {
			out.Shares = append(out.Shares, share.Path)
		}
		if out.Saved != nil {
			out.Saved.Incomplete = backup.IsIncomplete(status.Saved)
		}
	}
	if activity := backup.Activity(view, subject.UID); activity != nil {
		out.Running = &blixardv1.BackupAttempt{StartTime: activity.StartTime, Server: activity.Server, ReadBytes: activity.ReadBytes}
	}
	return out
}

func backupAttempt(result *logv1.BackupResult) *blixardv1.BackupAttempt {
	if result == nil {
		return nil
	}
	return &blixardv1.BackupAttempt{
		Revision:   result.Revision,
		StartTime:  result.StartTime,
		EndTime:    result.EndTime,
		Server:     result.Server,
		BackupId:   result.BackupId,
		ReadBytes:  result.ReadBytes,
		AddedBytes: result.StoredBytes,
		Message:    cmp.Or(result.Error, result.Warning),
		Advice:     result.Advice,
	}
}

var savedKinds = map[logv1.SubjectKind]blixardv1.BackupKind{
	logv1.SubjectKind_SUBJECT_KIND_CLUSTER: blixardv1.BackupKind_BACKUP_KIND_CLUSTER,
	logv1.SubjectKind_SUBJECT_KIND_VM:      blixardv1.BackupKind_BACKUP_KIND_VM,
	logv1.SubjectKind_SUBJECT_KIND_VOLUME:  blixardv1.BackupKind_BACKUP_KIND_VOLUME,
}

// Backup converts an entry of the repository's listing.
func Backup(summary *logv1.BackupSummary) *blixardv1.Backup {
	out := &blixardv1.Backup{
		Id:         summary.Id,
		Kind:       savedKinds[summary.Kind],
		Name:       summary.Name,
		Project:    summary.Project,
		Time:       summary.Time,
		ClusterId:  summary.ClusterId,
		ReadBytes:  summary.ReadBytes,
		AddedBytes: summary.AddedBytes,
	}

	for _, volume := range summary.Volumes {
		name := volume.Name
		if isOwnDisk := volume.Disk != ""; isOwnDisk && out.Kind == blixardv1.BackupKind_BACKUP_KIND_VM {
			name = summary.Name + "/" + volume.Disk
		}
		out.Volumes = append(out.Volumes, name)
		out.DataBytes += volume.DataBytes
	}

	if summary.Incomplete {
		out.Notes = append(out.Notes, "the backup lacks a path of the host, an image, a Nix system, a secret or a host key")
	}
	if summary.WhyNotFrozen != "" {
		out.Notes = append(out.Notes, "the disks are as after a power failure: "+summary.WhyNotFrozen)
	}
	if summary.WhyLongPause != "" {
		out.Notes = append(out.Notes, summary.WhyLongPause)
	}
	return out
}

// BackupCredentials is the reverse of RepositoryCredentials.
func BackupCredentials(c *logv1.RepositoryCredentials) *blixardv1.BackupCredentials {
	return &blixardv1.BackupCredentials{
		Password:          c.Password,
		S3AccessKeyId:     c.S3AccessKeyId,
		S3SecretAccessKey: c.S3SecretAccessKey,
		S3Region:          c.S3Region,
		SshPrivateKey:     c.SshPrivateKey,
		SshKnownHosts:     c.SshKnownHosts,
		RestUser:          c.RestUser,
		RestPassword:      c.RestPassword,
		CaCertificates:    c.CaCertificates,
	}
}

// RepositoryCredentials converts the credentials of a request or a sheet, which may be nil.
func RepositoryCredentials(c *blixardv1.BackupCredentials) *logv1.RepositoryCredentials {
	return &logv1.RepositoryCredentials{
		Password:          c.GetPassword(),
		S3AccessKeyId:     c.GetS3AccessKeyId(),
		S3SecretAccessKey: c.GetS3SecretAccessKey(),
		S3Region:          c.GetS3Region(),
		SshPrivateKey:     c.GetSshPrivateKey(),
		SshKnownHosts:     c.GetSshKnownHosts(),
		RestUser:          c.GetRestUser(),
		RestPassword:      c.GetRestPassword(),
		CaCertificates:    c.GetCaCertificates(),
	}
}

// ClusterBackup returns the summary of a file with the state of a cluster.
func ClusterBackup(header *logv1.BackupHeader) *blixardv1.ClusterBackup {
	var nodes []string
	for _, node := range header.GetNodes() {
		nodes = append(nodes, node.GetName())
	}
	return &blixardv1.ClusterBackup{
		ClusterId:  header.GetClusterId(),
		Generation: header.GetGeneration(),
		Revision:   header.GetRevision(),
		CreateTime: header.GetCreateTime(),
		Version:    header.GetVersion(),
		Nodes:      nodes,
		VmCount:    header.GetVms(),
	}
}

// ReportingHosts returns the names of the hosts that have joined or rejoined a restored cluster, and have not listed their disks yet.
func ReportingHosts(view *cluster.State) (names []string) {
	isOld := map[uint64]bool{}
	for _, machine := range view.Meta().GetRecovery().GetOldMachines() {
		isOld[machine.Id] = true
	}

	for _, node := range view.UnreportedHosts() {
		if !isOld[node.Id] {
			names = append(names, node.Name)
		}
	}
	return names
}
