package hostapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/nixflake/eval"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/chunk"
)

// Nix is what a host with Nix does for other nodes.
type Nix interface {
	Closures
	// EvaluateFlake returns the VMs of a flake. Any goroutine may call progress.
	EvaluateFlake(ctx context.Context, req *blixardv1.EvaluateFlakeRequest, progress func(string)) (*eval.Result, error)
}

// CheckEvaluation returns an error unless a host may get a request.
func CheckEvaluation(req *blixardv1.EvaluateFlakeRequest) error {
	if req.GetRef() == "" {
		return nil
	}
	return apierr.From(vmspec.ValidateRemoteFlake(req.Ref, slices.Sorted(maps.Values(req.Attributes))))
}

// SendEvaluation sends the progress of an evaluation as heartbeats, and then its results.
func SendEvaluation(
	ctx context.Context,
	evaluate func(ctx context.Context, progress func(string)) ([]*blixardv1.EvaluateFlakeResponse, error),
	send func(*blixardv1.EvaluateFlakeResponse) error,
) error {
	var heartbeat atomic.Pointer[blixardv1.EvaluateFlakeResponse]
	setProgress := func(text string) {
		heartbeat.Store(&blixardv1.EvaluateFlakeResponse{Progress: strings.ToValidUTF8(text, "?")})
	}
	setProgress("")

	work := func(ctx context.Context) ([]*blixardv1.EvaluateFlakeResponse, error) {
		return evaluate(ctx, setProgress)
	}
	results, err := chunk.Await(ctx, work, func() error { return send(heartbeat.Load()) })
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

// evaluateFlake evaluates a flake on this node, whose name is host. The first response has the summary, and each other one a VM.
func evaluateFlake(
	ctx context.Context, nix Nix, host string, req *blixardv1.EvaluateFlakeRequest, progress func(string),
) ([]*blixardv1.EvaluateFlakeResponse, error) {
	result, err := nix.EvaluateFlake(ctx, req, progress)
	if err != nil {
		advice := "correct the flake"
		if len(req.GetAttributes()) == 0 {
			advice += ", or leave out a VM with --skip NAME"
		}
		advice += fmt.Sprintf("; if the host %s can't read an input, use a local copy of the flake", host)
		if refusal, ok := errors.AsType[*eval.Error](err); ok {
			advice = refusal.Next
		}
		return nil, apierr.FailedPrecondition(strings.ToValidUTF8(err.Error(), "?"), advice)
	}

	responses := []*blixardv1.EvaluateFlakeResponse{{Summary: result.Summary}}
	for _, vm := range result.VMs {
		if flake := vm.Spec.GetFlake(); flake.GetDerivation() != "" && !req.DryRun {
			flake.SourceNode = host
		}
		responses = append(responses, &blixardv1.EvaluateFlakeResponse{Vm: vm})
	}
	return responses, nil
}

func (s service) EvaluateFlake(ctx context.Context, req *hostv1.EvaluateFlakeRequest, stream *connect.ServerStream[hostv1.EvaluateFlakeResponse]) error {
	request := cmp.Or(req.Request, &blixardv1.EvaluateFlakeRequest{})
	if err := CheckEvaluation(request); err != nil {
		return err
	}

	evaluate := func(ctx context.Context, progress func(string)) ([]*blixardv1.EvaluateFlakeResponse, error) {
		return evaluateFlake(ctx, s.host.Nix, s.store.Identity().Name, request, progress)
	}
	return SendEvaluation(ctx, evaluate, func(result *blixardv1.EvaluateFlakeResponse) error {
		limitWrite(ctx, exportStalled)
		return stream.Send(&hostv1.EvaluateFlakeResponse{Result: result})
	})
}

// maxEvaluationBytes bounds the results of one flake.
const maxEvaluationBytes = 256 << 20

// EvaluateFlake returns the VMs of a flake, as a host evaluates it.
func (c *Client) EvaluateFlake(
	ctx context.Context, host *logv1.Node, req *blixardv1.EvaluateFlakeRequest, progress func(string),
) ([]*blixardv1.EvaluateFlakeResponse, error) {
	if c.isSelf(host) {
		return evaluateFlake(ctx, c.local.Nix, host.Name, req, progress)
	}

	results, err := c.receiveEvaluation(ctx, host, req, progress)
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
func (c *Client) receiveEvaluation(
	ctx context.Context, host *logv1.Node, req *blixardv1.EvaluateFlakeRequest, progress func(string),
) ([]*blixardv1.EvaluateFlakeResponse, error) {
	stream, err := openStream(ctx, c.service(host.Address, noObject).EvaluateFlake, &hostv1.EvaluateFlakeRequest{Request: req})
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

		isHeartbeat := message.Result.GetSummary() == nil && message.Result.GetVm() == nil
		if isHeartbeat {
			progress(message.Result.GetProgress())
			continue
		}
		results = append(results, message.Result)
		size += proto.Size(message)
	}

	// A list that ended early would let a deploy prune VMs, so the limit is an error.
	return nil, apierr.FailedPrecondition(fmt.Sprintf("the VMs of the flake have more than %d MiB", maxEvaluationBytes>>20), "divide the flake")
}
