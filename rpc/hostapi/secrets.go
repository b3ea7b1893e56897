package hostapi

import (
	"context"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
)

func (s service) GetVMSecret(context.Context, *hostv1.GetVMSecretRequest) (*hostv1.GetVMSecretResponse, error) {
	return nil, errNotServer
}
