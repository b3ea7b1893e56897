package daemon

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm/executor"
)

// hostDir is the directory with the disks of a host, in the data directory.
const hostDir = "host"

// checkDiskFormat refuses a data directory whose disks have an unknown format. It only reads.
func checkDiskFormat(dataDir string) error {
	err := executor.CheckFormat(filepath.Join(dataDir, hostDir))
	if err == nil {
		return nil
	}

	next := "the disks are unchanged: check the disk of the data directory, and start the daemon again"
	if errors.Is(err, executor.ErrUnknownFormat) {
		next = "the disks are unchanged: start the version of Blixard that has written them"
	}
	return &failure.Failure{
		Code: failure.ExitError,
		What: "can't use the data directory " + dataDir,
		Why:  err.Error(),
		Next: next,
	}
}

// leaveEarlierIdentities prepares the data directory for the node's present identity. The node may have lost its
// database, or have got another one.
func (d *daemon) leaveEarlierIdentities(id core.Identity) error {
	if problem := d.endEarlierInstances(id); problem != nil {
		return problem
	}

	// Each cluster counts its uids from 1, so the node would give the disks of another cluster to its own VMs.
	owner, err := executor.ClusterOfDisks(filepath.Join(d.cfg.DataDir, hostDir))
	if err != nil {
		return fmt.Errorf("find the cluster of the disks in the data directory: %w", err)
	}
	if owner == "" || owner == id.ClusterID {
		return nil
	}
	return d.setAside(hostDir, owner)
}

// endEarlierInstances kills the VMs and block servers that the node has started under another identity than id. The
// cluster regards that identity as another machine, so a user may confirm that it is off.
func (d *daemon) endEarlierInstances(id core.Identity) *failure.Failure {
	err := executor.EndEarlierHosts(context.Background(), executor.Config{
		ClusterID: id.ClusterID,
		HostID:    strconv.FormatUint(id.ID, 10),
		StateDir:  filepath.Join(d.cfg.DataDir, hostDir),
		RunRoot:   d.cfg.RunDir,
		Log:       d.log,
	})
	if err == nil {
		return nil
	}

	return &failure.Failure{
		Code: failure.ExitError,
		What: "cannot end the VMs that this node has started under an earlier identity",
		Why:  err.Error(),
		Next: "end the processes that 'fuser' shows for that path, or reboot this machine; then try again",
	}
}
