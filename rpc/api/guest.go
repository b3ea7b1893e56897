package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/placement"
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
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// guestService finds a VM's host in the local state, so that guests can be reached without a quorum.
// The server then calls the same procedure on that host, with the VM's uid.
type guestService struct {
	store   backend.Store
	hosts   *hostapi.Client
	guests  Guests
	auditor *gate.Auditor
}

// NewGuestService returns GuestService of the public API.
func NewGuestService(store backend.Store, hosts *hostapi.Client, guests Guests, auditor *gate.Auditor) blixardv1connect.GuestServiceHandler {
	return guestService{store, hosts, guests, auditor}
}

// Guests reaches the VMs on this host. Users see the texts of the errors, also on a node that is not a host.
type Guests interface {
	// Stats lists the running VMs, without their names.
	Stats(ctx context.Context) []*blixardv1.VMStats
	// WithAgent waits until the agent of a VM responds, and calls do with its connection.
	WithAgent(ctx context.Context, uid string, do func(*agent.Client) error) error
	WriteConsole(ctx context.Context, uid string, data []byte) error
}

// allGuests is the uid in a forwarded call of ListVMStats.
const allGuests = "all"

// forwardedUID returns the VM's uid if a server has forwarded the call to this host.
func forwardedUID(ctx context.Context) string {
	call, _ := connect.CallInfoForHandlerContext(ctx)
	return gate.ForwardedUID(ctx, call.RequestHeader())
}

const maxConsoleInput = 64 << 10

func (s guestService) WriteVMConsole(
	ctx context.Context, req *blixardv1.WriteVMConsoleRequest,
) (*blixardv1.WriteVMConsoleResponse, error) {
	if n := len(req.Data); n > maxConsoleInput {
		return nil, apierr.Invalid("data", fmt.Sprintf("%d bytes are too many", n), "send at most 65536 at a time")
	}

	return &blixardv1.WriteVMConsoleResponse{}, s.callGuest(ctx, guestCall{
		name:      req.Name,
		auditKind: logv1.AuditKind_AUDIT_KIND_CONSOLE,
		isTyping:  len(req.Data) > 0,
		local:     func(ctx context.Context, uid string) error { return s.guests.WriteConsole(ctx, uid, req.Data) },
		remote: func(ctx context.Context, host blixardv1connect.GuestServiceClient) error {
			_, err := host.WriteVMConsole(ctx, req)
			return err
		},
	})
}

func (s guestService) SignalVM(ctx context.Context, req *blixardv1.SignalVMRequest) (*blixardv1.SignalVMResponse, error) {
	if abi.ParseSignal(req.Signal) == 0 {
		return nil, apierr.Invalid("signal", fmt.Sprintf("%.40q is not a signal", req.Signal), "use a name such as SIGHUP")
	}

	return &blixardv1.SignalVMResponse{}, s.callGuest(ctx, guestCall{
		name:      req.Name,
		uid:       req.Uid,
		auditKind: logv1.AuditKind_AUDIT_KIND_SIGNAL,
		withAgent: func(ctx context.Context, c *agent.Client) error { return c.SignalMain(ctx, req.Signal) },
		remote: func(ctx context.Context, host blixardv1connect.GuestServiceClient) error {
			_, err := host.SignalVM(ctx, req)
			return err
		},
	})
}

func (s guestService) ListVMProcesses(
	ctx context.Context, req *blixardv1.ListVMProcessesRequest,
) (*blixardv1.ListVMProcessesResponse, error) {
	out := &blixardv1.ListVMProcessesResponse{}
	err := s.callGuest(ctx, guestCall{
		name:      req.Name,
		uid:       req.Uid,
		auditKind: logv1.AuditKind_AUDIT_KIND_PROCESSES,
		withAgent: func(ctx context.Context, c *agent.Client) error {
			list, err := c.ListProcesses(ctx)
			for _, p := range list {
				out.Processes = append(out.Processes, &blixardv1.GuestProcess{
					Pid:       p.PID,
					ParentPid: p.ParentPID,
					User:      p.User,
					Terminal:  p.Terminal,
					Age:       durationpb.New(p.Age),
					CpuTime:   durationpb.New(p.CPUTime),
					Command:   p.Command,
				})
			}
			return err
		},
		remote: func(ctx context.Context, host blixardv1connect.GuestServiceClient) (err error) {
			out, err = host.ListVMProcesses(ctx, req)
			return err
		},
	})
	return out, err
}

