package hostapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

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
	// Has reports whether the store has an artifact, and returns its size in bytes.
	Has(digest string) (size uint64, ok bool)
	// Delete removes an artifact from the store, unless a Put of it has succeeded after a time.
	Delete(digest string, unlessPutAfter time.Time) error
}

func (s service) ReadArtifact(ctx context.Context, req *hostv1.ReadArtifactRequest, stream *connect.ServerStream[hostv1.Chunk]) error {
	if err := gate.RequireObject(ctx, req.Digest); err != nil {
		return err
	}
	send := func(data []byte) error { return stream.Send(&hostv1.Chunk{Data: data}) }
	return SendArtifact(ctx, s.host.Artifacts, req.Digest, 0, send)
}

// SendArtifact sends an artifact of the local store, from an offset in bytes on. send must not keep its argument.
func SendArtifact(ctx context.Context, artifacts Artifacts, digest string, offset uint64, send func([]byte) error) error {
	// The digest becomes the name of a file, so it must not be a path.
	if err := apierr.From(vmspec.ValidateDigest("digest", digest)); err != nil {
		return err
	}
	size, ok := artifacts.Has(digest)
	if !ok {
		return apierr.NotFound("this node does not have the file "+digest, "'blixard image get sha256:DIGEST' shows which nodes do")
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
		return fmt.Errorf("go to byte %d of the file %s: %w", offset, digest, err)
	}
	return sendChunks(ctx, f, send)
}

// sendChunks sends the data of r until io.EOF, or until ctx ends.
func sendChunks(ctx context.Context, r io.Reader, send func([]byte) error) error {
	buf := make([]byte, chunk.Size)
	for {
		if err := ctx.Err(); err != nil {
			return err
		}

		n, err := r.Read(buf)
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

// Servers returns the addresses of the servers. The leader's is first, because after a failover another one may be down.
func (c *Client) Servers() []string { return backend.ServerAddresses(c.store.Status()) }

// Fetch opens an artifact at the node with an address. Nothing is verified here: the store does that.
func (c *Client) Fetch(ctx context.Context, address, digest string) (io.ReadCloser, error) {
	body, err := openDownload(ctx, c.service(address, digest).ReadArtifact, &hostv1.ReadArtifactRequest{Digest: digest}, cause)
	if err != nil {
		return nil, cause(err)
	}
	return body, nil
}

// fetchFrom opens an artifact at the first of the addresses that has it.
func (c *Client) fetchFrom(ctx context.Context, digest string, addresses []string) (io.ReadCloser, error) {
	errs := []error{fmt.Errorf("fetch %s", digest)}
	for _, address := range addresses {
		body, err := c.Fetch(ctx, address, digest)
		if err == nil {
			return body, nil
		}
		errs = append(errs, fmt.Errorf("%s: %w", address, err))
	}

	if len(addresses) == 0 {
		errs = append(errs, errors.New("no node has the file: upload it again"))
	}
	return nil, errors.Join(errs...)
}

// Retrieve copies an artifact to the store of this server, from the first of the holders that responds.
func (c *Client) Retrieve(ctx context.Context, view *cluster.State, a *logv1.ArtifactRecord, holders ...uint64) error {
	self := c.store.Identity().ID
	others := slices.DeleteFunc(slices.Clone(holders), func(id uint64) bool { return id == self })
	body, err := c.fetchFrom(ctx, a.Digest, backend.Addresses(view, others))
	if err != nil {
		return err
	}
	defer body.Close()

	return c.local.Artifacts.Put(ctx, body, a.Digest, a.Size)
}

func (s service) WriteArtifact(ctx context.Context, stream *connect.ClientStream[hostv1.WriteArtifactRequest]) (*hostv1.WriteArtifactResponse, error) {
	defer chunk.Drain(ctx, stream) // Put does not read an existing artifact

	first, err := chunk.Receive(stream)
	if err != nil {
		return nil, refusal(err)
	}
	artifact := first.GetArtifact()
	if err := apierr.From(vmspec.ValidateDigest("digest", artifact.GetDigest())); err != nil {
		return nil, refusal(err)
	}

	data := chunk.NewReader(func() ([]byte, error) {
		part, err := chunk.Receive(stream)
		return part.GetData(), err
	})
	err = s.host.Artifacts.Put(ctx, data, artifact.Digest, artifact.SizeBytes)
	return &hostv1.WriteArtifactResponse{}, refusal(err)
}

// WriteArtifact stores an artifact on another node, which verifies it. content sends the data.
func (c *Client) WriteArtifact(ctx context.Context, host *logv1.Node, a *blixardv1.ImageRef, content func(send func([]byte) error) error) error {
	stream, err := c.service(host.Address, noObject).WriteArtifact(ctx)
	if err != nil {
		return callError(host, err)
	}

	sendErr := stream.Send(&hostv1.WriteArtifactRequest{Part: &hostv1.WriteArtifactRequest_Artifact{Artifact: a}})
	if sendErr == nil {
		sendErr = content(func(data []byte) error {
			return stream.Send(&hostv1.WriteArtifactRequest{Part: &hostv1.WriteArtifactRequest_Data{Data: data}})
		})
	}

	// Send returns io.EOF if the response has the cause. After any other error, the host sees only that data is missing.
	_, err = stream.CloseAndReceive()
	failedHere := sendErr != nil && !errors.Is(sendErr, io.EOF)
	if err != nil && failedHere {
		return sendErr
	}
	return callError(host, err)
}
