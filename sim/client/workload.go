package client

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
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
	// Pods is the number of clients that run pods. They need Files.
	Pods int
	// Copies is the number of clients whose VMs and volumes have copies on other hosts. They need Files.
	Copies int
	// Maintenance is the share of their operations that verify, repair or recover a volume.
	Maintenance float64
	// Tenants is the number of clients whose VMs compete for the Claims, which tenants.go lists. They need Files.
	Tenants int
	Claims  []string
	// TenantVMs, if set, replaces their usual five names.
	TenantVMs int
	// Impatience is the probability that a tenant turns to a VM whose host is suspect, or has not confirmed the last request.
	Impatience float64
	// Importers is the number of clients that turn the shares of flakes into disks.
	Importers int
	// Switchers is the number of clients that update flakes without a reboot.
	Switchers int
	// Meddlers is the number of clients that change what is in transition.
	Meddlers int
	// Deployers is the number of users who deploy one project: see package deployer. They need Files.
	Deployers int
	// ScheduledBackups adds an admin who enables backups, and the workers of the servers: see package backups.
	ScheduledBackups bool
	// Sessions adds a client that uses sessions, and abandons some.
	Sessions bool
	// BackupRestores adds a client that restores the VMs and volumes of Explorers, Containers and Copies from backups.
	BackupRestores bool
	// Accounts gives each client a key. With Intruders, the roles of these users change while they work.
	Accounts bool
	// PublicAPI sends the requests of clients with Accounts through the real gate and handlers of their servers.
	PublicAPI bool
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
	// Conditional is the percentage of VM changes with a uid and revision as their condition. A transcript
	// keeps it, because the conditions follow from the seed and the time.
	Conditional int

	// Shares is the probability that an image VM has a share. If it is set, not every host supports shares.
	Shares float64
	// Reservations is the probability that a VM reserves only a part of its memory.
	Reservations float64
	// NixShares lets the NixOS VMs read a directory of their host.
	NixShares bool
	// Templates is the probability that an eligible VM uses templates.
	Templates float64
	// Volumes gives most image VMs a writable volume.
	Volumes bool
	// LargeSpecs gives some nixos VMs a large inline module.
	LargeSpecs bool
}

// randomClients returns, for each client that acts at random times, the function that begins its next operation.
func (w *Workload) randomClients() (clients []func(*client)) {
	add := func(count int, next func(*client)) {
		for range count {
			clients = append(clients, next)
		}
	}

	add(w.Clients, (*client).useVMs)
	if w.Files > 0 && w.Tenants == 0 { // tenants have their own volumes
		add(1, (*client).useVolumes)
	}
	add(w.Explorers, (*client).explore)
	add(w.Containers, (*client).useContainers)
	add(w.Copies, (*client).useCopies)
	add(w.Pods, (*client).usePods)
	add(w.Tenants, (*client).useClaims)
	add(w.Importers, (*client).useImports)
	add(w.Switchers, (*client).useSwitches)
	return clients
}

