package api

import (
	"context"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (s nodeService) RehearseLoss(ctx context.Context, _ *blixardv1.RehearseLossRequest) (*blixardv1.RehearseLossResponse, error) {
	view, err := s.store.State(ctx, false)
	if err != nil {
		return nil, err
	}
	return &blixardv1.RehearseLossResponse{Revision: view.Revision()}, nil
}
