package web

import (
	"context"
	"errors"
	"io"
	"math"
	"strings"
	"sync/atomic"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	webv1 "github.com/blixard/blixard/proto/blixard/web/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// Deployer runs 'blixard deploy' for pasted text, or for a rollback.
type Deployer interface {
	Plan(context.Context, *webv1.Source) (*webv1.PlanDeployResponse, error)
	// Deploy has no context, because a closed tab must not leave a rollout half done.
	Deploy(req *webv1.DeployRequest, output io.Writer) error
}

// Restorer runs 'blixard backup restore'.
type Restorer interface {
	Plan(context.Context, *webv1.RestoreChoice) (*blixardv1.RestorePlan, error)
	// Restore has no context, so that it continues when its tab is closed.
	Restore(req *webv1.RestoreRequest, output io.Writer) error
}

// service answers the web console's own calls (WebService).
type service struct {
	Config
	// code is in the login URL, and token is what the page gets for it.
	code, token string
	codeUsed    atomic.Bool
}

func (s *service) Login(_ context.Context, req *webv1.LoginRequest) (*webv1.LoginResponse, error) {
	// The code works only once, so a wrong one must not use it up.
	if !isSecret(req.Code, s.code) {
		return nil, errInvalidLogin()
	}
	if wasUsed := s.codeUsed.Swap(true); wasUsed {
		return nil, errInvalidLogin()
	}

	s.OnLogin()
	return &webv1.LoginResponse{Token: s.token, Flags: s.Flags}, nil
}

func errInvalidLogin() error {
	return connect.NewError(connect.CodeUnauthenticated, errors.New("the login is not valid, or was already used"))
}

func (s *service) ListSpecs(ctx context.Context, req *webv1.ListSpecsRequest) (*webv1.ListSpecsResponse, error) {
	history, err := s.Client.API.VM.ListVMGenerations(ctx, &blixardv1.ListVMGenerationsRequest{Name: req.Name})
	if err != nil {
		return nil, err
	}

	res := &webv1.ListSpecsResponse{}
	for _, generation := range history.Generations {
		file := &specfile.VM{Name: req.Name, Spec: generation.Spec}
		yaml, err := file.Marshal()
		if err != nil {
			return nil, err
		}
		res.Specs = append(res.Specs, &webv1.Spec{
			Generation:    generation.Generation,
			ReplaceTime:   generation.ReplaceTime,
			Yaml:          string(yaml),
			Fields:        specfile.Flatten(generation.Spec),
			WritableLayer: generation.WritableLayer,
		})
	}
	return res, nil
}

func (s *service) ListUsage(ctx context.Context, req *webv1.ListUsageRequest) (*webv1.ListUsageResponse, error) {
	list, err := s.Client.API.Guest.ListVMStats(ctx, &blixardv1.ListVMStatsRequest{Names: req.Names})
	if err != nil {
		return nil, err
	}

	res := &webv1.ListUsageResponse{}
	for _, stats := range list.Vms {
		cpuMillis := math.NaN()
		if stats.CpuMillis != nil {
			cpuMillis = float64(*stats.CpuMillis)
		}
		res.Names = append(res.Names, stats.Name)
		res.CpuMillis = append(res.CpuMillis, cpuMillis)
		res.MemoryBytes = append(res.MemoryBytes, float64(stats.MemoryUsedBytes))
	}
	return res, nil
}

func (s *service) PlanDeploy(ctx context.Context, req *webv1.PlanDeployRequest) (*webv1.PlanDeployResponse, error) {
	return s.Deployer.Plan(ctx, req.Source)
}

func (s *service) Deploy(ctx context.Context, req *webv1.DeployRequest, to *connect.ServerStream[webv1.DeployResponse]) error {
	send := func(text string) error { return to.Send(&webv1.DeployResponse{Output: text}) }
	return s.finish(ctx, s.Deployer.Deploy(req, pageOutput(send)))
}

func (s *service) PlanRestore(ctx context.Context, req *webv1.PlanRestoreRequest) (*webv1.PlanRestoreResponse, error) {
	plan, err := s.Restorer.Plan(ctx, req.Choice)
	if err != nil {
		return nil, err
	}
	return &webv1.PlanRestoreResponse{Plan: plan}, nil
}

func (s *service) Restore(ctx context.Context, req *webv1.RestoreRequest, to *connect.ServerStream[webv1.RestoreResponse]) error {
	send := func(text string) error { return to.Send(&webv1.RestoreResponse{Output: text}) }
	return s.finish(ctx, s.Restorer.Restore(req, pageOutput(send)))
}

// finish returns the result of a command, and reports a failure that the page can't show any more.
func (s *service) finish(ctx context.Context, err error) error {
	if err != nil && ctx.Err() != nil {
		s.OnUnseenFailure(err)
	}
	return err
}

// pageOutput is a writer that discards its input once the page has left.
type pageOutput func(text string) error

func (send pageOutput) Write(p []byte) (int, error) {
	_ = send(strings.ToValidUTF8(string(p), "\uFFFD"))
	return len(p), nil
}