// drawFile returns one of the uploaded files. Without any, it returns a file that the cluster lacks.
func (w *Workload) drawFile(r *rand.Rand) *blixardv1.ImageRef {
	i := r.IntN(max(w.Files, 1))
	return File(FileName(i))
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

	if c.next == nil { // a meddler waits for a transition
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
	workload := c.workload
	name := fmt.Sprintf("vm%d", c.choice.IntN(workload.Names))
	if chance.Occurs(c.choice, workload.Repeats) && c.touched != "" {
		name = c.touched
	}

	op := &Operation{Verb: DrawVerb(c.choice), Name: name}
	if chance.Occurs(c.choice, workload.Updates) {
		op.Verb = Update
	}
	if op.Verb == MigrateVM || op.Verb == CancelMigration { // only images can migrate live
		op.Name = chance.Pick(c.choice, "vm1", "vm5")
	}

	// Each feature may replace the operation. It has its own stream, so that it doesn't change the other draws.
	if isImage(name, workload.Files) && chance.Occurs(c.snapshotRand, workload.Snapshots) {
		op.Verb = c.pool.known.nextStepFor(c.drawSnapshotVerb(), name)
	}
	if usesTemplates(name, workload) && chance.Occurs(c.templateRand, 0.6) {
		op.Verb = c.pool.known.nextStepFor(Restart, name)
	}
	if workload.Files > 0 && chance.Occurs(c.migrationRand, workload.Migrations) {
		op = c.drawMigration(name)
		op.Verb = c.pool.known.nextStepFor(op.Verb, op.Name)
	}

	if !op.Verb.IsRead() {
		c.touched = op.Name
	}
	if op.Verb == Create || op.Verb == Update {
		op.Spec = c.drawSpecFor(op, name)
	}
	c.beginVerb(op)
}

// beginVerb begins an operation as a step of a transcript.
func (c *client) beginVerb(op *Operation) {
	world.Emit(c.w, CallBegun{Call: Call{Client: c.index, Verb: op.Verb, Name: op.Name, Spec: op.Spec}})
	c.beginOp(op, nil)
}

// drawSnapshotVerb draws an operation on a snapshot.
func (c *client) drawSnapshotVerb() Verb {
	return chance.Pick(c.snapshotRand, CreateSnapshot, CreateSnapshot, CreateSnapshot,
		DeleteSnapshot, DeleteSnapshot, RestoreSnapshot, RestoreSnapshot, CloneVM)
}

// drawMigration draws an operation about a migration. Some have anyVM, which is of any kind.
func (c *client) drawMigration(anyVM string) *Operation {
	r := c.migrationRand
	number := chance.Pick(r, 1, 5) // the image VMs
	if r.IntN(3) == 2 {
		number++ // the next VM is built by Nix
	}
	name := fmt.Sprintf("vm%d", number)

	switch r.IntN(8) {
	case 0:
		return &Operation{Verb: CancelMigration, Name: name}
	case 1:
		return &Operation{Verb: MigrateOffline, Name: name}
	case 2:
		return &Operation{Verb: MigrateOffline, Name: anyVM}
	case 3: // such as a NixOS VM under cloud-hypervisor
		return &Operation{Verb: MigrateVM, Name: anyVM}
	}
	return &Operation{Verb: MigrateVM, Name: name}
}

// drawSpecFor draws the spec of a Create or an Update. firstDrawn is the VM that useVMs chose before any replacement.
func (c *client) drawSpecFor(op *Operation, firstDrawn string) *blixardv1.VMSpec {
	workload := c.workload
	spec := DrawSpec(c.choice, op.Name, c.w.Settings.GetLeaseMs(), workload)

	if workload.Migrations > 0 && c.migrationRand.IntN(3) > 0 { // without local resources, the VM can migrate live
		spec.Devices = nil
		spec.Volumes = nil
	}
	if workload.Migrations > 0 {
		MakeNixMigratable(spec, firstDrawn)
	}

	if op.Verb == Update {
		inheritDisks(spec, c.pool.known.vms[op.Name].GetSpec())
		c.avoidRefusedReplace(spec, c.pool.known.vms[op.Name].GetSpec())
	}
	return spec
}

// avoidRefusedReplace turns replace into wait in most updates of a VM with persistent disks. Otherwise few of its
// updates would be accepted. present may be nil.
func (c *client) avoidRefusedReplace(update, present *blixardv1.VMSpec) {
	const replace = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	hasPersistentDisks := present.GetOnHostLoss() != replace && len(vmspec.OwnDisks(present)) > 0
	if update.OnHostLoss == replace && hasPersistentDisks && c.choice.IntN(4) > 0 {
		update.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
}

// verbShares has the share of each verb in DrawVerb.
var verbShares = []struct {
	verb    Verb
	percent int
}{
	{Create, 24}, {Get, 14}, {MigrateVM, 3}, {CancelMigration, 1}, {PauseVM, 3}, {ResumeVM, 3}, {List, 3},
	{StaleGet, 5}, {Start, 8}, {Stop, 8}, {Restart, 5}, {Delete, 11}, {Update, 9}, {Rollback, 3},
}

// DrawVerb returns a random operation on a VM. Three of four are changes.
func DrawVerb(r *rand.Rand) Verb {
	draw := r.IntN(100)
	for _, share := range verbShares {
		draw -= share.percent
		if draw < 0 {
			return share.verb
		}
	}
	return Get
}

// useVolumes begins the next operation of the client that manages volumes.
func (c *client) useVolumes() {
	name := chance.Pick(c.choice, VolumeNames...)
	verb := chance.Pick(c.choice, DeleteVolume, GrowVolume, GrowVolume, CreateVolume, CreateVolume)
	if c.workload.Volumes && c.choice.IntN(4) > 0 {
		verb = CreateVolume // a volume that is being grown can't migrate
	}

	sizeMiB := 1024 << c.choice.IntN(6)
	if verb != DeleteVolume {
		name = fmt.Sprintf("%s:%d", name, sizeMiB)
	}

	c.beginVerb(&Operation{Verb: verb, Name: name})
}

// afterThinking calls do after a random delay, if the safety phase still lasts.
func (c *client) afterThinking(do func()) {
	c.w.RunLater(chance.Exponential(c.choice, 2*time.Second, 40*time.Second), func() {
		if c.w.Phase == world.Safety && !c.w.IsOver() {
			do()
		}
	})
}
