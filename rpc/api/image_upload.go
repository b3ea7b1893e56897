package api

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/storage/diskimage"
)

// uploadHolders is how many servers must store an upload before it is acknowledged.
const uploadHolders = 2

type uploadStream = connect.ClientStream[blixardv1.UploadImageRequest]

func (s imageService) UploadImage(ctx context.Context, stream *uploadStream) (*blixardv1.Image, error) {
	out, err := s.receiveUpload(ctx, stream)
	chunk.Drain(ctx, stream)
	if err != nil {
		return nil, err
	}
	return resource.Image(out, nodeNames(ctx, s.store)), nil
}

func (s *Images) receiveUpload(ctx context.Context, stream *uploadStream) (*logv1.ArtifactRecord, error) {
	header, err := receiveUploadHeader(stream)
	if err != nil {
		return nil, err
	}
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}
	if err := s.requireNames(ctx, append([]string{header.Name}, header.Container.GetReferences()...)...); err != nil {
		return nil, err
	}

	artifact := view.Artifact(header.Digest)
	exists := len(artifact.GetNodes()) > 0
	getsName := header.Name != "" || header.Container != nil
	switch {
	case !exists:
		artifact, err = s.addArtifact(ctx, header, stream)
		if err != nil {
			return nil, err
		}
	case artifact.Size != header.SizeBytes:
		return nil, apierr.Invalid("header.size_bytes",
			fmt.Sprintf("this digest has %d bytes in the cluster, not %d", artifact.Size, header.SizeBytes),
			"use the size of the content in bytes")
	case !getsName && artifact.References == 0:
		return s.postponeCollection(ctx, view, artifact)
	}

	if header.Container != nil {
		artifact, err = s.nameContainer(ctx, view, artifact, header.Container)
		if err != nil {
			return nil, err
		}
	}

	if header.Name == "" || artifact.Name == header.Name {
		return artifact, nil
	}
	op := &logv1.TagImageOp{Digest: header.Digest, Name: header.Name}
	resp, err := s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_TagImage{TagImage: op}})
	if err != nil {
		return nil, err
	}
	return resp.GetArtifact(), nil
}

// requireNames returns why the caller may not give names to a content of its own choice. A deploy does not pull an
// image that the cluster has, so it would run that content. Apply can't tell such a command from that of a pull.
func (s *Images) requireNames(ctx context.Context, names ...string) error {
	denial := gate.Require(ctx, access.Deploy)
	if denial == nil {
		return nil
	}
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}

	for _, name := range names {
		if strings.Contains(name, "@") { // nothing has verified this digest
			return denial
		}
		if err := gate.RequireClaim(ctx, view, index.ClaimRepository, index.RepositoryOf(name)); err != nil {
			return err
		}
	}
	return nil
}

// unverified returns ContainerConfig.unverified_references for names that the caller gives to a content of its own choice.
func unverified(ctx context.Context, references []string) []string {
	if gate.Require(ctx, access.Deploy) == nil {
		return nil
	}
	return references
}

// receiveUploadHeader reads and validates the first message of an upload.
func receiveUploadHeader(stream *uploadStream) (*blixardv1.UploadImageHeader, error) {
	if !stream.Receive() {
		if err := stream.Err(); err != nil {
			return nil, err
		}
		return nil, apierr.Invalid("header", "the upload is empty", "send a header first, then the data")
	}

	header := stream.Msg().GetHeader()
	if header == nil {
		return nil, apierr.Invalid("header", "the first message has no header", "send a header first, then the data")
	}
	if err := apierr.From(vmspec.ValidateArtifact("header", header.Digest, header.SizeBytes)); err != nil {
		return nil, err
	}
	if header.Name != "" {
		if err := apierr.From(vmspec.ValidateImageName(header.Name)); err != nil {
			return nil, err
		}
	}
	return header, nil
}

// addArtifact stores an upload that no node has, and records it in the cluster.
func (s *Images) addArtifact(
	ctx context.Context, header *blixardv1.UploadImageHeader, stream *uploadStream,
) (*logv1.ArtifactRecord, error) {
	if err := s.changes.AdmitImage(ctx); err != nil {
		return nil, err
	}
	if err := s.storeUpload(ctx, header, stream); err != nil {
		return nil, err
	}
	return s.announceAndWait(ctx, header.Digest, header.SizeBytes)
}

// nameContainer makes an upload a container image, without changing the configuration or a name of an existing image.
func (s *Images) nameContainer(
	ctx context.Context, view *cluster.State, artifact *logv1.ArtifactRecord, given *blixardv1.ContainerConfig,
) (*logv1.ArtifactRecord, error) {
	config := resource.ContainerRecord(given)
	if artifact.Container != nil {
		config = proto.CloneOf(artifact.Container)
	}
	isTaken := func(name string) bool { return view.Image(name) != nil }
	config.References = slices.DeleteFunc(slices.Clone(given.References), isTaken)
	config.UnverifiedReferences = unverified(ctx, config.References)

	op := &logv1.AddContainerOp{Digest: artifact.Digest, Container: config}
	resp, err := s.changes.Submit(ctx, "", &logv1.Command{Op: &logv1.Command_AddContainer{AddContainer: op}})
	return resp.GetArtifact(), err
}