// checkNotPaused rejects a paused VM, because a call to its agent would only time out. The local
// state may lag, so a linearizable read confirms the pause.
func (s guestService) checkNotPaused(ctx context.Context, vm *logv1.VM) error {
	if !isPaused(vm) {
		return nil
	}

	if current, err := s.store.VM(ctx, vm.Name, backend.Linearizable); err != nil || !isPaused(current.VM) {
		return nil // the call itself reports any error
	}
	return apierr.FailedPrecondition(fmt.Sprintf("the VM %s is paused, so nothing in it can answer", vm.Name),
		"'blixard vm resume "+vm.Name+"' first")
}

func isPaused(vm *logv1.VM) bool {
	return vm.GetPaused() && vm.GetStatus().GetPhase() == logv1.Phase_PHASE_PAUSED
}

// guestCall is a call that the host of a VM carries out.
type guestCall struct {
	name, uid string // an empty uid matches each VM
	// auditKind is unset for a call that leaves no event. With isTyping, the call may continue an earlier access.
	auditKind logv1.AuditKind
	isTyping  bool
	// One of local and withAgent is set, and is called on the host.
	local     func(ctx context.Context, uid string) error
	withAgent func(context.Context, *agent.Client) error
	// remote is called on other nodes.
	remote func(context.Context, blixardv1connect.GuestServiceClient) error
}

// checkContainer requires that a call for the agent of a pod names one of its containers, and that no other call names one.
func (call guestCall) checkContainer(vm *logv1.VM) error {
	_, name := bootspec.SplitName(call.name)
	if err := apierr.From(record.CheckContainer(vm, name)); err != nil {
		return err
	}

	isForConsole := call.withAgent == nil
	if isForConsole && name != "" {
		return apierr.Invalid("name", "a container has no console of its own", "use the name of its pod, "+vm.Name)
	}
	if isForConsole || name != "" || !bootspec.IsPod(vm.Spec) {
		return nil
	}

	var names []string
	for _, container := range bootspec.Containers(vm.Spec) {
		names = append(names, bootspec.JoinName(vm.Name, container.Name))
	}
	return apierr.Invalid("name", "the VM "+vm.Name+" is a pod", "name one of its containers: "+strings.Join(names, ", "))
}

// callGuest carries out a call on the VM's host, and returns an error for the client.
func (s guestService) callGuest(ctx context.Context, call guestCall) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	if uid := forwardedUID(ctx); uid != "" {
		return s.callLocally(ctx, uid, call)
	}

	vmName, _ := bootspec.SplitName(call.name)
	vm, host, err := s.findGuest(ctx, vmName, call.uid)
	if err != nil {
		return err
	}
	if err := call.checkContainer(vm); err != nil {
		return err
	}
	if call.withAgent != nil {
		if err := s.checkNotPaused(ctx, vm); err != nil {
			return err
		}
	}

	if err := s.recordAuditEvent(ctx, vm, host, call); err != nil {
		return err
	}

	if host.Id == s.store.Identity().ID {
		return s.callLocally(ctx, vm.Uid, call)
	}
	return s.callRemotely(ctx, vm, host, call)
}

func (s guestService) recordAuditEvent(ctx context.Context, vm *logv1.VM, host *logv1.Node, call guestCall) error {
	isRecorded := call.isTyping && s.auditor.IsAtConsole(ctx, vm.Uid)
	if call.auditKind == logv1.AuditKind_AUDIT_KIND_UNSPECIFIED || isRecorded {
		return nil
	}
	return s.auditor.Begin(ctx, &logv1.RecordAuditEventOp{Kind: call.auditKind, Name: call.name, VmUid: vm.Uid, Node: host.Name})
}

func (s guestService) callRemotely(ctx context.Context, vm *logv1.VM, host *logv1.Node, call guestCall) error {
	err := call.remote(ctx, s.hosts.Guest(host, vm.Uid))
	hasResponded := err == nil || connect.IsWireError(err)
	if hasResponded || ctx.Err() != nil {
		return err
	}
	return apierr.Unavailable(
		fmt.Sprintf("the VM %s is on the host %s (%s), which does not respond: %v", vm.Name, host.Name, host.Address, errors.Unwrap(err)),
		"see 'blixard node get "+host.Name+"'; repeat the command when the VM has moved")
}

