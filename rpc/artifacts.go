package rpc

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/peer"
	"github.com/blixard/blixard/vmm/storage/diskimage"
)

const (
	// uploadHolders is how many servers must store an upload before it is acknowledged.
	uploadHolders = 2
	// maxDrain is how many bytes of a refused upload are read, so that the client reads the
	// answer instead of a broken connection.
	maxDrain = 256 << 20
)

// artifacts stores uploads, and implements ArtifactService for other nodes.
type artifacts struct{ *Server }

// drainUpload discards up to maxDrain bytes of a stream, while on returns true. An HTTP/1.1 client
// may lose a response that arrives before it has sent its whole request.
func drainUpload[M any, P interface {
	*M
	GetData() []byte
}](stream *connect.ClientStream[M], on func() bool) {
	for n := 0; n < maxDrain && on() && stream.Receive(); {
		n += len(P(stream.Msg()).GetData()) + 1
	}
}

func (s artifacts) receiveUpload(ctx context.Context, stream imageUpload) (*logv1.ArtifactRecord, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(s.stopping, func() { cancel(s.stoppingError()) })()
	if !stream.Receive() {
		if err := stream.Err(); err != nil {
			return nil, err
		}
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "header", "the upload is empty", "send a header first, then the data")
	}
	h := stream.header()
	if h == nil {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "header", "the first message has no header", "send a header first, then the data")
	}
	if err := refusalError(vmspec.ValidateArtifact("header", h.Digest, h.Size)); err != nil {
		return nil, err
	}
	if h.Name != "" {
		if err := refusalError(vmspec.ValidateImageName(h.Name)); err != nil {
			return nil, err
		}
	}
	view, err := s.readState(ctx, false)
	if err != nil {
		return nil, err
	}
	record := view.Artifact(h.Digest)
	exists := len(record.GetNodes()) > 0
	if exists && record.Size != h.Size {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "header.size_bytes",
			fmt.Sprintf("this digest has %d bytes in the cluster, not %d", record.Size, h.Size), "use the size of the content in bytes")
	}
	if !exists {
		if err := s.admitImage(ctx); err != nil {
			return nil, err
		}
		if err := s.storeUpload(ctx, h, stream); err != nil {
			return nil, err
		}
		if record, err = s.announceAndWait(ctx, h); err != nil {
			return nil, err
		}
	} else if h.Name == "" && record.References == 0 {
		return s.postponeCollection(ctx, view, record)
	}
	if h.Name != "" && record.Name != h.Name {
		resp, _, err := s.submitMutation(ctx, "", &logv1.Command{Op: &logv1.Command_Tag{Tag: &logv1.TagOp{Digest: h.Digest, Name: h.Name}}})
		if err != nil {
			return nil, err
		}
		record = resp.GetArtifact()
	}
	return record, nil
}

// postponeCollection restarts the hour for which an unused artifact is kept. This server may have no
// copy, so it repeats the announcement of a node that has one.
func (s artifacts) postponeCollection(ctx context.Context, view *cluster.State, r *logv1.ArtifactRecord) (*logv1.ArtifactRecord, error) {
	for _, id := range r.Nodes {
		if view.Node(id) != nil {
			return announceArtifact(ctx, s.cfg.Backend, &logv1.AnnounceOp{Digest: r.Digest, Size: r.Size, NodeId: id, DiskBytes: r.DiskBytes})
		}
	}
	return r, nil
}

// storeUpload writes an upload to the local store, atomically.
func (s artifacts) storeUpload(ctx context.Context, h *logv1.UploadHeader, stream imageUpload) error {
	u := &incoming{ctx: ctx, stream: stream, header: h, sum: sha256.New()}
	err := s.cfg.Blobs.Put(ctx, u, h.Digest, h.Size)
	switch {
	case u.err != nil:
		return u.err // more specific than the store's error
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", fmt.Sprintf("this server could not store the artifact: %v", err),
		"free some of its disk space, or upload to another server")
}

// incoming reads the data of an upload, and fails if their size or digest differs from the header.
type incoming struct {
	ctx           context.Context
	stream        imageUpload
	header        *logv1.UploadHeader
	sum           hash.Hash
	receivedBytes uint64
	rest          []byte
	err           error
}

func (u *incoming) Read(b []byte) (int, error) {
	for len(u.rest) == 0 && u.err == nil {
		if err := u.receiveChunk(); err == io.EOF {
			return 0, io.EOF
		} else if err != nil {
			u.err = err
		}
	}
	if u.err != nil {
		return 0, u.err
	}
	n := copy(b, u.rest)
	u.rest = u.rest[n:]
	return n, nil
}

func (u *incoming) receiveChunk() error {
	if u.ctx.Err() != nil {
		return context.Cause(u.ctx)
	}
	if !u.stream.Receive() {
		if err := u.stream.Err(); err != nil {
			return err
		}
		return u.checkComplete()
	}
	data := u.stream.data()
	if u.stream.header() != nil {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "header", "the stream has a second header", "send one artifact with each upload")
	}
	if u.receivedBytes += uint64(len(data)); u.receivedBytes > u.header.Size {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "header.size_bytes", fmt.Sprintf("the upload has more than the announced %d bytes", u.header.Size), "use the size of the content in bytes")
	}
	u.sum.Write(data)
	u.rest = data
	return nil
}

