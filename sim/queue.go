package sim

import "slices"

// kind is the type of an event.
type kind uint8

const (
	_ kind = iota
	// Events of a daemon: dropped if it has crashed, and held while it is paused.
	evTick
	evReceive
	evPeerLost
	evSnapshotSent
	evWrote
	evRequest
	evRequestEnd // a request must have been answered
	evObserve    // the adapter inspects a VM
	evObserved   // an observation reaches the node
	evAction     // the adapter runs a VM's next action
	evBuilt      // a build ends
	evProbed     // a health probe ends
	evPrepare    // the adapter fetches prebuilt runners
	evKeep       // the adapter reconciles its volumes
	evExtend     // the adapter writes the lease pages
	evSaved      // a snapshot is written
	evKept       // the adapter prunes its snapshots
	evSilent     // a call to a shim or hypervisor times out
	evWork       // calls a scheduled function of the adapter

	// Events of a machine: dropped after a power loss.
	evDurable // the disk has finished a batch
	evBoot    // starts the daemon
	evShim    // a shim takes one input
	evLook    // a shim's poll ends
	evTimer   // the kernel's timer of a shim
	evReady   // a guest is up
	evLoaded  // a guest has loaded saved memory
	evExit    // a guest ends by itself
	evDead    // a guest that was killed is gone
	evReap    // a zombie is reaped

	// Events of the world: never dropped.
	evArrive   // a message reaches its recipient's machine
	evPower    // a machine gets power
	evEnd      // a fault ends
	evStrike   // a fault strikes
	evClient   // a client begins its next operation
	evAsk      // a client's request arrives
	evAnswer   // a client's answer arrives
	evGiveUp   // a client's attempt times out
	evJoined   // a machine that was admitted has its identity
	evWake     // does nothing
	evChore    // calls a scheduled function
	evLastKind // the number of kinds
)

var kindNames = [evLastKind]string{
	"?", "tick", "receive", "peer lost", "snapshot sent", "wrote", "request", "request end", "observe",
	"observed", "action", "built", "probed", "prepare", "keep", "extend", "saved", "kept", "silent", "work", "durable", "boot", "shim", "look", "timer", "ready", "loaded", "exit",
	"dead", "reap", "arrive", "power", "fault ends", "fault", "client", "ask", "answer", "give up", "joined", "wake", "chore",
}

func (k kind) String() string { return kindNames[k] }

// event is a scheduled event, with n and ref as its payload.
type event struct {
	at   int64 // real time
	seq  uint64
	kind kind
	m    *Machine // nil: the world
	// life identifies the daemon, boot or process. The event is dropped if that has ended.
	life uint64
	n    uint64
	ref  any
}

// queue is a 4-ary heap of events on (at, seq).
type queue struct {
	h   []event
	seq uint64
}

func (e *event) before(f *event) bool { return e.at < f.at || e.at == f.at && e.seq < f.seq }

func (q *queue) push(e event) {
	q.seq++
	e.seq = q.seq
	q.h = append(q.h, e)
	i := len(q.h) - 1
	for i > 0 {
		up := (i - 1) / 4
		if !e.before(&q.h[up]) {
			break
		}
		q.h[i] = q.h[up]
		i = up
	}
	q.h[i] = e
}

func (q *queue) pop() event {
	top := q.h[0]
	n := len(q.h) - 1
	e := q.h[n]
	q.h[n] = event{}
	q.h = q.h[:n]
	if n == 0 {
		return top
	}
	i := 0
	for {
		first := 4*i + 1
		if first >= n {
			break
		}
		least := first
		for c := first + 1; c < min(first+4, n); c++ {
			if q.h[c].before(&q.h[least]) {
				least = c
			}
		}
		if !q.h[least].before(&e) {
			break
		}
		q.h[i] = q.h[least]
		i = least
	}
	q.h[i] = e
	return top
}

// moveEvents reschedules a machine's events from one time to another, and keeps their order.
func (q *queue) moveEvents(m *Machine, from, to int64) {
	for i := range q.h {
		if e := &q.h[i]; e.m == m && e.at == from && e.kind < evArrive {
			e.at = to
		}
	}
	slices.SortFunc(q.h, func(a, b event) int { // a sorted slice is a heap
		if a.before(&b) {
			return -1
		}
		return 1
	})
}
