package cluster

import (
	"fmt"

	"github.com/blixard/blixard/core/copies"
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
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.SettingsInvalid, string(err.(record.InvalidSettingError)))
	}
	if record.DescribeSettingChanges(old, next) == "" {
		return settingsResponse(old)
	}
	if resp := tx.checkSettings(next); resp != nil {
		return resp
	}

	tx.meta.Settings = next
	if next.GetBlockLan() != old.GetBlockLan() {
		tx.meta.NetworkRevision = tx.index
	}
	if next.VcpuOvercommitMilli != old.VcpuOvercommitMilli {
		for n := range tx.Nodes {
			tx.hosts.Update(n, n, tx.vcpuOvercommit())
		}
	}
	if next.VcpuOvercommitMilli > old.VcpuOvercommitMilli || next.DiskOvercommitMilli > old.DiskOvercommitMilli {
		tx.retryPending() // each host has more room, although its record is the same
	}
	if next.CatchUpMib != old.CatchUpMib {
		tx.editReplicated(tx.idx.Replicated.Keys(), (*copies.Edit).Reorder)
	}

	tx.addEvent(vocab.EventSettingsChanged, "", "", record.DescribeSettingChanges(old, next))
	if next.LeaseMs != old.LeaseMs || next.LongLeaseMs != old.LongLeaseMs {
		tx.updateLeases()
	}
	return settingsResponse(next)
}

// checkSettings refuses settings that conflict with the leases or vCPU reservations of existing VMs.
func (s *State) checkSettings(next *logv1.Settings) *logv1.Response {
	old := s.meta.Settings
	isStricter := next.RenewMs > old.RenewMs || next.MaxVmLeaseMs < old.MaxVmLeaseMs
	var short, long []string
	s.VMs("", func(vm *logv1.VM) bool {
		if leaseMs := vm.Spec.LeaseMs(); leaseMs != 0 && leaseMs < 3*next.RenewMs {
			short = append(short, vm.Name)
		} else if leaseMs > next.MaxVmLeaseMs {
			long = append(long, vm.Name)
		}
		return isStricter // otherwise each lease stays valid
	})
	if len(short) > 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LeasesTooShort, record.DescribeNames(short), text.Millis(next.RenewMs))
	}
	if len(long) > 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LeasesTooLong, record.DescribeNames(long), text.Millis(next.MaxVmLeaseMs))
	}

	if next.VcpuOvercommitMilli >= old.VcpuOvercommitMilli {
		return nil
	}
	var full []string
	for n := range s.Nodes {
		if h := placement.LoadOf(n, uint64(next.VcpuOvercommitMilli)); h.Used.MilliCPU > h.Capacity.MilliCPU {
			full = append(full, n.Name)
		}
	}
	if len(full) > 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.OvercommitTooLow,
			record.DescribeNames(full), fmt.Sprintf("%.3g", float64(next.VcpuOvercommitMilli)/1000))
	}
	return nil
}

func settingsResponse(s *logv1.Settings) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Settings{Settings: s}}
}
