package newest

import (
	"encoding/binary"
	"reflect"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Records has the records of a state by kind and key, without the state's indexes. Answers, events and tombstones are left out.
// The getters return nil for a record that does not exist.
type Records map[string]map[string]proto.Message

// RecordsOf returns the records of a state.
func RecordsOf(s *cluster.State) Records {
	r := Records{}
	for key, m := range s.AllRecords() {
		r.Set(key, m)
	}
	return r
}

// Set stores a record under its key in the state, or deletes it if m is nil.
func (r Records) Set(key string, m proto.Message) {
	switch kind, name, _ := strings.Cut(key, "/"); {
	case kind == "d", kind == "e", kind == "f", kind == "r": // the kinds that Records leaves out
	case m == nil:
		delete(r[kind], name)
	case r[kind] == nil:
		r[kind] = map[string]proto.Message{name: m}
	default:
		r[kind][name] = m
	}
}

// Get returns the record with a key of the state.
func (r Records) Get(key string) proto.Message {
	kind, name, _ := strings.Cut(key, "/")
	return r[kind][name]
}

// Keys returns all keys, sorted.
func (r Records) Keys() (keys []string) {
	for kind, records := range r { // any order: sorted below
		for name := range records { // any order: sorted below
			keys = append(keys, strings.TrimSuffix(kind+"/"+name, "/"))
		}
	}
	slices.Sort(keys)
	return keys
}

func kindOf[M proto.Message]() string {
	switch any(*new(M)).(type) {
	case *logv1.VM:
		return "v"
	case *logv1.Node:
		return "n"
	case *logv1.ClusterVolume:
		return "b"
	case *logv1.ClusterNetwork:
		return "w"
	case *logv1.VMSnapshot:
		return "s"
	case *logv1.ArtifactRecord:
		return "a"
	case *logv1.Secret:
		return "p"
	case *logv1.Session:
		return "c"
	case *logv1.FloatingAddress:
		return "g"
	case *logv1.History:
		return "h"
	case *logv1.HostKey:
		return "i"
	case *logv1.GuestKernels:
		return "k"
	case *logv1.Meta:
		return "m"
	case *logv1.Authority:
		return "ca"
	case *logv1.BackupConfig:
		return "backups"
	case *logv1.ExpectedBackup:
		return "inventory"
	case *logv1.AlertWebhook:
		return "webhook"
	case *logv1.Token:
		return "token"
	case *logv1.User:
		return "user"
	}
	panic("newest: not a record")
}

// Named returns the record of a type with a name, digest or address. The name of a single record, such as Meta, is "".
func Named[M proto.Message](r Records, name string) M {
	m, _ := r[kindOf[M]()][name].(M)
	return m
}

// All returns the records of a type by their keys in the state.
func All[M proto.Message](r Records) map[string]M {
	all := map[string]M{}
	for name, m := range r[kindOf[M]()] { // any order: fills a map
		all[kindOf[M]()+"/"+name] = m.(M)
	}
	return all
}

// Find returns the matching record of a type that has the lowest key.
func Find[M proto.Message](r Records, matches func(M) bool) (found M) {
	var lowest *string
	for name, m := range r[kindOf[M]()] { // any order: computes a minimum
		if (lowest == nil || name < *lowest) && matches(m.(M)) {
			lowest = new(name)
			found = m.(M)
		}
	}
	return found
}

// Select returns the matching records of a type, by ascending key.
func Select[M proto.Message](r Records, matches func(M) bool) (list []M) {
	records := r[kindOf[M]()]
	var names []string
	for name, m := range records { // any order: sorted below
		if matches(m.(M)) {
			names = append(names, name)
		}
	}

	slices.Sort(names)
	for _, name := range names {
		list = append(list, records[name].(M))
	}
	return list
}

// Count returns the number of matching records of a type.
func Count[M proto.Message](r Records, matches func(M) bool) (count int) {
	for _, m := range r[kindOf[M]()] { // any order: counts
		if matches(m.(M)) {
			count++
		}
	}
	return count
}

// Any reports whether a record of a type matches.
func Any[M proto.Message](r Records, matches func(M) bool) bool { return Count(r, matches) > 0 }

// VM returns a VM by its name.
func (r Records) VM(name string) *logv1.VM { return Named[*logv1.VM](r, name) }

// Volume returns a volume by its name.
func (r Records) Volume(name string) *logv1.ClusterVolume {
	return Named[*logv1.ClusterVolume](r, name)
}

// Snapshot returns a snapshot by its name.
func (r Records) Snapshot(name string) *logv1.VMSnapshot { return Named[*logv1.VMSnapshot](r, name) }

// Network returns a network by its name.
func (r Records) Network(name string) *logv1.ClusterNetwork {
	return Named[*logv1.ClusterNetwork](r, name)
}

// History returns the earlier specs of a VM, the oldest first.
func (r Records) History(vm string) []*logv1.Generation {
	return Named[*logv1.History](r, vm).GetGenerations()
}

// Meta returns the record of the whole cluster.
func (r Records) Meta() *logv1.Meta { return Named[*logv1.Meta](r, "") }

// Node returns a node by its id.
func (r Records) Node(id uint64) *logv1.Node { return Named[*logv1.Node](r, idKey(id)) }

// NodeByName returns a node by its name.
func (r Records) NodeByName(name string) *logv1.Node {
	return Find(r, func(n *logv1.Node) bool { return n.Name == name })
}

// Session returns a session by its id.
func (r Records) Session(id uint64) *logv1.Session { return Named[*logv1.Session](r, idKey(id)) }

func idKey(id uint64) string { return string(binary.BigEndian.AppendUint64(nil, id)) }

// Holds reports whether a VM holds a volume, which may be nil.
func Holds(vm *logv1.VM, v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(vm.GetVolumes(), func(h *logv1.VolumeHold) bool { return h.Uid == v.GetUid() })
}

// OpOf returns the operation of a command, such as a DeleteVMOp. The result is nil for a nil command.
func OpOf(cmd *logv1.Command) proto.Message {
	if cmd.GetOp() == nil {
		return nil
	}
	return reflect.ValueOf(cmd.Op).Elem().Field(0).Interface().(proto.Message)
}

// HasPersistentDisk reports whether a VM has a persistent disk that its spec or an earlier one can use.
func HasPersistentDisk(records Records, vm *logv1.VM) bool {
	disks := Select(records, func(v *logv1.ClusterVolume) bool {
		isUsable := !v.IsDeleting() && !v.IsReplaced()
		return v.Owner == vm.Uid && isUsable && !v.Ephemeral
	})
	return len(disks) > 0
}
