package cluster

import (
	"fmt"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// setSettings changes the settings of a running cluster. A longer lease extends the fencing window
// immediately. A shorter one takes effect for each VM when its host acknowledges it.
func (tx *tx) setSettings(op *logv1.SetSettingsOp) *logv1.Response {
	old := tx.meta.Settings
	next, err := record.MergeSettings(old, op.Settings)
	if err != nil {
		why := string(err.(record.InvalidSettingError))
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.SettingsInvalid, why)
	}

	changes := record.DescribeSettingChanges(old, next)
	if changes == "" {
		return settingsResponse(old)
	}
	if resp := tx.checkSettings(next); resp != nil {
		return resp
	}
	if resp := tx.raiseClusterVersion(next.ClusterVersion); resp != nil {
		return resp
	}

	tx.meta.Settings = next
	if next.GetBlockLan() != old.GetBlockLan() || next.ClusterVersion != old.ClusterVersion { // both are in the hosts' table
		tx.meta.NetworkRevision = tx.index
	}
	tx.applyOvercommitChange(old, next)

	tx.addEvent(vocab.EventSettingsChanged, "", "", changes)
	if next.LeaseMs != old.LeaseMs || next.LongLeaseMs != old.LongLeaseMs {
		tx.updateLeases()
	}
	return settingsResponse(next)
}

// slowRenewalsIfLarge gives the cautious lease to a cluster that has just outgrown the default one. The lease stays
// if an operator has chosen it, or if the new renewals would be too rare for the lease in the spec of a VM.
func (tx *tx) slowRenewalsIfLarge() {
	hasDefaultLease := tx.meta.Settings.GetLeaseMs() == record.DefaultLeaseMs
	if hasDefaultLease && tx.hostCount == record.MaxHostsOfDefaultLease+1 {
		tx.setSettings(&logv1.SetSettingsOp{Settings: &logv1.Settings{LeaseMs: record.CautiousLeaseMs}})
	}
}

// applyOvercommitChange does what storing a host would do after a change of its capacity. The overcommit changes the
// room on each host, but no record of a host.
func (tx *tx) applyOvercommitChange(old, next *logv1.Settings) {
	if next.VcpuOvercommitMilli != old.VcpuOvercommitMilli {
		tx.reindexOvercommit()
	}

	hasMoreRoom := next.VcpuOvercommitMilli > old.VcpuOvercommitMilli || next.DiskOvercommitMilli > old.DiskOvercommitMilli
	if hasMoreRoom {
		tx.retryPending()
	}
}

// checkSettings refuses settings that conflict with the leases or vCPU reservations of existing VMs.
func (s *State) checkSettings(next *logv1.Settings) *logv1.Response {
	if resp := s.checkOwnLeasesFit(next); resp != nil {
		return resp
	}
	return s.checkReservedVcpusFit(next)
}

// checkOwnLeasesFit refuses settings under which the lease in the spec of a VM would be too short or too long.
func (s *State) checkOwnLeasesFit(next *logv1.Settings) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	old := s.meta.Settings
	isStricter := next.RenewMs > old.RenewMs || next.MaxVmLeaseMs < old.MaxVmLeaseMs

	var tooShort, tooLong []string
	s.VMs("", func(vm *logv1.VM) bool {
		leaseMs := vm.Spec.LeaseMs()
		switch {
		case leaseMs != 0 && leaseMs < minRenewalsPerLease*next.RenewMs:
			tooShort = append(tooShort, vm.Name)
		case leaseMs > next.MaxVmLeaseMs:
			tooLong = append(tooLong, vm.Name)
		}
		return isStricter // otherwise each lease stays valid, so the scan can end
	})

	if len(tooShort) > 0 {
		return refuse(code, text.LeasesTooShort, record.DescribeNames(tooShort), text.Millis(next.RenewMs))
	}
	if len(tooLong) > 0 {
		return refuse(code, text.LeasesTooLong, record.DescribeNames(tooLong), text.Millis(next.MaxVmLeaseMs))
	}
	return nil
}

// checkReservedVcpusFit refuses a lower overcommit if a host has reserved more vCPUs than it would allow.
func (s *State) checkReservedVcpusFit(next *logv1.Settings) *logv1.Response {
	if next.VcpuOvercommitMilli >= s.meta.Settings.VcpuOvercommitMilli {
		return nil
	}

	var overfull []string
	for node := range s.Nodes {
		load := placement.LoadOf(node, uint64(next.VcpuOvercommitMilli))
		if load.Used.MilliCPU > load.Capacity.MilliCPU {
			overfull = append(overfull, node.Name)
		}
	}
	if len(overfull) == 0 {
		return nil
	}

	factor := fmt.Sprintf("%.3g", float64(next.VcpuOvercommitMilli)/1000)
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.OvercommitTooLow, record.DescribeNames(overfull), factor)
}

func settingsResponse(s *logv1.Settings) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Settings{Settings: s}}
}
