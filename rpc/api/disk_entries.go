package api

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/resource"
)

// Hosts list files, but a user has deleted a volume. So all files of one volume form an entry, whose id does not depend on
// the hosts that respond. Suppose that n2 was down during the last writes and the deletion, and returns when n1 is down.
// The entry then has the same id and only an outdated file, so its restore is refused.

// entryPrefix begins the id of each entry, and that of no file.
const entryPrefix = "disk-"

// diskEntry has the files of one deleted or orphaned volume, the best one first. Without an id, it is a file on its own.
type diskEntry struct {
	id    string
	files []*logv1.OrphanedDisk
}

// groupDisks returns the entries of some files, the newest last. It marks the outdated files of orphaned volumes.
func groupDisks(view *cluster.State, files []*logv1.OrphanedDisk) (entries []*diskEntry) {
	newestOn := locateOrphans(view)
	byID := map[string]*diskEntry{}
	for _, file := range files {
		var key []string
		if host, isLocated := newestOn[file.Id]; isLocated {
			key = []string{file.Id}
			file.Outdated = file.Node != host
		} else if file.VolumeUid != "" {
			// The trash follows its host into another cluster, in which the uid may mean another volume.
			key = []string{file.VolumeUid, file.VmUid, file.Disk}
		} else {
			entries = append(entries, &diskEntry{files: []*logv1.OrphanedDisk{file}})
			continue
		}

		hash := sha256.Sum256([]byte(strings.Join(key, "\x00")))
		id := fmt.Sprintf("%s%x", entryPrefix, hash[:5])
		if byID[id] == nil {
			byID[id] = &diskEntry{id: id}
			entries = append(entries, byID[id])
		}
		byID[id].files = append(byID[id].files, file)
	}

	for _, entry := range entries {
		slices.SortStableFunc(entry.files, func(a, b *logv1.OrphanedDisk) int { return cmp.Compare(restoreRank(a), restoreRank(b)) })
	}
	slices.SortStableFunc(entries, func(a, b *diskEntry) int {
		return a.files[0].OrphanTime.AsTime().Compare(b.files[0].OrphanTime.AsTime())
	})
	return entries
}

// restoreRank is lowest for the file that a restore prefers.
func restoreRank(file *logv1.OrphanedDisk) int {
	switch {
	case file.Outdated:
		return 2
	case file.Spare:
		return 1
	}
	return 0
}

// locateOrphans returns the host with the newest file for the uid of each volume that has left several files and no record.
// As after the restore of a cluster, the labels must prove that.
func locateOrphans(view *cluster.State) map[string]string {
	found := map[string][]*logv1.FoundCopy{}
	for node := range cluster.Find[*logv1.Node](view, "", index.HasOrphans) {
		for _, report := range node.Host.OrphanVolumes {
			found[report.Uid] = append(found[report.Uid], &logv1.FoundCopy{NodeId: node.Id, Report: report})
		}
	}

	newestOn := map[string]string{}
	for uid, files := range found {
		if len(files) < 2 || view.VolumeByUID(uid) != nil {
			continue
		}
		volume := &logv1.ClusterVolume{Uid: uid, State: &logv1.ClusterVolume_Locating{Locating: &logv1.LocateState{Found: files}}}
		if copies.WhyInDoubt(volume) == "" {
			newestOn[uid] = view.Node(copies.Newest(volume).NodeId).Name
		}
	}
	return newestOn
}

func isInTrash(file *logv1.OrphanedDisk) bool { return file.ExpireTime != nil }

// hasLeftTrash reports whether a restore has begun to copy a deleted file. It is then listed and purged as an orphaned disk of
// its own, but stays in its entry, so that a failed restore can be repeated.
func hasLeftTrash(file *logv1.OrphanedDisk) bool { return file.Deleted && !isInTrash(file) }

// listed returns what the list of the trash, or that of the orphaned disks, shows of an entry.
func (e *diskEntry) listed(trash bool) (list []*blixardv1.OrphanedDisk) {
	if !trash && e.files[0].Deleted {
		for _, file := range e.files {
			if hasLeftTrash(file) {
				list = append(list, resource.OrphanedDisk(file))
			}
		}
		return list
	}

	if slices.ContainsFunc(e.files, isInTrash) != trash {
		return nil
	}
	return []*blixardv1.OrphanedDisk{e.public()}
}

func (e *diskEntry) public() *blixardv1.OrphanedDisk {
	disk := resource.OrphanedDisk(e.files[0])
	if e.id == "" {
		return disk
	}

	disk.Id = e.id
	for _, file := range e.files {
		disk.ExpireTime = cmp.Or(disk.ExpireTime, file.ExpireTime)
		disk.Copies = append(disk.Copies, &blixardv1.OrphanedCopy{Id: file.Id, Node: file.Node, Outdated: file.Outdated, Path: file.Path})
	}
	return disk
}

// source returns the file that a restore takes, or a refusal. unreachable has the hosts that may have a better one.
func (e *diskEntry) source(unreachable []string) (*logv1.OrphanedDisk, error) {
	best := e.files[0]
	if e.id == "" || !best.Outdated {
		return best, nil
	}

	var names []string
	for _, file := range e.files {
		names = append(names, file.Node+"/"+file.Id)
	}
	message := fmt.Sprintf("%s has only copies that may lack writes: %s", e.id, strings.Join(names, ", "))
	next := "to accept the loss of those writes, name the copy, as in " + advice.Blixard("disk", "restore", names[0]).Quoted()
	if len(unreachable) > 0 {
		next = "repeat the command when these hosts respond, because they may have a complete copy: " + strings.Join(unreachable, ", ") + "; " + next
	}
	return nil, apierr.FailedPrecondition(message, next)
}
