package condition

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// blockTimeout limits the call of a host that may have to reload systemd for many blocks. The next call continues.
const blockTimeout = time.Minute

// Originals has the hosts of taken-over VMs keep the old services blocked, and remembers their answers for the alerts.
// A take-over creates its block itself, so this only adds those of release 0.1.0 and of reinstalled hosts. Any
// goroutine may use it.
type Originals struct {
	Store backend.Store
	Hosts *hostapi.Client

	mu     sync.Mutex
	latest map[uint64][]*blixardv1.BlockedService // by the id of the host
}

// Latest returns the state of the wanted blocks, in no order. Each has the VM for which it is wanted. The receiver may be nil.
func (o *Originals) Latest() (all []*blixardv1.BlockedService) {
	if o == nil {
		return nil
	}

	o.mu.Lock()
	defer o.mu.Unlock()
	for _, blocks := range o.latest {
		all = append(all, blocks...)
	}
	return all
}

// Run asks the hosts periodically, until ctx ends.
func (o *Originals) Run(ctx context.Context) {
	const interval = 30 * time.Second
	for pause := time.Second; ctxtime.Sleep(ctx, pause); {
		// An older state could bring back a block that was lifted.
		const stale = false
		view, err := o.Store.State(ctx, stale)
		if err != nil {
			pause = min(2*pause, interval)
			continue
		}

		o.poll(ctx, view)
		pause = interval
	}
}

// poll asks each host once. The last answer of a silent host still counts, because its problems have not ended.
func (o *Originals) poll(ctx context.Context, view *cluster.State) {
	wanted := wantedBlocks(view)
	next := map[uint64][]*blixardv1.BlockedService{}
	var calls errgroup.Group
	calls.SetLimit(maxCalls)

	for id, blocks := range wanted {
		calls.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, blockTimeout)
			defer cancel()
			host := view.Node(id)
			answer, err := o.Hosts.KeepBlocks(ctx, host, blocks)

			o.mu.Lock()
			defer o.mu.Unlock()
			if err == nil {
				next[id] = selectWanted(answer, blocks)
			} else {
				next[id] = stateAfterError(host, o.latest[id], blocks, err)
			}
			return nil
		})
	}
	_ = calls.Wait() // no call returns an error

	o.mu.Lock()
	defer o.mu.Unlock()
	o.latest = next
}

// stateAfterError returns the state of the wanted blocks after a failed call. A host that is down has an alert of its own,
// and an older one is asked again after its upgrade. With any other error, nobody keeps the blocks.
func stateAfterError(host *logv1.Node, last, wanted []*blixardv1.BlockedService, err error) []*blixardv1.BlockedService {
	detail, _ := apierr.Refused(err)
	isUnanswered := detail == nil || detail.Code == logv1.ErrorCode_ERROR_CODE_NO_QUORUM
	if isUnanswered || host.MaxClusterVersion < cluster.BlockingClusterVersion {
		return last
	}

	selectWanted(last, wanted) // a service that was active still counts
	for _, block := range wanted {
		block.Ineffective = "the host can't check the block: " + detail.Message
	}
	return wanted
}

// selectWanted returns the blocks of a host's answer that were asked for. So a host can raise no alert about another VM.
// It copies their state into wanted.
func selectWanted(answer, wanted []*blixardv1.BlockedService) (selected []*blixardv1.BlockedService) {
	for _, block := range wanted {
		i := slices.IndexFunc(answer, func(found *blixardv1.BlockedService) bool { return found.Service == block.Service })
		if i >= 0 {
			block.Ineffective = answer[i].Ineffective
			block.Active = answer[i].Active
			selected = append(selected, block)
		}
	}
	return selected
}

// wantedBlocks returns the blocks for the VMs that have completed a take-over, by the id of the host.
func wantedBlocks(view *cluster.State) map[uint64][]*blixardv1.BlockedService {
	wanted := map[uint64][]*blixardv1.BlockedService{}
	view.VMs("", func(vm *logv1.VM) bool {
		// The directory of an incomplete take-over may be a mistake, so only its host decides.
		if vm.Original == "" || vm.TakeOver != "" {
			return true
		}

		if host := hostOfOldService(view, vm); host.GetHost() != nil && !host.Lost {
			wanted[host.Id] = append(wanted[host.Id], &blixardv1.BlockedService{
				Node:      host.Name,
				Service:   bootspec.OriginalService(vm.Original),
				Directory: vm.Original,
				Vm:        vm.Name,
				VmUid:     vm.Uid,
			})
		}
		return true
	})
	return wanted
}

// hostOfOldService prefers the record of a deploy, which also a VM without any data has.
func hostOfOldService(view *cluster.State, vm *logv1.VM) *logv1.Node {
	if node, dir, _ := strings.Cut(rollout.RecordOf(vm.Tags.GetAnnotations()).TakeOver, ":"); dir == vm.Original {
		return view.NodeByName(node)
	}
	return view.HostOfOldService(vm)
}
