package draft

import (
	"math/rand/v2"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
)

// WhyNotShared returns why a VM can't have a live share, or "".
func WhyNotShared(s *session.Session, d *VM, share *blixardv1.Share) (why string, err error) {
	if !strings.HasPrefix(s.Flags.Server[0], client.UnixScheme) {
		return "the command does not use the socket of a node on this machine", nil
	}
	cluster, err := s.API.Cluster.GetCluster(s.Context(), &blixardv1.GetClusterRequest{})
	switch {
	case err != nil:
		return "", err
	case len(cluster.GetStatus().GetNodes()) > 1:
		return "the cluster has several machines", nil
	case d.Spec.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER:
		return "Firecracker does not support shares", nil
	}
	trial := &blixardv1.VMSpec{Source: d.Spec.Source, Shares: []*blixardv1.Share{share}}
	_, err = s.API.VM.CreateVM(s.Context(), &blixardv1.CreateVMRequest{NamePrefix: "trial-", Spec: trial, ValidateOnly: true})
	if code := connect.CodeOf(err); code == connect.CodePermissionDenied || code == connect.CodeFailedPrecondition {
		return failure.AsFailure(err).What, nil
	}
	if detail, _ := apierr.Refused(err); detail.GetReason() == "ContainerMissing" { // a deploy plans before it pulls
		return "", nil
	}
	return "", d.LocateRefusal(err)
}

// The ports that TakeFreePorts chooses. Linux does not use them for outgoing connections.
const (
	firstFreePort = 61000
	FreePorts     = 65536 - firstFreePort
)

// TakeFreePorts adds at most FreePorts consecutive ports to the taken ones, and returns the first.
// The choice is random, so that two commands at the same time rarely collide.
func TakeFreePorts(taken *[]uint32, count uint32) (first uint32) {
	for range 1000 { // if none is free, the cluster reports the conflict
		first = firstFreePort + rand.N(FreePorts+1-count)
		if !slices.ContainsFunc(*taken, func(p uint32) bool { return p >= first && p < first+count }) {
			break
		}
	}
	for n := range count {
		*taken = append(*taken, first+n)
	}
	return first
}
