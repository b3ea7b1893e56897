package api

import (
	"context"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

type addressService struct{ editor }

// NewAddressService returns AddressService of the public API.
func NewAddressService(store backend.Store, changes *gate.Submitter) blixardv1connect.AddressServiceHandler {
	return addressService{editor{store, changes}}
}

func (s addressService) AddAddress(ctx context.Context, req *blixardv1.AddAddressRequest) (*blixardv1.Address, error) {
	address, invalid := network.CanonicalAddress(req.Address)
	if invalid != nil {
		return nil, apierr.From(invalid)
	}

	op := &logv1.Command_AddFloatingAddress{AddFloatingAddress: &logv1.AddFloatingAddressOp{Address: address, Service: req.Service}}
	return submitChange(ctx, s.changes, req, &logv1.Command{Op: op}, s.addressOf(ctx))
}

func (s addressService) UpdateAddress(ctx context.Context, req *blixardv1.UpdateAddressRequest) (*blixardv1.Address, error) {
	address, invalid := network.CanonicalAddress(req.Address)
	if invalid != nil {
		return nil, apierr.From(invalid)
	}

	update := &logv1.UpdateFloatingAddressOp{Address: address, Service: req.Service}
	op := &logv1.Command_UpdateFloatingAddress{UpdateFloatingAddress: update}
	return submitChange(ctx, s.changes, req, &logv1.Command{IfUid: req.Uid, Op: op}, s.addressOf(ctx))
}

func (s addressService) addressOf(ctx context.Context) func(*logv1.Response) *blixardv1.Address {
	return func(resp *logv1.Response) *blixardv1.Address {
		return resource.Address(s.localState(ctx), resp.GetFloatingAddress())
	}
}

func (s addressService) GetAddress(ctx context.Context, req *blixardv1.GetAddressRequest) (*blixardv1.Address, error) {
	address, invalid := network.CanonicalAddress(req.Address)
	if invalid != nil {
		return nil, apierr.From(invalid)
	}

	view, err := s.store.State(ctx, req.Stale)
	if err != nil {
		return nil, err
	}
	floating := view.FloatingAddress(address)
	if floating == nil {
		return nil, backend.NotFound(text.FloatingNotFound, address)
	}
	return resource.Address(view, floating), nil
}

func (s addressService) ListAddresses(
	ctx context.Context, req *blixardv1.ListAddressesRequest,
) (*blixardv1.ListAddressesResponse, error) {
	view, err := s.store.State(ctx, req.Stale)
	if err != nil {
		return nil, err
	}

	resp := &blixardv1.ListAddressesResponse{Revision: view.Revision()}
	for _, f := range view.FloatingAddresses() {
		resp.Addresses = append(resp.Addresses, resource.Address(view, f))
	}
	return resp, nil
}

func (s addressService) DeleteAddress(ctx context.Context, req *blixardv1.DeleteAddressRequest) (*blixardv1.Address, error) {
	address, invalid := network.CanonicalAddress(req.Address)
	if invalid != nil {
		return nil, apierr.From(invalid)
	}

	op := &logv1.Command_DeleteFloatingAddress{DeleteFloatingAddress: &logv1.DeleteFloatingAddressOp{Address: address}}
	return submitChange(ctx, s.changes, req, &logv1.Command{IfUid: req.Uid, Op: op}, s.addressOf(ctx))
}
