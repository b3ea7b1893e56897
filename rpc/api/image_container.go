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
	"slices"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/guest/hostkernel"
	"github.com/blixard/blixard/vmm/oci"
)

// Containers is what a node needs to store container images.
type Containers struct {
	Puller  *oci.Puller
	Mirrors oci.Mirrors
	// Dir has the files of images that are being converted.
	Dir string
	// Kernel returns a kernel of this machine with the agent, after a test boot. The search begins with the version first,
	// or for "" with the running kernel. The result is nil if it reaches a version that is not wanted with that digest of the agent.
	Kernel func(ctx context.Context, first string, wanted func(version, agent string) bool) (*hostkernel.Packed, error)
	// Distribution is that of this machine, such as debian.
	Distribution string
}

// reservedDiskBytes is the disk space that images must leave free.
const reservedDiskBytes = 512 << 20

func (s imageService) PullImage(
	ctx context.Context, req *blixardv1.PullImageRequest, stream *connect.ServerStream[blixardv1.PullImageResponse],
) error {
	image, err := s.pullImage(ctx, req, stream)
	if err != nil {
		return err
	}
	return stream.Send(&blixardv1.PullImageResponse{Image: resource.Image(image, nodeNames(ctx, s.store))})
}

func (s imageService) pullImage(
	ctx context.Context, req *blixardv1.PullImageRequest, stream *connect.ServerStream[blixardv1.PullImageResponse],
) (*logv1.ArtifactRecord, error) {
	reference, refusal := vmspec.ImageReference("reference", req.Reference)
	if refusal != nil {
		return nil, apierr.From(refusal)
	}
	if blixardv1.PullPolicy_name[int32(req.Policy)] == "" {
		return nil, apierr.Invalid("policy", "this server does not support the value "+req.Policy.String(), "upgrade the server")
	}
	if blixardv1.PullPurpose_name[int32(req.Purpose)] == "" {
		return nil, apierr.Invalid("purpose", "this server does not support the value "+req.Purpose.String(), "upgrade the server")
	}
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	progress := &pullProgress{stream: stream, reference: reference}
	old := view.Image(reference)
	isStored := old.GetContainer() != nil && len(old.Nodes) > 0
	if isStored && req.Policy != blixardv1.PullPolicy_PULL_POLICY_ALWAYS {
		if err := s.ensureKernel(ctx, progress.reportStep); err != nil {
			return nil, err
		}
		return s.reuseImage(ctx, view, old, reference, req.Purpose)
	}
	if req.Policy == blixardv1.PullPolicy_PULL_POLICY_NEVER {
		return nil, apierr.NotFound("the cluster does not have the image "+req.Reference, "pull it: 'blixard image pull "+advice.Word(req.Reference)+"'")
	}
	if err := s.ensureKernel(ctx, progress.reportStep); err != nil {
		return nil, err
	}

	pulled, source, err := s.openRemoteImage(ctx, reference, req.Token, progress)
	if err != nil {
		return nil, pullError(source, err)
	}

	// An upload can claim the digest of any manifest.
	isVerified := isStored && !slices.Contains(old.Container.UnverifiedReferences, reference)
	if isVerified && old.Container.ManifestDigest == pulled.ManifestDigest {
		return s.reuseImage(ctx, view, old, reference, req.Purpose)
	}

	config := containerConfig(pulled, []string{reference})
	config.DeployedReferences = deployed(req.Purpose == blixardv1.PullPurpose_PULL_PURPOSE_DEPLOY, config.References)
	progress.totalBytes = pulled.Size
	image, err := s.storeContainer(ctx, pulled, config)
	return image, pullError(source, err)
}

// deployed returns ContainerConfig.deployed_references for the names that a request gives to an image.
func deployed(isForDeploy bool, references []string) []string {
	if isForDeploy {
		return references
	}
	return nil
}

