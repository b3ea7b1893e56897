package api

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Images stores uploads, container images and kernels on a server.
type Images struct {
	editor
	hosts      *hostapi.Client
	artifacts  hostapi.Artifacts
	containers *Containers
	log        *slog.Logger

	kernelMu       sync.Mutex
	kernelOffered  bool      // by this process
	kernelFailedAt time.Time // zero unless the last offer has failed
}

// NewImages returns the Images of a node. containers may be nil on a node that stores no container images.
func NewImages(
	store backend.Store, changes *gate.Submitter, hosts *hostapi.Client, artifacts hostapi.Artifacts,
	containers *Containers, log *slog.Logger,
) *Images {
	return &Images{editor: editor{store, changes}, hosts: hosts, artifacts: artifacts, containers: containers, log: log}
}

type imageService struct{ *Images }

// NewImageService returns ImageService of the public API.
func NewImageService(images *Images) blixardv1connect.ImageServiceHandler {
	return imageService{images}
}

// maxImageUsers is how many VMs the status of an image names.
const maxImageUsers = 100

func (s imageService) GetImage(ctx context.Context, req *blixardv1.GetImageRequest) (*blixardv1.Image, error) {
	view, artifact, err := s.findImage(ctx, req.Name, req.Stale)
	if err == nil {
		return imageIn(view, artifact), nil
	}

	if view != nil {
		if artifact := imageWithPrefix(view, req.Name); artifact != nil {
			return imageIn(view, artifact), nil
		}
	}
	return nil, err
}

// imageIn converts an image of a state, with the VMs that use it.
func imageIn(view *cluster.State, artifact *logv1.ArtifactRecord) *blixardv1.Image {
	image := resource.Image(artifact, nameIn(view))
	image.Status.Vms = index.First(view.Usage().OfArtifact(artifact.Digest), maxImageUsers)
	image.Status.Internal = isInternal(view, artifact, image.Status.Vms)
	return image
}

// isInternal reports whether Blixard has created a file to run container images. users has names of VMs that use it.
func isInternal(view *cluster.State, artifact *logv1.ArtifactRecord, users []string) bool {
	if artifact.Name != "" || artifact.Container != nil {
		return false
	}
	for _, kernel := range view.Kernels() {
		parts := []string{kernel.Kernel.GetDigest(), kernel.Initrd.GetDigest(), kernel.Modules.GetDigest()}
		if slices.Contains(parts, artifact.Digest) {
			return true
		}
	}

	// A VM keeps the parts of a kernel that the cluster has replaced.
	return slices.ContainsFunc(users, func(name string) bool { return bootspec.HasPrograms(view.VM(name).GetSpec().GetBoot()) })
}

// minDigestPrefix is the length of an id in 'blixard images'.
const minDigestPrefix = 12

// imageWithPrefix returns the only image whose digest begins with a prefix, or nil.
func imageWithPrefix(view *cluster.State, prefix string) *logv1.ArtifactRecord {
	if len(prefix) < minDigestPrefix {
		return nil
	}

	// The list is sorted by digest, so the matches come first.
	var found *logv1.ArtifactRecord
	for artifact := range listed[*logv1.ArtifactRecord](view, prefix, nil) {
		if !strings.HasPrefix(artifact.Digest, prefix) {
			break
		}
		if found != nil {
			return nil
		}
		found = artifact
	}
	return found
}

// findImage returns the image with a name or digest. The state is also returned if it has no such image.
func (s *Images) findImage(ctx context.Context, name string, stale bool) (*cluster.State, *logv1.ArtifactRecord, error) {
	view, err := s.store.State(ctx, stale)
	if err != nil {
		return nil, nil, err
	}

	found := view.Artifact(name)
	if found == nil {
		found = view.Image(name)
	}
	if found == nil {
		return view, nil, apierr.NotFound("no image has this name or digest", "'blixard image list -a' shows the existing ones")
	}
	return view, found, nil
}

func (s imageService) ListImages(ctx context.Context, req *blixardv1.ListImagesRequest) (*blixardv1.ListImagesResponse, error) {
	p, err := listPage(ctx, s.store, req, func(view *cluster.State, after string, add func(string, *blixardv1.Image) bool) {
		for artifact := range listed[*logv1.ArtifactRecord](view, after, req.Labels) {
			if !add(artifact.Digest, imageIn(view, artifact)) {
				return
			}
		}
	})
	if err != nil {
		return nil, err
	}
	return &blixardv1.ListImagesResponse{Images: p.items, NextPageToken: p.next, Revision: p.revision}, nil
}

