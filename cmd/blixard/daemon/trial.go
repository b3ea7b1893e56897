package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/loop"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/gate"
)

// CheckTrial returns an error unless the node has an empty data directory.
func (d *daemon) CheckTrial() error {
	if err := d.checkNoTrial(); err != nil {
		return err
	}

	advice := "use a spare machine; if this is one, first run " + d.setAsideAdvice()
	if id := d.Status().Identity; id.ClusterID != "" {
		return failedPrecondition(fmt.Sprintf("a trial needs an empty data directory, and this node is %s of the cluster %s", id.Name, id.ClusterID), advice)
	}

	// A host that has lost its database still has disks, and may run VMs.
	disks, err := os.ReadDir(filepath.Join(d.cfg.DataDir, hostDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("check that the data directory is empty: %w", err)
	}
	if len(disks) > 0 || hasLiveVMs(d.cfg.RunDir) {
		return failedPrecondition("a trial needs an empty data directory, and "+d.cfg.DataDir+" has the data of an earlier host", advice)
	}

	if !d.self.Server || !d.self.Host {
		return failedPrecondition("a trial needs a node that is both a server and a host", "serve --role server --role host")
	}
	return nil
}

// checkNoTrial returns an error if the node is a server of a trial. Only the deletion of its data ends that.
func (d *daemon) checkNoTrial() error {
	view, err := d.Read(context.Background(), staleRead)
	if err != nil || view == nil || !view.IsTrial() {
		return nil
	}
	return failedPrecondition("this machine has a trial restore, which can't become another one or the real cluster",
		"'blixard cluster restore' shows its result; to end it, run 'blixard node stop', and delete the directory "+d.cfg.DataDir)
}

// BeginTrial starts a trial restore on this node. Unlike Restore, it opens no port, contacts no node of the backup, and signs no proof.
func (d *daemon) BeginTrial(ctx context.Context, backup *cluster.State, start time.Time) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	if err := d.CheckTrial(); err != nil {
		return err
	}
	id, _, err := d.checkRestore(backup)
	if err != nil {
		return err
	}

	ca, err := gate.NewAuthority("")
	if err != nil {
		return err
	}
	trial := &logv1.TrialStart{
		ClusterId:     newClusterID(),
		CaCertificate: ca.Certificate,
		CaPrivateKey:  ca.PrivateKey,
		StartTime:     timestamppb.New(start),
	}
	_, batch, err := core.Restore(id, backup, core.Restoring{MaxClusterVersion: cluster.MaxClusterVersion, Trial: trial}, loop.ReadTime(bootClock{}))
	if err != nil {
		return failedPrecondition("can't begin the trial: "+err.Error(), "choose earlier backups with --at")
	}

	if err := d.endBeforeRestore(); err != nil {
		return err
	}
	if err := d.enterCluster(batch); err != nil {
		return err
	}
	return d.awaitLeader(ctx)
}
