package api

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/apierr"
)

// The state of a server that is cut off still has its VMs as running. The host on the same node has the truth.

// showLocalSuspensions marks the VMs of a stale read that this node has suspended.
func showLocalSuspensions(st core.Status, vms ...*blixardv1.VM) {
	for _, vm := range vms {
		isSuspended := slices.ContainsFunc(st.Suspensions, func(s core.InstanceSuspension) bool { return s.UID == vm.Uid && s.IsSuspended() })
		if !isSuspended || vm.Status.Node != st.Identity.Name {
			continue
		}

		vm.Status.Phase = blixardv1.VMPhase_VM_PHASE_UNREACHABLE
		vm.Status.Reason = string(vocab.Suspended)
		vm.Status.Message = fmt.Sprintf("the host %s has no lease, and has suspended the VM; the VM continues unless it starts elsewhere first", vm.Status.Node)
		vm.Status.InService = false

		for _, container := range vm.Containers {
			if container.Status.ExitCode == nil {
				showLocalSuspensions(st, container)
			}
		}
	}
}

// withSuspendedVMs adds the VMs that this node has suspended to an error about the quorum. Other errors stay as they are.
func withSuspendedVMs(st core.Status, err error) error {
	if apierr.Code(err) != logv1.ErrorCode_ERROR_CODE_NO_QUORUM || st.CountSuspended() == 0 {
		return err
	}
	return apierr.Unavailable("there is no quorum, so "+st.Identity.Name+" has suspended "+countVMs(st.CountSuspended()),
		"'blixard cluster status' shows which servers are missing")
}

// describeSuspendedVMs returns a sentence with a leading space about the VMs that this node has suspended, or "".
func describeSuspendedVMs(st core.Status) string {
	if st.CountSuspended() == 0 {
		return ""
	}
	return " This host has suspended " + countVMs(st.CountSuspended()) + " until it has a lease again."
}

func countVMs(count int) string {
	if count == 1 {
		return "1 VM"
	}
	return fmt.Sprintf("%d VMs", count)
}
