package api

import (
	"cmp"
	"context"
	"path"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/bootspec"
)

func (s vmService) InspectImport(ctx context.Context, req *blixardv1.InspectImportRequest, stream *connect.ServerStream[blixardv1.InspectImportResponse]) error {
	if !vmspec.IsImportPath(req.Path) {
		return apierr.From(text.Invalid("path", text.PathInvalid, req.Path))
	}
	host, request, err := s.findOriginal(ctx, req)
	if err != nil {
		return err
	}

	return s.hosts.InspectImport(ctx, host, request, func(state *blixardv1.InspectImportResponse) error {
		state.Node = host.Name
		return stream.Send(state)
	})
}

// findOriginal returns the host that has the path of a request, and the request for that host.
func (s vmService) findOriginal(ctx context.Context, req *blixardv1.InspectImportRequest) (*logv1.Node, *hostv1.InspectImportRequest, error) {
	request := &hostv1.InspectImportRequest{Path: req.Path}
	if takeOver := req.TakeOver; takeOver != nil {
		request.TakeOver = cmp.Or(takeOver.Directory, path.Join(bootspec.MicrovmStateDir, req.Name))
		_, host, err := backend.Find(ctx, s.store, takeOver.Node, backend.Linearizable, (*cluster.State).NodeByName, text.NodeNotFound)
		return host, request, err
	}

	view, vm, err := backend.Find(ctx, s.store, req.Name, backend.Linearizable, (*cluster.State).VM, text.VMNotFound)
	if err != nil {
		return nil, nil, err
	}
	host := view.HostOfOriginals(vm)
	if host == nil {
		return nil, nil, apierr.From(text.FailedPrecondition("", text.ImportWithoutHost, vm.Name, req.Path))
	}

	if hostapi.WhyNoShares(host) == "" { // an older host would reject the field
		request.Vm = vm.Name
	}
	request.VmUid = vm.Uid
	request.TakeOver = vm.TakeOver
	request.DirectoryUid = view.Volume(vmspec.OwnVolumeName(vm, vmspec.Directory)).GetUid()
	return host, request, nil
}
