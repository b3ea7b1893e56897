package api

import (
	"context"
	"iter"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/resource"
)

// SpecCheck runs further checks on a valid spec that need a program such as Nix. An *apierr.Refusal rejects the spec.
type SpecCheck func(context.Context, *blixardv1.VMSpec) error

type vmService struct {
	editor
	hosts   *hostapi.Client
	keys    Sealer
	checkVM SpecCheck
	survey  *backend.Survey
}

// NewVMService returns VMService of the public API. check may be nil.
func NewVMService(
	store backend.Store, changes *gate.Submitter, hosts *hostapi.Client, keys Sealer, check SpecCheck, survey *backend.Survey,
) blixardv1connect.VMServiceHandler {
	return vmService{editor{store, changes}, hosts, keys, check, survey}
}

func (s vmService) CreateVM(ctx context.Context, req *blixardv1.CreateVMRequest) (*blixardv1.VM, error) {
	cmd, err := s.createCommand(ctx, req)
	if err != nil {
		return nil, err
	}
	convert := func(resp *logv1.Response) *blixardv1.VM { return s.convertCreated(ctx, req, resp.GetVm()) }
	return submitChange(ctx, s.changes, req, cmd, convert)
}

// convertCreated is convertVM for the answer to a create. It reads the state only if other records add to the answer,
// because a frozen state makes the Apply of the next create about three times as expensive.
func (s vmService) convertCreated(ctx context.Context, req *blixardv1.CreateVMRequest, vm *logv1.VM) *blixardv1.VM {
	isNamed := func(hold *logv1.VolumeHold) bool { return hold.OwnDisk == "" }
	hasOnlyNewDisks := req.TakeOver == nil && !slices.ContainsFunc(vm.Volumes, isNamed)
	hasCopies := vm.Spec.Copies > 1 || len(vm.CopyNodes) > 0
	if !hasOnlyNewDisks || hasCopies {
		return s.convertVM(ctx, vm)
	}

	// A new disk gets its host together with its VM.
	out := resource.VM(vm, nodeNames(ctx, s.store))
	isDeployed := req.Annotations[vmspec.RecordAnnotation] != ""
	for _, disk := range out.Status.Disks {
		disk.Node = out.Status.Node
		disk.Ephemeral = vmspec.AllowsEphemeralDisks(vm.Spec, isDeployed)
	}
	return out
}

// createCommand validates a request, and returns its command.
func (s vmService) createCommand(ctx context.Context, req *blixardv1.CreateVMRequest) (*logv1.Command, error) {
	name := req.Name
	if name == "" && req.NamePrefix != "" {
		name = req.NamePrefix + "0123456789" // about as long as what is appended
	}
	if err := s.validateSpec(ctx, name, req.Spec); err != nil {
		return nil, err
	}
	if req.Stopped && req.AwaitClient {
		return nil, apierr.Invalid("await_client", "a stopped VM does not start its program", "set it in StartVM")
	}

	op := &logv1.CreateVMOp{
		Name:         req.Name,
		NamePrefix:   req.NamePrefix,
		Spec:         req.Spec,
		Stopped:      req.Stopped,
		AwaitClient:  req.AwaitClient,
		ValidateOnly: req.ValidateOnly,
		BeforeUpload: req.BeforeUpload,

		ReuseOriginals:    req.ReuseOriginals,
		StoppedContainers: req.StoppedContainers,
	}
	if req.TakeOver != nil {
		op.TakeOver = &logv1.TakeOver{Node: req.TakeOver.Node, Directory: req.TakeOver.Directory}
	}
	return &logv1.Command{Project: req.Project, Tags: tagsOf(req.Labels, req.Annotations), Op: &logv1.Command_CreateVm{CreateVm: op}}, nil
}

