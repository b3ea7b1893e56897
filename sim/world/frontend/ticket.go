package frontend

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
)

// pathFor has the path at which one node requests an object from another.
var pathFor = map[logv1.Purpose]string{
	logv1.Purpose_PURPOSE_IMAGE:     hostv1connect.HostServiceReadArtifactProcedure,
	logv1.Purpose_PURPOSE_BUILD:     hostv1connect.HostServiceReadClosureProcedure,
	logv1.Purpose_PURPOSE_DIRECTORY: hostv1connect.HostServiceReadMovingVolumeProcedure,
	logv1.Purpose_PURPOSE_MIGRATION: gate.MigrationPath,
	logv1.Purpose_PURPOSE_EXEC:      MethodOf(&blixardv1.ExecVMRequest{}).path,
}

// IssueTicket asks the node's gate for a ticket, which the holder of a use wants to show at an address.
func (m *Moment) IssueTicket(use access.TicketUse, address string) (*logv1.IssueTicketResponse, error) {
	request := &logv1.IssueTicketRequest{HolderKey: use.Holder, TargetAddress: address, Purpose: use.Purpose, Object: use.Object}
	return m.newGate().IssueTicket(context.Background(), use.Holder, request)
}

// AdmitUse returns why the node's gate refuses the holder of a use. The ticket may be empty.
func (m *Moment) AdmitUse(use access.TicketUse, ticket string) error {
	request := &http.Request{
		URL:    &url.URL{Path: pathFor[use.Purpose]},
		Header: http.Header{gate.ObjectHeader: {use.Object}, gate.GuestHeader: {use.Object}, gate.TicketHeader: {ticket}},
	}
	ctx := gate.WithCaller(context.Background(), gate.Caller{Credential: &logv1.Credential{Key: use.Holder}})
	_, err := m.newGate().Admit(request.WithContext(ctx))
	return err
}

func (m *Moment) newGate() *gate.Gate {
	g := gate.New(backend.Store{Node: &recorder{node: m, call: &Call{}}}, nil, discard)
	g.SignTicket = func(_ string, generation uint64, ticket []byte) (string, error) {
		return Sign(m.Self.Identity.Key, generation, ticket), nil
	}
	g.VerifyTicket = verify
	return g
}

// Sign returns an encoded ticket with the signature of a key, for one generation of the cluster.
func Sign(key string, generation uint64, ticket []byte) string {
	return fmt.Sprintf("%d %s %s", generation, key, ticket)
}

func verify(signed, _ string, generation uint64) (ticket []byte, signer string, ok bool) {
	rest, isOfGeneration := strings.CutPrefix(signed, fmt.Sprintf("%d ", generation))
	signer, encoded, _ := strings.Cut(rest, " ")
	return []byte(encoded), signer, isOfGeneration
}
