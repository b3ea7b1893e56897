package client

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// A Pool is the set of all clients and operators of a world.
type Pool struct {
	w        *world.World
	Workload *Workload

	// History has the operations of all clients since the cluster was founded or restored, in the order of their calls.
	History []*Operation
	// RemovedAsLost has the nodes that an operator has removed as lost.
	RemovedAsLost map[uint64]bool
	// WronglyOff has the nodes that an operator has wrongly confirmed as off.
	WronglyOff map[uint64]bool
	// LongestOwnLeaseMs is the longest lease in any spec.
	LongestOwnLeaseMs uint32

	clients     []*client // by their number in a transcript
	all         []*client // also those without a number
	admin       *client   // founds the cluster, and runs the operations of Do
	restorer    *client   // finishes a restore
	operators   map[*world.Machine]*Operator
	known       knownVMs
	secrets     secrets
	invitations invitations
	grants      grants
	accounts    []string // the users of the random clients; nil: clients have no credentials
	answers     answers
	ahead       map[string][]uint64 // by user: the revisions that it has sent before the cluster had reached them

	isCleaning bool
}

// The clients of a transcript have positive indexes, and the operator of machine i has -i. The others follow at these
// offsets below the last operator.
const (
	settlerOffset        = 2 // up to maxSettlers
	restorerOffset       = 1500
	sessionsOffset       = 2000
	backupRestoresOffset = 2500
	adminOffset          = 3000
	firstIntruderOffset  = 3002
	secondIntruderOffset = 3004
	rolesOffset          = 3006
	callerOffset         = 5000
)

// maxSettlers is the number of clients that create the initial VMs.
const maxSettlers = 16

// cleanupInterval is the period of the operator's work in a healed world.
const cleanupInterval = int64(5 * time.Second)

// The events of clients.
type (
	// CallBegun has an operation that belongs in a transcript.
	CallBegun struct {
		world.External
		Call Call
	}
	// RequestExpired has a request that was refused for its id, and the client's revision at that time.
	RequestExpired struct {
		world.External
		Key      string
		Revision uint64
	}
	// OperationEnded has an operation with its result.
	OperationEnded struct {
		world.External
		Operation *Operation
	}
)

// NewPool returns the clients of a new world. No client works before [Pool.Start].
func NewPool(w *world.World, mix *Workload) *Pool {
	p := &Pool{
		w:             w,
		Workload:      mix,
		RemovedAsLost: map[uint64]bool{},
		WronglyOff:    map[uint64]bool{},
		operators:     map[*world.Machine]*Operator{},
		known:         newKnownVMs(),
		ahead:         map[string][]uint64{},
	}
	p.answers.follow(w)

	p.admin = p.newClient()
	for _, m := range w.Machines {
		p.operators[m] = &Operator{client: p.namedClient(-m.Index, m.Name+"/keeper"), m: m}
	}
	p.restorer = p.specialClient(restorerOffset, "restorer")

	p.grants = rememberGrants(w)
	world.Observe(w, func(world.ClusterLost) { p.forgetCluster() })
	world.Observe(w, func(world.RestoreBegun) {
		// Intruders try the newest tokens, and only those in the backup can still work.
		p.secrets.tokens = slices.DeleteFunc(p.secrets.tokens, func(t *logv1.Token) bool { return t.Id > w.Backup.Revision() })
	})
	world.Observe(w, func(world.ClusterRestored) { p.recordBackup() })
	return p
}

// forgetCluster ends the open operations, and drops the history and all cached revisions.
func (p *Pool) forgetCluster() {
	p.History = nil
	p.admin.revision = 0
	clear(p.ahead)
	for _, c := range p.all {
		c.lastRead = nil
		if c.op != nil { // the client gives up, but its request may still arrive
			c.finishOp(nil)
		}
	}
}

// recordBackup begins the history of a restored cluster with the VMs of its backup.
func (p *Pool) recordBackup() {
	w := p.w
	w.Backup.VMs("", func(vm *logv1.VM) bool {
		p.History = append(p.History, &Operation{
			Verb:     Restored,
			Name:     vm.Name,
			VM:       vm,
			Call:     w.Now,
			Return:   w.Now,
			Revision: w.Backup.Revision(),
		})
		return true
	})
}

// recordLeases raises LongestOwnLeaseMs to the lease in an operation. The specs of commands count too, because a
// transcript has the commands of explorers, but not their draws.
func (p *Pool) recordLeases(op *Operation) {
	created := op.Command.GetCreateVm().GetSpec()
	updated := op.Command.GetUpdateVm().GetSpec()
	p.LongestOwnLeaseMs = max(p.LongestOwnLeaseMs, op.Spec.LeaseMs(), created.LeaseMs(), updated.LeaseMs())
}

// recordClaimedLoss sets the node of a RemoveLostNode or a ConfirmOff, and records whether the operation's claim is true.
func (p *Pool) recordClaimedLoss(op *Operation) {
	w := p.w
	op.node = w.Newest.NodeByName(op.Name).GetId()
	if op.node == 0 && w.Backup != nil {
		op.node = w.Backup.NodeByName(op.Name).GetId() // nothing was applied yet since the restore
	}
	if op.Verb == RemoveLostNode {
		p.RemovedAsLost[op.node] = true
	}

	m := w.MachineOf(op.node)
	isAlive := m != nil && m.On && m.BootID == w.Newest.Nodes[op.node].GetHost().GetBootId()
	claimsOff := op.Verb == ConfirmOff || op.Off
	if isAlive && claimsOff {
		p.WronglyOff[op.node] = true
	}
}