func (s vmService) GetVM(ctx context.Context, req *blixardv1.GetVMRequest) (*blixardv1.VM, error) {
	name, container, refusal := vmspec.ParseContainerName(req.Name)
	if refusal != nil {
		return nil, apierr.From(refusal)
	}
	one, err := s.store.VM(ctx, name, req.Stale)
	if err != nil {
		return nil, withSuspendedVMs(s.store.Status(), err)
	}
	if err := apierr.From(record.CheckContainer(one.VM, container)); err != nil {
		return nil, err
	}

	var vm *blixardv1.VM
	if req.Rehearse {
		view := s.localState(ctx)
		vm = resource.VMAtRisk(view, one.VM, s.survey.Forecast(ctx, view)(one.VM))
	} else {
		vm = s.convertVM(ctx, one.VM)
	}
	if req.Stale {
		showLocalSuspensions(s.store.Status(), vm)
	}
	return resource.Container(vm, container), nil
}

func (s vmService) ListVMs(ctx context.Context, req *blixardv1.ListVMsRequest) (*blixardv1.ListVMsResponse, error) {
	p, err := listPage(ctx, s.store, req, func(view *cluster.State, after string, add func(string, *blixardv1.VM) bool) {
		for vm := range candidateVMs(view, after, req) {
			if !matchesVM(req, vm) {
				continue
			}
			if !add(vm.Name, resource.VMIn(view, view.WithDerivedStatus(vm))) {
				return
			}
		}
	})
	if err != nil {
		return nil, withSuspendedVMs(s.store.Status(), err)
	}

	if req.Stale {
		showLocalSuspensions(s.store.Status(), p.items...)
	}
	return &blixardv1.ListVMsResponse{Vms: p.items, NextPageToken: p.next, Revision: p.revision}, nil
}

// matchesVM reports whether a VM has the labels, the port and the project of a request.
func matchesVM(req *blixardv1.ListVMsRequest, vm *logv1.VM) bool {
	if !matchesLabels(vm.GetTags().GetLabels(), req.Labels) {
		return false
	}
	if req.HostPort != 0 && !publishes(vm.Spec, req.HostPort, lastHostPort(req)) {
		return false
	}
	return matchesFilter(vm.Project, req.Project)
}

// candidateVMs yields the VMs after a name that are on the node of a request, and may match its other filters.
func candidateVMs(view *cluster.State, after string, req *blixardv1.ListVMsRequest) iter.Seq[*logv1.VM] {
	var list []*logv1.VM
	switch {
	case req.Node != "":
		view.Placed(view.NodeByName(req.Node).GetId(), func(vm *logv1.VM) bool {
			if vm.Name > after && vm.Placement.GetNode() == req.Node {
				list = append(list, vm)
			}
			return true
		})
	case req.HostPort != 0:
		for _, term := range index.NearPorts(req.HostPort, lastHostPort(req)) {
			list = slices.AppendSeq(list, cluster.Find[*logv1.VM](view, after, term))
		}
	case req.Project != "":
		terms := append(index.Labels(req.Labels), index.OfProject(req.Project))
		return cluster.Find[*logv1.VM](view, after, terms...)
	case len(req.Labels) > 0:
		return cluster.Find[*logv1.VM](view, after, index.Labels(req.Labels)...)
	default:
		return func(yield func(*logv1.VM) bool) { view.VMs(after, yield) }
	}

	slices.SortFunc(list, func(a, b *logv1.VM) int { return strings.Compare(a.Name, b.Name) })
	return slices.Values(slices.Compact(list))
}

// lastHostPort returns the end of the range of ports in a request.
func lastHostPort(req *blixardv1.ListVMsRequest) uint32 {
	count := max(req.HostPortCount, 1)
	last := uint64(req.HostPort) + uint64(count) - 1
	return uint32(min(last, math.MaxUint16))
}

// publishes reports whether a spec has a host port from first to last.
func publishes(spec *blixardv1.VMSpec, first, last uint32) bool {
	for _, nic := range spec.NetworkInterfaces() {
		for _, port := range nic.Ports {
			if port.HostPort <= last && first <= vmspec.LastPort(vmspec.HostPorts(port)) {
				return true
			}
		}
	}
	return false
}

