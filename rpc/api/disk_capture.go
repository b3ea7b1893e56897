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

func (s diskService) CaptureDisks(
	ctx context.Context, req *blixardv1.CaptureDisksRequest, stream *connect.ServerStream[blixardv1.CaptureDisksResponse],
) error {
	view, vm, err := backend.Find(ctx, s.store, req.Vm, backend.Linearizable, (*cluster.State).VM, text.VMNotFound)
	if err != nil {
		return err
	}
	host := view.Node(vm.GetPlacement().GetNodeId())
	if host == nil {
		return apierr.FailedPrecondition("the VM "+vm.Name+" is on no host", "'blixard vm explain "+vm.Name+"' shows the reason")
	}

	capture := &hostv1.CaptureDisksRequest{VmUid: vm.Uid, Disks: req.Disks}
	err = s.hosts.CaptureDisks(ctx, host, capture, func(m *hostv1.CaptureDisksResponse) error {
		out := &blixardv1.CaptureDisksResponse{}
		if moment := m.GetMoment(); moment != nil {
			out.Part = &blixardv1.CaptureDisksResponse_Moment{Moment: moment}
		} else {
			out.Part = &blixardv1.CaptureDisksResponse_Data{Data: resource.DiskData(m.GetData())}
		}
		return stream.Send(out)
	})
	return readError(err, "correct the cause and repeat the command, or stop the VM for its backup")
}
