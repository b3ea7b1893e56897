package check

import (
	"context"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// A VM or a volume belongs to a check only if it has both namePrefix and labels.
const namePrefix = "blixard-check-"

var labels = map[string]string{"blixard/check": "probe"}

const pollInterval = 250 * time.Millisecond

// deleteProbes deletes the VMs and volumes of checks whose names have a prefix, and waits until they are gone.
func (k *checker) deleteProbes(ctx context.Context, prefix string) outcome {
	incomplete := fail("VMs or volumes named %s... may remain until the next check", prefix)
	vms, volumes, err := k.listProbes(ctx, prefix)
	if err != nil {
		return incomplete.causedBy(err)
	}
	complete := pass("%s and %s were deleted", output.Count(len(vms), "test VM"), output.Count(len(volumes), "volume"))

	for len(vms)+len(volumes) > 0 {
		// Another check may have been faster.
		if err := k.requestDeletion(ctx, vms, volumes); err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			return incomplete.causedBy(err)
		}

		time.Sleep(pollInterval)
		vms, volumes, err = k.listProbes(ctx, prefix)
		if err != nil {
			return incomplete.causedBy(err)
		}
	}
	return complete
}

func (k *checker) listProbes(ctx context.Context, prefix string) ([]*blixardv1.VM, []*blixardv1.Volume, error) {
	vms, err := client.AllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return k.client.API.VM.ListVMs(ctx, &blixardv1.ListVMsRequest{Labels: labels, PageToken: token})
	})
	if err != nil {
		return nil, nil, err
	}

	volumes, err := client.AllPages(func(token string) (*blixardv1.ListVolumesResponse, error) {
		return k.client.API.Volume.ListVolumes(ctx, &blixardv1.ListVolumesRequest{Labels: labels, PageToken: token})
	})
	if err != nil {
		return nil, nil, err
	}
	return withPrefix(vms.Vms, prefix), withPrefix(volumes.Volumes, prefix), nil
}

func withPrefix[R client.Resource](resources []R, prefix string) []R {
	return slices.DeleteFunc(resources, func(r R) bool { return !strings.HasPrefix(r.GetName(), prefix) })
}

// requestDeletion waits for nothing, so that a lost host does not keep the probes of the others alive.
func (k *checker) requestDeletion(ctx context.Context, vms []*blixardv1.VM, volumes []*blixardv1.Volume) error {
	isForeign := func(held *blixardv1.VMVolume) bool {
		return !held.Unnamed && !strings.HasPrefix(held.Volume, namePrefix)
	}
	for _, vm := range vms {
		if vm.DesiredState == blixardv1.DesiredState_DESIRED_STATE_DELETED {
			continue
		}

		// An image may add unnamed volumes, which have no label. But a user may also have attached a volume.
		ownsAllVolumes := !slices.ContainsFunc(vm.Status.GetVolumes(), isForeign)
		request := &blixardv1.DeleteVMRequest{Name: vm.Name, Uid: vm.Uid, StopGrace: durationpb.New(0), DeleteVolumes: ownsAllVolumes}
		if _, err := k.client.API.VM.DeleteVM(ctx, request); err != nil {
			return err
		}
	}

	for _, volume := range volumes {
		if len(volume.Status.GetUsers()) > 0 || volume.Status.GetPhase() == blixardv1.VolumePhase_VOLUME_PHASE_DELETING {
			continue
		}
		if _, err := k.client.API.Volume.DeleteVolume(ctx, &blixardv1.DeleteVolumeRequest{Name: volume.Name, Uid: volume.Uid}); err != nil {
			return err
		}
	}
	return nil
}
