package cluster

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// setSettings changes the constants of a cluster that runs. A lease that is made
// longer counts as long at once. One that is made shorter is told to the hosts, and
// counts VM by VM, when its host says that the VM lives under it.
func (s *State) setSettings(e *entry, op *logv1.SetSettingsOp) *logv1.Response {
	old := s.meta.Settings
	next, err := MergeSettings(old, op.Settings)
	if err != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.SettingsInvalid, string(err.(invalidSettings)))
	}
	if proto.Equal(old, next) {
		return settingsResponse(old)
	}
	if resp := s.mayNotSettle(next); resp != nil {
		return resp
	}
	s.meta.Settings = next
	if next.VcpuOvercommitMilli != old.VcpuOvercommitMilli {
		s.rekeyHosts(old)
		s.freed()
	}
	if next.LayerOvercommitMilli > old.LayerOvercommitMilli {
		s.freed()
	}
	s.event(e, "SettingsChanged", "", "", changedSettings(old, next))
	s.retarget(e)
	return settingsResponse(next)
}

// MergeSettings puts what is given over the old ones, and says what of it is out
// of range.
func MergeSettings(old, given *logv1.Settings) (*logv1.Settings, error) {
	if l := given.GetLevel(); l != 0 && l != old.GetLevel() {
		return nil, invalidSettings(text.LevelIsAutomatic.With(l))
	}
	next := clone(old)
	proto.Merge(next, given)
	next.Level = min(next.Level, Level) // that of a newer release is out of our range, and not ours to judge
	next, err := CompleteSettings(next)
	if next != nil {
		next.Level = old.GetLevel()
	}
	return next, err
}

// mayNotSettle refuses settings under which what is there could not be.
func (s *State) mayNotSettle(next *logv1.Settings) *logv1.Response {
	var short, full []string
	s.VMs("", func(vm *logv1.VM) bool {
		if l := vm.Spec.GetLeaseMs(); l != 0 && l < 3*next.RenewMs {
			short = append(short, vm.Name)
		}
		return true
	})
	if len(short) > 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LeasesTooShort, some(short), msText(next.RenewMs))
	}
	s.Nodes(func(n *logv1.Node) bool {
		h := loadOf(n, uint64(next.VcpuOvercommitMilli))
		if n.Host != nil && h.Used.MilliCPU > h.Capacity.MilliCPU && next.VcpuOvercommitMilli < s.meta.Settings.GetVcpuOvercommitMilli() {
			full = append(full, n.Name)
		}
		return true
	})
	if len(full) > 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.OvercommitTooLow, some(full), fmt.Sprintf("%.3g", float64(next.VcpuOvercommitMilli)/1000))
	}
	return nil
}

// rekeyHosts puts the hosts in the order that the present settings give.
func (s *State) rekeyHosts(old *logv1.Settings) {
	s.Nodes(func(n *logv1.Node) bool {
		if schedulable(n) {
			was, is := loadOf(n, uint64(old.VcpuOvercommitMilli)), loadOf(n, s.overcommit())
			s.idx.HostsByLoad.Delete(was.Key())
			s.idx.HostsByLoad.Set(is.Key(), n.Id)
		}
		return true
	})
}

// changedSettings says what is different.
func changedSettings(old, next *logv1.Settings) string {
	var list []string
	for _, f := range settingsOf(next) {
		if was := *f.of(old); was != *f.value {
			list = append(list, text.SettingChanged.With(f.name, f.text(*f.value), f.text(was)))
		}
	}
	return strings.Join(list, "; ")
}

func settingsResponse(s *logv1.Settings) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Settings{Settings: s}}
}

// some names a few and counts the rest.
func some(names []string) string {
	const most = 5
	if len(names) > most {
		return text.AndMore.With(strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}
