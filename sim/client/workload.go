package client

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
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
	// Copies is the number of clients whose VMs and volumes have copies on other hosts. They need Files.
	Copies int
	// Maintenance is the share of their operations that verify, repair or recover a volume.
	Maintenance float64
	// Deployers is the number of users who deploy one project: see package deployer. They need Files.
	Deployers int
	// Sessions adds a client that uses sessions, and abandons some.
	Sessions bool
	// Accounts gives each client a key. With Intruders, the roles of these users change while they work.
	Accounts bool
	// Intruders makes machines join with invitations, and adds users who exceed their rights.
	Intruders bool

	// Frugal makes operators confirm that a machine is off only where no lease would end its VMs.
	Frugal bool

	// Repeats is the probability that a client uses the VM that it has just changed.
	Repeats float64
	// Updates is the probability of an Update.
	Updates float64
	// Migrations is the probability that an operation is about a migration.
	Migrations float64
	// Snapshots is the probability that an operation on an image VM is about its snapshot.
	Snapshots float64
	// Backups is the fraction of those operations that are about a backup.
	Backups float64
	// Conditional is the percentage of VM changes with a uid and revision as their condition. A transcript
	// keeps it, because the conditions follow from the seed and the time.
	Conditional int

	// Shares is the probability that an image VM has a share. If it is set, not every host supports shares.
	Shares float64
	// NixShares lets the NixOS VMs read a directory of their host.
	NixShares bool
	// Templates is the probability that an eligible VM uses templates.
	Templates float64
	// Volumes gives most image VMs a writable volume.
	Volumes bool
	// LargeSpecs gives some nixos VMs a large inline module.
	LargeSpecs bool
}

// scheduleNext schedules the next random operation. With a script, it starts the next queued one.
func (c *client) scheduleNext() {
	if c.w.Config.Scripted {
		if len(c.queued) > 0 && c.w.Phase == world.Safety {
			next := c.queued[0]
			c.queued = c.queued[1:]
			c.pool.Submit(next)
		}
		return
	}
	after := chance.Exponential(c.choice, c.workload.Think, 20*c.workload.Think)
	c.w.ScheduleOperation(after, func() {
		if c.w.Phase == world.Safety && c.op == nil {
			c.next(c)
		}
	})
}

// useVMs begins a random operation on one of the VMs that the ordinary clients share.
func (c *client) useVMs() {
	m := c.workload
	name := fmt.Sprintf("vm%d", c.choice.IntN(m.Names))
	if chance.Occurs(c.choice, m.Repeats) && c.touched != "" {
		name = c.touched
	}
	op := &Operation{Verb: DrawVerb(c.choice), Name: name}
	if chance.Occurs(c.choice, m.Updates) {
		op.Verb = Update
	}
	if op.Verb == MigrateVM || op.Verb == CancelMigration { // only images can migrate live
		op.Name = fmt.Sprintf("vm%d", 1+4*c.choice.IntN(2))
	}
	if isImage(name, m.Files) && chance.Occurs(c.snapshotRand, m.Snapshots) {
		op.Verb = chance.Pick(c.snapshotRand, CreateSnapshot, CreateSnapshot, CreateSnapshot,
			DeleteSnapshot, DeleteSnapshot, RestoreSnapshot, RestoreSnapshot, CloneVM)
		if chance.Occurs(c.backupRand, m.Backups) {
			op.Verb = chance.Pick(c.backupRand, DownloadArchive, UploadArchive, UploadArchive, CloneVM)
		}
		op.Verb = c.pool.known.nextStepFor(op.Verb, name)
	}
	if usesTemplates(name, m) && chance.Occurs(c.templateRand, 0.6) {
		op.Verb = c.pool.known.nextStepFor(Restart, name)
	}
	if m.Files > 0 && chance.Occurs(c.migrationRand, m.Migrations) {
		// a third are nixos VMs
		op.Name = fmt.Sprintf("vm%d", 1+4*c.migrationRand.IntN(2)+c.migrationRand.IntN(3)/2)
		op.Verb = MigrateVM
		switch c.migrationRand.IntN(8) {
		case 0:
			op.Verb = CancelMigration
		case 1:
			op.Verb = MigrateOffline
		case 2:
			op.Verb = MigrateOffline
			op.Name = name // a VM of any kind
		}
		op.Verb = c.pool.known.nextStepFor(op.Verb, op.Name)
	}
	if !op.Verb.IsRead() {
		c.touched = op.Name
	}
	if op.Verb == Create || op.Verb == Update {
		op.Spec = DrawSpec(c.choice, op.Name, c.w.Settings.GetLeaseMs(), c.workload)
		if m.Migrations > 0 && c.migrationRand.IntN(3) > 0 { // without local resources, the VM can migrate live
			op.Spec.Devices = nil
			op.Spec.Volumes = nil
		}
		if m.Backups > 0 && c.backupRand.IntN(4) > 0 { // these would prevent the upload of a snapshot
			op.Spec.Devices = nil
			op.Spec.Volumes = nil
			op.Spec.Shares = nil
		}
		if m.Migrations > 0 {
			MakeNixMigratable(op.Spec, name)
		}
		if op.Verb == Update {
			inheritDisks(op.Spec, c.pool.known.vms[op.Name].GetSpec())
		}
	}
	world.Emit(c.w, CallBegun{Call: Call{Client: c.index, Verb: op.Verb, Name: op.Name, Spec: op.Spec}})
	c.beginOp(op, nil)
}

// DrawVerb returns a random operation on a VM. Three of four are changes.
func DrawVerb(r *rand.Rand) Verb {
	x := r.IntN(100)
	for _, v := range []struct {
		verb   Verb
		weight int
	}{
		{Create, 24}, {Get, 14}, {MigrateVM, 3}, {CancelMigration, 1}, {PauseVM, 3}, {ResumeVM, 3}, {List, 3},
		{StaleGet, 5}, {Start, 8}, {Stop, 8}, {Restart, 5}, {Delete, 11}, {Update, 9}, {Rollback, 3},
	} {
		if x -= v.weight; x < 0 {
			return v.verb
		}
	}
	return Get
}

// useVolumes begins the next operation of the client that manages volumes.
func (c *client) useVolumes() {
	name := chance.Pick(c.choice, VolumeNames...)
	op := &Operation{Verb: CreateVolume, Name: name}
	kind := c.choice.IntN(5)
	if c.workload.Volumes && c.choice.IntN(4) > 0 {
		kind = 4 // a volume that is being grown can't migrate
	}
	switch size := 1024 << c.choice.IntN(6); kind {
	case 0:
		op.Verb = DeleteVolume
	case 1, 2:
		op.Verb = GrowVolume
		op.Name = fmt.Sprintf("%s:%d", name, size)
	default:
		op.Name = fmt.Sprintf("%s:%d", name, size)
	}
	world.Emit(c.w, CallBegun{Call: Call{Client: c.index, Verb: op.Verb, Name: op.Name}})
	c.beginOp(op, nil)
}

// afterThinking calls do after a random delay, if the safety phase still lasts.
func (c *client) afterThinking(do func()) {
	c.w.RunLater(chance.Exponential(c.choice, 2*time.Second, 40*time.Second), func() {
		if c.w.Phase == world.Safety && !c.w.IsOver() {
			do()
		}
	})
}
