package tails

import (
	"cmp"
	"maps"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A sender counts its time in rounds, which are at least a second apart.
const (
	// roundBytes is what a host sends in a round, on average. The last VM of a round may exceed it, and later rounds then send less.
	roundBytes = 512 << 10
	// vmBytes limits the updates of a pod with many containers, so that a call stays below the limit of a request.
	vmBytes = 2 << 20
	// updateBytes is what an update costs besides its data.
	updateBytes = 1 << 10
	// MaxUpdates limits the updates of one call. A round has about half as many at most.
	MaxUpdates = 2 * roundBytes / updateBytes

	// confirmRounds is the time between two updates of a quiet VM, which show whether its keeper still has the tail.
	confirmRounds = 15
	// quickRetries is how often a failed update is repeated without waiting for that time. The failures may lead past
	// each keeper, of which the last then asks for the whole tail.
	quickRetries = keepersPerVM
	// avoidRounds is how long other keepers are preferred to one that has not responded.
	avoidRounds = 600
)

// Source reads the console logs of a host.
type Source interface {
	// LogSizes returns a number for the uid of each VM, which changes with its output.
	LogSizes() map[string]int64
	// ReadTails returns an update for each log of a VM, or none after an error. after has a position for each
	// container, or lacks it. Data may exceed MaxBytes.
	ReadTails(uid string, after map[string]string) []Update
}

// Batch is one call to a keeper.
type Batch struct {
	Keeper  *logv1.Node
	Updates []Update
}

// Sender decides what a host sends, and to which server. It is not safe for concurrent use.
type Sender struct {
	self   uint64
	source Source

	round      int
	credit     int // in bytes
	vms        map[string]*progress
	avoidUntil map[uint64]int // a round, by the id of a keeper
}

// progress is what was sent of one VM.
type progress struct {
	size      int64
	round     int               // of the last update; 0: none
	positions map[string]string // that the keeper has confirmed, by container
	hasFailed bool              // the last update
	retries   int               // in a row
}

// NewSender returns the sender of the host with the id self.
func NewSender(self uint64, source Source) *Sender {
	return &Sender{self: self, source: source, avoidUntil: map[uint64]int{}}
}

// NextRound returns the calls of the next round. Each must be passed to Finish before the round after it.
func (s *Sender) NextRound(servers []*logv1.Node) (batches []Batch) {
	if !slices.ContainsFunc(servers, func(server *logv1.Node) bool { return server.Id != s.self }) {
		return nil
	}
	s.round++
	s.credit = min(s.credit+roundBytes, roundBytes)

	sizes := s.source.LogSizes()
	for _, uid := range s.dueVMs(sizes) {
		if s.credit <= 0 {
			break
		}

		keeper := s.keeperOf(uid, servers)
		i := slices.IndexFunc(batches, func(batch Batch) bool { return batch.Keeper == keeper })
		if i < 0 {
			i = len(batches)
			batches = append(batches, Batch{Keeper: keeper})
		}
		batches[i].Updates = append(batches[i].Updates, s.takeUpdates(uid, sizes[uid])...)
	}
	return batches
}

// dueVMs forgets the VMs that have left, and returns those that need an update. The VM that has waited longest comes
// first, so that flooding guests can't keep the others from their turn.
func (s *Sender) dueVMs(sizes map[string]int64) (due []string) {
	present := make(map[string]*progress, len(sizes))
	for _, uid := range slices.Sorted(maps.Keys(sizes)) {
		vm := s.vms[uid]
		if vm == nil {
			vm = &progress{positions: map[string]string{}}
		}
		present[uid] = vm

		// All quiet VMs are confirmed in the same round, so an idle host makes few calls.
		needsConfirmation := vm.round/confirmRounds < s.round/confirmRounds
		needsRetry := vm.hasFailed && vm.retries < quickRetries
		if vm.size != sizes[uid] || needsConfirmation || needsRetry {
			due = append(due, uid)
		}
	}
	s.vms = present

	slices.SortStableFunc(due, func(a, b string) int { return cmp.Compare(present[a].round, present[b].round) })
	return due
}

// keeperOf returns the first other keeper without a recent failure, or else the one whose failure is the oldest.
func (s *Sender) keeperOf(uid string, servers []*logv1.Node) *logv1.Node {
	others := slices.DeleteFunc(Keepers(uid, servers), func(server *logv1.Node) bool { return server.Id == s.self })
	return slices.MinFunc(others, func(a, b *logv1.Node) int {
		return cmp.Compare(max(s.avoidUntil[a.Id], s.round), max(s.avoidUntil[b.Id], s.round))
	})
}

// takeUpdates reads the new output of a VM, and pays for it.
func (s *Sender) takeUpdates(uid string, size int64) []Update {
	vm := s.vms[uid]
	vm.size = size
	vm.round = s.round
	vm.retries++
	if !vm.hasFailed {
		vm.retries = 0
	}
	vm.hasFailed = false

	updates := s.source.ReadTails(uid, vm.positions)
	for i := range updates {
		update := &updates[i]
		maxBytes := min(MaxBytes, vmBytes/len(updates))
		if len(update.Data) > maxBytes {
			update.After = ""
			update.Data = Trim(update.Data, maxBytes/2)
		}
		s.credit -= updateBytes + len(update.Data)
	}
	return updates
}

// Finish records the result of Store.Save for each update of a batch. saved is nil if the keeper has not responded.
func (s *Sender) Finish(batch Batch, saved []bool) {
	hasResponded := len(saved) == len(batch.Updates)
	if !hasResponded {
		s.avoidUntil[batch.Keeper.Id] = s.round + avoidRounds
	}

	for i, update := range batch.Updates {
		vm := s.vms[update.UID]
		if hasResponded && saved[i] {
			vm.positions[update.Container] = update.Position
			continue
		}
		delete(vm.positions, update.Container)
		vm.hasFailed = true
	}
}