func (s vmService) UpdateVM(ctx context.Context, req *blixardv1.UpdateVMRequest) (*blixardv1.VM, error) {
	cmd, err := s.updateCommand(ctx, req, req.ValidateOnly)
	if err != nil {
		return nil, err
	}
	return s.changeVM(ctx, req, cmd)
}

// updateCommand validates a request, and returns its command.
func (s vmService) updateCommand(ctx context.Context, req *blixardv1.UpdateVMRequest, validateOnly bool) (*logv1.Command, error) {
	tags, fields, err := splitUpdate(req)
	if err != nil {
		return nil, err
	}

	changesSpec := len(fields) > 0
	if len(req.UpdateMask) == 0 {
		changesSpec = req.Spec != nil
	}
	changesVM := changesSpec || req.Switch || req.ResolveImage || len(req.DetachPaths) > 0 || len(req.ReuseOriginals) > 0
	if !changesVM && !validateOnly {
		cmd := patchTags(logv1.Kind_KIND_VM, req.Name, tags)
		cmd.Project = req.Project
		return cmd, nil
	}

	if err := s.validateUpdate(ctx, req, fields); err != nil {
		return nil, err
	}
	op := &logv1.UpdateVMOp{
		Name:         req.Name,
		Spec:         req.Spec,
		Merge:        true,
		Fields:       fields,
		ValidateOnly: validateOnly,
		Restart:      req.Restart,
		Switch:       req.Switch,
		ResolveImage: req.ResolveImage,
		DetachPaths:  req.DetachPaths,

		ReuseOriginals:    req.ReuseOriginals,
		StoppedContainers: req.StoppedContainers,
	}
	return &logv1.Command{Project: req.Project, Tags: tags, Op: &logv1.Command_UpdateVm{UpdateVm: op}}, nil
}

// validateUpdate rejects an invalid change of a spec early. The final check is in Apply, which merges
// the change with the newest spec.
func (s vmService) validateUpdate(ctx context.Context, req *blixardv1.UpdateVMRequest, fields []string) error {
	one, err := s.store.VM(ctx, req.Name, backend.Linearizable)
	if isNotFound(err) {
		// The request may still have been executed before, so only its mask can be checked.
		_, _, refusal := vmspec.Merge(nil, req.Spec, fields)
		return apierr.From(refusal)
	}
	if err != nil {
		return err
	}

	merged, _, refusal := vmspec.Merge(record.WrittenSpec(one.VM), req.Spec, fields)
	if refusal != nil {
		return apierr.From(refusal)
	}
	return s.validateSpec(ctx, req.Name, merged)
}

func (s vmService) DeleteVM(ctx context.Context, req *blixardv1.DeleteVMRequest) (*blixardv1.VM, error) {
	grace, err := stopGraceMs(req.StopGrace)
	if err != nil {
		return nil, err
	}
	op := &logv1.DeleteVMOp{Name: req.Name, Volumes: req.DeleteVolumes, KeepDisks: req.KeepDisks, Purge: req.Purge, StopGraceMs: grace}
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: op}})
}

// stopGraceMs converts the grace period of a request, which may be nil.
func stopGraceMs(grace *durationpb.Duration) (*uint32, error) {
	if grace == nil {
		return nil, nil
	}

	ms := grace.AsDuration().Milliseconds()
	if ms < 0 || ms > vmspec.MaxGraceMs {
		return nil, apierr.Invalid("stop_grace", grace.AsDuration().String()+" is out of range", "use at most 10 min")
	}
	return new(uint32(ms)), nil
}

func (s vmService) StartVM(ctx context.Context, req *blixardv1.StartVMRequest) (*blixardv1.VM, error) {
	op := &logv1.PowerOp{Run: true, NewDisks: req.NewDisks, AwaitClient: req.AwaitClient}
	return s.changePower(ctx, req, op)
}

