package hostapi

import (
	"context"
	"fmt"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Shares inspects and restores the shares of this host, with the rights of their guests.
type Shares interface {
	InspectShare(ctx context.Context, req *hostv1.InspectShareRequest) (*hostv1.InspectShareResponse, error)
	// StageShare fills a new directory beside a share from the archive that next returns, or leaves nothing.
	StageShare(ctx context.Context, staged *hostv1.StagedShare, next func() (*logv1.VolumeData, error)) (leftOut []string, _ error)
	FinishShare(req *hostv1.FinishShareRequest) error
	AcceptShare(req *hostv1.AcceptShareRequest) error
}

// ShareOf returns a share of a VM for a call to its host. The VM may be nil.
func ShareOf(vm *logv1.VM, share bootspec.PathUse) *hostv1.HostShare {
	out := &hostv1.HostShare{Vm: vm.GetName(), Path: share.Path, User: share.User, Runner: vm.GetRunner().GetStorePath()}
	for _, use := range bootspec.DataUses(vm.GetSpec(), vm.GetRunner()) {
		isInner := use.Path != share.Path && bootspec.Within(use.Path, []string{share.Path})
		if isInner && !use.ReadOnly && !vmspec.IsExcludedFromBackups(vm.GetSpec(), use) {
			out.InnerPaths = append(out.InnerPaths, use.Path)
		}
	}
	return out
}

// WhyNoShares returns why no call can save or restore the shares of a host, which may be nil, or "".
func WhyNoShares(host *logv1.Node) string {
	switch {
	case host.GetHost() == nil || host.Lost:
		return "the cluster has no host with that path"
	case host.MaxClusterVersion < vmspec.ShareBackupClusterVersion:
		return fmt.Sprintf("the host %s runs an older version of Blixard", host.Name)
	}
	return ""
}

func (s service) InspectShare(ctx context.Context, req *hostv1.InspectShareRequest) (*hostv1.InspectShareResponse, error) {
	resp, err := s.host.Shares.InspectShare(ctx, req)
	return resp, refusal(err)
}

// InspectShare returns whether a share of a host, which may be nil, can be saved or restored.
func (c *Client) InspectShare(ctx context.Context, host *logv1.Node, req *hostv1.InspectShareRequest) (*hostv1.InspectShareResponse, error) {
	if why := WhyNoShares(host); why != "" {
		return &hostv1.InspectShareResponse{Obstacle: why}, nil
	}
	if c.isSelf(host) {
		return c.local.Shares.InspectShare(ctx, req)
	}
	if c.IsSilent(host) {
		return &hostv1.InspectShareResponse{Obstacle: "the host " + host.Name + " does not respond"}, nil
	}

	const maxMessage = 16 << 10
	resp, err := c.service(host.Address, noObject, connect.WithReadMaxBytes(maxMessage)).InspectShare(ctx, req)
	return resp, callError(host, err)
}

// StageShare is WriteDisk for the archive of a share. leftOut is as in WriteDiskResponse.
func (c *Client) StageShare(
	ctx context.Context, host *logv1.Node, staged *hostv1.StagedShare, next func() (*logv1.VolumeData, error),
) (leftOut []string, _ error) {
	return c.write(ctx, host, &hostv1.WriteDiskRequest{Part: &hostv1.WriteDiskRequest_Share{Share: staged}}, next)
}

func (s service) FinishShare(_ context.Context, req *hostv1.FinishShareRequest) (*hostv1.FinishShareResponse, error) {
	return &hostv1.FinishShareResponse{}, refusal(s.host.Shares.FinishShare(req))
}

// FinishShare puts the result of StageShare in the place of its share, or deletes it.
func (c *Client) FinishShare(ctx context.Context, host *logv1.Node, req *hostv1.FinishShareRequest) error {
	if c.isSelf(host) {
		return c.local.Shares.FinishShare(req)
	}
	_, err := c.service(host.Address, noObject).FinishShare(ctx, req)
	return callError(host, err)
}

func (s service) AcceptShare(_ context.Context, req *hostv1.AcceptShareRequest) (*hostv1.AcceptShareResponse, error) {
	return &hostv1.AcceptShareResponse{}, refusal(s.host.Shares.AcceptShare(req))
}

// AcceptShare makes the present file system of a path the one that a VM expects.
func (c *Client) AcceptShare(ctx context.Context, host *logv1.Node, req *hostv1.AcceptShareRequest) error {
	if c.isSelf(host) {
		return c.local.Shares.AcceptShare(req)
	}
	_, err := c.service(host.Address, noObject).AcceptShare(ctx, req)
	return callError(host, err)
}
