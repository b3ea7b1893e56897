package deploy

import (
	"context"
	"fmt"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// Observer shows the progress of a rollout, and sets its time limits.
type Observer interface {
	// BeginStep returns the context for a request and its repetitions. recovers is set after a failure.
	BeginStep(req proto.Message, recovers bool) context.Context
	Event(rollout.Event)
	// Waiting gets the state of a VM after each part of a wait.
	Waiting(*blixardv1.VM)
	Copying(*blixardv1.PrefetchImageRequest, *blixardv1.PrefetchImageResponse)
	// Preview shows what the built system of a NixOS VM changes. vm is its present state. An error fails the deploy.
	Preview(change *rollout.Change, vm *blixardv1.VM) error
	// Output gets the end of the log of a VM that has failed.
	Output(vm string, log []byte, err error)
}

// UnfinishedError is the error of a rollout that has ended without a recovery. Repeating the deploy completes it.
type UnfinishedError struct {
	// Cause is the loss of the lock, or the error of a change whose outcome is unknown.
	Cause error
}

func (e *UnfinishedError) Error() string { return "the deploy has not finished: " + e.Cause.Error() }
func (e *UnfinishedError) Unwrap() error { return e.Cause }

// Execute runs a rollout until its end, and returns its failure. The session must have held rollout.Lock since before the plan.
func Execute(ctx context.Context, c *client.Client, lockSession uint64, r *rollout.Rollout, o Observer) error {
	began := time.Now()
	var stepCtx context.Context
	var res rollout.Result
	for {
		step := r.Next(res)
		for _, event := range step.Events {
			o.Event(event)
		}
		if step.Request == nil {
			if r.Failure != nil {
				return r.Failure
			}
			return nil
		}

		ctxtime.Sleep(ctx, time.Duration(step.PauseMs)*time.Millisecond)
		if !step.Repeated {
			recovers := r.Failure != nil
			stepCtx = client.IfSession(o.BeginStep(step.Request, recovers), lockSession)
		}

		var unknown error
		res, unknown = send(stepCtx, c, step.Request, o)
		if step.Preview != nil && res.Err == nil {
			res.Err = o.Preview(step.Preview, res.VM)
		}
		if ctx.Err() != nil {
			return &UnfinishedError{Cause: context.Cause(ctx)}
		}
		if unknown != nil {
			return &UnfinishedError{Cause: unknown}
		}
		res.NowMs = time.Since(began).Milliseconds()
	}
}

// send sends the request of a step. unknown is an error that leaves the outcome of a change unknown.
func send(ctx context.Context, c *client.Client, req proto.Message, o Observer) (res rollout.Result, unknown error) {
	switch req := req.(type) {
	case *blixardv1.WaitVMRequest:
		res = wait(ctx, c.API, req)
		if res.VM.GetStatus() != nil {
			o.Waiting(res.VM)
		}
		return res, nil
	case *blixardv1.GetVolumeRequest:
		return checkVolumeGone(ctx, c.API, req), nil
	case *blixardv1.PrefetchImageRequest:
		return rollout.Result{Err: prefetch(ctx, c.API, req, o)}, nil
	case *blixardv1.StreamVMLogsRequest:
		log, err := readLog(ctx, c.API, req)
		o.Output(req.Name, log, err)
		return rollout.Result{}, nil
	case *blixardv1.BatchCreateVMsRequest:
		for _, created := range c.CreateVMs(ctx, req.Requests) {
			if unknown == nil {
				unknown = unlessRefusal(created.Err)
			}
			res.Batch = append(res.Batch, rollout.Result{VM: created.VM, Err: created.Err})
		}
		return res, unknown
	}

	vm, err := call(ctx, c.API, req)
	return rollout.Result{VM: vm, Err: err}, unlessRefusal(err)
}

// checkVolumeGone returns a result with TimedOut unless a volume is known not to exist.
func checkVolumeGone(ctx context.Context, api client.API, req *blixardv1.GetVolumeRequest) rollout.Result {
	_, err := api.Volume.GetVolume(ctx, req)
	if connect.CodeOf(err) == connect.CodeNotFound {
		return rollout.Result{}
	}

	res := rollout.Result{TimedOut: true}
	if ctx.Err() != nil {
		res.Err = fmt.Errorf("volume %s: %w: %w", req.Name, context.Cause(ctx), ctx.Err())
	}
	return res
}

// unlessRefusal returns an error if it leaves the outcome of a change unknown, and otherwise nil.
func unlessRefusal(err error) error {
	if client.ErrorDetail(err) == nil || connect.CodeOf(err) == connect.CodeUnavailable {
		return err
	}
	return nil
}

// call sends a request. Only a request for a VM has a result; for any other, the VM is nil.
func call(ctx context.Context, api client.API, req proto.Message) (_ *blixardv1.VM, err error) {
	switch req := req.(type) {
	case *blixardv1.GetVMRequest:
		return api.VM.GetVM(ctx, req)
	case *blixardv1.UpdateVMRequest:
		return api.VM.UpdateVM(ctx, req)
	case *blixardv1.RestartVMRequest:
		return api.VM.RestartVM(ctx, req)
	case *blixardv1.RollbackVMRequest:
		return api.VM.RollbackVM(ctx, req)
	case *blixardv1.MigrateVMRequest:
		return api.VM.MigrateVM(ctx, req)
	case *blixardv1.DeleteVMRequest:
		return api.VM.DeleteVM(ctx, req)
	case *blixardv1.CreateVolumeRequest:
		_, err = api.Volume.CreateVolume(ctx, req)
	case *blixardv1.UpdateVolumeRequest:
		_, err = api.Volume.UpdateVolume(ctx, req)
	case *blixardv1.DeleteVolumeRequest:
		_, err = api.Volume.DeleteVolume(ctx, req)
	case *blixardv1.CreateNetworkRequest:
		_, err = api.Network.CreateNetwork(ctx, req)
	case *blixardv1.UpdateNetworkRequest:
		_, err = api.Network.UpdateNetwork(ctx, req)
	case *blixardv1.DeleteNetworkRequest:
		_, err = api.Network.DeleteNetwork(ctx, req)
	case *blixardv1.CreateSecretRequest:
		_, err = api.Secret.CreateSecret(ctx, req)
	case *blixardv1.DeleteSecretRequest:
		_, err = api.Secret.DeleteSecret(ctx, req)
	default:
		err = fmt.Errorf("a deploy can't send a %T", req)
	}
	return nil, err
}

const (
	// waitSlice is the timeout of one WaitVM. The observer gets the state of the VM after each.
	waitSlice = 500 * time.Millisecond
	// logTimeout limits the reading of a log, because the recovery waits for it.
	logTimeout = 20 * time.Second
)

// wait waits for a moment. The wait continues while the cluster has no leader.
func wait(ctx context.Context, api client.API, req *blixardv1.WaitVMRequest) rollout.Result {
	req.Timeout = durationpb.New(waitSlice)
	vm, err := api.VM.WaitVM(ctx, req)
	if err != nil && ctx.Err() != nil {
		return rollout.Result{Err: fmt.Errorf("VM %s: %w: %w", req.Name, context.Cause(ctx), ctx.Err())}
	}

	if err != nil {
		vm, _ = api.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: req.Name}) // the state only adds to the result of the wait
	}
	if code := connect.CodeOf(err); code == connect.CodeUnavailable || code == connect.CodeDeadlineExceeded {
		return rollout.Result{VM: vm, TimedOut: true}
	}
	return rollout.Result{VM: vm, Err: err}
}

func prefetch(ctx context.Context, api client.API, req *blixardv1.PrefetchImageRequest, o Observer) error {
	stream, err := api.Image.PrefetchImage(ctx, req)
	if err != nil {
		return err
	}
	defer stream.Close()

	for stream.Receive() {
		o.Copying(req, stream.Msg())
	}
	return stream.Err()
}

func readLog(ctx context.Context, api client.API, req *blixardv1.StreamVMLogsRequest) (log []byte, err error) {
	ctx, cancel := context.WithTimeout(ctx, logTimeout)
	defer cancel()
	stream, err := api.VM.StreamVMLogs(ctx, req)
	if err != nil {
		return nil, err
	}
	defer stream.Close()

	limit := 2 * req.TailBytes // the guest may keep writing
	for uint64(len(log)) < limit && stream.Receive() {
		log = append(log, stream.Msg().Data...)
	}
	return log, stream.Err()
}
