package sim

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Clients simulate users and scripts. A client runs one operation at a time, through any server.
// Without a response, it retries at another server with the same request id. After a few attempts it
// gives up, and the outcome stays unknown. The history records the start, end and result of each
// operation.
//
// Two clients share one principal. Request ids contain the last revision that the client received,
// and never depend on its clock.

// Verb is the type of a client operation.
type Verb uint8

// The operations of clients.
const (
	Create Verb = iota + 1
	Get
	List
	StaleGet
	Start
	Stop
	Restart
	Delete
	Update
	Rollback
	PauseVM
	ResumeVM
	MoveVM   // live migration to any suitable host
	StayVM   // cancels a migration
	LeaveVM  // offline migration
	Revert   // restores the VM's snapshot
	CloneVM  // from the snapshot of another VM
	Restored // not a request: marks a VM that a restored backup contains
	AddMember
	Cordon
	Uncordon
	Drain
	Restore
	RemoveMember
	LoseMember // removes a node as lost
	ConfirmOff
	ConfirmOldOff // after a restore
	SetSettings
	Readmit
	Announce // registers a file, with the name as its content
	AddNetwork
	AddVolume // the name is vol0:1024
	GrowVolume
	DropVolume
	TakeSnapshot // of a VM
	DropSnapshot
	BackUp    // of the VM's snapshot, with memory
	BringBack // uploads the VM's archive
	BeginSession
	RenewSession
	EndSession
	PauseFor // pauses a VM for a session
	SnapshotFor
	VolumeFor
	Explore // any operation, named by its field in logv1.Command
	Access  // about users and tokens, or with a credential
)

var verbNames = [...]string{
	"?", "Create", "Get", "List", "StaleGet", "Start", "Stop", "Restart", "Delete", "Update", "Rollback", "PauseVM", "ResumeVM", "MoveVM", "StayVM", "LeaveVM", "Revert", "CloneVM", "Restored", "AddMember", "Cordon", "Uncordon",
	"Drain", "Restore", "RemoveMember", "LoseMember", "ConfirmOff", "ConfirmOldOff", "SetSettings", "Readmit", "Announce", "AddNetwork", "AddVolume", "GrowVolume", "DropVolume", "TakeSnapshot", "DropSnapshot", "BackUp", "BringBack",
	"BeginSession", "RenewSession", "EndSession", "PauseFor", "SnapshotFor", "VolumeFor", "Explore", "Access",
}

func (v Verb) String() string { return verbNames[v] }

func (v Verb) isRead() bool { return v == Get || v == List || v == StaleGet }

// Operation is one line of a client's history.
type Operation struct {
	Client int
	Verb   Verb
	Name   string
	Spec   *logv1.VMSpec

	Settings *logv1.Settings // of SetSettings

	Call int64
	// Return is 0 while the operation is open, and stays 0 if its outcome is unknown.
	Return      int64
	Unknown     bool
	machine     *Machine // of AddMember
	anyName     bool     // of AddMember
	node        uint64   // of LoseMember and ConfirmOff: the id that the name stood for
	off         bool     // of LoseMember: the machine is confirmed to be off
	evict       bool     // of LoseMember: the node may respond
	epoch       uint64   // of ConfirmOff
	silentHosts []uint64 // of ConfirmOldOff: hosts that do not respond
	drain       *logv1.DrainOp
	command     *logv1.Command // of Explore
	archive     *archive       // of BringBack
	uploadUID   string         // of BringBack: the uid of the new snapshot
	host        string         // of BringBack: the chosen host
	session     uint64         // the session that the operation uses or has created
	key         string         // principal and request id of a mutation
	condition   condition
	invitation  string // of AddMember: the hash of its token

	// The result.
	Error    *logv1.Error
	VM       *logv1.VM // nil if the response has no VM
	Node     *logv1.Node
	Snapshot *logv1.VMSnapshot
	VMs      []*logv1.VM // of a List
	Revision uint64
}

func (o *Operation) String() string {
	s := begun{o}.String()
	switch {
	case o.Return == 0 && !o.Unknown:
		return s
	case o.Unknown:
		return s + " -> unknown"
	case o.Error != nil:
		return s + " -> " + o.Error.GetCode().String() + ": " + o.Error.GetMessage()
	case o.Verb == List:
		return s + fmt.Sprintf(" -> %d VMs at %d", len(o.VMs), o.Revision)
	case o.VM != nil:
		return s + fmt.Sprintf(" -> uid %s run %t/%d paused %t spec %d deleting %t at %d", o.VM.Uid, o.VM.Run, o.VM.RunGeneration, o.VM.Paused, o.VM.SpecGeneration, o.VM.Deleting, o.Revision)
	}
	return s + fmt.Sprintf(" -> none at %d", o.Revision)
}

