package cmdclient

import (
	"fmt"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// copyStepTimeout is the default --timeout for each percent of a copy.
const copyStepTimeout = 10 * time.Minute

// CopyProgress returns the new state of a wait for copies, and extends the time limit if it has changed.
func (cli *Client) CopyProgress(before, now string) string {
	if now != before {
		cli.ExtendTimeout(time.Since(cli.began).Round(time.Minute) + copyStepTimeout)
	}
	return now
}

// WarnWithoutFailover prints a warning, at most once, if the cluster can't lose a machine in spite of copies.
func (cli *Client) WarnWithoutFailover(copyCount uint32) {
	if copyCount < 2 || cli.failoverChecked {
		return
	}
	cli.failoverChecked = true

	cluster, err := cli.API.Cluster.GetCluster(cli.ctx, &blixardv1.GetClusterRequest{Brief: true})
	if err != nil {
		return // the command's next call reports the error
	}

	servers := 0
	for _, node := range cluster.GetStatus().GetNodes() {
		if node.GetStatus().GetServer() {
			servers++
		}
	}
	if servers < 3 {
		fmt.Fprintln(cli.Err, "Warning: automatic failover needs three machines that are servers. "+
			"A small one with 'blixard serve --role server' is enough as the third.")
	}
}
