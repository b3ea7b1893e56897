// Package deploy plans and executes a deploy through the public API. Package rpc/deploy/rollout makes all decisions.
// Nothing here needs a terminal or a local file.
package deploy

import (
	"cmp"
	"context"
	"fmt"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// ProjectOf converts the project of compose or spec files. The result shares its specs with f.
func ProjectOf(f *specfile.Project) *rollout.Project {
	out := &rollout.Project{Name: f.Name, Skipped: f.Inactive}
	for _, s := range f.Services {
		out.Services = append(out.Services, convertService(s))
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
		Name:        s.Name,
		Spec:        s.Spec,
		Labels:      s.Labels,
		Annotations: s.Annotations,
		Replicas:    s.Replicas,
		Position:    specfile.Position{File: s.Position.File, Line: s.Position.Line}.String(),
		Update: rollout.UpdateConfig{
			Parallelism: s.Update.Parallelism,
			DelayMs:     s.Update.Delay.Milliseconds(),
			MonitorMs:   s.Update.Monitor.Milliseconds(),
			NoRollback:  s.Update.NoRollback,
			StartFirst:  s.Update.StartFirst,
		},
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
	caller, err := api.Access.CheckAccess(ctx, &blixardv1.CheckAccessRequest{Verb: "administer"})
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

	p, err := rollout.NewPlan(project, cluster, o)
	if err != nil {
		return nil, err
	}
	return p, rehearse(ctx, api, p)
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
	return &rollout.Cluster{
		VMs:      vms.Vms,
		Nodes:    nodes.GetNodes(),
		Volumes:  volumes.GetVolumes(),
		Networks: networks.GetNetworks(),
		Secrets:  secrets.GetSecrets(),
	}, nil
}

// readGenerations sets cluster.Generations, for all VMs that may belong to the project.
func readGenerations(ctx context.Context, api client.API, project *rollout.Project, cluster *rollout.Cluster) error {
	cluster.Generations = map[string][]*blixardv1.VMGeneration{}
	for _, vm := range cluster.VMs {
		if !rollout.IsMember(vm, project.Name) && !rollout.IsMember(vm, "") {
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
	for _, service := range project.Services {
		reference := service.Spec.GetImage().GetReference()
		if reference == "" {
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
			outcomes, err := try(ctx, api, asChange(replacement))
			if err != nil {
				return err
			}
			if outcomes[0].Unchanged {
				cluster.CurrentSecrets[wanted.Name] = version.Name
			}
		}
	}
	return nil
}

// try has the cluster try changes on a copy of its state, and returns an outcome for each.
func try(ctx context.Context, api client.API, changes ...*blixardv1.VMChange) ([]*blixardv1.VMOutcome, error) {
	resp, err := api.VM.PlanVMs(ctx, &blixardv1.PlanVMsRequest{Changes: changes, BeforeUpload: true})
	if err != nil {
		return nil, err
	}
	if len(resp.Outcomes) != len(changes) {
		return nil, fmt.Errorf("the server has planned %d changes instead of %d", len(resp.Outcomes), len(changes))
	}
	return resp.Outcomes, nil
}

// asChange returns a request in the form for PlanVMs, or nil if PlanVMs can't try it.
func asChange(req proto.Message) *blixardv1.VMChange {
	switch req := proto.Clone(req).(type) {
	case *blixardv1.CreateVMRequest:
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_Create{Create: req}}
	case *blixardv1.UpdateVMRequest:
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_Update{Update: req}}
	case *blixardv1.CreateVolumeRequest:
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_CreateVolume{CreateVolume: req}}
	case *blixardv1.CreateNetworkRequest:
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_CreateNetwork{CreateNetwork: req}}
	case *blixardv1.CreateSecretRequest:
		return &blixardv1.VMChange{Request: &blixardv1.VMChange_CreateSecret{CreateSecret: req}}
	}
	return nil
}

// rehearse tries all changes together, in the order of the rollout, and sets their outcomes.
func rehearse(ctx context.Context, api client.API, p *rollout.Plan) error {
	var changes []*blixardv1.VMChange
	var resources []*blixardv1.DeployItem
	for _, req := range p.Setup {
		if change := asChange(req); change != nil {
			changes = append(changes, change)
			resources = append(resources, describeResource(req))
		}
	}

	var vms []*rollout.Change
	for _, c := range p.Submissions() {
		change := asChange(p.Request(c))
		if change == nil {
			continue
		}
		if len(c.Replaces) > 0 {
			dropContested(change)
		}
		changes = append(changes, change)
		vms = append(vms, c)
	}

	outcomes, err := try(ctx, api, changes...)
	if err != nil {
		return err
	}

	for i, item := range resources {
		if refusal := outcomes[i].Refusal; refusal != nil {
			return &rollout.Error{
				What: fmt.Sprintf("cannot create the %s %s; nothing was changed", item.Kind, item.Name),
				Why:  refusal.Message,
				Next: refusal.Advice,
			}
		}
	}
	for i, c := range vms {
		c.Outcome = outcomes[len(resources)+i]

		// The deletion of the replaced VMs also frees memory, so only a refusal is reliable.
		if len(c.Replaces) > 0 {
			c.Outcome = &blixardv1.VMOutcome{Refusal: c.Outcome.Refusal}
		}
	}
	return nil
}

// dropContested removes the volumes and the ports from the change of a VM that replaces others. The rehearsal does not
// delete those VMs, so the cluster would find them in use.
func dropContested(change *blixardv1.VMChange) {
	spec := cmp.Or(change.GetCreate().GetSpec(), change.GetUpdate().GetSpec())
	if spec == nil {
		return
	}

	spec.Volumes = nil
	spec.Interfaces = nil
	if config := spec.GetFlake().GetConfig(); config != nil {
		config.Ports = nil
	}
}

// Blocked returns the first VM of a service that the cluster would refuse, or has no host for. The result may be nil.
func Blocked(g *rollout.Group) *rollout.Change {
	for _, c := range g.VMs {
		if c.Outcome.GetRefusal() != nil || c.Outcome.GetNoHostReason() != "" {
			return c
		}
	}
	return nil
}