// begun prints an operation without its result.
type begun struct{ op *Operation }

func (b begun) String() string {
	return fmt.Sprintf("client %d: %s %s", b.op.Client, b.op.Verb, b.op.Name)
}

type client struct {
	index        int
	w            *World
	choice       *rand.Rand           // draws operations and their timing
	snaps        *rand.Rand           // of snapshots
	moves        *rand.Rand           // of live moves
	warms        *rand.Rand           // of warm starts
	backs        *rand.Rand           // of backups
	luck         rand.PCG             // reseeded for each operation, so that removing one doesn't change the others
	rand         *rand.Rand           // draws from luck
	touched      string               // the VM that the client changed last
	queued       []Ask                // scripted operations that wait for the current one
	lastRead     map[string]*logv1.VM // the VMs of the latest responses, by name
	revision     uint64               // of the cluster, from the last response
	revisionTime revisionStamp        // when revision was current
	clock        clock                // wrong by up to hours
	op           *Operation
	asking       *ask
	attempts     int
	server       int    // index of the server of the last attempt
	attempt      uint64 // unique across clients; responses to older attempts are ignored
	arrived      int    // how many attempts may have reached a server
	random       bool   // draws its own operations
	volumes      bool   // only manages volumes
	explores     bool   // uses all of the API
	done         func(*Operation)

	containers bool                  // pulls and runs container images
	pulled     *logv1.AddContainerOp // the second step of the current pull
}

// revisionStamp is a time and generation at which a client's revision was current. The value is zero after a
// stale read.
type revisionStamp struct {
	since      int64
	generation uint64
}

// ask is one attempt of a client at one server.
type ask struct {
	client     *client
	attempt    uint64
	server     *Machine
	request    core.Request
	list       bool
	archive    *archive       // uploaded after the request succeeds
	ready      bool           // the uploaded snapshot was ready before this attempt
	onResponse func(*outcome) // if set, receives the response instead of the client
}

const (
	attemptTimeout  = 4 * time.Second
	transferTimeout = 20 * time.Second // for attempts that transfer an archive
	maxAttempts     = 6
	// minDedupeWindow is the shortest time for which a response is kept: the shortest valid window on
	// the fastest clock.
	minDedupeWindow = int64(time.Minute * 10 / 11)
)

func (w *World) newClient(random bool) *client {
	c := w.namedClient(len(w.clients), fmt.Sprintf("client%d", len(w.clients)))
	c.random = random
	w.clients = append(w.clients, c)
	return c
}

// namedClient returns a client with its own random streams, without adding it to w.clients.
func (w *World) namedClient(index int, name string) *client {
	c := &client{index: index, w: w}
	c.choice, c.rand = w.chance.newStream(name), rand.New(&c.luck)
	c.snaps, c.moves = w.chance.newStream(name+" snapshots"), w.chance.newStream(name+" moves")
	c.warms, c.backs = w.chance.newStream(name+" warm starts"), w.chance.newStream(name+" backups")
	c.clock = clock{rate: 1, wall: uniformDelay(c.choice, -12*time.Hour, 12*time.Hour)}
	return c
}

// scheduleNext schedules the next random operation. With a script, it starts the next queued one.
func (c *client) scheduleNext() {
	if c.w.cfg.Script != nil {
		if len(c.queued) > 0 && c.w.phase == safety {
			next := c.queued[0]
			c.queued = c.queued[1:]
			next.injectInto(c.w)
		}
		return
	}
	after := expDelay(c.choice, c.w.mix.Think, 20*c.w.mix.Think)
	c.w.push(event{at: c.w.now + after, kind: evClient, ref: c})
}

