package api

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/guest/hostkernel"
	"github.com/blixard/blixard/vmm/oci"
)

// Containers is what a node needs to store container images.
type Containers struct {
	Puller *oci.Puller
	// Dir has the files of images that are being converted.
	Dir string
	// Kernel returns a kernel of this machine with the agent, after a test boot. The result is nil if that
	// version with that digest of the agent is not wanted.
	Kernel func(ctx context.Context, wanted func(version, agent string) bool) (*hostkernel.Packed, error)
}

// reservedDiskBytes is the disk space that images must leave free.
const reservedDiskBytes = 512 << 20

func (s imageService) PullImage(ctx context.Context, req *blixardv1.PullImageRequest, stream *connect.ServerStream[blixardv1.PullImageResponse]) error {
	image, err := s.pullImage(ctx, req, stream)
	if err == nil {
		err = stream.Send(&blixardv1.PullImageResponse{Image: resource.Image(image, nodeNames(ctx, s.store))})
	}
	return err
}

func (s imageService) pullImage(
	ctx context.Context, req *blixardv1.PullImageRequest, stream *connect.ServerStream[blixardv1.PullImageResponse],
) (*logv1.ArtifactRecord, error) {
	reference, refusal := vmspec.ImageReference("reference", req.Reference)
	if refusal != nil {
		return nil, apierr.From(refusal)
	}
	view, err := s.store.State(ctx, false)
	if err != nil {
		return nil, err
	}
	report := func(step string) { _ = stream.Send(&blixardv1.PullImageResponse{Message: step}) } // a client that has gone has ended ctx
	old := view.Image(reference)
	stored := old.GetContainer() != nil && len(old.Nodes) > 0
	if stored && req.Policy != blixardv1.PullPolicy_PULL_POLICY_ALWAYS {
		return old, s.ensureKernel(ctx, report)
	}
	if req.Policy == blixardv1.PullPolicy_PULL_POLICY_NEVER {
		return nil, apierr.NotFound("the cluster does not have the image "+req.Reference, "pull it: 'blixard image pull "+req.Reference+"'")
	}
	if err := s.ensureKernel(ctx, report); err != nil {
		return nil, err
	}
	var total, shown int64
	progress := func(done int64) {
		if done-shown >= max(1<<20, total/100) || done == total {
			shown = done
			_ = stream.Send(&blixardv1.PullImageResponse{Message: "pulling " + reference, DoneBytes: uint64(done), TotalBytes: uint64(total)})
		}
	}
	report("asking the registry for " + reference)
	puller := s.containers.Puller
	if gate.CallerOf(ctx).Local && gate.Require(ctx, access.ReachHost) == nil { // this loopback is the caller's own
		puller = puller.WithLoopback(reference)
	}
	i, err := puller.Pull(ctx, reference, req.Token, progress)
	if err != nil {
		return nil, pullError(reference, err)
	}
	if stored && old.Container.ManifestDigest == i.ManifestDigest {
		return old, nil
	}
	total = i.Size
	image, err := s.storeContainer(ctx, i, []string{reference})
	return image, pullError(reference, err)
}

// pullError converts the error of a pull or import into a refusal.
func pullError(name string, err error) error {
	var refusal *apierr.Refusal
	switch {
	case err == nil, errors.As(err, &refusal), errors.Is(err, context.Canceled):
		return err
	case errors.Is(err, oci.ErrNotFound):
		return apierr.NotFound("the registry does not have the image "+name+", or requires a login",
			"check the name; for a private image, run 'docker login' or 'podman login' first")
	case errors.Is(err, oci.ErrAddress):
		return apierr.FailedPrecondition("the image "+name+" is at an address that is not public",
			"if you trust the registry, start this node with 'blixard serve --registry HOST'")
	case errors.Is(err, oci.ErrInvalid), errors.Is(err, oci.ErrLimit):
		return apierr.Invalid("", fmt.Sprintf("%s: %v", name, err), "use another image")
	case errors.Is(err, oci.ErrTemporary):
		return apierr.FailedPrecondition(fmt.Sprintf("the image %s could not be downloaded: %v", name, err), "try again")
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return apierr.FailedPrecondition(fmt.Sprintf("the registry of the image %s has no valid certificate: %v", name, err),
			"check the server's clock, and install the registry's CA there")
	case errors.As(err, new(*net.OpError)):
		return apierr.FailedPrecondition(fmt.Sprintf("the image %s could not be downloaded: %v", name, err),
			"check the server's network, or use 'blixard image import FILE' with an archive of 'docker save'")
	case errors.Is(err, unix.ENOSPC):
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", "this server has no space for the image "+name, "free some of its disk space")
	}
	return apierr.FailedPrecondition(fmt.Sprintf("the image %s could not be stored: %v", name, err),
		"check that this is a complete container image for linux/"+runtime.GOARCH)
}