// Start starts the clients of the workload. They begin operations until the world is healed.
func (p *Pool) Start() {
	p.startNamedClients()
	for _, next := range p.Workload.randomClients() {
		p.startClient(next)
	}
	for range p.Workload.Meddlers {
		p.startMeddler()
	}
}

// Resume continues the workload after a healing. The clients keep their revisions and credentials.
func (p *Pool) Resume() {
	p.secrets.spent = p.secrets.unused
	for _, c := range p.clients {
		if c.random {
			c.scheduleNext()
		}
	}
	p.startNamedClients()
}

func (p *Pool) startNamedClients() {
	if p.Workload.Sessions {
		p.specialClient(sessionsOffset, "errands").runSessions()
	}
	if p.Workload.BackupRestores {
		restores := &backupRestore{client: p.specialClient(backupRestoresOffset, "backup restores")}
		restores.next()
	}
	if p.Workload.Intruders {
		p.startIntruders()
	}
}

func (p *Pool) startClient(next func(*client)) {
	c := p.newClient()
	c.random = true
	c.next = next
	c.scheduleNext()
}

// StartCleanup starts the periodic work of an operator in a healed world.
func (p *Pool) StartCleanup() {
	if p.isCleaning {
		return
	}
	p.isCleaning = true
	p.w.RunLater(cleanupInterval, p.confirmRefusedBoots)
}

// Operator returns the operator of a machine.
func (p *Pool) Operator(m *world.Machine) *Operator { return p.operators[m] }

// Begin starts an operation on a new client. If done is set, it is called when the operation ends.
func (p *Pool) Begin(op *Operation, done func(*Operation)) { p.newClient().beginOp(op, done) }

// NewCaller returns Begin for one client of another package. A transcript lacks its operations, which follow from the seed.
func (p *Pool) NewCaller(number int, name string) func(*Operation, func(*Operation)) {
	return p.specialClient(callerOffset+2*number, name).beginOp
}

// RefreshRevision gives the client of Do the newest revision, as each blixard command reads it first.
func (p *Pool) RefreshRevision() {
	p.admin.revision = p.w.Newest.Index
	p.admin.revisionTime = revisionStamp{}
}

// Forge submits a command directly to the leader, like the late proposal of an old leader.
func (p *Pool) Forge(cmd *logv1.Command) {
	leader := p.w.Leader()
	if leader == nil {
		return
	}

	cmd.PayloadHash = logv1.Encode(cmd)
	cmd.RequestId = p.admin.requestID(leader.Daemon.Node.State().Revision())
	cmd.Principal = "an old leader"
	p.w.DeliverRequest(&world.Request{
		Server:     leader,
		Input:      core.Request{Command: cmd},
		Rand:       p.admin.rand,
		OnResponse: func(world.Response) {},
	})
}

// Do runs an operation as the operator, and waits for its end.
func (p *Pool) Do(op *Operation) *Operation {
	w := p.w
	var ended bool
	p.admin.beginOp(op, func(*Operation) { ended = true })
	w.RunUntil(5*time.Minute, func() bool { return ended })
	if !ended && !w.IsOver() {
		w.FailRun("an operator is answered", "%v", op)
	}
	return op
}

// HasNoTasks reports whether no operator is changing the members.
func (p *Pool) HasNoTasks() bool {
	return !slices.ContainsFunc(p.w.Machines, func(m *world.Machine) bool { return m.Busy }) && p.w.ServersStable()
}

// CreateInitialVMs creates Workload.VMs VMs before faults begin, with up to 16 extra clients.
func (p *Pool) CreateInitialVMs() {
	w := p.w
	requested := 0
	unanswered := 0

	var createNext func(c *client)
	createNext = func(c *client) {
		if requested == p.Workload.VMs {
			return
		}
		name := fmt.Sprintf("vm%d", requested)
		spec := DrawSpec(c.choice, name, w.Settings.GetLeaseMs(), p.Workload)
		requested++
		unanswered++
		c.beginOp(&Operation{Verb: Create, Name: name, Spec: spec}, func(*Operation) {
			unanswered--
			createNext(c)
		})
	}
	for i := range min(p.Workload.VMs, maxSettlers) {
		createNext(p.specialClient(settlerOffset+i, fmt.Sprintf("settler%d", i)))
	}

	isInTime := w.RunUntil(10*time.Minute, func() bool { return unanswered == 0 })
	if !isInTime && !w.IsOver() {
		w.FailRun("a cluster fills", "%d of %d VMs are asked for after ten minutes, and %d have not been answered",
			requested, p.Workload.VMs, unanswered)
	}
}

// newClient returns a client with the next number of a transcript.
func (p *Pool) newClient() *client {
	c := p.namedClient(len(p.clients), fmt.Sprintf("client%d", len(p.clients)))
	p.clients = append(p.clients, c)
	return c
}

// specialClient returns a client that is not in transcripts, and not the operator of a machine.
func (p *Pool) specialClient(offset int, name string) *client {
	return p.namedClient(-len(p.w.Machines)-offset, name)
}

// namedClient returns a client with its own random streams, without adding it to p.clients.
func (p *Pool) namedClient(index int, name string) *client {
	w := p.w
	c := &client{
		index:         index,
		w:             w,
		pool:          p,
		workload:      p.Workload,
		choice:        w.Stream(name),
		snapshotRand:  w.Stream(name + " snapshots"),
		migrationRand: w.Stream(name + " moves"),
		templateRand:  w.Stream(name + " templates"),
	}
	c.rand = rand.New(&c.source)
	c.clockError = chance.Uniform(c.choice, -12*time.Hour, 12*time.Hour)

	p.all = append(p.all, c)
	return c
}