func (c *client) beginRandomOp() {
	if c.w.phase != safety || !c.random || c.op != nil {
		return
	}
	if c.volumes {
		c.nextVolume()
		return
	}
	if c.containers {
		c.useContainers()
		return
	}
	if c.explores {
		c.beginExploreOp()
		return
	}
	m := c.w.mix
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
		op.Verb = c.w.hearsay.nextStepFor(op.Verb, name)
	}
	if startsWarm(name, m) && withChance(c.warms, 0.6) {
		op.Verb = c.w.hearsay.nextStepFor(Restart, name)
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
		op.Verb = c.w.hearsay.nextStepFor(op.Verb, op.Name)
	}
	if !op.Verb.isRead() {
		c.touched = op.Name
	}
	if op.Verb == Create || op.Verb == Update {
		op.Spec = drawSpec(c.choice, c.index, op.Name, c.w.settings.GetLeaseMs(), c.w.mix)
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
			inheritDisks(op.Spec, c.w.hearsay.vms[op.Name].GetSpec())
		}
	}
	c.w.recordDecision(Ask{Client: c.index, Verb: op.Verb, Name: op.Name, Spec: op.Spec})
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

// makeNixMigratable gives some NixOS VMs the hypervisor QEMU, so that they can migrate live. Half of
// these get a writable disk. The name of the VM decides both.
func makeNixMigratable(s *logv1.VMSpec, name string) {
	n := s.GetNixos()
	if n == nil || (name[len(name)-1]-'0')%4 != 2 {
		return
	}
	s.Hypervisor = logv1.Hypervisor_HYPERVISOR_QEMU
	if s.MemoryMib == 2048 { // microvm.nix's QEMU hangs with exactly 2048 MiB
		s.MemoryMib--
	}
	s.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_REPLACE // the VM has no data on its host
	if name[len(name)-1] == '2' {
		s.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_WAIT
		n.Volumes = []*logv1.Volume{{Kind: &logv1.Volume_Data{Data: &logv1.DataVolume{Path: "a.img", SizeMib: 64}}}}
	}
}

// theNetwork is the network that image VMs use, in worlds with files.
const theNetwork = "lan"

// theDevice is a kind of device that some hosts have a few of.
const theDevice = "gpu"

// drawImage makes s boot the first file, with random interfaces, host ports and devices that other
// VMs compete for.
func drawImage(r *rand.Rand, s *logv1.VMSpec) {
	s.Source = &logv1.VMSpec_Image{Image: &logv1.Image{
		Kernel: fileOf(fileName(0)), Disks: []*logv1.Disk{{Name: "data", Source: fileOf(fileName(0))}}, // every update keeps this disk
	}}
	s.Hypervisor = logv1.Hypervisor_HYPERVISOR_QEMU
	for range r.IntN(3) {
		s.Networks = append(s.Networks, &logv1.Interface{Kind: &logv1.Interface_Network{Network: theNetwork}})
	}
	if r.IntN(3) == 0 {
		s.Devices = append(s.Devices, &logv1.DeviceRequest{Kind: theDevice, Count: uint32(1 + r.IntN(2))})
	}
	if r.IntN(4) > 0 { // only two ports, to provoke conflicts
		port := &logv1.PortForward{HostPort: uint32(8000 + r.IntN(2)), GuestPort: 80}
		s.Networks = append(s.Networks, &logv1.Interface{
			Kind: &logv1.Interface_User{User: &logv1.UserInterface{}}, Ports: []*logv1.PortForward{port},
		})
	}
}

// isImage reports whether the VM with this name boots an uploaded file.
func isImage(name string, files int) bool { return files > 0 && (name[len(name)-1]-'0')%4 == 1 }

// snapshotName returns the name of a VM's only snapshot.
func snapshotName(vm string) string { return "snap-" + vm }

// originOf returns the VM whose snapshot is cloned to create vm.
func originOf(vm string) string {
	if vm == "vm1" {
		return "vm5"
	}
	return "vm1"
}

// bulkyModule makes an entry change more than one batch of the disk holds.
var bulkyModule = `{ a = "` + strings.Repeat("a", 70<<10) + `"; }`

// longOwnLeaseMs is a lease for specs that is longer than each long lease of a random world.
const longOwnLeaseMs = 120_000