func (s guestService) callLocally(ctx context.Context, uid string, call guestCall) error {
	var err error
	if call.local != nil {
		err = call.local(ctx, uid)
	} else {
		_, container := bootspec.SplitName(call.name)
		err = s.guests.WithAgent(ctx, uid, func(c *agent.Client) error { return call.withAgent(ctx, c.Container(container)) })
	}
	if err == nil || ctx.Err() != nil {
		return err
	}

	hasCode := apierr.Code(err) != 0 || errors.As(err, new(*connect.Error))
	if hasCode {
		return err
	}
	isFromAgent := errors.As(err, new(agent.Error))
	if isFromAgent && bootspec.IsContainerName(call.name) {
		return apierr.FailedPrecondition(fmt.Sprintf("in %s: %v", call.name, err), "'blixard vm get "+call.name+"' shows its state")
	}
	if isFromAgent {
		return apierr.FailedPrecondition(fmt.Sprintf("in the VM %s: %v", call.name, err), "")
	}
	return guestUnavailable(call.name, err.Error())
}

func guestUnavailable(name, reason string) error {
	return apierr.FailedPrecondition(fmt.Sprintf("the VM %s: %s", name, reason), "'blixard vm get "+name+"' shows its state")
}

// findGuest returns a VM and its host, if the caller may enter that VM.
func (s guestService) findGuest(ctx context.Context, name, uid string) (*logv1.VM, *logv1.Node, error) {
	one, err := s.store.VM(ctx, name, backend.Stale)
	isFound := err == nil && one.Node != nil && matchesFilter(one.VM.Uid, uid)
	if !isFound {
		// The local state may lag.
		one, err = s.store.VM(ctx, name, backend.Linearizable)
		if err != nil {
			return nil, nil, err
		}
	}

	if !matchesFilter(one.VM.Uid, uid) {
		return nil, nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "uid", "the VM "+name+" has another uid", "")
	}
	projectClaim := access.ProjectClaim{Claim: index.Claim{Kind: index.ClaimVM, Name: name}, Project: one.Project}
	if err := apierr.From(gate.CallerOf(ctx).AllowedProjectClaim(projectClaim)); err != nil {
		return nil, nil, err
	}
	if err := gate.Require(ctx, access.ReachHost); err != nil && one.IsGuarded {
		return nil, nil, err
	}
	if one.Node == nil {
		return nil, nil, apierr.FailedPrecondition(fmt.Sprintf("the VM %s has no host", name), "'blixard vm explain "+name+"' shows the reason")
	}
	return one.VM, one.Node, gate.RequireEntry(ctx, one, s.store.Identity().ID)
}

// statsTimeout limits the wait for hosts that don't respond.
const statsTimeout = 3 * time.Second

func (s guestService) ListVMStats(ctx context.Context, req *blixardv1.ListVMStatsRequest) (*blixardv1.ListVMStatsResponse, error) {
	if forwardedUID(ctx) != "" {
		return &blixardv1.ListVMStatsResponse{Vms: s.localStats(ctx, req.Names)}, nil
	}
	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return nil, err
	}
	return s.collectStats(ctx, view, req.Names)
}

// collectStats queries the hosts of the named VMs, or of all VMs if names is empty.
func (s guestService) collectStats(ctx context.Context, view *cluster.State, names []string) (*blixardv1.ListVMStatsResponse, error) {
	containersByHost, err := hostsOfVMs(view, names)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()
	var wait sync.WaitGroup
	var mu sync.Mutex
	out := &blixardv1.ListVMStatsResponse{}
	for id, containers := range containersByHost {
		host := view.Node(id)
		if host == nil {
			continue
		}
		wait.Go(func() {
			reported, err := s.statsOf(ctx, host, containers)

			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				out.UnreachableNodes = append(out.UnreachableNodes, host.Name)
				return
			}
			out.Vms = append(out.Vms, completeStats(view, host, reported, names)...)
		})
	}
	wait.Wait()

	slices.Sort(out.UnreachableNodes)
	slices.SortFunc(out.Vms, func(a, b *blixardv1.VMStats) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), strings.Compare(a.Node, b.Node))
	})
	// A host can repeat a VM.
	out.Vms = slices.CompactFunc(out.Vms, func(a, b *blixardv1.VMStats) bool { return a.Name == b.Name && a.Node == b.Node })
	return out, nil
}

