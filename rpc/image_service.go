package rpc

import (
	"context"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/resource"
)

// imageService is ImageService of the public API.
type imageService struct{ *Server }

// maxImageUsers is how many VMs the status of an image names.
const maxImageUsers = 100

func (s imageService) GetImage(ctx context.Context, req *blixardv1.GetImageRequest) (*blixardv1.Image, error) {
	view, a, err := s.findImage(ctx, req.Name, req.Stale)
	if err != nil {
		return toResponse[blixardv1.Image](nil, "", err)
	}
	image := resource.Image(a, nameIn(view))
	image.Status.Vms = view.ImageUsers(maxImageUsers)[a.Digest]
	return toResponse(image, "", nil)
}

// findImage returns the image with a name or digest.
func (s imageService) findImage(ctx context.Context, name string, stale bool) (*cluster.State, *logv1.ArtifactRecord, error) {
	view, err := s.readState(ctx, stale)
	if err != nil {
		return nil, nil, err
	}
	found := view.Artifact(name)
	if found == nil {
		found = view.Image(name)
	}
	if found == nil {
		return nil, nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", "no image has this name or digest", "'blixard image list' shows the existing ones")
	}
	return view, found, nil
}

func (s imageService) ListImages(ctx context.Context, req *blixardv1.ListImagesRequest) (*blixardv1.ListImagesResponse, error) {
	p, err := listPage(ctx, s.Server, req, func(view *cluster.State, after string, add func(string, *blixardv1.Image) bool) {
		users := view.ImageUsers(maxImageUsers)
		view.Artifacts(func(a *logv1.ArtifactRecord) bool {
			if a.Digest <= after || !matchesLabels(a.GetTags().GetLabels(), req.Labels) {
				return true
			}
			image := resource.Image(a, nameIn(view))
			image.Status.Vms = users[a.Digest]
			return add(a.Digest, image)
		})
	})
	if err != nil {
		return toResponse[blixardv1.ListImagesResponse](nil, "", err)
	}
	return toResponse(&blixardv1.ListImagesResponse{Images: p.items, NextPageToken: p.next, Revision: p.revision}, "", nil)
}

// imageUpload adapts an UploadImage stream for receiveUpload.
type imageUpload struct {
	*connect.ClientStream[blixardv1.UploadImageRequest]
}

func (u imageUpload) data() []byte { return u.Msg().GetData() }
func (u imageUpload) header() *logv1.UploadHeader {
	h := u.Msg().GetHeader()
	if h == nil {
		return nil
	}
	return &logv1.UploadHeader{Digest: h.Digest, Size: h.SizeBytes, Name: h.Name}
}

func (s imageService) UploadImage(ctx context.Context, stream *connect.ClientStream[blixardv1.UploadImageRequest]) (*blixardv1.Image, error) {
	out, err := artifacts(s).receiveUpload(ctx, imageUpload{stream})
	drainUpload(stream, func() bool { return ctx.Err() == nil && s.stopping.Err() == nil })
	if err != nil {
		return toResponse[blixardv1.Image](nil, "", err)
	}
	return toResponse(resource.Image(out, s.nodeNames(ctx)), "", nil)
}

func (s imageService) NameImage(ctx context.Context, req *blixardv1.NameImageRequest) (*blixardv1.Image, error) {
	err := refusalError(vmspec.ValidateDigest("uid", req.Uid))
	if err == nil && req.Name != "" {
		err = refusalError(vmspec.ValidateImageName(req.Name))
	}
	if err != nil {
		return toResponse[blixardv1.Image](nil, "", err)
	}
	return submitChange(ctx, s.Server, req, &logv1.Command{Op: &logv1.Command_Tag{Tag: &logv1.TagOp{Digest: req.Uid, Name: req.Name}}},
		func(resp *logv1.Response) *blixardv1.Image {
			return resource.Image(resp.GetArtifact(), s.nodeNames(ctx))
		})
}

func (s imageService) DeleteImage(ctx context.Context, req *blixardv1.DeleteImageRequest) (*blixardv1.Image, error) {
	return submitChange(ctx, s.Server, req, &logv1.Command{Op: &logv1.Command_DeleteImage{DeleteImage: &logv1.DeleteImageOp{Name: req.Name}}},
		func(resp *logv1.Response) *blixardv1.Image {
			return resource.Image(resp.GetArtifact(), s.nodeNames(ctx))
		})
}

func (s imageService) ListKernels(ctx context.Context, req *blixardv1.ListKernelsRequest) (*blixardv1.ListKernelsResponse, error) {
	view, err := s.readState(ctx, req.Stale)
	if err != nil {
		return toResponse[blixardv1.ListKernelsResponse](nil, "", err)
	}
	return toResponse(&blixardv1.ListKernelsResponse{Kernels: resource.Each(view.Kernels(), resource.GuestKernel)}, "", nil)
}

func (s imageService) SetKernel(ctx context.Context, req *blixardv1.SetKernelRequest) (*blixardv1.GuestKernel, error) {
	return submitChange(ctx, s.Server, req, &logv1.Command{Op: &logv1.Command_SetKernel{SetKernel: &logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: req.Version}}}},
		func(resp *logv1.Response) *blixardv1.GuestKernel { return resource.GuestKernel(resp.GetKernel()) })
}