// drawSpec returns a random spec. The name determines the kind of source, so updates never change
// it.
func drawSpec(r *rand.Rand, client int, name string, lease uint32, mix *Mix) *logv1.VMSpec {
	files := mix.Files
	s := &logv1.VMSpec{
		Vcpus: uint32(1 + r.IntN(2)), MemoryMib: uint64(256 << r.IntN(4)),
		Source:      &logv1.VMSpec_Process{Process: &logv1.Process{Argv: []string{"/bin/vm"}}},
		Restart:     logv1.RestartPolicy_RESTART_POLICY_ALWAYS,
		OnHostLoss:  pickOne(r, logv1.OnHostLoss_ON_HOST_LOSS_REPLACE, logv1.OnHostLoss_ON_HOST_LOSS_REPLACE, logv1.OnHostLoss_ON_HOST_LOSS_WAIT),
		StopGraceMs: uint32(uniformDelay(r, 1, 6)) * 1000,
		Priority:    int32(r.IntN(3)),
		Hypervisor:  logv1.Hypervisor_HYPERVISOR_PROCESS,
		Labels:      map[string]string{"a": "1", "b": "2", "client": fmt.Sprint(client)},
		Require:     nil,
	}
	if name[len(name)-1]%2 == 0 {
		a := r.IntN(3)
		modules := []*logv1.NixosModule{{Source: &logv1.NixosModule_Inline{Inline: fmt.Sprintf("{ a = %d; }", a)}}}
		if mix.Bulky && a == 0 {
			modules[0].Source = &logv1.NixosModule_Inline{Inline: bulkyModule}
		}
		if files > 0 {
			modules = append(modules, fileModule(a%files))
		}
		s.Source = &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{Modules: modules}}
		s.Hypervisor = logv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
		s.Prebuild = uint32(r.IntN(3))
	}
	if isImage(name, files) {
		drawImage(r, s)
	}
	if r.IntN(3) == 0 {
		s.Health = &logv1.Health{
			Probe:         &logv1.Health_Tcp{Tcp: &logv1.TCPProbe{Host: "10.0.0.1", Port: 80}},
			StartPeriodMs: uint32(1 + r.IntN(5000)), IntervalMs: uint32(uniformDelay(r, 1000, 5000)), TimeoutMs: uint32(uniformDelay(r, 100, 1000)),
			HealthyThreshold: uint32(1 + r.IntN(2)), UnhealthyThreshold: uint32(1 + r.IntN(3)),
		}
	}
	s.OnUpdate = pickOne(r, logv1.OnUpdate_ON_UPDATE_NEXT_START, logv1.OnUpdate_ON_UPDATE_RESTART)
	mark := r.Uint64()
	s.Labels["revision"] = fmt.Sprint(mark) // no two specs are equal
	drawVolumes(s, mark, mix.Volumes)
	drawShares(s, mark, mix.Shares)
	drawWarm(s, name, mark, mix)
	drawDisks(s, mark)
	switch r.IntN(10) {
	case 0, 1:
		s.Restart = logv1.RestartPolicy_RESTART_POLICY_NEVER
	case 2, 3:
		s.Restart = logv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
	case 4:
		if s.LeaseMs = longOwnLeaseMs; mark>>40%4 != 0 {
			s.LeaseMs = lease + uint32(r.IntN(10))*1000
		}
	}
	return s
}

// fileOf returns the artifact with the given content.
func fileOf(holds string) *logv1.Artifact {
	sum := sha256.Sum256([]byte(holds))
	return &logv1.Artifact{Digest: hex.EncodeToString(sum[:]), Size: uint64(len(holds))}
}

// imageMib is the size of the disk that each uploaded file holds, as a qcow2 image would.
const imageMib = 64

func fileName(i int) string { return fmt.Sprintf("{ file = %d; }", i) }

func fileModule(i int) *logv1.NixosModule {
	return &logv1.NixosModule{Source: &logv1.NixosModule_File{File: fileOf(fileName(i))}}
}

// beginOp starts an operation. If done is set, it is called when the operation ends.
func (c *client) beginOp(op *Operation, done func(*Operation)) {
	c.w.longestOwnLeaseMs = max(c.w.longestOwnLeaseMs, op.Spec.GetLeaseMs())
	op.Client, op.Call = c.index, c.w.now
	if op.Verb == LoseMember || op.Verb == ConfirmOff {
		if op.node = c.w.judges.newest.nodeByName(op.Name).GetId(); op.node == 0 && c.w.backup != nil {
			op.node = c.w.backup.NodeByName(op.Name).GetId() // nothing was applied yet since the restore
		}
		c.w.removedAsLost[op.node] = c.w.removedAsLost[op.node] || op.Verb == LoseMember
		m := c.w.machineOf(op.node)
		alive := m != nil && m.on && m.bootID == c.w.judges.newest.nodes[op.node].GetHost().GetBootId()
		c.w.wronglyOff[op.node] = c.w.wronglyOff[op.node] || alive && (op.Verb == ConfirmOff || op.off)
	}
	c.luck.Seed(c.w.cfg.Seed, mixBits(uint64(c.w.now)^uint64(c.index)<<56))
	c.op, c.done, c.attempts, c.arrived = op, done, 0, 0
	c.w.history = append(c.w.history, op)
	c.w.logEvent(nil, begun{op})
	if op.Verb == BringBack && op.archive == nil {
		if op.archive = c.w.hearsay.archives[op.Name]; c.random && c.rand.IntN(3) == 0 {
			op.host = pickOne(c.rand, c.w.machines...).nodeName
		}
	}
	c.asking = &ask{client: c, request: c.buildRequest(op), list: op.Verb == List, archive: op.archive}
	c.sendAttempt()
}

