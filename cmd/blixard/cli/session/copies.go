package session

import (
	"fmt"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// copyStepTimeout is the default --timeout for each percent of a copy.
const copyStepTimeout = 10 * time.Minute

// CopyProgress returns the new state of a wait for copies, and extends the time limit if it has changed.
func (s *Session) CopyProgress(before, now string) string {
	if now != before {
		s.ExtendTimeout(time.Since(s.began).Round(time.Minute) + copyStepTimeout)
	}
	return now
}

// WarnWithoutFailover prints a warning, at most once, if the cluster can't lose a machine in spite of copies.
func (s *Session) WarnWithoutFailover(copies uint32) {
	if copies < 2 || s.failoverChecked {
		return
	}
	s.failoverChecked = true

	cluster, err := s.API.Cluster.GetCluster(s.ctx, &blixardv1.GetClusterRequest{Brief: true})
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
		fmt.Fprintln(s.Err, "Warning: automatic failover needs three machines that are servers. "+
			"A small one with 'blixard serve --role server' is enough as the third.")
	}
}