// reuseImage ends a pull that has found its image in the cluster. That image must not expire before the caller has used it.
func (s imageService) reuseImage(
	ctx context.Context, view *cluster.State, image *logv1.ArtifactRecord, reference string, purpose blixardv1.PullPurpose,
) (*logv1.ArtifactRecord, error) {
	if purpose == blixardv1.PullPurpose_PULL_PURPOSE_KEEP && slices.Contains(image.Container.DeployedReferences, reference) {
		config := proto.CloneOf(image.Container)
		config.References = []string{reference}
		config.DeployedReferences = nil
		op := &logv1.AddContainerOp{Digest: image.Digest, Container: config}
		resp, err := s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_AddContainer{AddContainer: op}})

		// An editor may pull the image of a project, but does not decide how long it is kept.
		if !apierr.IsDenial(err) {
			return resp.GetArtifact(), err
		}
	}

	if record.ImageExpires(image) && image.References == 0 {
		return s.postponeCollection(ctx, view, image)
	}
	return image, nil
}

// openRemoteImage reads the manifest of an image from the mirror of its registry, or else from the registry. source is
// the reference at which the layers will be read, or which the error is about.
func (s imageService) openRemoteImage(
	ctx context.Context, reference, token string, progress *pullProgress,
) (_ *oci.Image, source string, _ error) {
	// A token is for the registry alone, and a client sends it only after a pull without one has failed.
	var mirrorErr error
	if mirrored := s.containers.Mirrors.Locate(reference); mirrored != "" && token == "" {
		progress.reportStep("asking the mirror for " + mirrored)
		image, err := s.containers.Puller.Pull(ctx, mirrored, "", progress.reportBytes)

		// A forbidden address is a mistake in the configuration, which the registry would hide.
		if err == nil || errors.Is(err, oci.ErrAddress) || ctx.Err() != nil {
			return image, mirrored, err
		}
		s.log.Warn("the mirror has not provided an image; asking its registry", "image", mirrored, "err", err)
		mirrorErr = err
	}

	progress.reportStep("asking the registry for " + reference)
	image, err := s.pullerFor(ctx, reference).Pull(ctx, reference, token, progress.reportBytes)
	if err != nil && mirrorErr != nil {
		err = fmt.Errorf("%w; its mirror has failed before: %s", err, mirrorErr.Error())
	}
	return image, reference, err
}

// pullerFor returns the puller for a caller. A local caller who may reach the host may also use a registry at its
// loopback address, because that address is the caller's own.
func (s imageService) pullerFor(ctx context.Context, reference string) *oci.Puller {
	if gate.CallerOf(ctx).Local && gate.Require(ctx, access.ReachHost) == nil {
		return s.containers.Puller.WithLoopback(reference)
	}
	return s.containers.Puller
}

// pullProgress sends the progress of a pull to its client. Errors of the stream are ignored, because a client that
// has gone has also ended the context of the pull.
type pullProgress struct {
	stream     *connect.ServerStream[blixardv1.PullImageResponse]
	reference  string
	totalBytes int64
	shownBytes int64
}

func (p *pullProgress) reportStep(step string) {
	_ = p.stream.Send(&blixardv1.PullImageResponse{Message: step})
}

// reportBytes sends a message for each percent, but at most one for each MiB, and one at the end.
func (p *pullProgress) reportBytes(done int64) {
	step := max(mib, p.totalBytes/100)
	if done-p.shownBytes < step && done != p.totalBytes {
		return
	}

	p.shownBytes = done
	_ = p.stream.Send(&blixardv1.PullImageResponse{
		Message:    "pulling " + p.reference,
		DoneBytes:  uint64(done),
		TotalBytes: uint64(p.totalBytes),
	})
}