func (s imageService) NameImage(ctx context.Context, req *blixardv1.NameImageRequest) (*blixardv1.Image, error) {
	if err := apierr.From(vmspec.ValidateDigest("uid", req.Uid)); err != nil {
		return nil, err
	}
	if req.Name != "" {
		if err := apierr.From(vmspec.ValidateImageName(req.Name)); err != nil {
			return nil, err
		}
	}
	if err := s.requireNames(ctx, req.Name, req.Reference); err != nil {
		return nil, err
	}

	cmd := &logv1.Command{Op: &logv1.Command_TagImage{TagImage: &logv1.TagImageOp{Digest: req.Uid, Name: req.Name}}}
	if req.Reference != "" {
		op, err := s.addReferenceOp(ctx, req)
		if err != nil {
			return nil, err
		}
		cmd.Op = op
	}
	return submitChange(ctx, s.changes, req, cmd, s.imageOf(ctx))
}

func (s imageService) imageOf(ctx context.Context) func(*logv1.Response) *blixardv1.Image {
	return func(resp *logv1.Response) *blixardv1.Image {
		return resource.Image(resp.GetArtifact(), nodeNames(ctx, s.store))
	}
}

// addReferenceOp returns the operation that gives a container image one more name.
func (s imageService) addReferenceOp(ctx context.Context, req *blixardv1.NameImageRequest) (*logv1.Command_AddContainer, error) {
	reference, refusal := vmspec.ImageReference("reference", req.Reference)
	switch {
	case refusal != nil:
		return nil, apierr.From(refusal)
	case req.Name != "":
		return nil, apierr.Invalid("reference", "the request also has a name", "set one of them")
	case strings.Contains(reference, "@") || strings.HasPrefix(reference, "sha256:"):
		return nil, apierr.Invalid("reference", "a tag can't contain a digest", "use a name such as app:2")
	}

	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}
	config := proto.CloneOf(view.Artifact(req.Uid).GetContainer())
	if config == nil {
		return nil, apierr.NotFound("the cluster has no container image sha256:"+req.Uid, "'blixard images' lists them")
	}

	config.References = []string{reference}
	config.UnverifiedReferences = unverified(ctx, config.References)
	config.DeployedReferences = deployed(req.ForDeploy, config.References)
	return &logv1.Command_AddContainer{AddContainer: &logv1.AddContainerOp{Digest: req.Uid, Container: config}}, nil
}

func (s imageService) DeleteImage(ctx context.Context, req *blixardv1.DeleteImageRequest) (*blixardv1.Image, error) {
	op := &logv1.Command_DeleteImage{DeleteImage: &logv1.DeleteImageOp{Name: req.Name}}
	return submitChange(ctx, s.changes, req, &logv1.Command{Op: op}, s.imageOf(ctx))
}

func (s imageService) ListKernels(ctx context.Context, req *blixardv1.ListKernelsRequest) (*blixardv1.ListKernelsResponse, error) {
	view, err := s.store.State(ctx, req.Stale)
	if err != nil {
		return nil, err
	}
	return &blixardv1.ListKernelsResponse{Kernels: resource.Each(view.Kernels(), resource.GuestKernel)}, nil
}

func (s imageService) SetKernel(ctx context.Context, req *blixardv1.SetKernelRequest) (*blixardv1.GuestKernel, error) {
	op := &logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: req.Version}}
	cmd := &logv1.Command{Op: &logv1.Command_SetKernel{SetKernel: op}}
	return submitChange(ctx, s.changes, req, cmd, func(resp *logv1.Response) *blixardv1.GuestKernel {
		return resource.GuestKernel(resp.GetKernel())
	})
}

// DownloadImage streams an image, which this node first copies from another one if necessary.
func (s imageService) DownloadImage(
	ctx context.Context, req *blixardv1.DownloadImageRequest, stream *connect.ServerStream[blixardv1.DownloadImageResponse],
) error {
	return s.sendImage(ctx, req, func(b []byte) error {
		return stream.Send(&blixardv1.DownloadImageResponse{Data: b})
	})
}

func (s *Images) sendImage(ctx context.Context, req *blixardv1.DownloadImageRequest, send func([]byte) error) error {
	view, artifact, err := s.findImage(ctx, req.Name, backend.Linearizable)
	if err != nil {
		return err
	}
	if err := gate.RequireClaim(ctx, view, index.ClaimImage, artifact.Digest); err != nil {
		return err
	}

	if _, local := s.artifacts.Has(artifact.Digest); !local {
		if err := s.hosts.Retrieve(ctx, view, artifact, artifact.Nodes...); err != nil {
			return apierr.FailedPrecondition(fmt.Sprintf("no node that responds has the image sha256:%s: %v", artifact.Digest, err),
				"after a restore, try again later; otherwise start a node that has the image, or store it again with 'blixard image upload' or 'image pull'")
		}
	}
	return hostapi.SendArtifact(ctx, s.artifacts, artifact.Digest, req.Offset, send)
}
