package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// A node leaves its cluster for another one only if nothing is lost:
//
//   - The cluster has no other node and no data. Such a cluster remains after 'blixard run' or 'cluster init'.
//   - The cluster has removed the node, before or after a restore.

var errLeaving = failedPrecondition("this node is leaving its cluster", "repeat the command when the join or the restore has ended")

// isAlone reports whether the node is the only one of its cluster.
func (d *daemon) isAlone() bool {
	id := d.Status().Identity
	if !id.Server {
		return false
	}
	view, err := d.Read(context.Background(), staleRead)
	return err == nil && view.HasOnly(id.ID)
}

// prepareToLeave returns why the node must stay in its cluster. A node that is no longer a member forgets
// that cluster at once, because it needs a new key. old is nil if the node is behind.
func (d *daemon) prepareToLeave(ctx context.Context, old *liveNode, target *logv1.CheckAdmissionResponse, joining api.Joining) error {
	status := d.Status()
	id := status.Identity
	isSameCluster := target.ClusterId == id.ClusterID

	if isSameCluster && target.Member {
		return failedPrecondition("this node is already a member of that cluster, as "+id.Name,
			"use the invitation on another machine")
	}
	if status.Behind != nil && !isSameCluster { // this version can't read what would be lost
		return status.Behind
	}

	if !status.Removed {
		if d.isAlone() {
			return d.checkEmpty(ctx) // Join forgets that cluster after the admission
		}
		if !isSameCluster {
			return failedPrecondition(fmt.Sprintf("this node is %s of the cluster %s, which has other nodes", id.Name, id.ClusterID),
				"let an admin of that cluster run 'blixard node remove "+id.Name+"', and repeat the command; if that cluster is gone, "+
					"first run 'blixard node stop-vms', "+d.setAsideAdvice())
		}
	}

	// The node is no longer a member: it has learned of its removal, or a server of its own cluster doesn't list it.
	if hasLiveVMs(d.cfg.RunDir) {
		return failedPrecondition("this node is no longer a member of its cluster, and still runs VMs",
			"stop them with 'blixard node stop-vms', and repeat the command; their disks are kept")
	}
	if !isSameCluster {
		if err := d.replaceAllowed(joining); err != nil {
			return err
		}
	}
	if err := d.forgetCluster(old); err != nil {
		return err
	}
	if err := d.replaceKey(); err != nil {
		d.reportFatal(err)
		return err
	}

	// The other cluster may give the uids of these disks to its own VMs.
	if !isSameCluster {
		if err := d.setAside(hostDir, id.ClusterID); err != nil {
			d.reportFatal(err)
			return err
		}
	}
	return nil
}

func (d *daemon) replaceKey() error {
	err := d.tls.Rekey()
	d.self.Key = d.tls.Key()
	return err
}

// setAsideAdvice returns the commands after which this machine has no node, and has lost no data.
func (d *daemon) setAsideAdvice() string {
	return fmt.Sprintf("'blixard node stop' and 'mv -T %s %s'", advice.Word(d.cfg.DataDir), advice.Word(d.cfg.DataDir+".old"))
}

// checkEmpty returns an error if the cluster of only this node has data of its users. The node takes no
// changes from then on, until the caller resets d.leaving.
func (d *daemon) checkEmpty(ctx context.Context) error {
	d.leaving.Store(true)
	view, err := d.Read(ctx, currentRead)
	if err != nil {
		return err
	}
	if !view.HasOnly(d.Status().Identity.ID) { // isAlone has read an older state
		return failedPrecondition("another node has joined the cluster of this node", "'blixard node list' shows it")
	}

	kinds, err := d.listUserData(view)
	if err != nil {
		return err
	}
	if len(kinds) == 0 {
		return nil
	}

	var counts []string
	for _, kind := range kinds {
		counts = append(counts, fmt.Sprintf("%s: %d", kind.plural, len(kind.names)))
	}

	// The advice has the command for only one kind, because the deletion of a VM can take its volumes along.
	// Without --context, the command could delete something of the cluster that the user has logged in to.
	command := "blixard --context local " + kinds[0].deleteWords()
	return failedPrecondition("this machine has a cluster of its own, whose data would be lost ("+strings.Join(counts, ", ")+")",
		"run '"+command+"', and repeat the command; to keep the data instead, first run "+d.setAsideAdvice())
}

