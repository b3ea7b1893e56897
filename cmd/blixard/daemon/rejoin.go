package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// Rejoin shuts down the guests of this node, which has survived from an earlier generation, and asks a server of the
// restored cluster to readmit it. The guests continue if that server does not accept the node's key.
func (d *daemon) Rejoin(ctx context.Context, server, caFingerprint string) error {
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()

	id := d.Status().Identity
	if id.ClusterID == "" || d.ended {
		return failedPrecondition("this node is not in a cluster", "blixard cluster join TOKEN")
	}
	id.Address = d.self.Address
	d.rejoining.Store(true)
	defer d.rejoining.Store(false)

	// The server may be new, so the CA verifies it.
	credentials := d.tls.WithCA(cmp.Or(caFingerprint, d.tls.Fingerprint()))
	target, err := d.checkRejoinServer(ctx, id, server, credentials)
	if err != nil {
		return err
	}

	var admission *logv1.AddMemberResponse
	if isRestoredFrom(target, id) {
		admission, err = d.requestReadmission(ctx, id, []string{server}, credentials)
	} else {
		if err := d.checkMissedServers(id, server, target, caFingerprint); err != nil {
			return err
		}
		admission, err = repeatAdmission(ctx, id, server, credentials)
	}
	if err != nil {
		return err
	}

	batch, err := d.takeAdmission(id, admission)
	if err != nil {
		return err
	}
	return d.reenterCluster(d.live.Load(), batch)
}

// checkRejoinServer returns the answer of a server that has the right CA, accepts the node's key, and reaches the node.
func (d *daemon) checkRejoinServer(ctx context.Context, id core.Identity, server string, credentials *mtls.TLS) (*logv1.CheckAdmissionResponse, error) {
	if err := checkCA(ctx, server, credentials); err != nil {
		return nil, err
	}

	target, err := d.checkConnections(ctx, []string{server}, credentials)
	isUnknownNode := apierr.IsDenial(err) && reasonOf(err) != text.AccessUnreviewed.Name
	if isUnknownNode {
		return nil, apierr.From(text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", text.RejoinUnknown, id.ID, id.Generation))
	}
	return target, err
}

// checkMissedServers checks a rejoin without a restore, which is only for a host that has missed a change of the servers.
// target is the answer of server.
func (d *daemon) checkMissedServers(id core.Identity, server string, target *logv1.CheckAdmissionResponse, caFingerprint string) error {
	isSameGeneration := target.ClusterId == id.ClusterID && target.Generation == id.Generation
	if !isSameGeneration || d.behind.Load() != nil {
		message := fmt.Sprintf("%s has generation %d of cluster %s, which does not follow this node's generation %d of %s",
			server, target.Generation, target.ClusterId, id.Generation, id.ClusterID)
		return failedPrecondition(message, "use the address of a server of the restored cluster")
	}
	if id.Server {
		return apierr.From(text.FailedPrecondition("", text.RejoinMember, id.Generation))
	}

	// The CA that this host has stored proves nothing, because an evicted server has it too.
	if caFingerprint == "" {
		return failedPrecondition("this host is still a member, and takes new servers only together with their CA",
			"if it has no lease, run 'blixard cluster ca fingerprint' on a server, and repeat this command with --ca-fingerprint FINGERPRINT")
	}
	return nil
}

// isRestoredFrom reports whether a server has a newer generation of a node's cluster.
func isRestoredFrom(server *logv1.CheckAdmissionResponse, id core.Identity) bool {
	return server.ClusterId == id.ClusterID && server.Generation > id.Generation
}

// reasonOf returns the reason of a refusal, and "" for each other error.
func reasonOf(err error) string {
	detail, _ := apierr.Refused(err)
	return detail.GetReason()
}

// requestReadmission ends the node and its VMs, and only then asks for its readmission, which the restored cluster
// takes as the evidence of that.
func (d *daemon) requestReadmission(ctx context.Context, id core.Identity, servers []string, credentials *mtls.TLS) (*logv1.AddMemberResponse, error) {
	if err := d.supersede(d.Status().Identity, servers[0]); err != nil {
		return nil, err
	}
	if err := CancelShutdown(d.cfg, io.Discard); err != nil {
		return nil, err
	}

	c := client.Dial(servers, credentials)
	defer c.Close()
	response, err := memberService(c).Readmit(ctx, &logv1.ReadmitRequest{
		ClusterId:  id.ClusterID,
		NodeId:     id.ID,
		Generation: id.Generation,
		Member: &logv1.AddMemberRequest{
			Name:              id.Name,
			AnyName:           d.cfg.AnyName,
			Address:           d.self.Address,
			Server:            id.Server,
			Host:              id.Host,
			MaxClusterVersion: cluster.MaxClusterVersion,
		},
	})
	if err != nil {
		return nil, notAdmitted(servers[0], err)
	}
	return response.Member, nil
}

// rejoinInvited returns the admission of this node under its old id, if the invitation is from its restored cluster.
// The result is nil if the node must join as a new one.
func (d *daemon) rejoinInvited(ctx context.Context, target *logv1.CheckAdmissionResponse, joining api.Joining) (*logv1.AddMemberResponse, error) {
	id := d.Status().Identity
	if !isRestoredFrom(target, id) || d.Status().Removed {
		return nil, nil
	}
	if !target.Member { // the invitation decides about the role
		id.Server = d.self.Server
	}

	admission, err := d.requestReadmission(ctx, id, joining.Invitation.Addresses, d.tls.WithToken(joining.Invitation))
	if reasonOf(err) == text.RejoinUnknown.Name {
		return nil, nil
	}
	return admission, err
}

// repeatAdmission returns the admission of a host that has missed only a change of the servers. Its guests continue.
func repeatAdmission(ctx context.Context, id core.Identity, server string, credentials *mtls.TLS) (*logv1.AddMemberResponse, error) {
	c := client.Dial([]string{server}, credentials)
	defer c.Close()

	admission, err := memberService(c).AddMember(ctx, &logv1.AddMemberRequest{Name: id.Name, Address: id.Address})
	if err != nil {
		return nil, notAdmitted(server, err)
	}
	return admission, nil
}

// checkCA returns an error if a server has another CA. Later calls explain the other failures.
func checkCA(ctx context.Context, server string, credentials *mtls.TLS) error {
	conn, err := credentials.Dial(ctx, server, "http/1.1")
	if err == nil {
		return conn.Close()
	}
	if errors.Is(err, mtls.ErrReplaced) || errors.Is(err, mtls.ErrOtherCA) {
		return failedPrecondition(server+" does not have the CA of this node, or the one in --ca-fingerprint",
			"if it is a server of this cluster, run 'blixard cluster ca fingerprint' there, and repeat this command with --ca-fingerprint FINGERPRINT")
	}
	return nil
}
