package rpc

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// guests implements GuestService. A server finds a VM's host in its local state, so that guests can
// be reached without a quorum. The server then calls the same procedure on that host, with the VM's
// uid.
type guests struct{ *Server }

// Guests reaches the VMs on this host. Users see the texts of the errors.
type Guests interface {
	// Stats lists the running VMs, without their names.
	Stats(ctx context.Context) []*blixardv1.VMStats
	// WithAgent waits until the agent of a VM responds, and calls do with its connection.
	WithAgent(ctx context.Context, uid string, do func(*agent.Client) error) error
	WriteConsole(ctx context.Context, uid string, data []byte) error
}

// guestHeader carries the VM's uid in calls between nodes, or allGuests for ListVMStats.
const guestHeader = "Blixard-Guest"

const allGuests = "all"

// forwardedUID returns guestHeader if the caller is a server. Such a request is handled locally.
func forwardedUID(ctx context.Context, h http.Header) (uid string) {
	if cluster.IsServer(callerOf(ctx).Node) {
		uid = h.Get(guestHeader)
	}
	return uid
}

// requestHeader returns the header of the call that a handler serves.
func requestHeader(ctx context.Context) http.Header {
	call, _ := connect.CallInfoForHandlerContext(ctx)
	return call.RequestHeader()
}

const maxConsoleInput = 64 << 10

func (s guests) WriteVMConsole(ctx context.Context, req *blixardv1.WriteVMConsoleRequest) (*blixardv1.WriteVMConsoleResponse, error) {
	if n := len(req.Data); n > maxConsoleInput {
		return nil, invalidField("data", fmt.Sprintf("%d bytes are too many", n), "send at most 65536 at a time")
	}
	return &blixardv1.WriteVMConsoleResponse{}, s.callGuest(ctx, guestCall{
		name:  req.Name,
		local: func(ctx context.Context, uid string) error { return s.cfg.Guests.WriteConsole(ctx, uid, req.Data) },
		remote: func(ctx context.Context, host blixardv1connect.GuestServiceClient) error {
			_, err := host.WriteVMConsole(ctx, req)
			return err
		},
	})
}

// checkNotPaused rejects a paused VM, because a call to its agent would only time out. The local
// state may lag, so a linearizable read confirms the pause.
func (s guests) checkNotPaused(ctx context.Context, vm *logv1.VM) error {
	if !isPaused(vm) {
		return nil
	}
	if now, err := vms(s).findVM(ctx, vm.Name, false); err != nil || !isPaused(now.VM) {
		return nil // the call itself reports any error
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", fmt.Sprintf("the VM %s is paused, so nothing in it can answer", vm.Name), "'blixard vm resume "+vm.Name+"' first")
}

func isPaused(vm *logv1.VM) bool {
	return vm.GetPaused() && vm.GetStatus().GetPhase() == logv1.Phase_PHASE_PAUSED
}

// guestCall is a call that the host of a VM carries out.
type guestCall struct {
	name, uid string // an empty uid matches each VM
	// One of local and withAgent is set, and is called on the host.
	local     func(ctx context.Context, uid string) error
	withAgent func(context.Context, *agent.Client) error
	// remote is called on other nodes.
	remote func(context.Context, blixardv1connect.GuestServiceClient) error
}

// callGuest carries out a call on the VM's host, and returns an error for the client.
func (s guests) callGuest(ctx context.Context, call guestCall) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.stopping, cancel)()
	switch err := s.routeCall(ctx, call); {
	case err != nil && s.stopping.Err() != nil:
		return apierr.Wire(s.stoppingError(), "")
	case err == nil || errors.As(err, new(*connect.Error)):
		return err
	default:
		return apierr.Wire(err, "")
	}
}

func (s guests) routeCall(ctx context.Context, call guestCall) error {
	if uid := forwardedUID(ctx, requestHeader(ctx)); uid != "" {
		return s.callLocally(ctx, uid, call)
	}
	vm, host, err := s.findGuest(ctx, call.name, call.uid)
	if err == nil && call.withAgent != nil {
		err = s.checkNotPaused(ctx, vm)
	}
	if err != nil {
		return err
	}
	if host.Id == s.cfg.Backend.Status().Identity.ID {
		return s.callLocally(ctx, vm.Uid, call)
	}
	err = call.remote(ctx, s.hostClient(host, vm.Uid))
	if err != nil && !connect.IsWireError(err) && ctx.Err() == nil {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", fmt.Sprintf("the VM %s is on the host %s (%s), which does not respond: %v", vm.Name, host.Name, host.Address, errors.Unwrap(err)),
			"see 'blixard node get "+host.Name+"'; repeat the command when the VM has moved")
	}
	return err
}

func (s guests) callLocally(ctx context.Context, uid string, call guestCall) (err error) {
	switch {
	case s.cfg.Guests == nil:
		err = errors.New("this node does not run VMs (started with --role server)")
	case call.local != nil:
		err = call.local(ctx, uid)
	default:
		err = s.cfg.Guests.WithAgent(ctx, uid, func(c *agent.Client) error { return call.withAgent(ctx, c) })
	}
	switch {
	case err == nil || ctx.Err() != nil || errors.As(err, new(*connect.Error)):
		return err
	case errors.As(err, new(agent.Error)):
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", fmt.Sprintf("in the VM %s: %v", call.name, err), "")
	}
	return guestUnavailable(call.name, err.Error())
}