func (c *client) buildRequest(op *Operation) core.Request {
	in := core.Request{Timeout: int64(attemptTimeout)}
	cmd := &logv1.Command{}
	switch op.Verb {
	case StaleGet:
		in.Stale, in.VM = true, op.Name
		return in
	case Get:
		in.VM = op.Name
		return in
	case List, BackUp:
		return in
	case Create:
		cmd.Op = &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: op.Name, Spec: op.Spec}}
	case Delete:
		cmd.Op = &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: op.Name}}
	case Update:
		cmd.Op = &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: op.Name, Spec: op.Spec}}
	case Rollback:
		cmd.Op = &logv1.Command_RollbackVm{RollbackVm: &logv1.RollbackVMOp{Name: op.Name}}
	case Start, Stop, Restart:
		power := &logv1.PowerOp{Name: op.Name, Run: op.Verb != Stop, Restart: op.Verb == Restart}
		if vm := c.w.hearsay.vms[op.Name]; op.Verb == Start {
			power.NewDisks = missingDisks(vm)
		}
		cmd.Op = &logv1.Command_Power{Power: power}
	case PauseVM, ResumeVM:
		cmd.Op = &logv1.Command_Pause{Pause: &logv1.PauseOp{Name: op.Name, Paused: op.Verb == PauseVM}}
	case MoveVM:
		cmd.Op = &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: op.Name, TimeoutMs: 60_000}}
	case LeaveVM:
		cmd.Op = &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: op.Name, Offline: true}}
	case StayVM:
		cmd.Op = &logv1.Command_CancelMigration{CancelMigration: &logv1.CancelMigrationOp{Name: op.Name}}
	case TakeSnapshot:
		cmd.Op = &logv1.Command_CreateSnapshot{CreateSnapshot: &logv1.CreateSnapshotOp{Name: snapshotName(op.Name), Vm: op.Name}}
	case DropSnapshot:
		cmd.Op = &logv1.Command_DeleteSnapshot{DeleteSnapshot: &logv1.DeleteSnapshotOp{Name: snapshotName(op.Name)}}
	case BringBack:
		cmd = op.archive.addCommand(op.Name, op.host)
	case Revert:
		cmd.Op = &logv1.Command_RestoreSnapshot{RestoreSnapshot: &logv1.RestoreSnapshotOp{Name: snapshotName(op.Name)}}
	case CloneVM:
		cmd.Op = &logv1.Command_CloneSnapshot{CloneSnapshot: &logv1.CloneSnapshotOp{
			Name: snapshotName(originOf(op.Name)), Vm: op.Name, Memory: op.Name == "vm5",
		}}
	case BeginSession, RenewSession, EndSession, PauseFor, SnapshotFor, VolumeFor:
		cmd = op.sessionCommand()
	case Explore:
		cmd.Op, cmd.Tags = op.command.Op, op.command.Tags
	case Access:
		cmd.Op, cmd.Credential = op.command.Op, op.command.Credential
	case Cordon, Uncordon:
		cmd.Op = &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: op.Name, Cordoned: op.Verb == Cordon}}
	case Drain:
		cmd.Op = &logv1.Command_Drain{Drain: op.drain}
	case Restore:
		cmd.Op = &logv1.Command_RestoreNode{RestoreNode: &logv1.RestoreNodeOp{Name: op.Name}}
	case RemoveMember, LoseMember:
		cmd.Op = &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: op.Name, Lost: op.Verb == LoseMember, Off: op.off, Evict: op.evict, NodeId: op.node}}
	case ConfirmOff:
		cmd.Op = &logv1.Command_ConfirmOff{ConfirmOff: &logv1.ConfirmOffOp{Name: op.Name, Epoch: op.epoch}}
	case ConfirmOldOff:
		cmd.Op = &logv1.Command_ConfirmOldOff{ConfirmOldOff: &logv1.ConfirmOldOffOp{NodeIds: op.silentHosts}}
	case SetSettings:
		cmd.Op = &logv1.Command_SetSettings{SetSettings: &logv1.SetSettingsOp{Settings: op.Settings}}
	case Readmit:
		m := op.machine
		cmd.Op = &logv1.Command_Readmit{Readmit: &logv1.ReadmitOp{NodeId: m.id, Generation: c.w.generation - 1, Node: &logv1.AddNodeOp{
			Name: m.nodeName, Address: m.address(), Server: m.Server, Host: m.Host, Level: m.level,
		}}}
	case Announce:
		f := fileOf(op.Name)
		cmd.Op = &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: f.Digest, Size: f.Size, NodeId: 1, DiskBytes: imageMib << 20}}
	case AddNetwork:
		cmd.Op = &logv1.Command_CreateNetwork{CreateNetwork: &logv1.CreateNetworkOp{Name: op.Name, Spec: &logv1.NetworkSpec{Cidr: "10.0.0.0/16"}}}
	case AddVolume:
		name, mib := parseVolumeName(op.Name)
		cmd.Op = &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: mib}, Written: mib == importedMiB}}
	case GrowVolume:
		name, mib := parseVolumeName(op.Name)
		cmd.Op = &logv1.Command_GrowVolume{GrowVolume: &logv1.GrowVolumeOp{Name: name, SizeMib: mib}}
	case DropVolume:
		cmd.Op = &logv1.Command_DeleteVolume{DeleteVolume: &logv1.DeleteVolumeOp{Name: op.Name}}
	case AddMember:
		m := op.machine
		if m == nil {
			m = c.w.byName(op.Name)
		}
		cmd.Op = &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{
			Name: op.Name, Address: m.address(), Server: m.Server, Host: m.Host, Level: m.level, AnyName: op.anyName, Key: m.newKey(),
		}}
		if op.invitation != "" {
			cmd.Credential = &logv1.Credential{Key: cmd.GetAddNode().Key, Token: op.invitation}
		}
	}
	if c.revision == 0 {
		c.askRevision()
	}
	revision := c.revision
	if c.random {
		if _, ok := c.w.drawMishap("RevisionAhead", c.w.machines[0].asPlace(), c.w.mix.RevisionAhead, 0, 0); ok {
			revision += 1 + c.rand.Uint64N(300)
			c.w.judges.requests.ahead[c.userName()] = true
		}
	}
	c.addCondition(op, cmd)
	c.stampRequest(cmd, revision)
	in.Command = cmd
	op.key = cmd.Principal + "\x00" + cmd.RequestId
	return in
}

