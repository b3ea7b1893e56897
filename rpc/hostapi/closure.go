package hostapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/nixflake/nixstore"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
)

// Closures is the Nix store of this host. An export has the format of `nix-store --export`.
type Closures interface {
	// ListClosure returns the closure of a store path, with dependencies first. The error is fs.ErrNotExist unless this
	// host keeps the path.
	ListClosure(storePath string) ([]string, error)
	// ExportClosure writes some paths of that closure, or without any, all of it. It has the errors of ListClosure.
	ExportClosure(ctx context.Context, storePath string, paths []string, w io.Writer) error
	// FindMissingPaths returns those of the paths that the store does not have.
	FindMissingPaths(ctx context.Context, paths []string) ([]string, error)
	// ImportClosure completes the closure of a store path with an export, and keeps it for a day. The error is
	// nixstore.ErrIncomplete if a path is still missing.
	ImportClosure(ctx context.Context, storePath string, export io.Reader) error
}

// checkClosureRequest returns an error unless the caller may use a store path, and all paths have the right form.
func checkClosureRequest(ctx context.Context, storePath string, paths ...string) error {
	if err := gate.RequireObject(ctx, storePath); err != nil {
		return err
	}
	return refusal(errors.Join(nixstore.CheckPaths(storePath), nixstore.CheckPaths(paths...)))
}

func (s service) ListClosure(ctx context.Context, req *hostv1.ListClosureRequest, stream *connect.ServerStream[hostv1.ListClosureResponse]) error {
	if err := checkClosureRequest(ctx, req.StorePath); err != nil {
		return err
	}
	closure, err := s.host.Nix.ListClosure(req.StorePath)
	if err != nil {
		return refusal(err)
	}

	for paths := range slices.Chunk(closure, nixstore.PathsPerMessage) {
		limitWrite(ctx, exportStalled)
		if err := stream.Send(&hostv1.ListClosureResponse{Paths: paths}); err != nil {
			return err
		}
	}
	return nil
}

// ListClosure returns the closure of a store path on another host. The error is fs.ErrNotExist if that host does not
// keep the path.
func (c *Client) ListClosure(ctx context.Context, address, storePath string) (closure []string, _ error) {
	if err := nixstore.CheckPaths(storePath); err != nil {
		return nil, err
	}
	stream, err := openStream(ctx, c.service(address, storePath).ListClosure, &hostv1.ListClosureRequest{StorePath: storePath})
	if err != nil {
		return nil, exportError(err, address, storePath)
	}
	defer stream.Close()

	for len(closure) <= nixstore.MaxPaths {
		message, err := stream.next()
		if err == io.EOF {
			return closure, nil
		}
		if err != nil {
			return nil, exportError(err, address, storePath)
		}

		// The check also bounds the memory of the list.
		if err := nixstore.CheckPaths(message.Paths...); err != nil {
			return nil, exportError(err, address, storePath)
		}
		closure = append(closure, message.Paths...)
	}
	return nil, exportError(fmt.Errorf("the closure has more than %d paths", nixstore.MaxPaths), address, storePath)
}

func (s service) ReadClosure(ctx context.Context, req *hostv1.ReadClosureRequest, stream *connect.ServerStream[hostv1.Chunk]) error {
	if err := checkClosureRequest(ctx, req.StorePath, req.Paths...); err != nil {
		return err
	}
	return sendExport(ctx, stream, func(ctx context.Context, compressed io.Writer) error {
		return nixstore.Compress(compressed, func(w io.Writer) error {
			return s.host.Nix.ExportClosure(ctx, req.StorePath, req.Paths, w)
		})
	})
}

// OpenClosure opens an export of at most nixstore.PathsPerMessage paths in the closure of a store path on another host, or
// without paths, of the whole closure. The error is fs.ErrNotExist if that host does not keep the path. If the transfer is
// incomplete, the reader returns an error other than io.EOF.
func (c *Client) OpenClosure(ctx context.Context, address, storePath string, paths []string) (io.ReadCloser, error) {
	if err := nixstore.CheckPaths(storePath); err != nil {
		return nil, err
	}
	req := &hostv1.ReadClosureRequest{StorePath: storePath, Paths: paths}
	compressed, err := openExport(ctx, c.service(address, storePath).ReadClosure, req, address, storePath)
	if err != nil {
		return nil, err
	}

	export, err := nixstore.Decompress(compressed)
	if err != nil {
		return nil, errors.Join(err, compressed.Close())
	}
	return struct {
		io.Reader
		io.Closer
	}{export, compressed}, nil
}

// closureStalled is how long a host may take for the next part of a closure, or for its response. It may have other
// transfers before this one, and checks and syncs its store after an import.
const closureStalled = 10 * time.Minute

// withWatchdog returns a context that ends after closureStalled without a call of progress.
func withWatchdog(ctx context.Context, host *logv1.Node) (_ context.Context, progress, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(closureStalled, func() {
		cancel(fmt.Errorf("the transfer of the host %s has made no progress for %s", host.Name, closureStalled))
	})

	progress = func() { timer.Reset(closureStalled) }
	stop = func() {
		timer.Stop()
		cancel(nil)
	}
	return ctx, progress, stop
}

