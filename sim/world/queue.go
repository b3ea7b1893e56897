package world

import "github.com/blixard/blixard/sim/seed/clock"

// eventKind is the type of a queued event. The numbers enter the trace hash.
type eventKind uint8

const (
	_ eventKind = iota
	// Events of a daemon: dropped if it has crashed, and held while it is paused.
	evTick
	evReceive
	evPeerLost
	evSnapshotSent
	evWrote
	evRequest
	evRequestEnd  // a request must have been answered
	evObserve     // the adapter inspects a VM
	evObserved    // an observation reaches the node
	evAction      // the adapter runs a VM's next action
	evBuilt       // a build ends
	evProbed      // a health probe ends
	evRoots       // the adapter compares the Nix store with the desired roots
	evReconcile   // the adapter calls its store
	evExtend      // the adapter writes the lease pages
	evSaved       // a snapshot is written
	evPrune       // the adapter prunes its snapshots
	evTimeout     // a call to a shim or hypervisor times out
	evAdapterCall // calls a scheduled function of the adapter

	// Events of a machine: dropped after a power loss.
	evDurable // the disk has finished a batch
	evBoot    // starts the daemon
	evShim    // a shim takes one input
	evPoll    // a shim's poll ends
	evTimer   // the kernel's timer of a shim
	evReady   // a guest is up
	evLoaded  // a guest has loaded saved memory
	evExit    // a guest ends by itself
	evDead    // a guest that was killed is gone
	evReap    // a zombie is reaped

	// Events of the world: never dropped.
	evArrive    // a message reaches its recipient's machine
	evFaultEnd  // a fault ends
	evFault     // a fault is injected
	evOperation // a client begins its next operation
	evDeliver   // a client's request arrives
	evResponse  // a client's answer arrives
	evRetry     // a client's attempt times out
	evWake      // does nothing
	evCall      // calls a scheduled function
	evLastKind  // the number of kinds
)

var kindNames = [evLastKind]string{
	"?", "tick", "receive", "peer lost", "snapshot sent", "wrote", "request", "request end", "observe", "observed",
	"action", "built", "probed", "prepare", "reconcile", "extend", "saved", "prune", "timeout", "adapter call",
	"durable", "boot", "shim", "poll", "timer", "ready", "loaded", "exit", "dead", "reap",
	"arrive", "fault end", "fault", "operation", "deliver", "response", "retry", "wake", "call",
}

func (k eventKind) String() string { return kindNames[k] }

// needsAwakeMachine reports whether the kind is one of a daemon or of a machine, and not one of the world.
func (k eventKind) needsAwakeMachine() bool { return k < evArrive }

// queued is a scheduled event, with n and ref as its payload.
type queued struct {
	at   int64 // real time
	kind eventKind
	m    *Machine // nil: the world
	// owner identifies the daemon, boot or process. The event is dropped if that has ended.
	owner uint64
	n     uint64
	ref   any
}

type queue struct{ clock.Queue[queued] }

func (q *queue) push(e queued) { q.Push(e.at, e) }

// moveEvents reschedules a machine's events from one time to another, and keeps their order.
func (q *queue) moveEvents(m *Machine, from, to int64) {
	q.Reschedule(func(e *queued) int64 {
		if e.m == m && e.at == from && e.kind.needsAwakeMachine() {
			e.at = to
		}
		return e.at
	})
}