// pullError converts the error of a pull or import into a refusal.
func pullError(name string, err error) error {
	switch {
	case err == nil, isRefusal(err), errors.Is(err, context.Canceled):
		return err
	case errors.Is(err, oci.ErrNotFound):
		return apierr.NotFound("the registry does not have the image "+name+", or requires a login",
			"check the name; for a private image, run 'blixard login REGISTRY -u USER' first")
	case errors.Is(err, oci.ErrRateLimit):
		return apierr.FailedPrecondition(fmt.Sprintf("the image %s could not be downloaded: %v", name, err),
			"try again later; 'blixard login REGISTRY -u USER' often raises the limit, and a working mirror avoids it: see docs/guides/images.md")
	case errors.Is(err, oci.ErrAddress):
		return apierr.FailedPrecondition("the image "+name+" is at an address that is not public",
			"if you trust this registry or mirror, start each server with 'blixard serve --registry HOST', or add it to 'registries' in blixard.toml")
	case errors.Is(err, oci.ErrInvalid), errors.Is(err, oci.ErrLimit):
		return apierr.Invalid("", fmt.Sprintf("%s: %v", name, err), "use another image, from a registry or from 'docker save'")
	case errors.Is(err, oci.ErrTemporary):
		return apierr.FailedPrecondition(fmt.Sprintf("the image %s could not be downloaded: %v", name, err), "try again")
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return apierr.FailedPrecondition(fmt.Sprintf("the registry of the image %s has no valid certificate: %v", name, err),
			"check the server's clock, and install the registry's CA there")
	case errors.As(err, new(*net.OpError)):
		return apierr.FailedPrecondition(fmt.Sprintf("the image %s could not be downloaded: %v", name, err),
			"check the server's network, or use 'blixard image load -i FILE' with an archive of 'docker save'")
	case errors.Is(err, unix.ENOSPC):
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", "this server has no space for the image "+name, "free some of its disk space")
	}
	return apierr.FailedPrecondition(fmt.Sprintf("the image %s could not be stored: %v", name, err),
		"check that this is a complete container image for linux/"+oci.Architecture)
}

func (s imageService) ImportImage(
	ctx context.Context, stream *connect.ClientStream[blixardv1.ImportImageRequest],
) (*blixardv1.ImportImageResponse, error) {
	images, err := s.importImages(ctx, stream)
	chunk.Drain(ctx, stream)
	if err != nil {
		return nil, err
	}

	response := &blixardv1.ImportImageResponse{}
	for _, image := range images {
		response.Images = append(response.Images, resource.Image(image, nodeNames(ctx, s.store)))
	}
	return response, nil
}

func (s imageService) importImages(
	ctx context.Context, stream *connect.ClientStream[blixardv1.ImportImageRequest],
) ([]*logv1.ArtifactRecord, error) {
	if !stream.Receive() || stream.Msg().GetHeader() == nil {
		if err := stream.Err(); err != nil {
			return nil, err
		}
		return nil, apierr.Invalid("header", "the first message has no header", "send a header first, then the data")
	}

	isForDeploy := stream.Msg().GetHeader().GetForDeploy()
	var references []string
	if name := stream.Msg().GetHeader().GetReference(); name != "" {
		reference, refusal := vmspec.ImageReference("header.reference", name)
		if refusal != nil {
			return nil, apierr.From(refusal)
		}
		references = []string{reference}
	}
	if err := s.ensureKernel(ctx, ignoreStep); err != nil {
		return nil, err
	}

	archive, limits, err := s.createTempFile()
	if err != nil {
		return nil, err
	}
	defer archive.Close() // the file is unlinked, so no data has to last

	received := chunk.NewReader(func() ([]byte, error) {
		message, err := chunk.Receive(stream)
		return message.GetData(), err
	})
	opened, err := oci.Import(ctx, received, archive, limits)
	if err != nil {
		return nil, cmp.Or(received.Err(), pullError("archive", err))
	}
	if len(references) > 0 {
		if len(opened) > 1 {
			return nil, apierr.Invalid("", fmt.Sprintf("the archive has %d images, so one name does not fit", len(opened)), "leave out the name")
		}
		opened[0].References = references
	}
	return s.storeContainers(ctx, opened, isForDeploy)
}

// storeContainers stores the images of an archive under their own names. After an error, the earlier ones stay.
func (s imageService) storeContainers(ctx context.Context, images []*oci.Image, isForDeploy bool) (records []*logv1.ArtifactRecord, _ error) {
	for _, image := range images {
		if err := s.requireNames(ctx, image.References...); err != nil {
			return nil, err
		}
		config := containerConfig(image, validReferences(image.References))
		config.UnverifiedReferences = unverified(ctx, config.References)
		config.DeployedReferences = deployed(isForDeploy, config.References)
		stored, err := s.storeContainer(ctx, image, config)
		if err != nil {
			return nil, pullError("archive", err)
		}
		records = append(records, stored)
	}
	return records, nil
}

