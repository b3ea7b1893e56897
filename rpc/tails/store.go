package tails

import (
	"maps"
	"slices"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// maxPosition limits the length of a position, in bytes.
const maxPosition = 100

// Update continues or replaces the tail of one log.
type Update struct {
	UID string
	// Container is empty for the log of the VM itself.
	Container   string
	Incarnation *logv1.Incarnation
	// After is the Position of the update that this one continues. If it is empty, Data replaces the tail.
	After    string
	Data     []byte
	Position string
}

// State is the part of the cluster's state that decides what a keeper stores.
type State interface {
	// VMByUID returns nil if the VM does not exist.
	VMByUID(uid string) *logv1.VM
}

// Store has the tails of a keeper. It is not safe for concurrent use.
//
//	sum of len(Tail.Data) == used <= budget
type Store struct {
	logs         map[string][]Tail // by UID or UID/CONTAINER, the oldest placement first
	used, budget int
	// limit is the output that each tail may have. A full store shortens the longest tails instead of dropping
	// any, so no guest or host can displace the last lines of another.
	limit int
}

// NewStore returns an empty store for at most budget bytes of tails.
func NewStore(budget int) *Store {
	return &Store{logs: map[string][]Tail{}, budget: budget, limit: OutputBytes}
}

// List returns the tails of a log, the oldest first.
func (s *Store) List(uid, container string) []Tail {
	return slices.Clone(s.logs[bootspec.JoinName(uid, container)])
}

// Save applies an update from the node with the id sender, and reports whether that node may continue after it. now is
// in Unix nanoseconds.
func (s *Store) Save(state State, sender uint64, update Update, now int64) bool {
	vm := state.VMByUID(update.UID)
	if !maySend(sender, vm.GetPlacement(), update) {
		return false
	}
	// A host keeps the log of a container that the spec has dropped. A refusal would make it send that log again and again.
	if !hasLog(vm, update.Container) {
		return true
	}

	name := bootspec.JoinName(update.UID, update.Container)
	kept := s.List(update.UID, update.Container)
	var old Tail
	if last := len(kept) - 1; last >= 0 && compare(kept[last].Incarnation, update.Incarnation) >= 0 {
		old = kept[last]
		kept = kept[:last]
	}
	// The caller's state is older than that of an earlier call.
	if compare(old.Incarnation, update.Incarnation) > 0 {
		return false
	}

	var data []byte
	if update.After != "" {
		if update.After != old.Position {
			return false
		}
		data = old.Data
	}
	if len(update.Data) > 0 {
		data = Trim(slices.Concat(data, update.Data), s.limit)
	}

	// Starts that have failed without output must not displace the last words of a lost host.
	kept = slices.DeleteFunc(kept, Tail.isEmpty)
	kept = slices.Delete(kept, 0, max(len(kept)-formerPlacements, 0))
	s.put(name, append(kept, Tail{
		Incarnation: vm.Placement.Incarnation,
		Node:        vm.Placement.Node,
		Data:        data,
		Position:    update.Position,
		SavedAt:     now,
	}))
	for s.used > s.budget {
		s.halveLimit()
	}
	return true
}

// maySend reports whether an update has a valid size, and comes from the present placement of its VM. So a host can't
// change a tail after the VM has left it.
func maySend(sender uint64, placed *logv1.Placement, update Update) bool {
	if placed == nil || placed.NodeId != sender || compare(placed.Incarnation, update.Incarnation) != 0 {
		return false
	}
	return len(update.Data) <= MaxBytes && len(update.Position) <= maxPosition
}

func hasLog(vm *logv1.VM, container string) bool {
	return vm != nil && record.CheckContainer(vm, container) == nil
}

// Sweep forgets the tails of deleted VMs and containers, and lets the others grow again if there is room.
func (s *Store) Sweep(state State) {
	for _, name := range slices.Sorted(maps.Keys(s.logs)) {
		uid, container := bootspec.SplitName(name)
		if !hasLog(state.VMByUID(uid), container) {
			s.put(name, nil)
			delete(s.logs, name)
		}
	}

	if s.used < s.budget/2 {
		s.limit = min(2*s.limit+1, OutputBytes)
	}
}

func (s *Store) halveLimit() {
	s.limit /= 2
	for _, name := range slices.Sorted(maps.Keys(s.logs)) {
		shortened := slices.Clone(s.logs[name])
		for i, tail := range shortened {
			shortened[i].Data = Trim(tail.Data, s.limit)
		}
		s.put(name, shortened)
	}
}

func (s *Store) put(name string, tails []Tail) {
	for _, tail := range s.logs[name] {
		s.used -= len(tail.Data)
	}
	for _, tail := range tails {
		s.used += len(tail.Data)
	}
	s.logs[name] = tails
}
