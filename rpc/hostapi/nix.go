package hostapi

import (
	"context"
	"fmt"
	"io"
	"regexp"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/gate"
)

// Nix is what a host with Nix does for other nodes.
type Nix interface {
	// ExportClosure writes a store path and its dependencies in the format of `nix-store --export`, until
	// ctx ends. If this host doesn't have the path, ExportClosure writes nothing and returns fs.ErrNotExist.
	ExportClosure(ctx context.Context, storePath string, w io.Writer) error
	// EvaluateFlake returns the VMs of a flake.
	EvaluateFlake(ctx context.Context, req *hostv1.EvaluateFlakeRequest) ([]*blixardv1.EvaluateFlakeResponse, error)
}

// storePathPattern matches a path in a Nix store: the store's directory, a hash in Nix's base 32, and a
// name.
var storePathPattern = regexp.MustCompile(`^(/[A-Za-z0-9_+][A-Za-z0-9._+-]*)+/[0-9abcdfghijklmnpqrsvwxyz]{32}-[A-Za-z0-9+._?=-]{1,211}$`)

// maxStorePath bounds a store path, in bytes.
const maxStorePath = 1024

// checkStorePath keeps other files, and options for Nix, out of the commands that get a store path.
func checkStorePath(p string) error {
	if len(p) > maxStorePath || !storePathPattern.MatchString(p) {
		return fmt.Errorf("%.100q is not a path in a Nix store", p)
	}
	return nil
}

func (s service) ReadClosure(ctx context.Context, req *hostv1.ReadClosureRequest, stream *connect.ServerStream[hostv1.Chunk]) error {
	if err := gate.RequireObject(ctx, req.StorePath); err != nil {
		return err
	}
	if err := checkStorePath(req.StorePath); err != nil {
		return refusal(err)
	}
	return sendExport(ctx, stream, func(ctx context.Context, w io.Writer) error {
		return s.host.Nix.ExportClosure(ctx, req.StorePath, w)
	})
}

// OpenClosure opens the closure of a store path on another host. The error is fs.ErrNotExist if that
// host no longer has it. If the transfer is incomplete, the reader returns an error other than
// io.EOF.
func (c *Client) OpenClosure(ctx context.Context, address, storePath string) (io.ReadCloser, error) {
	if err := checkStorePath(storePath); err != nil {
		return nil, err
	}
	req := &hostv1.ReadClosureRequest{StorePath: storePath}
	return openExport(ctx, c.service(address, storePath).ReadClosure, req, address, storePath)
}

// CheckFlake returns an error unless a flake is valid as the source of a VM.
func CheckFlake(f *blixardv1.Flake) error {
	const anyValidName = "a"
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: f}}
	return apierr.From(vmspec.ValidateVM(anyValidName, spec))
}

// evaluateFlake evaluates a flake on this node. host is the node's name, for the advice in an error.
func evaluateFlake(ctx context.Context, nix Nix, host string, req *hostv1.EvaluateFlakeRequest) ([]*blixardv1.EvaluateFlakeResponse, error) {
	results, err := nix.EvaluateFlake(ctx, req)
	if err != nil {
		advice := "correct the flake"
		if req.Flake.GetAttribute() == "" {
			advice += ", or leave out a VM with --skip NAME"
		}
		return nil, apierr.FailedPrecondition(strings.ToValidUTF8(err.Error(), "?"),
			fmt.Sprintf("%s; if the host %s can't read an input, use 'blixard deploy --build-here'", advice, host))
	}
	return results, nil
}

func (s service) EvaluateFlake(ctx context.Context, req *hostv1.EvaluateFlakeRequest, stream *connect.ServerStream[hostv1.EvaluateFlakeResponse]) error {
	if err := CheckFlake(req.Flake); err != nil {
		return err
	}

	send := func(result *blixardv1.EvaluateFlakeResponse) error {
		limitWrite(ctx, exportStalled)
		return stream.Send(&hostv1.EvaluateFlakeResponse{Result: result})
	}
	beat := func() error { return send(nil) }
	evaluate := func(ctx context.Context) ([]*blixardv1.EvaluateFlakeResponse, error) {
		return evaluateFlake(ctx, s.host.Nix, s.store.Identity().Name, req)
	}
	results, err := chunk.Await(ctx, evaluate, beat)
	if err != nil {
		return err
	}

	for _, result := range results {
		if err := send(result); err != nil {
			return err
		}
	}
	return nil
}

// maxEvaluationBytes bounds the results of one flake.
const maxEvaluationBytes = 256 << 20

// EvaluateFlake returns the VMs of a flake, as a host evaluates it.
func (c *Client) EvaluateFlake(ctx context.Context, host *logv1.Node, req *hostv1.EvaluateFlakeRequest) ([]*blixardv1.EvaluateFlakeResponse, error) {
	if c.isSelf(host) {
		return evaluateFlake(ctx, c.local.Nix, host.Name, req)
	}

	results, err := c.receiveEvaluation(ctx, host, req)
	switch {
	case err == nil:
		return results, nil
	case apierr.Code(err) == logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION: // the flake is wrong, and not the host
		return nil, cause(err)
	}
	return nil, apierr.Unavailable(fmt.Sprintf("can't evaluate the flake on the host %s (%s): %v", host.Name, host.Address, cause(err)),
		"try again; 'blixard node get "+host.Name+"' shows the host")
}

// receiveEvaluation lets another host evaluate a flake, and collects the results.
func (c *Client) receiveEvaluation(ctx context.Context, host *logv1.Node, req *hostv1.EvaluateFlakeRequest) ([]*blixardv1.EvaluateFlakeResponse, error) {
	stream, err := openStream(ctx, c.service(host.Address, noObject).EvaluateFlake, req)
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	var results []*blixardv1.EvaluateFlakeResponse
	size := 0
	for size <= maxEvaluationBytes {
		message, err := stream.next()
		if err == io.EOF {
			return results, nil
		}
		if err != nil {
			return nil, err
		}
		if message.Result != nil { // otherwise a heartbeat
			results = append(results, message.Result)
			size += proto.Size(message)
		}
	}

	// A list that ended early would let a deploy prune VMs, so the limit is an error.
	return nil, apierr.FailedPrecondition(fmt.Sprintf("the VMs of the flake have more than %d MiB", maxEvaluationBytes>>20), "divide the flake")
}
