package backupfile

import (
	"io"

	"github.com/blixard/blixard/core/cluster"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// VerifyCluster verifies the backup of a cluster by reading all of it, and returns its summary.
func VerifyCluster(r io.Reader) (*blixardv1.ClusterBackup, error) {
	h, _, err := cluster.ReadBackup(r)
	if err != nil {
		return nil, err
	}
	var nodes []string
	for _, n := range h.GetNodes() {
		nodes = append(nodes, n.GetName())
	}
	return &blixardv1.ClusterBackup{
		ClusterId: h.GetClusterId(), Generation: h.GetGeneration(), Revision: h.GetRevision(), CreateTime: h.GetCreateTime(),
		Version: h.GetVersion(), Nodes: nodes, VmCount: h.GetVms(),
	}, nil
}