func (u *incoming) checkComplete() error {
	if u.receivedBytes < u.header.Size {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "header.size_bytes", fmt.Sprintf("the upload ended after %d of %d bytes", u.receivedBytes, u.header.Size), "upload it again")
	}
	if got := hex.EncodeToString(u.sum.Sum(nil)); got != u.header.Digest {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "header.digest", "the uploaded data have the SHA-256 "+got, "use the digest of the content; the file may have changed during the upload")
	}
	return io.EOF
}

// diskBytes is the size of the disk in a qcow2 image; 0 for everything else. Only a disk has
// to be an image that can be used, so the host of a VM refuses the others.
func (s artifacts) diskBytes(ctx context.Context, digest string) (uint64, error) {
	f, err := s.cfg.Blobs.Open(ctx, digest)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	head := make([]byte, diskimage.Head)
	n, err := io.ReadFull(f, head)
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return 0, err
	}
	size, _ := diskimage.Recognise(head[:n])
	return size, nil
}

// announceAndWait records a new artifact in the cluster, and waits until enough servers have a copy
// to survive the loss of one.
func (s artifacts) announceAndWait(ctx context.Context, h *logv1.UploadHeader) (*logv1.ArtifactRecord, error) {
	holds, err := s.diskBytes(ctx, h.Digest)
	if err != nil {
		return nil, err
	}
	if _, err := announceArtifact(ctx, s.cfg.Backend, &logv1.AnnounceOp{Digest: h.Digest, Size: h.Size, NodeId: s.cfg.Backend.Status().Identity.ID, DiskBytes: holds}); err != nil {
		return nil, err
	}
	deadline := time.Now().Add(client.UploadWait)
	for {
		view, err := s.readState(ctx, true)
		if err != nil {
			return nil, err
		}
		record := view.Artifact(h.Digest)
		have, want := countHolders(view, record)
		if record != nil && have >= want {
			return record, nil
		}
		if time.Now().After(deadline) {
			return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "",
				fmt.Sprintf("the file is stored here, but after %s only %d of %d servers have it", client.UploadWait, have, want),
				"check 'blixard cluster status', then upload the file again; this server has it already")
		}
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-time.After(25 * time.Millisecond):
		}
	}
}

// countHolders returns how many voters have an artifact, and how many must have it.
func countHolders(view *cluster.State, r *logv1.ArtifactRecord) (have, want int) {
	view.Nodes(func(n *logv1.Node) bool {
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

// announceArtifact records that a node has an artifact, and retries while the cluster has no
// leader.
func announceArtifact(ctx context.Context, b Backend, op *logv1.AnnounceOp) (*logv1.ArtifactRecord, error) {
	for {
		resp, _, err := submitCommand(ctx, b, &logv1.Command{
			Principal: fmt.Sprintf("node %d", op.NodeId), Op: &logv1.Command_Announce{Announce: op},
		})
		var r *apierr.Refusal
		if err == nil || !errors.As(err, &r) || r.Detail.GetCode() != logv1.ErrorCode_ERROR_CODE_NO_QUORUM {
			return resp.GetArtifact(), err
		}
		select {
		case <-ctx.Done():
			return nil, err
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func (s artifacts) Download(ctx context.Context, req *logv1.DownloadRequest, stream *connect.ServerStream[logv1.DownloadResponse]) error {
	if req.Digest != callerOf(ctx).use.Object {
		return invalidField("digest", "the header "+imageHeader+" has another digest", "")
	}
	return apierr.Wire(s.sendArtifact(ctx, req.Digest, req.Offset, func(b []byte) error {
		return stream.Send(&logv1.DownloadResponse{Data: b})
	}), "")
}

// sendArtifact sends an artifact that this node has.
func (s artifacts) sendArtifact(ctx context.Context, digest string, offset uint64, send func([]byte) error) error {
	if err := refusalError(vmspec.ValidateDigest("digest", digest)); err != nil {
		return err
	}
	size, ok := s.cfg.Blobs.Has(digest)
	if !ok {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", "this node does not have the file "+digest, "'blixard image list' shows which nodes do")
	}
	if offset > size {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "offset", fmt.Sprintf("%d is beyond the end of the file (%d bytes)", offset, size), "begin with 0")
	}
	f, err := s.cfg.Blobs.Open(ctx, digest)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.Seek(int64(offset), io.SeekStart); err != nil {
		return err
	}
	buf := make([]byte, peer.Chunk)
	for {
		if s.stopping.Err() != nil {
			return s.stoppingError()
		}
		n, err := f.Read(buf)
		if n > 0 {
			if err := send(buf[:n]); err != nil {
				return err
			}
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