func (s vmService) StopVM(ctx context.Context, req *blixardv1.StopVMRequest) (*blixardv1.VM, error) {
	grace, err := stopGraceMs(req.StopGrace)
	if err != nil {
		return nil, err
	}
	return s.changePower(ctx, req, &logv1.PowerOp{StopGraceMs: grace})
}

func (s vmService) RestartVM(ctx context.Context, req *blixardv1.RestartVMRequest) (*blixardv1.VM, error) {
	grace, err := stopGraceMs(req.StopGrace)
	if err != nil {
		return nil, err
	}
	op := &logv1.PowerOp{
		Run:            true,
		Restart:        true,
		StopGraceMs:    grace,
		AwaitClient:    req.AwaitClient,
		KeepKernel:     req.KeepKernel,
		KeepContainers: req.KeepContainers,
	}
	return s.changePower(ctx, req, op)
}

// changePower submits op for the VM or the container that a request names.
func (s vmService) changePower(ctx context.Context, req namedRequest, op *logv1.PowerOp) (*blixardv1.VM, error) {
	name, container, refusal := vmspec.ParseContainerName(req.GetName())
	if refusal != nil {
		return nil, apierr.From(refusal)
	}
	op.Name = name
	op.Container = container

	cmd := &logv1.Command{Op: &logv1.Command_Power{Power: op}}
	return submitChange(ctx, s.changes, req, cmd, func(resp *logv1.Response) *blixardv1.VM {
		return resource.Container(s.convertVM(ctx, resp.GetVm()), container)
	})
}

func (s vmService) PauseVM(ctx context.Context, req *blixardv1.PauseVMRequest) (*blixardv1.VM, error) {
	op := &logv1.PauseOp{Name: req.Name, Paused: true}
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_Pause{Pause: op}})
}

func (s vmService) ResumeVM(ctx context.Context, req *blixardv1.ResumeVMRequest) (*blixardv1.VM, error) {
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_Pause{Pause: &logv1.PauseOp{Name: req.Name}}})
}

func (s vmService) RollbackVM(ctx context.Context, req *blixardv1.RollbackVMRequest) (*blixardv1.VM, error) {
	op := &logv1.RollbackVMOp{Name: req.Name, SpecGeneration: req.Generation, Restart: req.Restart, ReuseOriginals: req.ReuseOriginals}
	return s.changeVM(ctx, req, &logv1.Command{Tags: tagsOf(nil, req.Annotations), Op: &logv1.Command_RollbackVm{RollbackVm: op}})
}

func (s vmService) BuildVM(ctx context.Context, req *blixardv1.BuildVMRequest) (*blixardv1.VM, error) {
	op := &logv1.BuildVMOp{Name: req.Name, Refresh: req.Refresh, Prebuild: req.Prebuild, Restart: req.Restart}
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_BuildVm{BuildVm: op}})
}

const maxMigrationTimeout = 24 * time.Hour

func (s vmService) MigrateVM(ctx context.Context, req *blixardv1.MigrateVMRequest) (*blixardv1.VM, error) {
	timeoutMs := req.GetTimeout().AsDuration().Milliseconds()
	if timeoutMs < 0 || timeoutMs > maxMigrationTimeout.Milliseconds() {
		return nil, apierr.Invalid("timeout", "the value is out of range", "use 1 s to 24 h")
	}

	op := &logv1.MigrateVMOp{
		Name:         req.Name,
		To:           req.Node,
		Offline:      req.Offline,
		TimeoutMs:    uint32(timeoutMs),
		ValidateOnly: req.ValidateOnly,
	}
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_MigrateVm{MigrateVm: op}})
}

func (s vmService) CancelVMMigration(ctx context.Context, req *blixardv1.CancelVMMigrationRequest) (*blixardv1.VM, error) {
	op := &logv1.CancelMigrationOp{Name: req.Name, Id: req.MigrationId}
	return s.changeVM(ctx, req, &logv1.Command{Op: &logv1.Command_CancelMigration{CancelMigration: op}})
}

