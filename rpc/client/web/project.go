package web

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	webv1 "github.com/blixard/blixard/proto/blixard/web/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

func (s *service) GetProject(ctx context.Context, req *webv1.GetProjectRequest) (*webv1.GetProjectResponse, error) {
	if req.Name == "" {
		return nil, connect.NewError(connect.CodeInvalidArgument, errors.New("the name of the project is empty"))
	}

	// The lock is read first. Otherwise a deploy that ends between the two calls would seem to be interrupted.
	lock, err := s.Client.API.Session.GetLock(ctx, &blixardv1.GetLockRequest{Name: rollout.Lock(req.Name)})
	if err != nil {
		return nil, err
	}
	vms, err := s.listDeployedVMs(ctx, req.Name)
	if err != nil {
		return nil, err
	}

	project := describeProject(vms)
	project.LockOwner = lock.Owner
	return project, nil
}

// listDeployedVMs returns the VMs that the deploys of a project have created.
func (s *service) listDeployedVMs(ctx context.Context, project string) (vms []*blixardv1.VM, _ error) {
	req := &blixardv1.ListVMsRequest{Project: project}
	for {
		page, err := s.Client.API.VM.ListVMs(ctx, req)
		if err != nil {
			return nil, err
		}
		for _, vm := range page.Vms {
			if rollout.IsInProject(vm, project) {
				vms = append(vms, vm)
			}
		}

		if page.NextPageToken == "" {
			return vms, nil
		}
		req.PageToken = page.NextPageToken
	}
}

// describeProject returns what deploys have recorded on the VMs of a project.
func describeProject(vms []*blixardv1.VM) *webv1.GetProjectResponse {
	project := &webv1.GetProjectResponse{Replicas: map[string]*webv1.Replica{}}
	for _, vm := range vms {
		if record := rollout.RecordOf(vm.Annotations); record.Number > project.LastDeploy {
			project.LastDeploy = record.Number
			project.LastUser = record.User
		}
	}

	for _, vm := range blixardv1.ContainersOf(vms...) {
		record := rollout.RecordOf(vm.Annotations)
		if record.OneOff {
			continue
		}

		isPending := record.Pending >= vm.Generation // a user's later change ends that state
		project.Replicas[vm.Name] = &webv1.Replica{Service: record.Service, Pending: isPending, Job: record.Job}

		isInLastDeploy := record.Number == project.LastDeploy || isPending
		hasWayBack := record.From != 0 || record.Added
		if isInLastDeploy && hasWayBack {
			project.HasRollback = true
		}
	}
	return project
}
