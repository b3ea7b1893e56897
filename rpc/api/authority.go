package api

import (
	"context"
	"crypto/x509"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/member"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/gate"
)

func (s accessService) GetAuthority(ctx context.Context, _ *blixardv1.GetAuthorityRequest) (*blixardv1.Authority, error) {
	view, err := s.store.State(ctx, true)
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

func describeAuthority(view *cluster.State) (*blixardv1.Authority, error) {
	ca := gate.AuthorityOf(view)
	certificate, err := x509.ParseCertificate(ca.Certificate)
	if err != nil {
		return nil, err
	}
	out := &blixardv1.Authority{
		Certificate: string(ca.PEM()), ExpireTime: timestamppb.New(certificate.NotAfter), Fingerprint: ca.Fingerprint(), Servers: serverKeys(view),
	}
	record := view.Authority()
	resealed := len(record.Evictions) == 0 ||
		!slices.ContainsFunc(view.Secrets(), func(s *logv1.Secret) bool { return member.UsesRetiredKey(record, s.Encrypted) }) &&
			!slices.ContainsFunc(view.HostKeys(), func(k *logv1.HostKey) bool { return member.UsesRetiredKey(record, k.Encrypted) })
	for i, e := range record.Evictions {
		out.Evictions = append(out.Evictions, &blixardv1.Eviction{Name: e.Name, Complete: e.KeysReplaced && (resealed || i+1 < len(record.Evictions))})
	}
	return out, nil
}

func serverKeys(view *cluster.State) (list []*blixardv1.ServerKey) {
	nodes := cluster.Find[*logv1.Node](view, "", index.HadKeys)
	if member.MayHaveKeys(view.Authority(), &logv1.Node{}, view.Meta().GetRestored()) { // after a restore, that holds for each old host
		nodes = view.Nodes
	}
	for n := range nodes {
		if member.MayHaveKeys(view.Authority(), n, view.Meta().GetRestored()) {
			former := !cluster.IsServer(n) || n.Lost || n.Server == logv1.ServerState_SERVER_STATE_LEAVING
			list = append(list, &blixardv1.ServerKey{Name: n.Name, Address: n.Address, Key: n.Key, Former: former})
		}
	}
	return list
}
