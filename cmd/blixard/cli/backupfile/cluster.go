package backupfile

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// DescribeBackup converts the header of a backup to its API form.
func DescribeBackup(h *logv1.BackupHeader) *blixardv1.ClusterBackup {
	var nodes []string
	for _, n := range h.GetNodes() {
		nodes = append(nodes, n.GetName())
	}
	return &blixardv1.ClusterBackup{
		ClusterId: h.GetClusterId(), Generation: h.GetGeneration(), Revision: h.GetRevision(), CreateTime: h.GetCreateTime(),
		Version: h.GetVersion(), Nodes: nodes, VmCount: h.GetVms(),
	}
}
