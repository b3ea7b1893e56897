package sim

import (
	"fmt"
	"math/rand/v2"
	"time"
)

// A Workload describes the clients of a run, and how often they choose each kind of operation.
type Workload struct {
	// Clients use Names different VMs, and wait for Think between two operations on average.
	Clients, Names int
	Think          time.Duration
	// VMs is the number of VMs that are created before faults begin.
	VMs int
	// Files is the number of uploaded files, which VMs use as kernels, disks and Nix modules.
	Files int

	// Explorers is the number of clients that use all of the API.
	Explorers int
	// Containers is the number of clients that pull and run container images. They need Files.
	Containers int
	// Errands adds a client that uses sessions, and abandons some.
	Errands bool
	// Intruders makes machines join with invitations, and adds users who exceed their rights.
	Intruders bool

	// Fickle is the probability that a client uses the VM that it has just changed.
	Fickle float64
	// Renews is the probability of an Update.
	Renews float64
	// Moves is the probability that an operation is about a migration.
	Moves float64
	// Snapshots is the probability that an operation on an image VM is about its snapshot.
	Snapshots float64
	// Backups is the fraction of those operations that are about a backup.
	Backups float64
	// Careful is the percentage of VM changes with a uid and revision as their condition. A transcript
	// keeps it, because the conditions follow from the seed and the time.
	Careful int

	// Shares is the probability that an image VM has a share. If it is set, not every host supports shares.
	Shares float64
	// Warm is the probability that an eligible VM uses warm starts.
	Warm float64
	// Volumes gives most image VMs a writable volume.
	Volumes bool
	// Bulky gives some NixOS VMs a large inline module.
	Bulky bool
}

// scheduleNext schedules the next random operation. With a script, it starts the next queued one.
func (c *client) scheduleNext() {
	if c.w.cfg.Scripted {
		if len(c.queued) > 0 && c.w.phase == safety {
			next := c.queued[0]
			c.queued = c.queued[1:]
			c.pool.Submit(next)
		}
		return
	}
	after := expDelay(c.choice, c.mix.Think, 20*c.mix.Think)
	c.w.scheduleOperation(after, func() {
		if c.w.phase == safety && c.op == nil {
			c.next(c)
		}
	})
}

// useVMs begins a random operation on one of the VMs that the ordinary clients share.
func (c *client) useVMs() {
	m := c.mix
	name := fmt.Sprintf("vm%d", c.choice.IntN(m.Names))
	if withChance(c.choice, m.Fickle) && c.touched != "" {
		name = c.touched
	}
	op := &Operation{Verb: drawVerb(c.choice), Name: name}
	if withChance(c.choice, m.Renews) {
		op.Verb = Update
	}
	if op.Verb == MoveVM || op.Verb == StayVM { // only images can migrate live
		op.Name = fmt.Sprintf("vm%d", 1+4*c.choice.IntN(2))
	}
	if isImage(name, m.Files) && withChance(c.snaps, m.Snapshots) {
		op.Verb = pickOne(c.snaps, TakeSnapshot, TakeSnapshot, TakeSnapshot, DropSnapshot, DropSnapshot, Revert, Revert, CloneVM)
		if withChance(c.backs, m.Backups) {
			op.Verb = pickOne(c.backs, BackUp, BringBack, BringBack, CloneVM)
		}
		op.Verb = c.pool.hearsay.nextStepFor(op.Verb, name)
	}
	if startsWarm(name, m) && withChance(c.warms, 0.6) {
		op.Verb = c.pool.hearsay.nextStepFor(Restart, name)
	}
	if m.Files > 0 && withChance(c.moves, m.Moves) {
		op.Verb, op.Name = MoveVM, fmt.Sprintf("vm%d", 1+4*c.moves.IntN(2)+c.moves.IntN(3)/2) // a third are NixOS VMs
		switch c.moves.IntN(8) {
		case 0:
			op.Verb = StayVM
		case 1:
			op.Verb = LeaveVM
		case 2, 3:
			if op.Name == "vm2" { // which has a disk to copy
				op.Verb = LeaveVM
			}
		}
		op.Verb = c.pool.hearsay.nextStepFor(op.Verb, op.Name)
	}
	if !op.Verb.isRead() {
		c.touched = op.Name
	}
	if op.Verb == Create || op.Verb == Update {
		op.Spec = drawSpec(c.choice, c.index, op.Name, c.w.settings.GetLeaseMs(), c.mix)
		if m.Moves > 0 && c.moves.IntN(3) > 0 { // without local resources, the VM can migrate live
			op.Spec.Devices, op.Spec.Volumes = nil, nil
		}
		if m.Backups > 0 && c.backs.IntN(4) > 0 { // these would prevent a snapshot
			op.Spec.Devices, op.Spec.Volumes, op.Spec.Shares = nil, nil, nil
		}
		if m.Moves > 0 {
			makeNixMigratable(op.Spec, name)
		}
		if op.Verb == Update {
			inheritDisks(op.Spec, c.pool.hearsay.vms[op.Name].GetSpec())
		}
	}
	Emit(c.w, CallBegun{Call: call{Client: c.index, Verb: op.Verb, Name: op.Name, Spec: op.Spec}})
	c.beginOp(op, nil)
}

func drawVerb(r *rand.Rand) Verb {
	x := r.IntN(100)
	for _, v := range []struct {
		verb   Verb
		weight int
	}{{Create, 24}, {Get, 14}, {MoveVM, 3}, {StayVM, 1}, {PauseVM, 3}, {ResumeVM, 3}, {List, 3}, {StaleGet, 5}, {Start, 8}, {Stop, 8}, {Restart, 5}, {Delete, 11}, {Update, 9}, {Rollback, 3}} {
		if x -= v.weight; x < 0 {
			return v.verb
		}
	}
	return Get
}

// nextVolume begins the next operation of the client that manages volumes.
func (c *client) nextVolume() {
	name := pickOne(c.choice, theVolumes...)
	op := &Operation{Verb: AddVolume, Name: name}
	kind := c.choice.IntN(5)
	if c.mix.Volumes && c.choice.IntN(4) > 0 {
		kind = 4 // a volume that is being grown can't migrate
	}
	switch size := 1024 << c.choice.IntN(6); kind {
	case 0:
		op.Verb = DropVolume
	case 1, 2:
		op.Verb, op.Name = GrowVolume, fmt.Sprintf("%s:%d", name, size)
	default:
		op.Name = fmt.Sprintf("%s:%d", name, size)
	}
	Emit(c.w, CallBegun{Call: call{Client: c.index, Verb: op.Verb, Name: op.Name}})
	c.beginOp(op, nil)
}

// afterThinking calls do after a random delay, if the safety phase still lasts.
func (c *client) afterThinking(do func()) {
	c.w.runLater(expDelay(c.choice, 2*time.Second, 40*time.Second), func() {
		if c.w.phase == safety && !c.w.isOver() {
			do()
		}
	})
}
