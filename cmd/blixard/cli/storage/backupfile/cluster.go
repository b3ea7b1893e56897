package backupfile

import (
	"io"

	"github.com/blixard/blixard/core/cluster"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// VerifyCluster verifies the backup of a cluster by reading all of it, and returns its summary.
func VerifyCluster(r io.Reader) (*blixardv1.ClusterBackup, error) {
	header, _, err := cluster.ReadBackup(r)
	if err != nil {
		return nil, err
	}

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
	}, nil
}