// CopyClosure writes an export of the whole closure of a store path that a host keeps.
func (c *Client) CopyClosure(ctx context.Context, host *logv1.Node, storePath string, w io.Writer) error {
	if c.isSelf(host) {
		return c.local.Nix.ExportClosure(ctx, storePath, nil, w)
	}

	// Heartbeats alone would keep the stream open forever.
	ctx, progress, stop := withWatchdog(ctx, host)
	defer stop()
	export, err := c.OpenClosure(ctx, host.Address, storePath, nil)
	if err != nil {
		return err
	}
	defer export.Close()

	_, err = io.Copy(chunk.Writer(func(data []byte) error {
		defer progress()
		_, err := w.Write(data)
		return err
	}), export)
	return err
}

func (s service) FindMissingPaths(ctx context.Context, req *hostv1.FindMissingPathsRequest) (*hostv1.FindMissingPathsResponse, error) {
	if err := nixstore.CheckPaths(req.Paths...); err != nil {
		return nil, refusal(err)
	}
	missing, err := s.host.Nix.FindMissingPaths(ctx, req.Paths)
	return &hostv1.FindMissingPathsResponse{MissingPaths: missing}, refusal(err)
}

// FindMissingPaths returns the paths that the Nix store of a host does not have. The list must fit into one request.
func (c *Client) FindMissingPaths(ctx context.Context, host *logv1.Node, paths []string) ([]string, error) {
	if c.isSelf(host) {
		return c.local.Nix.FindMissingPaths(ctx, paths)
	}

	ctx, _, stop := withWatchdog(ctx, host)
	defer stop()
	resp, err := c.service(host.Address, noObject).FindMissingPaths(ctx, &hostv1.FindMissingPathsRequest{Paths: paths})
	return resp.GetMissingPaths(), callError(host, err)
}

func (s service) WriteClosure(ctx context.Context, stream *connect.ClientStream[hostv1.WriteClosureRequest]) (*hostv1.WriteClosureResponse, error) {
	// The limit must not run while this host is busy with Nix.
	receive := func() (*hostv1.WriteClosureRequest, error) {
		limitRead(ctx, exportStalled)
		defer limitRead(ctx, 24*time.Hour)
		return chunk.Receive(stream)
	}
	defer func() {
		limitRead(ctx, exportStalled)
		chunk.Drain(ctx, stream)
	}()

	first, err := receive()
	if err != nil {
		return nil, refusal(err)
	}
	storePath := first.GetStorePath()
	if err := checkClosureRequest(ctx, storePath); err != nil {
		return nil, err
	}

	export, err := nixstore.Decompress(chunk.NewReader(func() ([]byte, error) {
		part, err := receive()
		return part.GetData(), err
	}))
	if err != nil {
		return nil, err
	}

	err = s.host.Nix.ImportClosure(ctx, storePath, export)
	if errors.Is(err, nixstore.ErrIncomplete) {
		return nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_CONFLICT, "", err.Error(), "")
	}
	return &hostv1.WriteClosureResponse{}, refusal(err)
}

// WriteClosure completes the closure of a store path on a host with an export, and has the host keep it for a day. The error
// is nixstore.ErrIncomplete if the host still lacks a path.
func (c *Client) WriteClosure(ctx context.Context, host *logv1.Node, storePath string, export io.Reader) error {
	if err := nixstore.CheckPaths(storePath); err != nil {
		return err
	}
	if c.isSelf(host) {
		return c.local.Nix.ImportClosure(ctx, storePath, export)
	}

	ctx, progress, stop := withWatchdog(ctx, host)
	defer stop()
	stream, err := c.service(host.Address, storePath).WriteClosure(ctx)
	if err != nil {
		return callError(host, err)
	}

	sendErr := stream.Send(&hostv1.WriteClosureRequest{Part: &hostv1.WriteClosureRequest_StorePath{StorePath: storePath}})
	send := chunk.Writer(func(data []byte) error {
		progress()
		if sendErr == nil {
			sendErr = stream.Send(&hostv1.WriteClosureRequest{Part: &hostv1.WriteClosureRequest_Data{Data: data}})
		}
		return sendErr
	})
	copyErr := nixstore.Compress(send, func(w io.Writer) error {
		_, err := io.Copy(w, export)
		return err
	})

	// The response has the cause of a failed send. After a failed read, it shows only that data are missing.
	_, err = stream.CloseAndReceive()
	switch {
	case copyErr != nil && sendErr == nil:
		return copyErr
	case err != nil && ctx.Err() != nil:
		return context.Cause(ctx)
	case apierr.Code(err) == logv1.ErrorCode_ERROR_CODE_CONFLICT:
		return incompleteError{cause(err).Error()}
	}
	return callError(host, err)
}

// incompleteError is nixstore.ErrIncomplete with the message of another host.
type incompleteError struct{ message string }

func (e incompleteError) Error() string { return e.message }
func (e incompleteError) Unwrap() error { return nixstore.ErrIncomplete }
