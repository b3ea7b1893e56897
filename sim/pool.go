package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A Pool is the set of all clients and operators of a world.
type Pool struct {
	w   *World
	mix *Workload

	// history has the operations of all clients since the cluster was founded or restored, in the order of their calls.
	history []*Operation
	// removedAsLost has the nodes that an operator has removed as lost.
	removedAsLost map[uint64]bool
	// wronglyOff has the nodes that an operator has wrongly confirmed as off.
	wronglyOff map[uint64]bool
	// longestOwnLeaseMs is the longest lease in any spec, or the limit for it after a restore.
	longestOwnLeaseMs uint32
	// chores is the number of busy operators.
	chores int

	clients  []*client // by their number in a transcript
	operator *client   // founds the cluster, and runs the operations of Do
	tidier   *client   // cleans up after healing
	keepers  map[*Machine]*keeper
	hearsay  knownVMs
	secrets  secrets
	ahead    map[string]bool // users who have sent a revision that the cluster had not reached
}

// The events of clients.
type (
	// CallBegun has an operation that belongs in a transcript.
	CallBegun struct {
		External
		Call call
	}
	// RequestExpired has a request that was refused for its id, and the client's revision at that time.
	RequestExpired struct {
		External
		Key      string
		Revision uint64
	}
	// OperationEnded has an operation with its result.
	OperationEnded struct {
		External
		Operation *Operation
	}
)

// NewPool returns the clients of a new world. No client works before [Pool.Start].
func NewPool(w *World, mix *Workload) *Pool {
	p := &Pool{
		w: w, mix: mix, removedAsLost: map[uint64]bool{}, wronglyOff: map[uint64]bool{},
		keepers: map[*Machine]*keeper{}, hearsay: newHearsay(), ahead: map[string]bool{},
	}
	p.operator = p.newClient(false)
	for _, m := range w.machines {
		p.keepers[m] = &keeper{client: p.namedClient(-m.Index, m.Name+"/keeper"), m: m}
	}
	p.tidier = p.namedClient(-len(w.machines)-1000, "tidier")
	Observe(w, func(ClusterLost) { p.forgetCluster() })
	Observe(w, func(RestoreBegun) { p.longestOwnLeaseMs = max(p.longestOwnLeaseMs, w.backup.Settings().MaxVmLeaseMs) })
	Observe(w, func(ClusterRestored) { p.recordBackup() })
	return p
}

// forgetCluster drops the history and all cached revisions.
func (p *Pool) forgetCluster() {
	p.history, p.operator.revision = nil, 0
	clear(p.ahead)
	for _, c := range p.clients {
		c.lastRead = nil
	}
}

// recordBackup begins the history of a restored cluster with the VMs of its backup.
func (p *Pool) recordBackup() {
	w := p.w
	w.backup.VMs("", func(vm *logv1.VM) bool {
		p.history = append(p.history, &Operation{Verb: Restored, Name: vm.Name, VM: vm, Call: w.now, Return: w.now, Revision: w.backup.Revision()})
		return true
	})
}

// Start starts the clients of the workload. They begin operations until the world is healed.
func (p *Pool) Start() {
	for range p.mix.Clients {
		p.startClient((*client).useVMs)
	}
	if p.mix.Files > 0 {
		p.startClient((*client).nextVolume)
	}
	if p.mix.Errands {
		p.namedClient(-len(p.w.machines)-2000, "errands").runErrands()
	}
	if p.mix.Intruders {
		p.startIntruders()
	}
	for range p.mix.Explorers {
		p.startClient((*client).beginExploreOp)
	}
	for range p.mix.Containers {
		p.startClient((*client).useContainers)
	}
}

func (p *Pool) startClient(next func(*client)) {
	c := p.newClient(true)
	c.next = next
	c.scheduleNext()
}

// StartCleanup starts the periodic work of an operator in a healed world.
func (p *Pool) StartCleanup() {
	p.w.runLater(int64(5*time.Second), p.deleteAbandoned)
	p.w.runLater(int64(5*time.Second), p.confirmRefusedBoots)
}

// keeperOf returns the operator of a machine.
func (p *Pool) keeperOf(m *Machine) *keeper { return p.keepers[m] }

// Begin starts an operation on a new client. If done is set, it is called when the operation ends.
func (p *Pool) Begin(op *Operation, done func(*Operation)) { p.newClient(false).beginOp(op, done) }

// RefreshRevision gives the client of Do the newest revision, as each blixard command reads it first.
func (p *Pool) RefreshRevision() {
	p.operator.revision, p.operator.revisionTime = p.w.newest.index, revisionStamp{}
}

// Forge submits a command directly to the leader, like the late proposal of an old leader.
func (p *Pool) Forge(cmd *logv1.Command) {
	l := p.w.Leader()
	if l == nil {
		return
	}
	cmd.PayloadHash = logv1.Encode(cmd)
	cmd.RequestId, cmd.Principal = p.operator.requestID(l.daemon.node.State().Revision()), "an old leader"
	p.w.deliverRequest(&ask{server: l, request: core.Request{Command: cmd}, rand: p.operator.rand, onResponse: func(outcome) {}})
}

// Do runs an operation as the operator, and waits for its end.
func (p *Pool) Do(op *Operation) *Operation {
	w := p.w
	var ended bool
	p.operator.beginOp(op, func(*Operation) { ended = true })
	w.RunUntil(5*time.Minute, func() bool { return ended })
	if !ended && !w.isOver() {
		w.failRun("an operator is answered", "%v", op)
	}
	return op
}

// isIdle reports whether no membership change or client operation is in progress.
func (p *Pool) isIdle() bool {
	return p.chores == 0 && p.w.serversStable() && !slices.ContainsFunc(p.clients, func(c *client) bool { return c.op != nil })
}

// createInitialVMs creates Mix.VMs VMs before faults begin, with up to 16 extra clients.
func (p *Pool) createInitialVMs() {
	w := p.w
	next, open := 0, 0
	var more func(c *client)
	more = func(c *client) {
		if next == p.mix.VMs {
			return
		}
		name := fmt.Sprintf("vm%d", next)
		next++
		open++
		c.beginOp(&Operation{Verb: Create, Name: name, Spec: drawSpec(c.choice, c.index, name, w.settings.GetLeaseMs(), p.mix)}, func(*Operation) {
			open--
			more(c)
		})
	}
	for i := range min(p.mix.VMs, 16) {
		more(p.namedClient(-len(w.machines)-2-i, fmt.Sprintf("settler%d", i)))
	}
	if !w.RunUntil(10*time.Minute, func() bool { return open == 0 }) && !w.isOver() {
		w.failRun("a cluster fills", "%d of %d VMs are asked for after ten minutes, and %d have not been answered", next, p.mix.VMs, open)
	}
}

func (p *Pool) newClient(random bool) *client {
	c := p.namedClient(len(p.clients), fmt.Sprintf("client%d", len(p.clients)))
	c.random = random
	p.clients = append(p.clients, c)
	return c
}

// namedClient returns a client with its own random streams, without adding it to p.clients.
func (p *Pool) namedClient(index int, name string) *client {
	w := p.w
	c := &client{index: index, w: w, pool: p, mix: p.mix}
	c.choice, c.rand = w.stream(name), rand.New(&c.luck)
	c.snaps, c.moves = w.stream(name+" snapshots"), w.stream(name+" moves")
	c.warms, c.backs = w.stream(name+" warm starts"), w.stream(name+" backups")
	c.clockError = uniformDelay(c.choice, -12*time.Hour, 12*time.Hour)
	return c
}