// validReferences returns the canonical forms of the valid ones among the names of an image.
func validReferences(names []string) (references []string) {
	for _, name := range names {
		if reference, refusal := vmspec.ImageReference("", name); refusal == nil {
			references = append(references, reference)
		}
	}
	return references
}

// createTempFile returns an unlinked file, and limits that fit the free disk space.
func (s imageService) createTempFile() (*os.File, oci.Limits, error) {
	if err := os.MkdirAll(s.containers.Dir, 0o700); err != nil {
		return nil, oci.Limits{}, fmt.Errorf("create the directory for images: %w", err)
	}
	file, err := os.CreateTemp(s.containers.Dir, "image-")
	if err != nil {
		return nil, oci.Limits{}, fmt.Errorf("create a temporary file for an image: %w", err)
	}
	if err := os.Remove(file.Name()); err != nil {
		_ = file.Close()
		return nil, oci.Limits{}, fmt.Errorf("unlink the temporary file of an image: %w", err)
	}

	var stat unix.Statfs_t
	if err := unix.Fstatfs(int(file.Fd()), &stat); err != nil {
		_ = file.Close()
		return nil, oci.Limits{}, fmt.Errorf("measure the free space for an image: %w", err)
	}

	// Only half of the space is usable, because the store gets a copy.
	freeBytes := max(0, int64(stat.Bavail)*stat.Bsize-reservedDiskBytes)
	limits := oci.DefaultLimits
	limits.Bytes = min(limits.Bytes, freeBytes/2)
	return file, limits, nil
}

// storeContainer converts an image, stores the file, and records its configuration.
func (s imageService) storeContainer(ctx context.Context, image *oci.Image, config *logv1.ContainerConfig) (*logv1.ArtifactRecord, error) {
	if err := s.changes.AdmitImage(ctx); err != nil {
		return nil, err
	}

	file, limits, err := s.createTempFile()
	if err != nil {
		return nil, err
	}
	defer file.Close() // the file is unlinked, so no data has to last
	if err := image.Write(ctx, file, limits); err != nil {
		return nil, err
	}

	digest, size, err := hashAndRewind(file)
	if err != nil {
		return nil, err
	}
	root, err := s.storeFile(ctx, file, digest, size)
	if err != nil {
		return nil, err
	}

	op := &logv1.AddContainerOp{Digest: root.Digest, Container: config}
	resp, err := s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_AddContainer{AddContainer: op}})
	return resp.GetArtifact(), err
}

// hashAndRewind returns the SHA-256 and the size of a whole file, and leaves the file at its beginning.
func hashAndRewind(file *os.File) (digest string, size uint64, err error) {
	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return "", 0, err
	}
	sum := sha256.New()
	copied, err := io.Copy(sum, file)
	if err != nil {
		return "", 0, err
	}

	if _, err := file.Seek(0, io.SeekStart); err != nil {
		return "", 0, err
	}
	return hex.EncodeToString(sum.Sum(nil)), uint64(copied), nil
}

func containerConfig(image *oci.Image, references []string) *logv1.ContainerConfig {
	config := image.Config
	check := config.Health
	return &logv1.ContainerConfig{
		References:     references,
		ManifestDigest: image.ManifestDigest,
		Architecture:   config.Architecture,
		Entrypoint:     config.Entrypoint,
		Command:        config.Command,
		Env:            config.Env,
		WorkingDir:     config.WorkingDir,
		User:           config.User,
		StopSignal:     config.StopSignal,
		Volumes:        config.Volumes,
		ExposedPorts:   config.ExposedPorts,
		Health:         vmspec.ImageCheck(check.Argv, check.Interval, check.Timeout, check.StartPeriod, check.StartInterval, check.Retries),
	}
}

// storeFile stores a file as an upload does.
func (s *Images) storeFile(ctx context.Context, r io.Reader, digest string, size uint64) (*blixardv1.ImageRef, error) {
	if err := s.artifacts.Put(ctx, r, digest, size); err != nil {
		return nil, err
	}
	if _, err := s.announceAndWait(ctx, digest, size); err != nil {
		return nil, err
	}
	return &blixardv1.ImageRef{Digest: digest, SizeBytes: size}, nil
}