// hostsOfVMs returns the ids of the hosts of the named VMs, or of all VMs if names is empty. Each has those of its
// containers that are named, as UID/CONTAINER.
func hostsOfVMs(view *cluster.State, names []string) (map[uint64][]string, error) {
	hosts := map[uint64][]string{}
	if len(names) == 0 {
		view.VMs("", func(vm *logv1.VM) bool {
			hosts[vm.Placement.GetNodeId()] = nil
			return true
		})
		return hosts, nil
	}

	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		vmName, container := bootspec.SplitName(name)
		vm := view.VM(vmName)
		if vm == nil {
			return nil, backend.NotFound(text.VMNotFound, vmName)
		}
		if err := apierr.From(record.CheckContainer(vm, container)); err != nil {
			return nil, err
		}

		id := vm.Placement.GetNodeId()
		containers := hosts[id]
		if container != "" {
			containers = append(containers, bootspec.JoinName(vm.Uid, container))
		}
		hosts[id] = containers
	}
	return hosts, nil
}

// completeStats returns the reports of a host for the named VMs, or for all if names is empty, with the fields that
// only the state has.
func completeStats(view *cluster.State, host *logv1.Node, reported []*blixardv1.VMStats, names []string) (list []*blixardv1.VMStats) {
	for _, stats := range reported {
		vm := view.VMByUID(stats.Uid)
		if vm == nil || record.PlacementOn(vm, host.Id) == nil { // a host can report any uid
			continue
		}
		container := vmspec.ContainerNamed(vm.Spec, stats.Name) // nil for a whole VM
		stats.Name = bootspec.JoinName(vm.Name, container.GetName())
		if len(names) > 0 && !slices.Contains(names, stats.Name) {
			continue
		}

		stats.Node = host.Name
		stats.Vcpus = cmp.Or(container.GetVcpus(), max(vm.GetPlacement().GetVcpus(), vm.Spec.GetVcpus()))

		resources := record.ResourcesOf(vm.Placement)
		stats.MemoryBytes = cmp.Or(container.GetMemoryBytes(), (resources.MemoryMiB+resources.GrowthMiB)*mib)
		if container == nil { // hosts reserve only for whole VMs
			stats.MemoryReservedBytes = placement.HostOf(host, 0).MemoryOf(resources) * mib
			stats.MemoryExcess = vmspec.MemoryExcess(vm)
		}
		list = append(list, stats)
	}
	return list
}

func (s guestService) statsOf(ctx context.Context, host *logv1.Node, containers []string) ([]*blixardv1.VMStats, error) {
	if host.Id == s.store.Identity().ID {
		return s.localStats(ctx, containers), nil
	}
	if s.hosts.IsSilent(host) {
		return nil, errors.New("the host does not respond to the cluster")
	}

	// This suffices for 10,000 VMs on one host. The list of a hostile host needs a hundred times its size in memory.
	const maxBytes = 1 << 20
	r, err := s.hosts.Guest(host, allGuests, connect.WithReadMaxBytes(maxBytes)).ListVMStats(ctx, &blixardv1.ListVMStatsRequest{Names: containers})
	return r.GetVms(), err
}

// localStats returns the stats of all VMs of this host, and of the containers UID/CONTAINER, with only CONTAINER as their name.
func (s guestService) localStats(ctx context.Context, containers []string) []*blixardv1.VMStats {
	list := s.guests.Stats(ctx)

	// A silent guest must not make its host seem unreachable.
	ctx, cancel := context.WithTimeout(ctx, statsTimeout*2/3)
	defer cancel()
	ofContainers := make([]*blixardv1.VMStats, len(containers))
	var wait sync.WaitGroup
	for i, name := range containers {
		wait.Go(func() { ofContainers[i] = s.containerStats(ctx, name) })
	}
	wait.Wait()

	return slices.Concat(list, slices.DeleteFunc(ofContainers, func(stats *blixardv1.VMStats) bool { return stats == nil }))
}

// containerStats returns nil if the container does not run, or its guest does not respond.
func (s guestService) containerStats(ctx context.Context, name string) *blixardv1.VMStats {
	uid, container := bootspec.SplitName(name)
	var usage agent.Usage
	err := s.guests.WithAgent(ctx, uid, func(c *agent.Client) (err error) {
		usage, err = c.Container(container).ReadUsage(ctx)
		return err
	})
	if err != nil {
		return nil
	}

	return &blixardv1.VMStats{
		Uid:                  uid,
		Name:                 container,
		Clock:                durationpb.New(usage.Age),
		CpuTime:              durationpb.New(usage.CPUTime),
		MemoryUsedBytes:      usage.MemoryBytes,
		NetworkReceivedBytes: usage.ReceivedBytes,
		NetworkSentBytes:     usage.SentBytes,
		ProcessCount:         usage.Tasks,
	}
}
