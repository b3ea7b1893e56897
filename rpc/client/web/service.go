package web

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync/atomic"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	webv1 "github.com/blixard/blixard/proto/blixard/web/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// Deployer runs 'blixard deploy' for pasted text.
type Deployer interface {
	Plan(context.Context, *webv1.Source) (*webv1.PlanDeployResponse, error)
	// Deploy has no context, because a closed tab must not leave a rollout half done.
	Deploy(req *webv1.DeployRequest, output io.Writer) error
}

// service answers the web console's own calls (WebService): logging in, listing specs and deploying.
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

func (s *service) PlanDeploy(ctx context.Context, req *webv1.PlanDeployRequest) (*webv1.PlanDeployResponse, error) {
	return s.Deployer.Plan(ctx, req.Source)
}

func (s *service) Deploy(_ context.Context, req *webv1.DeployRequest, to *connect.ServerStream[webv1.DeployResponse]) error {
	return s.Deployer.Deploy(req, deployOutput(to.Send))
}

// deployOutput is a writer that discards its input once the page has left.
type deployOutput func(*webv1.DeployResponse) error

func (send deployOutput) Write(p []byte) (int, error) {
	_ = send(&webv1.DeployResponse{Output: strings.ToValidUTF8(string(p), "\uFFFD")})
	return len(p), nil
}