// stampRequest gives a command its payload hash, principal and a new request id.
func (c *client) stampRequest(cmd *logv1.Command, revision uint64) {
	sum := sha256.Sum256(logv1.Encode(&logv1.Command{Op: cmd.Op, IfUid: cmd.IfUid, IfRevision: cmd.IfRevision, Tags: cmd.Tags}))
	cmd.PayloadHash, cmd.RequestId, cmd.Principal = sum[:], c.requestID(revision), c.userName()
}

func (c *client) userName() string { return fmt.Sprintf("user%d", (c.index+1)/2) }

func (c *client) requestID(revision uint64) string {
	return fmt.Sprintf("%d-%016x%016x", c.mutateRevision(revision), c.rand.Uint64(), c.rand.Uint64())
}

// askRevision reads the applied revision of any server, which may lag. Without a server the revision
// stays 0, until the refusal of the first request corrects it.
func (c *client) askRevision() {
	for _, m := range c.w.serverMachines() {
		if d := m.daemon; d != nil && !d.paused && d.node.State() != nil {
			c.revision, c.revisionTime = d.node.State().Revision(), revisionStamp{}
			return
		}
	}
}

// updateRevision stores the revision that comes with a response.
func (c *client) updateRevision(o *outcome) {
	if o.applied == 0 {
		return
	}
	c.revision, c.revisionTime = o.applied, revisionStamp{}
	if c.op.Verb != StaleGet {
		c.revisionTime = revisionStamp{since: c.op.Call, generation: c.w.generation}
	}
}

func isIDExpired(r *core.Reply) bool {
	return r != nil && r.Response.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED
}

