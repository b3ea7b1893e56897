package backupfile

import (
	"io"

	"github.com/blixard/blixard/core/cluster"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// VerifyCluster verifies the backup of a cluster by reading all of it, and returns its summary.
func VerifyCluster(r io.Reader) (*blixardv1.ClusterBackup, error) {
	header, _, err := cluster.ReadBackup(r)
	if err != nil {
		return nil, err
	}
	return resource.ClusterBackup(header), nil
}
