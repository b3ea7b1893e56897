// Package deploy plans and executes a deploy through the public API. Package rpc/deploy/rollout makes all decisions.
// Nothing here needs a terminal or a local file.
package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// ProjectOf converts the project of compose or spec files. The result shares its specs with f.
func ProjectOf(f *specfile.Project) *rollout.Project {
	out := &rollout.Project{Name: f.Name, Skipped: f.Inactive}
	for _, s := range f.Services {
		out.Services = append(out.Services, convertService(s))
	}
	for _, s := range f.Unselected {
		out.Unselected = append(out.Unselected, convertService(s))
	}
	for _, v := range f.Volumes {
		out.Volumes = append(out.Volumes, rollout.Resource[*blixardv1.CreateVolumeRequest]{
			External:   v.External,
			PerReplica: v.PerReplica,
			Create: &blixardv1.CreateVolumeRequest{
				Name:        v.Name,
				Labels:      v.Labels,
				Annotations: v.Annotations,
				Spec:        v.Spec,
			},
		})
	}
	for _, n := range f.Networks {
		out.Networks = append(out.Networks, rollout.Resource[*blixardv1.CreateNetworkRequest]{
			External: n.External,
			Create: &blixardv1.CreateNetworkRequest{
				Name:        n.Name,
				Labels:      n.Labels,
				Annotations: n.Annotations,
				Spec:        n.Spec,
			},
		})
	}
	for _, s := range f.Secrets {
		out.Secrets = append(out.Secrets, rollout.Resource[*blixardv1.CreateSecretRequest]{
			External: s.External,
			Create: &blixardv1.CreateSecretRequest{
				Name:        s.Name,
				Labels:      s.Labels,
				Annotations: s.Annotations,
				Spec:        &blixardv1.SecretSpec{Value: s.Value},
			},
		})
	}
	return out
}

func convertService(s *specfile.Service) *rollout.Service {
	service := &rollout.Service{
		Name:           s.Name,
		Spec:           s.Spec,
		Labels:         s.Labels,
		Annotations:    s.Annotations,
		Replicas:       s.Replicas,
		Position:       specfile.Position{File: s.Position.File, Line: s.Position.Line}.String(),
		Links:          rollout.Links(s.Links),
		Directories:    s.Directories,
		InheritsShare:  s.InheritsShare,
		NeedsOwnKernel: s.NeedsOwnKernel,
		Update: rollout.UpdateConfig{
			Parallelism: s.Update.Parallelism,
			DelayMs:     s.Update.Delay.Milliseconds(),
			MonitorMs:   s.Update.Monitor.Milliseconds(),
			OnFailure:   s.Update.OnFailure,
			StartFirst:  s.Update.StartFirst,
		},
	}
	if s.IsFromCompose() {
		service.Recreate = rollout.RecreateIfChanged
		service.Growth = &rollout.Growth{
			HasMemoryLimit: s.HasMemoryLimit,
			HasCPULimit:    s.HasCPULimit,
			DefaultMemory:  rollout.MemoryRange(s.DefaultMemory),
		}
	}
	for _, d := range s.DependsOn {
		service.DependsOn = append(service.DependsOn, rollout.Dependency{
			Service:   d.Service,
			Condition: rollout.Condition(d.Condition),
			Optional:  d.Optional,
			Restart:   d.Restart,
		})
	}
	return service
}

// Plan compares a project with the cluster, and has the cluster try the changes on a copy of its state. Nothing changes.
// The caller must not execute a plan in which [Blocked] finds a VM.
func Plan(ctx context.Context, api client.API, project *rollout.Project, o rollout.Options) (*rollout.Plan, error) {
	caller, err := api.Access.CheckAccess(ctx, &blixardv1.CheckAccessRequest{Verb: "deploy", Require: true})
	if err != nil {
		return nil, err
	}
	o.User = caller.Principal

	cluster, err := listResources(ctx, api)
	if err != nil {
		return nil, err
	}
	if err := readGenerations(ctx, api, project, cluster); err != nil {
		return nil, err
	}
	if err := readImages(ctx, api, project, cluster); err != nil {
		return nil, err
	}
	if err := findCurrentSecrets(ctx, api, project, cluster); err != nil {
		return nil, err
	}

	planVMs := func(req *blixardv1.PlanVMsRequest) (*blixardv1.PlanVMsResponse, error) { return try(ctx, api, req) }
	o.RejectedCopies = map[string]string{}

	// Each further round takes the default copies from at least one service, so the loop ends.
	for {
		p, err := rollout.NewPlan(project, cluster, o)
		if err != nil {
			return nil, err
		}
		if err := p.Rehearse(planVMs); err != nil || len(p.RejectedCopies) == 0 {
			return p, err
		}
		maps.Copy(o.RejectedCopies, p.RejectedCopies)
	}
}

// AwaitedOperation describes an operation under way that blocks the result of [Plan], and that ends by itself.
// It returns "" if there is none, or if something else blocks the plan too.
func AwaitedOperation(plan *rollout.Plan, err error) (description string) {
	if err != nil {
		refusal, isRefusal := errors.AsType[*rollout.Error](err)
		if isRefusal && (refusal.Obstacle == rollout.VMIsDeleting || refusal.Obstacle == rollout.VolumeIsDeleting) {
			return refusal.What
		}
		return ""
	}

	for _, group := range plan.Groups {
		blocked := Blocked(group)
		if blocked == nil {
			continue
		}

		switch refusal := blocked.Outcome.GetRefusal(); refusal.GetMessageKey() {
		case text.VMRestoring.Name, text.VMSnapshotting.Name, text.VMMoving.Name, text.VMMoveIsEnding.Name, text.VMLeaving.Name,
			text.VMStillDeleting.Name, text.VolumeStillDeleting.Name, text.VolumeMoving.Name:
			description = refusal.Message
		default:
			return ""
		}
	}
	return description
}