func guestUnavailable(name, why string) *apierr.Refusal {
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", fmt.Sprintf("the VM %s: %s", name, why), "'blixard vm get "+name+"' shows its state")
}

// findGuest returns a VM and its host.
func (s guests) findGuest(ctx context.Context, name, uid string) (*logv1.VM, *logv1.Node, error) {
	v := vms(s)
	one, err := v.findVM(ctx, name, true)
	if err != nil || one.Node == nil || uid != "" && uid != one.VM.Uid { // our own copy may lag
		if one, err = v.findVM(ctx, name, false); err != nil {
			return nil, nil, err
		}
	}
	if uid != "" && uid != one.VM.Uid {
		return nil, nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "uid", "the VM "+name+" has another uid", "")
	}
	if one.Node == nil {
		return nil, nil, apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", fmt.Sprintf("the VM %s has no host", name), "'blixard vm explain "+name+"' shows the reason")
	}
	if mayReachHost(one) {
		err = require(ctx, cluster.ReachHost)
	}
	return one.VM, one.Node, err
}

// mayReachHost reports whether a VM reaches its host with any spec since the one that it was started
// with. A spec that is no longer in the history counts as one that does.
func mayReachHost(one *cluster.One) bool {
	running := one.VM.GetStatus().GetSpecGeneration()
	known := running == 0 || running == one.VM.SpecGeneration
	for _, g := range one.History {
		if g.SpecGeneration >= running && cluster.ReachesHost(g.Spec) {
			return true
		}
		known = known || g.SpecGeneration == running
	}
	return !known || cluster.ReachesHost(one.VM.Spec)
}

// hostClient returns the GuestService of a host, for calls about the VM with a uid.
func (s guests) hostClient(host *logv1.Node, uid string) blixardv1connect.GuestServiceClient {
	return blixardv1connect.NewGuestServiceClient(hostCaller{s.Server, uid}, s.cfg.TLS.Scheme()+"://"+host.Address, client.Plain())
}

type hostCaller struct {
	server *Server
	uid    string
}

func (c hostCaller) Do(r *http.Request) (*http.Response, error) {
	r.Header.Set(guestHeader, c.uid)
	if client.IsDuplex(r) {
		return c.server.duplex.RoundTrip(r)
	}
	return c.server.nodeClient.Do(r)
}

// statsTimeout limits the wait for hosts that don't respond.
const statsTimeout = 3 * time.Second

func (s guests) ListVMStats(ctx context.Context, req *blixardv1.ListVMStatsRequest) (*blixardv1.ListVMStatsResponse, error) {
	if forwardedUID(ctx, requestHeader(ctx)) != "" {
		out := &blixardv1.ListVMStatsResponse{}
		if s.cfg.Guests != nil {
			out.Vms = s.cfg.Guests.Stats(ctx)
		}
		return out, nil
	}
	view, err := s.readState(ctx, true)
	if err != nil {
		return nil, apierr.Wire(err, "")
	}
	out, err := s.collectStats(ctx, view, req.Names)
	return toResponse(out, "", err)
}

// collectStats queries the hosts of the named VMs, or of all VMs if names is empty.
func (s guests) collectStats(ctx context.Context, view *cluster.State, names []string) (*blixardv1.ListVMStatsResponse, error) {
	for _, n := range names {
		if view.VM(n) == nil {
			return nil, notFound(text.VMNotFound, n)
		}
	}
	hosts := map[uint64]bool{}
	view.VMs("", func(vm *logv1.VM) bool {
		if id := vm.GetPlacement().GetNodeId(); id != 0 && (len(names) == 0 || slices.Contains(names, vm.Name)) {
			hosts[id] = true
		}
		return true
	})
	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()
	var wait sync.WaitGroup
	var mu sync.Mutex
	out := &blixardv1.ListVMStatsResponse{}
	for id := range hosts {
		host := view.Node(id)
		if host == nil {
			continue
		}
		wait.Go(func() {
			list, err := s.statsOf(ctx, host)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				out.UnreachableNodes = append(out.UnreachableNodes, host.Name)
				return
			}
			for _, u := range list {
				vm := view.VMByUID(u.Uid)
				if vm == nil || len(names) > 0 && !slices.Contains(names, vm.Name) {
					continue
				}
				u.Name, u.Node = vm.Name, host.Name
				u.Vcpus, u.MemoryBytes = max(vm.GetPlacement().GetVcpus(), 1), vm.GetPlacement().GetMemoryMib()<<20
				out.Vms = append(out.Vms, u)
			}
		})
	}
	wait.Wait()
	slices.Sort(out.UnreachableNodes)
	slices.SortFunc(out.Vms, func(a, b *blixardv1.VMStats) int { return strings.Compare(a.Name+" "+a.Node, b.Name+" "+b.Node) })
	return out, nil
}

func (s guests) statsOf(ctx context.Context, host *logv1.Node) ([]*blixardv1.VMStats, error) {
	if host.Id == s.cfg.Backend.Status().Identity.ID {
		if s.cfg.Guests == nil {
			return nil, nil
		}
		return s.cfg.Guests.Stats(ctx), nil
	}
	r, err := s.hostClient(host, allGuests).ListVMStats(ctx, &blixardv1.ListVMStatsRequest{})
	if err != nil {
		return nil, err
	}
	return r.Vms, nil
}
