package cluster

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// setSettings changes the settings of a running cluster. A longer lease extends the fencing window
// immediately. A shorter one takes effect for each VM when its host acknowledges it.
func (tx *tx) setSettings(op *logv1.SetSettingsOp) *logv1.Response {
	old := tx.meta.Settings
	next, err := MergeSettings(old, op.Settings)
	if err != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.SettingsInvalid, string(err.(invalidSettings)))
	}
	if changedSettings(old, next) == "" {
		return settingsResponse(old)
	}
	if resp := tx.checkSettings(next); resp != nil {
		return resp
	}
	if tx.meta.Settings = next; next.GetBlockLan() != old.GetBlockLan() {
		tx.meta.NetworkRevision = tx.index
	}
	if next.VcpuOvercommitMilli != old.VcpuOvercommitMilli {
		tx.rekeyHosts(old)
		tx.retryPending()
	}
	if next.LayerOvercommitMilli > old.LayerOvercommitMilli {
		tx.retryPending()
	}
	if next.CatchUpMib != old.CatchUpMib {
		editReplicated(tx, (*copies.Edit).Reorder)
	}
	tx.addEvent("SettingsChanged", "", "", changedSettings(old, next))
	tx.updateLeases()
	return settingsResponse(next)
}

// MergeSettings returns old with the non-zero fields of given applied, or an error if a value is out
// of range.
func MergeSettings(old, given *logv1.Settings) (*logv1.Settings, error) {
	if l := given.GetLevel(); l != 0 && l != old.GetLevel() {
		return nil, invalidSettings(text.LevelIsAutomatic.With(l))
	}
	next := clone(old)
	proto.Merge(next, given)
	next.Level = min(next.Level, Level) // the level of a newer release would fail the range check
	next, err := CompleteSettings(next)
	if next != nil {
		next.Level = old.GetLevel()
	}
	return next, err
}

// checkSettings refuses settings that conflict with the leases or vCPU reservations of existing VMs.
func (s *State) checkSettings(next *logv1.Settings) *logv1.Response {
	var short, long, full []string
	s.VMs("", func(vm *logv1.VM) bool {
		if l := vm.Spec.GetLeaseMs(); l != 0 && l < 3*next.RenewMs {
			short = append(short, vm.Name)
		} else if l > next.MaxVmLeaseMs {
			long = append(long, vm.Name)
		}
		return true
	})
	if len(short) > 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LeasesTooShort, abbreviateNames(short), msText(next.RenewMs))
	}
	if len(long) > 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LeasesTooLong, abbreviateNames(long), msText(next.MaxVmLeaseMs))
	}
	s.Nodes(func(n *logv1.Node) bool {
		h := loadOf(n, uint64(next.VcpuOvercommitMilli))
		if n.Host != nil && h.Used.MilliCPU > h.Capacity.MilliCPU && next.VcpuOvercommitMilli < s.meta.Settings.GetVcpuOvercommitMilli() {
			full = append(full, n.Name)
		}
		return true
	})
	if len(full) > 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.OvercommitTooLow,
			abbreviateNames(full), fmt.Sprintf("%.3g", float64(next.VcpuOvercommitMilli)/1000))
	}
	return nil
}

// rekeyHosts re-sorts hostsByLoad after a change of the vCPU overcommit.
func (s *State) rekeyHosts(old *logv1.Settings) {
	s.Nodes(func(n *logv1.Node) bool {
		if isSchedulable(n) {
			was, is := loadOf(n, uint64(old.VcpuOvercommitMilli)), loadOf(n, s.vcpuOvercommit())
			s.idx.HostsByLoad.Delete(was.Key())
			s.idx.HostsByLoad.Set(is.Key(), n.Id)
		}
		return true
	})
}

// changedSettings describes the differences between old and next.
func changedSettings(old, next *logv1.Settings) string {
	var list []string
	for _, f := range settingsOf(next) {
		if was := *f.of(old); was != *f.value {
			list = append(list, text.SettingChanged.With(f.name, f.text(*f.value), f.text(was)))
		}
	}
	if old.GetBlockLan() != next.GetBlockLan() {
		list = append(list, text.SettingChanged.With("block LAN", next.GetBlockLan(), old.GetBlockLan()))
	}
	return strings.Join(list, "; ")
}

func settingsResponse(s *logv1.Settings) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Settings{Settings: s}}
}

// abbreviateNames lists up to five names, and counts the rest.
func abbreviateNames(names []string) string {
	const most = 5
	if len(names) > most {
		return text.AndMore.With(strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}