func listResources(ctx context.Context, api client.API) (*rollout.Cluster, error) {
	vms, err := client.AllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return api.VM.ListVMs(ctx, &blixardv1.ListVMsRequest{PageToken: token})
	})
	if err != nil {
		return nil, err
	}

	nodes, err := client.AllPages(func(token string) (*blixardv1.ListNodesResponse, error) {
		return api.Node.ListNodes(ctx, &blixardv1.ListNodesRequest{PageToken: token})
	})
	if err != nil {
		return nil, err
	}

	volumes, err := client.AllPages(func(token string) (*blixardv1.ListVolumesResponse, error) {
		return api.Volume.ListVolumes(ctx, &blixardv1.ListVolumesRequest{PageToken: token})
	})
	if err != nil {
		return nil, err
	}

	networks, err := client.AllPages(func(token string) (*blixardv1.ListNetworksResponse, error) {
		return api.Network.ListNetworks(ctx, &blixardv1.ListNetworksRequest{PageToken: token})
	})
	if err != nil {
		return nil, err
	}

	secrets, err := api.Secret.ListSecrets(ctx, &blixardv1.ListSecretsRequest{})
	if err != nil {
		return nil, err
	}

	addresses, err := api.Address.ListAddresses(ctx, &blixardv1.ListAddressesRequest{})
	if err != nil {
		return nil, err
	}

	settings, err := api.Cluster.GetSettings(ctx, &blixardv1.GetSettingsRequest{})
	if err != nil {
		return nil, err
	}
	return &rollout.Cluster{
		VMs:       vms.Vms,
		Nodes:     nodes.GetNodes(),
		Volumes:   volumes.GetVolumes(),
		Networks:  networks.GetNetworks(),
		Secrets:   secrets.GetSecrets(),
		Addresses: addresses.GetAddresses(),

		DefaultCopyCount: settings.GetDefaultCopies(),
	}, nil
}

// readGenerations sets cluster.Generations, for all VMs that may belong to the project.
func readGenerations(ctx context.Context, api client.API, project *rollout.Project, cluster *rollout.Cluster) error {
	cluster.Generations = map[string][]*blixardv1.VMGeneration{}
	for _, vm := range cluster.VMs {
		if !rollout.IsInProject(vm, project.Name) && !rollout.IsInProject(vm, "") {
			continue
		}
		resp, err := api.VM.ListVMGenerations(ctx, &blixardv1.ListVMGenerationsRequest{Name: vm.Name})
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			return err
		}
		cluster.Generations[vm.Name] = resp.GetGenerations()
	}
	return nil
}

// readImages sets cluster.Images.
func readImages(ctx context.Context, api client.API, project *rollout.Project, cluster *rollout.Cluster) error {
	cluster.Images = map[string]*blixardv1.Image{}
	var wanted []*blixardv1.ContainerImage
	for _, service := range project.Services {
		wanted = append(wanted, rollout.ImagesOf(service.Spec)...)
	}
	if project.OneOff != nil {
		wanted = append(wanted, project.OneOff.Spec.GetImage())
	}
	for _, vm := range cluster.VMs {
		if bootspec.IsPod(vm.Spec) && rollout.IsInProject(vm, project.Name) {
			wanted = append(wanted, rollout.ImagesOf(vm.Spec)...)
		}
	}

	for _, container := range wanted {
		reference := container.Reference
		if cluster.Images[reference] != nil {
			continue
		}
		image, err := api.Image.GetImage(ctx, &blixardv1.GetImageRequest{Name: reference})
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			return err
		}
		if image.GetSpec().GetContainer() != nil {
			cluster.Images[reference] = image
		}
	}
	return nil
}

// findCurrentSecrets sets cluster.CurrentSecrets. A server compares the values, because a stored hash would let viewers
// guess a password.
func findCurrentSecrets(ctx context.Context, api client.API, project *rollout.Project, cluster *rollout.Cluster) error {
	cluster.CurrentSecrets = map[string]string{}
	for _, secret := range project.Secrets {
		wanted := secret.Create
		if secret.External || wanted.Spec.GetValue() == nil {
			continue
		}

		for _, version := range cluster.Secrets {
			if !rollout.IsVersionOf(version, project.Name, wanted.Name) {
				continue
			}
			replacement := &blixardv1.CreateSecretRequest{Name: version.Name, Spec: wanted.Spec, Replace: true}
			change := &blixardv1.VMChange{Request: &blixardv1.VMChange_CreateSecret{CreateSecret: replacement}}
			resp, err := try(ctx, api, &blixardv1.PlanVMsRequest{Changes: []*blixardv1.VMChange{change}})
			if err != nil {
				return err
			}
			if resp.Outcomes[0].Unchanged {
				cluster.CurrentSecrets[wanted.Name] = version.Name
			}
		}
	}
	return nil
}

// try has the cluster try changes on a copy of its state. The response has an outcome for each.
func try(ctx context.Context, api client.API, req *blixardv1.PlanVMsRequest) (*blixardv1.PlanVMsResponse, error) {
	req.BeforeUpload = true
	resp, err := api.VM.PlanVMs(ctx, req)
	if err != nil {
		return nil, err
	}
	if len(resp.Outcomes) != len(req.Changes) {
		return nil, fmt.Errorf("the server has planned %d changes instead of %d", len(resp.Outcomes), len(req.Changes))
	}
	return resp, nil
}

// Blocked returns the first VM of a service that the cluster would refuse, or has no host for. The result may be nil.
func Blocked(g *rollout.Group) *rollout.Change {
	for _, c := range g.VMs {
		if c.IsBlocked() {
			return c
		}
	}
	return nil
}