// userData lists the things of one kind that users have created.
type userData struct {
	plural   string // for messages
	deletion string // the command, such as "vm delete"
	names    []string
}

// deleteWords returns the arguments of blixard that delete the first of these things.
func (u userData) deleteWords() string {
	const maxNames = 20
	names := u.names[:min(len(u.names), maxNames)]
	return u.deletion + " " + advice.Command(names).String()
}

// listUserData returns the kinds of data that the cluster of only this node has, without the empty ones.
func (d *daemon) listUserData(view *cluster.State) ([]userData, error) {
	orphans, err := localHost{d}.ListOrphanedDisks()
	if err != nil {
		return nil, err
	}

	var vms, snapshots, volumes, secrets, disks []string
	view.VMs("", func(vm *logv1.VM) bool {
		vms = append(vms, vm.Name)
		return true
	})
	for snapshot := range view.Snapshots {
		snapshots = append(snapshots, snapshot.Name)
	}
	for volume := range view.Volumes {
		if volume.Owner == "" { // the others are deleted with their VMs
			volumes = append(volumes, volume.Name)
		}
	}
	for _, secret := range view.Secrets() {
		secrets = append(secrets, secret.Name)
	}
	nodeName := view.Node(d.Status().Identity.ID).GetName()
	for _, disk := range orphans {
		if disk.ExpireTime == nil { // the trash stays on its host
			disks = append(disks, nodeName+"/"+disk.Id)
		}
	}

	kinds := []userData{
		{plural: "VMs", deletion: "vm delete", names: vms},
		{plural: "snapshots", deletion: "snapshot delete", names: snapshots},
		{plural: "volumes", deletion: "volume delete", names: volumes},
		{plural: "secrets", deletion: "secret delete", names: secrets},
		{plural: "orphaned disks", deletion: "disk purge", names: disks},
	}
	return slices.DeleteFunc(kinds, func(kind userData) bool { return len(kind.names) == 0 }), nil
}

// forgetCluster stops the old node, which may be nil, and deletes its database. The key stays, and so do the disks of VMs.
// An error ends the daemon.
func (d *daemon) forgetCluster(old *liveNode) error {
	clusterID := d.Status().Identity.ClusterID
	d.log.Info("leaving the cluster", "cluster", clusterID)

	d.live.Store(nil)
	d.behind.Store(nil)
	if old != nil {
		old.stopNode()
		old.leaveNetworks()
		old.close()
	}

	if err := d.resetDatabase(clusterID); err != nil {
		d.reportFatal(err)
		return err
	}
	return nil
}

// resetDatabase replaces the database of a cluster with an empty one.
func (d *daemon) resetDatabase(clusterID string) error {
	if err := d.closeDisk(); err != nil {
		return err
	}

	// Servers merge their keyrings, so the next cluster would get this one's secrets. The database is deleted only
	// afterwards, because it keeps the node from joining another cluster.
	if err := d.setAside(hostkey.KeyringFile, clusterID); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(d.cfg.DataDir, DatabaseFile)); err != nil {
		return fmt.Errorf("delete the database of the earlier cluster: %w", err)
	}

	_, _, err := d.openDisk()
	return err
}

// setAside appends the id of a cluster to a name in the data directory, if that exists. A number
// follows if the node has left that cluster before.
func (d *daemon) setAside(name, clusterID string) error {
	path := filepath.Join(d.cfg.DataDir, name)
	newPath, err := unusedPath(path + "." + clusterID)
	if err != nil {
		return fmt.Errorf("keep the data of the earlier cluster: %w", err)
	}

	err = durable.Rename(path, newPath)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("keep the data of the earlier cluster: %w", err)
	}
	d.log.Warn("keeping data of the earlier cluster", "path", newPath)
	return nil
}

// unusedPath returns the first of base, base.2, base.3 and so on that does not exist.
func unusedPath(base string) (string, error) {
	path := base
	for number := 2; ; number++ {
		if exists, err := vfs.Exists(vfs.OS, path); !exists {
			return path, err
		}
		path = fmt.Sprintf("%s.%d", base, number)
	}
}