// judgeExpired checks that an expired id has an old revision, or one of an earlier generation.
// Clocks must not matter. The exception is a user who has sent a future revision, whose ids may
// expire early.
func (c *client) judgeExpired() {
	if t := c.revisionTime; !c.w.judges.requests.ahead[c.userName()] && t.generation == c.w.generation && c.w.now-t.since < minDedupeWindow {
		c.w.failRun("a retry gets the first answer", "%v: its id has expired, and a server reported revision %d only %v ago",
			c.op, c.revision, time.Duration(c.w.now-t.since))
	}
}

// renewRequestID gives a request a new id. The first had expired when it reached the cluster,
// so the request was not executed.
func (c *client) renewRequestID() {
	c.w.countEvent("Renewed")
	c.w.judges.requests.recordExpired(c.op.key, c.revision)
	next := *c.asking
	next.request.Command = proto.CloneOf(c.asking.request.Command)
	next.request.Command.RequestId = c.requestID(c.revision)
	c.op.key = next.request.Command.Principal + "\x00" + next.request.Command.RequestId
	c.asking, c.attempts, c.arrived = &next, 0, 0
}

// sendAttempt sends the request to the next server, or gives up.
func (c *client) sendAttempt() {
	w := c.w
	tired := c.attempts >= maxAttempts || c.attempts > 0 && withChance(c.rand, 0.1)
	if !c.random { // operators retry for a minute
		tired = w.now-c.op.Call > int64(time.Minute)
	}
	if tired {
		c.giveUpOrWait()
		return
	}
	c.attempts++
	w.attempts++
	c.attempt = w.attempts
	a := *c.asking
	a.attempt, a.ready = c.attempt, w.judges.snapshots.isUploadReady(w, c.op)
	servers := w.serverMachines()
	if c.attempts == 1 {
		c.server = c.rand.IntN(len(servers))
	}
	c.server++
	a.server = servers[c.server%len(servers)]
	w.push(event{at: w.now + uniformDelay(c.rand, 100*time.Microsecond, 2*time.Millisecond), kind: evAsk, ref: &a})
	if a.request.Command != nil && a.archive == nil && c.random {
		if late, ok := w.drawMishap("CopyLate", a.server.asPlace(), w.mix.CopyLate, time.Second, 3*time.Minute); ok {
			w.sendLateCopy(a, late)
		}
	}
	if hangs, ok := w.drawMishap("Disconnect", a.server.asPlace(), w.mix.Disconnect, 0, time.Second); ok {
		w.push(event{at: w.now + int64(hangs), kind: evGiveUp, n: c.attempt, ref: c})
	}
	patience := attemptTimeout
	if c.op.Verb == BackUp || c.op.Verb == BringBack {
		patience = transferTimeout
	}
	w.push(event{at: w.now + int64(patience) + uniformDelay(c.rand, 0, time.Second), kind: evGiveUp, n: c.attempt, ref: c})
}

// giveUpOrWait ends an operation with an unknown outcome. Some clients instead repeat the request
// minutes later, as a user does with --request-id.
func (c *client) giveUpOrWait() {
	w := c.w
	if c.random && w.phase == safety {
		if pause, ok := w.drawMishap("RetryLate", w.machines[0].asPlace(), w.mix.CopyLate, time.Second, 3*time.Minute); ok {
			w.attempts++
			c.attempt = w.attempts // no response or timer has this number
			w.runLater(int64(pause), func() {
				if c.attempts = 0; w.phase == safety {
					c.sendAttempt()
				} else {
					c.finishOp(nil)
				}
			})
			return
		}
	}
	c.finishOp(nil)
}

// sendLateCopy delivers a duplicate of a request after a long delay, as if a paused server had held
// it. After healing, the duplicate arrives only in a restored cluster, where it must have no effect.
func (w *World) sendLateCopy(a ask, after time.Duration) {
	generation := w.generation
	a.onResponse = func(*outcome) {}
	w.push(event{at: w.now + int64(after), kind: evChore, ref: func() {
		if w.phase == safety || w.generation > generation {
			w.deliverRequest(&a)
		}
	}})
}

// deliverRequest hands a request to its server's daemon.
func (w *World) deliverRequest(a *ask) {
	d := a.server.daemon
	if d == nil {
		w.sendResponse(a, nil) // connection refused
		return
	}
	if c := a.client; c.asking != nil && a.request.Command == c.asking.request.Command { // also earlier attempts and late copies
		c.arrived++
	}
	w.runInline(event{kind: evRequest, m: a.server, life: d.life, ref: a})
}

// dropRequest breaks the connection of a request whose server has crashed.
func (w *World) dropRequest(r *request) {
	if r.ended {
		return
	}
	w.sendResponse(r.ask, nil)
}

