package restore

import (
	"fmt"
	"slices"
	"strings"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

const (
	kindProject = blixardv1.RestoreKind_RESTORE_KIND_PROJECT
	kindVM      = blixardv1.RestoreKind_RESTORE_KIND_VM
	kindVolume  = blixardv1.RestoreKind_RESTORE_KIND_VOLUME
	kindShare   = blixardv1.RestoreKind_RESTORE_KIND_SHARE

	listAdvice = "'blixard backup list' shows the backups"
)

// kindWords are the kinds as users write them before a name.
var kindWords = map[blixardv1.RestoreKind]string{kindProject: "project", kindVM: "vm", kindVolume: "volume"}

// candidates are the backups that a restore may use, the preferred one first.
type candidates []*logv1.BackupSummary

// candidatesFor returns the backups that may have the subject of a request, and those that may have its parts. The
// two differ if the request has ids: a part that these backups lack comes from the newest backup before them.
func candidatesFor(req *blixardv1.RestoreBackupRequest, meta *logv1.Meta, all candidates) (subject, parts candidates, _ error) {
	// Another cluster, or a trial recovery of this one, may use the same repository and the same names.
	lineage := candidates(corebackup.Lineage(meta, all))
	if len(req.BackupIds) == 0 {
		earlier := lineage.where(func(b *logv1.BackupSummary) bool { return req.Time == nil || !b.Time.AsTime().After(req.Time.AsTime()) })
		return earlier, earlier, nil
	}

	named, err := all.withIDs(req.BackupIds)
	if err != nil {
		return nil, nil, err
	}
	if first := named[0]; !slices.Contains(lineage, first) {
		lineage = corebackup.Lineage(&logv1.Meta{ClusterId: first.ClusterId, Generation: first.Generation}, all)
	}

	subject = lineage.where(func(b *logv1.BackupSummary) bool { return slices.Contains(named, b) })
	if len(subject) < len(named) {
		return nil, nil, apierr.Invalid("backup_ids", "the backups are from different clusters", "restore them one by one")
	}
	newest := slices.Index(lineage, subject[0])
	return subject, slices.Concat(subject, lineage[newest:]), nil
}

func (c candidates) where(matches func(*logv1.BackupSummary) bool) (matching candidates) {
	for _, backup := range c {
		if matches(backup) {
			matching = append(matching, backup)
		}
	}
	return matching
}

// before returns the backups that the log has before one of c. A clock may have jumped, so their times don't tell that.
func (c candidates) before(backup *logv1.BackupSummary) candidates {
	// A backup that the request names is at the beginning of c, and again at its place in the log.
	for i, other := range slices.Backward(c) {
		if other == backup {
			return c[i+1:]
		}
	}
	return nil
}

// withIDs returns one backup for each beginning of an id, in the order of c.
func (c candidates) withIDs(prefixes []string) (candidates, error) {
	var found candidates
	for _, prefix := range prefixes {
		matching := c.where(func(backup *logv1.BackupSummary) bool { return strings.HasPrefix(backup.Id, prefix) })
		if len(matching) == 0 {
			return nil, apierr.NotFound(fmt.Sprintf("there is no backup with the id %.64q", prefix), listAdvice)
		}
		if len(matching) > 1 {
			return nil, apierr.Invalid("backup_ids", fmt.Sprintf("the ids of %d backups begin with %q", len(matching), prefix), "use more digits")
		}
		found = append(found, matching[0])
	}
	return c.where(func(backup *logv1.BackupSummary) bool { return slices.Contains(found, backup) }), nil
}

// find returns the preferred backup of a VM, of a volume, or of any resource of a project. The result is nil if there is none.
func (c candidates) find(kind blixardv1.RestoreKind, name string) *logv1.BackupSummary {
	for _, backup := range c {
		switch {
		case kind == kindProject && backup.Project == name:
			return backup
		case kind == kindVM && backup.Kind == logv1.SubjectKind_SUBJECT_KIND_VM && backup.Name == name:
			return backup
		case kind == kindVolume && volumeNamed(backup, name) != nil:
			return backup
		}
	}
	return nil
}

// volumeNamed returns a volume of a backup, or nil. The own disk of a VM has the name VM/DISK.
func volumeNamed(backup *logv1.BackupSummary, name string) *logv1.SavedVolume {
	for _, saved := range backup.Volumes {
		isThatDisk := vmspec.IsOwnVolumeName(saved.Name) && name == backup.Name+"/"+saved.Disk
		if !corebackup.IsShare(saved) && (saved.Name == name || isThatDisk) {
			return saved
		}
	}
	return nil
}

// content is the data of one volume in a backup. The zero value stands for no data.
type content struct {
	backup *logv1.BackupSummary
	saved  *logv1.SavedVolume
}

// contentOf returns the data of the volume with a uid in the preferred backup that has them.
func (c candidates) contentOf(uid string) content {
	for _, backup := range c {
		for _, saved := range backup.Volumes {
			if saved.Uid == uid {
				return content{backup, saved}
			}
		}
	}
	return content{}
}

// kindOf returns what the name of a request stands for. A restore replaces data, so it doesn't guess among several kinds.
func (c candidates) kindOf(req *blixardv1.RestoreBackupRequest) (blixardv1.RestoreKind, error) {
	var found blixardv1.RestoreKind
	var spellings []string
	for _, kind := range []blixardv1.RestoreKind{kindProject, kindVM, kindVolume} {
		isWanted := req.Kind == kind || req.Kind == blixardv1.RestoreKind_RESTORE_KIND_UNSPECIFIED
		if isWanted && c.find(kind, req.Name) != nil {
			found = kind
			spellings = append(spellings, kindWords[kind]+"/"+req.Name)
		}
	}

	switch {
	case len(spellings) == 1:
		return found, nil
	case len(spellings) > 1:
		return 0, apierr.Invalid("name", "several things have backups under the name "+req.Name, "write "+strings.Join(spellings, " or "))
	case len(req.BackupIds) > 0:
		return 0, apierr.NotFound(fmt.Sprintf("the backup %.8s does not contain %.80q", req.BackupIds[0], req.Name), listAdvice)
	case req.Time != nil:
		limit := req.Time.AsTime().Format("2006-01-02 15:04 UTC")
		return 0, apierr.NotFound(fmt.Sprintf("this cluster has no backup of %.80q from %s or earlier", req.Name, limit), listAdvice)
	}
	return 0, apierr.NotFound(fmt.Sprintf("this cluster has no backup of %.80q", req.Name), listAdvice)
}
