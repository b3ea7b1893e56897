package hostapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
)

// Artifacts is this node's store of artifacts, by their digest.
type Artifacts interface {
	// Put stores the bytes of r durably. If size or digest don't match, Put fails and stores nothing. If
	// the artifact exists, r is not read.
	Put(ctx context.Context, r io.Reader, digest string, size uint64) error
	// Open returns the verified file of an artifact.
	Open(ctx context.Context, digest string) (*os.File, error)
	Has(digest string) (size uint64, ok bool)
	Delete(digest string) error
}

func (s service) ReadArtifact(ctx context.Context, req *hostv1.ReadArtifactRequest, stream *connect.ServerStream[hostv1.Chunk]) error {
	if err := gate.RequireObject(ctx, req.Digest); err != nil {
		return err
	}
	return SendArtifact(ctx, s.host.Artifacts, req.Digest, 0, func(data []byte) error { return stream.Send(&hostv1.Chunk{Data: data}) })
}

// SendArtifact sends an artifact of the local store, from an offset on.
func SendArtifact(ctx context.Context, artifacts Artifacts, digest string, offset uint64, send func([]byte) error) error {
	if err := apierr.From(vmspec.ValidateDigest("digest", digest)); err != nil {
		return err
	}
	size, ok := artifacts.Has(digest)
	if !ok {
		return apierr.NotFound("this node does not have the file "+digest, "'blixard image list' shows which nodes do")
	}
	if offset > size {
		return apierr.Invalid("offset", fmt.Sprintf("%d is beyond the end of the file (%d bytes)", offset, size), "begin with 0")
	}
	f, err := artifacts.Open(ctx, digest)
	if err != nil {
		return err
	}
	defer f.Close()
	if _, err := f.Seek(int64(offset), io.SeekStart); err != nil {
		return err
	}
	buf := make([]byte, chunk.Size)
	for {
		if err := ctx.Err(); err != nil {
			return err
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

// Fetch opens the artifact at the first address of its source that answers, or else at a server. The order
// of a host has the addresses of its time, and a restored cluster has none at first.
// Nothing is verified here: the store does that.
func (c *Client) Fetch(ctx context.Context, source *logv1.ArtifactSource) (io.ReadCloser, error) {
	addresses := slices.Clone(source.GetAddresses())
	for _, address := range backend.ServerAddresses(c.store.Status()) {
		if !slices.Contains(addresses, address) {
			addresses = append(addresses, address)
		}
	}
	return c.fetchFrom(ctx, source.GetArtifact().GetDigest(), addresses)
}

func (c *Client) fetchFrom(ctx context.Context, digest string, addresses []string) (io.ReadCloser, error) {
	req := &hostv1.ReadArtifactRequest{Digest: digest}
	errs := []error{fmt.Errorf("fetch %s", req.Digest)}
	for _, address := range addresses {
		r, err := openDownload(ctx, c.service(address, req.Digest).ReadArtifact, req, cause)
		if err == nil {
			return r, nil
		}
		errs = append(errs, fmt.Errorf("%s: %w", address, cause(err)))
	}
	if len(addresses) == 0 {
		errs = append(errs, errors.New("no node has the file: upload it again"))
	}
	return nil, errors.Join(errs...)
}

// Retrieve copies an artifact to the store of this server, from the first of the holders that responds.
func (c *Client) Retrieve(ctx context.Context, view *cluster.State, a *logv1.ArtifactRecord, holders ...uint64) error {
	self := c.store.Identity().ID
	body, err := c.fetchFrom(ctx, a.Digest, backend.Addresses(view, slices.DeleteFunc(slices.Clone(holders), func(id uint64) bool { return id == self })))
	if err != nil {
		return err
	}
	defer body.Close()
	return c.local.Artifacts.Put(ctx, body, a.Digest, a.Size)
}

func (s service) WriteArtifact(ctx context.Context, stream *connect.ClientStream[hostv1.WriteArtifactRequest]) (*hostv1.WriteArtifactResponse, error) {
	defer chunk.Drain(ctx, stream) // Put does not read an existing artifact
	first, err := chunk.Receive(stream)
	a := first.GetArtifact()
	if err = cmp.Or(err, apierr.From(vmspec.ValidateDigest("digest", a.GetDigest()))); err != nil {
		return nil, refusal(err)
	}
	data := chunk.NewReader(func() ([]byte, error) {
		m, err := chunk.Receive(stream)
		return m.GetData(), err
	})
	return &hostv1.WriteArtifactResponse{}, refusal(s.host.Artifacts.Put(ctx, data, a.Digest, a.SizeBytes))
}

// WriteArtifact stores an artifact on another node, which verifies it. content sends the data.
func (c *Client) WriteArtifact(ctx context.Context, host *logv1.Node, a *blixardv1.ImageRef, content func(send func([]byte) error) error) error {
	stream, err := c.service(host.Address, "").WriteArtifact(ctx)
	if err != nil {
		return callError(host, err)
	}
	sendErr := stream.Send(&hostv1.WriteArtifactRequest{Part: &hostv1.WriteArtifactRequest_Artifact{Artifact: a}})
	if sendErr == nil {
		sendErr = content(func(data []byte) error {
			return stream.Send(&hostv1.WriteArtifactRequest{Part: &hostv1.WriteArtifactRequest_Data{Data: data}})
		})
	}
	_, err = stream.CloseAndReceive()
	if err != nil && sendErr != nil && !errors.Is(sendErr, io.EOF) { // Send returns io.EOF if the response has the cause
		return sendErr
	}
	return callError(host, err)
}
