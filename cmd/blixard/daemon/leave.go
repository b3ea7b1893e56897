package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/vmm/durable"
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
	view, err := d.Read(context.Background(), true)
	return err == nil && view.HasOnly(id.ID)
}

// prepareToLeave returns why the node must stay in its cluster. A node that is no longer a member forgets
// that cluster at once, because it needs a new key. was is nil if the node is behind.
func (d *daemon) prepareToLeave(ctx context.Context, was *liveNode, target *logv1.CheckAdmissionResponse, j api.Joining) error {
	st := d.Status()
	id := st.Identity
	isSame := target.ClusterId == id.ClusterID
	switch {
	case isSame && target.Member:
		return failedPrecondition("this node is already a member of that cluster, as "+id.Name,
			"use the invitation on another machine")
	case st.Behind != nil && !isSame: // this version can't read what would be lost
		return st.Behind
	case !st.Removed && d.isAlone():
		return d.checkEmpty(ctx)
	case !st.Removed && !isSame:
		return failedPrecondition(fmt.Sprintf("this node is %s of the cluster %s, which has other nodes", id.Name, id.ClusterID),
			"let an admin of that cluster run 'blixard cluster remove "+id.Name+"', and repeat the command; if that cluster is gone, "+
				"first run 'blixard shutdown', "+d.setAsideAdvice())
	case hasLiveVMs(d.cfg.RunDir):
		return failedPrecondition("this node is no longer a member of its cluster, and still runs VMs",
			"stop them with 'blixard shutdown', and repeat the command; their disks are kept")
	}
	if !isSame {
		if err := d.replaceAllowed(j); err != nil {
			return err
		}
	}
	if err := d.forgetCluster(was); err != nil {
		return err
	}
	err := d.tls.Rekey()
	if err == nil && !isSame { // the other cluster may give the uids of these disks to its own VMs
		err = d.setAside(hostDir, id.ClusterID)
	}
	d.self.Key = d.tls.Key()
	if err != nil {
		d.reportFatal(err)
	}
	return err
}

// setAsideAdvice returns the commands after which this machine has no node, and has lost no data.
func (d *daemon) setAsideAdvice() string {
	return fmt.Sprintf("'blixard down' and 'mv -T %s %[1]s.old'", d.cfg.DataDir)
}

// checkEmpty returns an error if the cluster of only this node has data of its users. The advice has the
// command for one kind, because the deletion of a VM can take its volumes along. The node takes no
// changes from then on, until the caller resets d.leaving.
func (d *daemon) checkEmpty(ctx context.Context) error {
	d.leaving.Store(true)
	view, err := d.Read(ctx, false)
	if err != nil {
		return err
	}
	if !view.HasOnly(d.Status().Identity.ID) { // isAlone has read an older state
		return failedPrecondition("another node has joined the cluster of this node", "'blixard node list' shows it")
	}
	left, err := localHost{d}.ListOrphanedDisks()
	if err != nil {
		return err
	}
	var vms, snapshots, volumes, secrets, disks []string
	view.VMs("", func(vm *logv1.VM) bool {
		vms = append(vms, vm.Name)
		return true
	})
	for p := range view.Snapshots {
		snapshots = append(snapshots, p.Name)
	}
	for v := range view.Volumes {
		if v.Owner == "" { // the others go with their VMs
			volumes = append(volumes, v.Name)
		}
	}
	for _, s := range view.Secrets() {
		secrets = append(secrets, s.Name)
	}
	for _, disk := range left {
		disks = append(disks, view.Node(d.Status().Identity.ID).GetName()+"/"+disk.Id)
	}
	var found []string
	command := ""
	for _, kind := range []struct {
		plural, command string
		names           []string
	}{
		{"VMs", "vm delete", vms}, {"snapshots", "snapshot delete", snapshots}, {"volumes", "volume delete", volumes},
		{"secrets", "secret delete", secrets}, {"orphaned disks", "disk delete", disks},
	} {
		const maxNames = 20
		if n := len(kind.names); n > 0 {
			found = append(found, fmt.Sprintf("%s: %d", kind.plural, n))
			command = cmp.Or(command, kind.command+" "+strings.Join(kind.names[:min(n, maxNames)], " "))
		}
	}
	if command == "" {
		return nil
	}
	// Without --context, the command could delete something of the cluster that the user has logged in to.
	return failedPrecondition("this machine has a cluster of its own, whose data would be lost ("+strings.Join(found, ", ")+")",
		"run 'blixard --context local "+command+"', and repeat the command; to keep the data instead, first run "+d.setAsideAdvice())
}

// forgetCluster stops the node, if one runs, and deletes its database. The key stays, and so do the disks of VMs.
func (d *daemon) forgetCluster(was *liveNode) error {
	id := d.Status().Identity
	d.log.Info("leaving the cluster", "cluster", id.ClusterID)
	d.live.Store(nil)
	d.behind.Store(nil)
	if was != nil {
		was.stopNode()
		was.leaveNetworks()
		was.close()
	}
	err := d.disk.Close()
	d.disk = nil
	if err == nil { // servers merge their keyrings, so the next cluster would get this one's secrets
		err = cmp.Or(d.setAside(hostkey.KeyringFile, id.ClusterID), os.Remove(filepath.Join(d.cfg.DataDir, DatabaseFile)))
	}
	if err == nil {
		_, _, err = d.openDisk()
	}
	if err != nil {
		d.reportFatal(err)
	}
	return err
}

// setAside appends the id of a cluster to a name in the data directory, if that exists. A number
// follows if the node has left that cluster before.
func (d *daemon) setAside(name, clusterID string) error {
	path := filepath.Join(d.cfg.DataDir, name)
	to := path + "." + clusterID
	for i := 2; ; i++ {
		if _, err := os.Lstat(to); err != nil {
			break
		}
		to = fmt.Sprintf("%s.%s.%d", path, clusterID, i)
	}
	if err := durable.Rename(path, to); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	d.log.Warn("keeping data of the earlier cluster", "path", to)
	return nil
}
