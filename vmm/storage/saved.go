package storage

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Before a block server overwrites a range that may be the only good version, it appends the range to an archive:
//
//	STATE/saved/<uid>.tar
//
// The archive outlives the copy. Unless it is empty, it is an orphaned disk with the id <uid>.saved.

const (
	savedExtension = ".tar"
	savedIDSuffix  = ".saved"
)

func (v *Volumes) savedDir() string { return filepath.Join(filepath.Dir(v.root), "saved") }

func (v *Volumes) savedPath(uid string) string {
	return filepath.Join(v.savedDir(), uid+savedExtension)
}

// listSaved returns the archives that are not empty.
func (v *Volumes) listSaved() (list []*logv1.OrphanedDisk) {
	entries, _ := v.sys.ReadDir(v.savedDir()) // the directory exists only after the first copy
	for _, entry := range entries {
		uid, isArchive := strings.CutSuffix(entry.Name, savedExtension)
		if !isArchive {
			continue
		}
		if isEmpty(v.sys, v.savedPath(uid)) {
			continue
		}

		record, _ := v.readRecord(uid) // without the copy, the id has to do
		path := v.savedPath(uid)
		list = append(list, &logv1.OrphanedDisk{
			Id:         uid + savedIDSuffix,
			Disk:       strings.ToValidUTF8(record.Name, "?"),
			Reason:     "a tar archive with the regions of this copy that another copy's version has replaced",
			Path:       path,
			SizeBytes:  uint64(hostfs.Usage(v.sys, path)),
			OrphanTime: modTime(v.sys, path),
		})
	}
	return list
}

// isSaved reports whether an orphaned disk is an archive of saved regions.
func (v *Volumes) isSaved(d *logv1.OrphanedDisk) bool { return filepath.Dir(d.Path) == v.savedDir() }

// deleteSaved deletes the content of an archive. The file stays while its copy does, because a block server may have it open.
func (v *Volumes) deleteSaved(archive *logv1.OrphanedDisk) error {
	v.mu.Lock()
	defer v.mu.Unlock()

	uid := strings.TrimSuffix(archive.Id, savedIDSuffix)
	if v.mayExist(uid) {
		return truncate(v.sys, archive.Path, 0)
	}
	return v.sys.Remove(archive.Path)
}

// removeEmptySaved removes the archive of a deleted copy, if nothing was saved.
func (v *Volumes) removeEmptySaved(uid string) {
	info, err := v.sys.Lstat(v.savedPath(uid))
	if err == nil && info.Size == 0 {
		err = v.sys.Remove(v.savedPath(uid))
	}
	if !errors.Is(err, os.ErrNotExist) {
		warnIfError(v.log, "failed to remove the empty archive of a deleted copy", err)
	}
}
