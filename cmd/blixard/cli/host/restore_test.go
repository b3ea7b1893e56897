package host

import (
	"context"
	"errors"
	"testing"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
)

// fadingQuorum is a server that reports a quorum only in its first answer.
type fadingQuorum struct {
	blixardv1connect.ClusterServiceClient
	resultOfRead connect.Code
	answers      int
}

func (f *fadingQuorum) GetCluster(context.Context, *blixardv1.GetClusterRequest) (*blixardv1.Cluster, error) {
	f.answers++
	return &blixardv1.Cluster{Status: &blixardv1.ClusterStatus{Quorum: f.answers == 1}}, nil
}

func (f *fadingQuorum) GetRestore(context.Context, *blixardv1.GetRestoreRequest) (*blixardv1.Restore, error) {
	return nil, connect.NewError(f.resultOfRead, errors.New("no restore"))
}

func TestRestoreCountsOnlyQuorumThatAnswers(t *testing.T) {
	hasQuorum := map[connect.Code]bool{
		connect.CodeNotFound:         true,
		connect.CodeUnavailable:      false,
		connect.CodeDeadlineExceeded: false,
	}
	for code, want := range hasQuorum {
		present, err := getSettledCluster(t.Context(), &fadingQuorum{resultOfRead: code})
		if got := present.GetStatus().GetQuorum(); err != nil || got != want {
			t.Errorf("after a read with the result %v, the quorum is %t (%v)", code, got, err)
		}
	}
}