func (s imageService) ImportImage(ctx context.Context, stream *connect.ClientStream[blixardv1.ImportImageRequest]) (*blixardv1.Image, error) {
	image, err := s.importImage(ctx, stream)
	chunk.Drain(ctx, stream)
	if err != nil {
		return nil, err
	}
	return resource.Image(image, nodeNames(ctx, s.store)), nil
}

func (s imageService) importImage(ctx context.Context, stream *connect.ClientStream[blixardv1.ImportImageRequest]) (*logv1.ArtifactRecord, error) {
	if !stream.Receive() || stream.Msg().GetHeader() == nil {
		return nil, cmp.Or[error](stream.Err(), apierr.Invalid("header", "the first message has no header", "send a header first, then the data"))
	}
	name := stream.Msg().GetHeader().GetReference()
	var references []string
	if name != "" {
		reference, refusal := vmspec.ImageReference("header.reference", name)
		if refusal != nil {
			return nil, apierr.From(refusal)
		}
		references = []string{reference}
	}
	if err := s.ensureKernel(ctx, func(string) {}); err != nil {
		return nil, err
	}
	f, limits, err := s.createTempFile()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size := int64(0)
	for stream.Receive() {
		data := stream.Msg().GetData()
		if size += int64(len(data)); size > limits.Bytes {
			return nil, pullError("archive", oci.ErrLimit)
		}
		if _, err := f.Write(data); err != nil {
			return nil, pullError("archive", err)
		}
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	i, err := oci.Open(f, f, runtime.GOARCH)
	if err != nil {
		return nil, pullError("archive", err)
	}
	if name == "" {
		for _, r := range i.References {
			if reference, refusal := vmspec.ImageReference("", r); refusal == nil {
				references = append(references, reference)
			}
		}
	}
	image, err := s.storeContainer(ctx, i, references)
	return image, pullError("archive", err)
}

// createTempFile returns an unlinked file, and limits that fit the free disk space.
func (s imageService) createTempFile() (*os.File, oci.Limits, error) {
	limits := oci.DefaultLimits
	if err := os.MkdirAll(s.containers.Dir, 0o700); err != nil {
		return nil, limits, err
	}
	f, err := os.CreateTemp(s.containers.Dir, "image-")
	if err != nil {
		return nil, limits, err
	}
	var st unix.Statfs_t
	if err := errors.Join(os.Remove(f.Name()), unix.Fstatfs(int(f.Fd()), &st)); err != nil {
		f.Close()
		return nil, limits, err
	}
	// Only half of the space is usable, because the store gets a copy.
	limits.Bytes = min(limits.Bytes, max(0, int64(st.Bavail)*st.Bsize-reservedDiskBytes)/2)
	return f, limits, nil
}

// storeContainer converts an image, stores the file, and records its names.
func (s imageService) storeContainer(ctx context.Context, i *oci.Image, references []string) (*logv1.ArtifactRecord, error) {
	if err := s.changes.AdmitImage(ctx); err != nil {
		return nil, err
	}
	f, limits, err := s.createTempFile()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if err := i.Write(ctx, f, limits); err != nil {
		return nil, err
	}
	sum := sha256.New()
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	size, err := io.Copy(sum, f)
	if err != nil {
		return nil, err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	root, err := s.storeFile(ctx, f, hex.EncodeToString(sum.Sum(nil)), uint64(size))
	if err != nil {
		return nil, err
	}
	c := i.Config
	h := i.Config.Health
	resp, err := s.changes.Submit(ctx, "",
		&logv1.Command{Op: &logv1.Command_AddContainer{AddContainer: &logv1.AddContainerOp{Digest: root.Digest, Container: &logv1.ContainerConfig{
			References: references, ManifestDigest: i.ManifestDigest, Architecture: c.Architecture, Entrypoint: c.Entrypoint, Command: c.Command,
			Env: c.Env, WorkingDir: c.WorkingDir, User: c.User, StopSignal: c.StopSignal, Volumes: c.Volumes, ExposedPorts: c.ExposedPorts,
			Health: vmspec.ImageCheck(h.Argv, h.Interval, h.Timeout, h.StartPeriod, h.StartInterval, h.Retries),
		}}}})
	return resp.GetArtifact(), err
}

// storeFile stores a file as an upload does.
func (s *Images) storeFile(ctx context.Context, r io.Reader, digest string, size uint64) (*blixardv1.ImageRef, error) {
	if err := s.artifacts.Put(ctx, r, digest, size); err != nil {
		return nil, err
	}
	_, err := s.announceAndWait(ctx, digest, size)
	return &blixardv1.ImageRef{Digest: digest, SizeBytes: size}, err
}