// outcome is the result of one attempt. A nil reply means that the connection broke.
type outcome struct {
	ask     *ask
	reply   *core.Reply
	applied uint64 // by the server that answers
}

func (w *World) sendResponse(a *ask, r *core.Reply) {
	after := uniformDelay(a.client.rand, 100*time.Microsecond, 2*time.Millisecond)
	o := &outcome{ask: a, reply: r}
	if d := a.server.daemon; r != nil && d != nil && d.node.State() != nil {
		o.applied = d.node.State().Revision()
	}
	w.push(event{at: w.now + after, kind: evAnswer, ref: o})
}

func (w *World) handleReply(m *Machine, q *request, r core.Reply) {
	w.endorse(m, q.in.Command, r.Response.GetNode())
	if up := r.Response.GetSnapshot(); q.ask.archive != nil && up != nil && m.daemon != nil {
		m.daemon.startUpload(q.ask, up)
		return
	}
	switch {
	case r.View != nil:
		w.judges.states.checkHash(w, m, r.View)
	case r.One != nil && m.daemon != nil: // read from the node's current state, unless the daemon has just crashed
		w.judges.states.checkHash(w, m, m.daemon.node.State())
	}
	w.sendResponse(q.ask, &r)
}

// handleResponse retries or finishes the current operation.
func (c *client) handleResponse(o *outcome) {
	if o.ask.onResponse != nil {
		o.ask.onResponse(o)
		return
	}
	if c.op == nil || o.ask.attempt != c.attempt {
		return
	}
	r := o.reply
	again := r == nil || r.Error != nil || r.Response.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_NO_QUORUM ||
		r.Response.GetError().GetCode() == logv1.ErrorCode_ERROR_CODE_SHUTTING_DOWN
	if again {
		c.attempt = 0
		c.w.push(event{at: c.w.now + uniformDelay(c.rand, 50*time.Millisecond, time.Second), kind: evGiveUp, n: 0, ref: c})
		return
	}
	w, op := c.w, c.op
	if isIDExpired(r) {
		c.judgeExpired()
		if c.arrived == 1 {
			c.updateRevision(o)
			c.renewRequestID()
			c.sendAttempt()
			return
		}
	}
	c.updateRevision(o)
	if op.Verb == BackUp {
		c.downloadArchive(o)
		return
	}
	if o.ask.ready && r.Response.GetError() != nil && w.judges.snapshots.isUploadReady(w, op) {
		w.failRun("a retry gets the first answer", "%v: it was brought as %s, which is ready, and is answered: %v", op, op.uploadUID, r.Response.Error)
	}
	c.finishOp(r)
}

// retryAttempt sends the next attempt after a timeout or backoff, unless the timer is outdated.
func (c *client) retryAttempt(attempt uint64) {
	if c.op != nil && c.attempt == attempt {
		c.sendAttempt()
	}
}

// finishOp records the result of the current operation. A nil reply means that the outcome is
// unknown.
func (c *client) finishOp(r *core.Reply) {
	op, w := c.op, c.w
	c.op, c.attempt = nil, 0
	w.trace.foldUint(uint64(op.Verb))
	if r == nil || isIDExpired(r) {
		op.Unknown = true
		w.countEvent("Unknown")
	} else {
		op.Return = w.now
		op.recordResult(r)
		w.trace.foldUint(op.Revision)
	}
	w.judges.words.onError(w, op.Error)
	w.hearsay.recordResult(op)
	c.rememberVM(op)
	w.logEvent(nil, op)
	if c.done != nil {
		c.done(op)
	}
	if c.random {
		c.scheduleNext()
	}
}

func (op *Operation) recordResult(r *core.Reply) {
	switch {
	case r.View != nil && op.Verb == List:
		op.Revision = r.View.Revision()
		r.View.VMs("", func(vm *logv1.VM) bool {
			op.VMs = append(op.VMs, vm)
			return true
		})
	case r.View != nil:
		op.Revision = r.View.Revision()
	case r.One != nil:
		op.Revision, op.VM = r.One.Revision, r.One.VM
	default:
		op.Error, op.Revision = r.Response.GetError(), r.Response.GetRevision()
		op.VM, op.Node, op.Snapshot = r.Response.GetVm(), r.Response.GetNode(), r.Response.GetSnapshot()
		op.session = cmp.Or(op.session, r.Response.GetSession().GetId())
	}
	if op.VM != nil {
		op.VM = proto.CloneOf(op.VM)
	}
}
