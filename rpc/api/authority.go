package api

import (
	"context"
	"crypto/x509"
	"fmt"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/member"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
)

func (s accessService) GetAuthority(ctx context.Context, _ *blixardv1.GetAuthorityRequest) (*blixardv1.Authority, error) {
	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return nil, err
	}
	return describeAuthority(view)
}

func (s accessService) ReplaceAuthority(ctx context.Context, req *blixardv1.ReplaceAuthorityRequest) (*blixardv1.Authority, error) {
	ca, err := gate.NewAuthority(req.Ca)
	if err != nil {
		return nil, err
	}
	view, err := s.keys.Replace(ctx, ca, req.CompleteEvictions)
	if err != nil {
		return nil, err
	}

	out, err := describeAuthority(view)
	if err != nil {
		return nil, err
	}
	for _, secret := range view.Secrets() {
		out.ExposedSecrets = append(out.ExposedSecrets, secret.Name)
	}
	for _, k := range view.HostKeys() {
		out.ExposedHostKeys = append(out.ExposedHostKeys, k.Vm)
	}
	return out, nil
}

func (s accessService) VerifyRevocations(ctx context.Context, req *blixardv1.VerifyRevocationsRequest) (*blixardv1.VerifyRevocationsResponse, error) {
	unconfirmed, err := s.keys.VerifyRevocations(ctx, req)
	return &blixardv1.VerifyRevocationsResponse{Unconfirmed: unconfirmed}, err
}

func describeAuthority(view *cluster.State) (*blixardv1.Authority, error) {
	ca := gate.AuthorityOf(view)
	certificate, err := x509.ParseCertificate(ca.Certificate)
	if err != nil {
		return nil, fmt.Errorf("parse the certificate of the CA: %w", err)
	}

	out := &blixardv1.Authority{
		Certificate: string(ca.PEM()),
		ExpireTime:  timestamppb.New(certificate.NotAfter),
		Fingerprint: ca.Fingerprint(),
		Servers:     serverKeys(view),
	}

	authority := view.Authority()
	isResealed := len(authority.Evictions) == 0 || !hostapi.UsesRetiredKeys(view)
	for i, eviction := range authority.Evictions {
		// The newest eviction is complete only when all values are encrypted with the new key.
		isNewest := i == len(authority.Evictions)-1
		isResealing := isNewest && !isResealed
		out.Evictions = append(out.Evictions, &blixardv1.Eviction{Name: eviction.Name, Complete: eviction.KeysReplaced && !isResealing})
	}
	return out, nil
}

// serverKeys returns the public keys of the nodes that may have the cluster's keys: present and former servers.
func serverKeys(view *cluster.State) (list []*blixardv1.ServerKey) {
	authority := view.Authority()
	restored := view.Meta().GetRestored()

	// After a restore, any host of the backup may have the keys, and the index lacks such hosts.
	candidates := cluster.Find[*logv1.Node](view, "", index.HadKeys)
	oldHost := &logv1.Node{}
	if member.MayHaveKeys(authority, oldHost, restored) {
		candidates = view.Nodes
	}

	for node := range candidates {
		if !member.MayHaveKeys(authority, node, restored) {
			continue
		}
		former := !cluster.IsServer(node) || node.Lost || node.Server == logv1.ServerState_SERVER_STATE_LEAVING
		list = append(list, &blixardv1.ServerKey{Name: node.Name, Address: node.Address, Key: node.Key, Former: former})
	}
	return list
}