// postponeCollection restarts the period for which an unused artifact is kept. This server may have no
// copy, so it repeats the announcement of a node that has one.
func (s *Images) postponeCollection(ctx context.Context, view *cluster.State, r *logv1.ArtifactRecord) (*logv1.ArtifactRecord, error) {
	for _, id := range r.Nodes {
		if view.Node(id) != nil {
			return s.store.Announce(ctx, &logv1.AnnounceArtifactOp{
				Digest:    r.Digest,
				Size:      r.Size,
				NodeId:    id,
				DiskBytes: r.DiskBytes,
			})
		}
	}
	return r, nil
}

// storeUpload writes an upload to the local store, atomically.
func (s *Images) storeUpload(ctx context.Context, header *blixardv1.UploadImageHeader, stream *uploadStream) error {
	u := &upload{ctx: ctx, stream: stream, header: header, sum: sha256.New()}
	content := chunk.NewReader(u.receiveChunk)
	err := s.artifacts.Put(ctx, content, header.Digest, header.SizeBytes)
	switch {
	case content.Err() != nil:
		return content.Err() // more specific than the store's error
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", fmt.Sprintf("this server could not store the artifact: %v", err),
		"free some of its disk space, or upload to another server")
}

// upload receives the data of an upload, and fails if their size or digest differs from the header.
type upload struct {
	ctx           context.Context
	stream        *uploadStream
	header        *blixardv1.UploadImageHeader
	sum           hash.Hash
	receivedBytes uint64
}

func (u *upload) receiveChunk() ([]byte, error) {
	if u.ctx.Err() != nil {
		return nil, context.Cause(u.ctx)
	}
	if !u.stream.Receive() {
		if err := u.stream.Err(); err != nil {
			return nil, err
		}
		return nil, u.checkComplete()
	}

	data := u.stream.Msg().GetData()
	if u.stream.Msg().GetHeader() != nil {
		return nil, apierr.Invalid("header", "the stream has a second header", "send one artifact with each upload")
	}

	u.receivedBytes += uint64(len(data))
	if u.receivedBytes > u.header.SizeBytes {
		return nil, apierr.Invalid("header.size_bytes", fmt.Sprintf("the upload has more than the announced %d bytes", u.header.SizeBytes),
			"use the size of the content in bytes")
	}
	u.sum.Write(data)
	return data, nil
}

func (u *upload) checkComplete() error {
	if u.receivedBytes < u.header.SizeBytes {
		return apierr.Invalid("header.size_bytes",
			fmt.Sprintf("the upload ended after %d of %d bytes", u.receivedBytes, u.header.SizeBytes), "upload it again")
	}
	if got := hex.EncodeToString(u.sum.Sum(nil)); got != u.header.Digest {
		return apierr.Invalid("header.digest", "the uploaded data have the SHA-256 "+got,
			"use the digest of the content; the file may have changed during the upload")
	}
	return io.EOF
}

// diskBytes returns the size of the disk in a qcow2 image, or 0 for any other file.
func (s *Images) diskBytes(ctx context.Context, digest string) (uint64, error) {
	f, err := s.artifacts.Open(ctx, digest)
	if err != nil {
		return 0, err
	}
	defer f.Close()

	head := make([]byte, diskimage.Head)
	n, err := io.ReadFull(f, head)
	isShort := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
	if err != nil && !isShort {
		return 0, err
	}

	// An artifact need not be a disk, so an unusable image is stored too. The host of a VM rejects it.
	size, _ := diskimage.Recognise(head[:n])
	return size, nil
}

// announceAndWait records a new artifact in the cluster, and waits until enough servers have a copy
// to survive the loss of one.
func (s *Images) announceAndWait(ctx context.Context, digest string, size uint64) (*logv1.ArtifactRecord, error) {
	diskBytes, err := s.diskBytes(ctx, digest)
	if err != nil {
		return nil, err
	}
	op := &logv1.AnnounceArtifactOp{Digest: digest, Size: size, NodeId: s.store.Identity().ID, DiskBytes: diskBytes}
	if _, err := s.store.Announce(ctx, op); err != nil {
		return nil, err
	}

	const pollInterval = 25 * time.Millisecond
	deadline := time.Now().Add(client.UploadWait)
	for {
		view, err := s.store.State(ctx, backend.Stale)
		if err != nil {
			return nil, err
		}

		record := view.Artifact(digest)
		have, want := countHolders(view, record)
		if record != nil && have >= want {
			return record, nil
		}
		if time.Now().After(deadline) {
			return nil, apierr.Unavailable(
				fmt.Sprintf("the file is stored here, but after %s only %d of %d servers have it", client.UploadWait, have, want),
				"check 'blixard cluster status', then upload the file again; this server has it already")
		}

		if !ctxtime.Sleep(ctx, pollInterval) {
			return nil, context.Cause(ctx)
		}
	}
}

// countHolders returns how many voters have an artifact, and how many must have it.
func countHolders(view *cluster.State, r *logv1.ArtifactRecord) (have, want int) {
	view.Servers(func(n *logv1.Node) bool {
		if n.Server == logv1.ServerState_SERVER_STATE_VOTER {
			want++
			if slices.Contains(r.GetNodes(), n.Id) {
				have++
			}
		}
		return true
	})
	return have, min(want, uploadHolders)
}