func (s vmService) ListVMGenerations(
	ctx context.Context, req *blixardv1.ListVMGenerationsRequest,
) (*blixardv1.ListVMGenerationsResponse, error) {
	one, err := s.store.VM(ctx, req.Name, req.Stale)
	if err != nil {
		return nil, err
	}
	generations := resource.Generations(one.VM, one.History)
	if vmspec.NixBuilt(one.VM.Spec) {
		view := s.localState(ctx)
		for _, generation := range generations {
			resource.AddHolders(view, generation.Build)
		}
	}
	out := &blixardv1.ListVMGenerationsResponse{Generations: generations}

	// The answer does not name the VM, so gate.Reduce can't decide this.
	if gate.RequireWholeVM(ctx, one.Project, one.IsGuarded) != nil {
		return resource.Reduce(out), nil
	}
	return out, nil
}

func (s vmService) ExplainVM(ctx context.Context, req *blixardv1.ExplainVMRequest) (*blixardv1.ExplainVMResponse, error) {
	// A container is where its pod is.
	name, _, _ := vmspec.ParseContainerName(req.Name) // Find reports an invalid name
	view, vm, err := backend.Find(ctx, s.store, name, req.Stale, (*cluster.State).VM, text.VMNotFound)
	if err != nil {
		return nil, err
	}
	out := view.ExplainWithForecast(quotable(ctx, view, vm), int(req.MaxHosts), s.survey.Forecast(ctx, view))

	verdicts := resource.Verdicts(out.GetVerdicts())
	if record.NeedsHost(vm) {
		addObstacleKeys(verdicts, view, vm)
	}
	return &blixardv1.ExplainVMResponse{Summary: withDiskNames(out.GetSummary(), view, out.Vm), Verdicts: verdicts, Ties: view.Ties(vm)}, nil
}

// quotable returns the record of a VM with only those messages that a sentence for the caller may quote.
func quotable(ctx context.Context, view *cluster.State, vm *logv1.VM) *logv1.VM {
	if gate.RequireWholeVM(ctx, vm.Project, access.IsGuarded(view, vm)) != nil {
		return resource.WithoutCauses(vm)
	}
	return vm
}

// withDiskNames returns a text about a VM with VM/DISK in place of the volumes of its own disks.
func withDiskNames(message string, view *cluster.State, vm *logv1.VM) string {
	for _, volume := range view.OwnVolumes(vm) {
		message = strings.ReplaceAll(message, volume.Name, view.ShownVolumeName(volume))
	}
	return message
}

// addObstacleKeys adds to each verdict what keeps an unplaced VM off that host.
func addObstacleKeys(verdicts []*blixardv1.PlacementVerdict, view *cluster.State, vm *logv1.VM) {
	pending := map[string]*blixardv1.PlacementVerdict{}
	for _, verdict := range verdicts {
		pending[verdict.Node] = verdict
	}

	for node, obstacles := range view.Obstacles(vm) {
		if verdict := pending[node.Name]; verdict != nil {
			for _, obstacle := range obstacles {
				verdict.ObstacleKeys = append(verdict.ObstacleKeys, text.NameOf(obstacle.Text()))
			}
			delete(pending, node.Name)
		}
		if len(pending) == 0 { // the request may be for a few of many hosts
			return
		}
	}
}

// validateSpec rejects a spec before it is proposed, with the checks of Apply and with checkVM.
func (s vmService) validateSpec(ctx context.Context, name string, spec *blixardv1.VMSpec) error {
	if err := apierr.From(vmspec.ValidateVM(name, spec)); err != nil {
		return err
	}
	if s.checkVM == nil {
		return nil
	}

	// Nix must not read a spec that the caller may not use.
	if err := gate.Require(ctx, access.ReachHost); err != nil && vmspec.HasHostAccess(spec) {
		return err
	}
	return s.checkVM(ctx, spec)
}
