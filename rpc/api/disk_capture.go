package api

import (
	"context"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/resource"
)

func (s diskService) CaptureDisks(ctx context.Context, req *blixardv1.CaptureDisksRequest, stream *connect.ServerStream[blixardv1.CaptureDisksResponse]) error {
	view, vm, err := backend.Find(ctx, s.store, req.Vm, false, (*cluster.State).VM, text.VMNotFound)
	if err != nil {
		return err
	}
	host := view.Node(vm.GetPlacement().GetNodeId())
	if host == nil {
		return apierr.FailedPrecondition("the VM "+vm.Name+" is on no host", "'blixard vm explain "+vm.Name+"' shows the reason")
	}
	err = s.hosts.CaptureDisks(ctx, host, &hostv1.CaptureDisksRequest{VmUid: vm.Uid, Disks: req.Disks}, func(m *hostv1.CaptureDisksResponse) error {
		if m.GetMoment() != nil {
			return stream.Send(&blixardv1.CaptureDisksResponse{Part: &blixardv1.CaptureDisksResponse_Moment{Moment: m.GetMoment()}})
		}
		return stream.Send(&blixardv1.CaptureDisksResponse{Part: &blixardv1.CaptureDisksResponse_Data{Data: resource.DiskData(m.GetData())}})
	})
	return readError(err, "correct the cause and repeat the command, or stop the VM for its backup")
}
