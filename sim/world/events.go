package world

import (
	"reflect"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world/disk"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// An Event is a notable step of the world. Checkers and reports subscribe to events with [Observe].
// An observer may fail the run or schedule a later check, but must not change a machine.
type Event interface{ isEvent() }

// External makes a struct of another package an [Event], if it is embedded.
type External struct{}

// Observe calls f for each later event of type E. Observers run in the order of their subscription.
func Observe[E Event](w *World, f func(E)) {
	list, _ := w.observers[reflect.TypeFor[E]()].([]func(E))
	w.observers[reflect.TypeFor[E]()] = append(list, f)
}

// Emit passes an event to its observers.
func Emit[E Event](w *World, e E) {
	list, _ := w.observers[reflect.TypeFor[E]()].([]func(E))
	for _, f := range list {
		f(e)
	}
}

// The queue and the trace.
type (
	// EventBegun precedes each event of the queue. If an observer fails the run, the event is not handled.
	EventBegun struct{ Fingerprint Fingerprint }
	// EventHandled follows each event of the queue. Machine is nil for an event of the whole world.
	EventHandled struct{ Machine *Machine }
	// LineLogged has a new line of the trace.
	LineLogged struct{ Line trace.Line }
	// PacketSent has a message and the time of its arrival. Lost is the reason if the message will not arrive.
	PacketSent struct {
		From, To *Machine
		Packet   *Packet
		Due      int64
		Lost     string
	}
	// PacketArrived has a message that is due. Lost is the reason if no daemon receives the message.
	PacketArrived struct {
		To     *Machine
		Packet *Packet
		Lost   string
	}
	// FailpointFired has the failure of a single operation.
	FailpointFired struct{ Failpoint Failpoint }
	// CrashPointPassed precedes the decision whether a process crashes at a point.
	CrashPointPassed struct {
		Machine *Machine
		Name    string
	}
)

// Nodes and the replicated state.
type (
	// DaemonStarted has a new daemon, and the number that identifies this start.
	DaemonStarted struct {
		Daemon *Daemon
		Number uint64
	}
	// DaemonStopping precedes the end of a daemon.
	DaemonStopping struct{ Machine *Machine }
	// StopperStarted has a new daemon that only shuts down the guests of an old cluster.
	StopperStarted struct{ Daemon *Daemon }
	// StopperDone has such a daemon before it kills the processes that are left.
	StopperDone struct{ Daemon *Daemon }
	// VersionDeclared has the highest cluster version that the binary of a node supports.
	VersionDeclared struct {
		Node              uint64
		MaxClusterVersion uint32
	}
	// ServerRefused has a server that stops, because the others have recorded the start of another clone.
	ServerRefused struct {
		Machine   *Machine
		Directory *logv1.ServerList
	}
	// MachineCloned has a machine whose files were replaced by those of another.
	MachineCloned struct{ Clone *Machine }
	// RequestAccepted precedes the step of a node for a request. Command is nil for a read.
	RequestAccepted struct{ Command *logv1.Command }
	// NodeStepped has the input and the output of a step, before the output is executed.
	NodeStepped struct {
		Daemon *Daemon
		Input  core.Input
		Output core.Output
	}
	// EntryStored has a log entry that has become durable.
	EntryStored struct {
		Machine    *Machine
		Disk       *disk.Disk
		Key, Value []byte
	}
	// StateSeen has a state that a server has reached (Applied), or has returned to a client.
	StateSeen struct {
		Machine *Machine
		State   *cluster.State
		Hash    uint64
		Applied bool
	}
	// EntryApplied has the changes of a log entry, once, after [World.Newest] has applied them. State may contain
	// later entries.
	EntryApplied struct {
		Changes []cluster.Change
		State   *cluster.State
	}
	// StateFollowed follows the entries of a step. Gap is set if [World.Newest] has missed entries.
	StateFollowed struct {
		State *cluster.State
		Gap   bool
	}
	// StateLoaded follows a reload of [World.Newest]: after a gap, or periodically as a cross-check.
	StateLoaded struct {
		State *cluster.State
		Gap   bool
	}
	// UseDecided has the decision of a state about a request between nodes. Refusal is nil if the request is allowed.
	UseDecided struct {
		State   *cluster.State
		Use     access.TicketUse
		Refusal *logv1.Error
	}
	// TicketRejected has a new ticket that a host has rejected.
	TicketRejected struct {
		Holder, Host, Leader *Machine
		Ticket               *logv1.Ticket
		Refusal              *logv1.Error
	}
	// TicketsRequested has the leader from which a traitor requests all tickets.
	TicketsRequested struct{ Leader *Machine }
)

// The restore of a cluster.
type (
	// ClusterLost follows the loss of all servers. [World.Newest] is empty again, and the next generation begins.
	ClusterLost struct{}
	// RestoreBegun precedes the restore, which changes [World.Backup].
	RestoreBegun struct{}
	// ClusterRestored precedes the start of the first server of the new generation.
	ClusterRestored struct{}
)

// Hosts and their guests.
type (
	// ActionIssued has an action of a node, before its host executes the action.
	ActionIssued struct {
		Daemon *Daemon
		Action vmm.Action
	}
	// StopBegun has a Stop that has left the queue of its host, and has found a process. A crash of the daemon empties that queue.
	StopBegun ActionIssued
	// HostObserved has an observation of a host, before its node receives the observation.
	HostObserved struct {
		Machine  *Machine
		Observed core.Observed
	}
	// BuildFailed has a Build that has failed by itself.
	BuildFailed struct {
		Daemon *Daemon
		Action vmm.Action
	}
	// PageWritten has a lease page after a write. Old is the previous deadline, or 0 for a new page.
	PageWritten struct {
		Machine *Machine
		Page    *shim.Page
		Old     uint64
	}
	// PageDeleting precedes the deletion of a lease page.
	PageDeleting struct {
		Machine *Machine
		Path    string
	}
	// ShimStepping precedes the step of a shim.
	ShimStepping struct {
		Shim  *Shim
		Input shim.Input
	}
	// TimerSet follows each change of Shim.Timer.
	TimerSet struct{ Shim *Shim }
	// TimerExpired has a shim, before the kernel kills it.
	TimerExpired struct{ Shim *Shim }
	// ExitRecorded has the directory to which a shim has written an exit.
	ExitRecorded struct{ Dir *Dir }
	// DirRemoved has the directory of a VM that its host has removed, with the count of its attempts.
	DirRemoved struct {
		Machine *Machine
		Dir     *Dir
	}
	// RootsChanged has a machine whose guests or Nix store have changed.
	RootsChanged struct{ Machine *Machine }
	// RootReleased has a path that a machine no longer keeps, because the list with a revision lacks it.
	RootReleased struct {
		Machine  *Machine
		Path     string
		Revision uint64
	}
	// StoreLost precedes the loss of a machine's Nix store, or of its roots.
	StoreLost struct{ Machine *Machine }
	// SystemChosen is published when a restore is to give the VM with a name the system that its backup has for a spec.
	SystemChosen struct {
		VM   string
		Spec *blixardv1.VMSpec
		Path string
	}
	// SystemMissed has the uid of a VM whose host could not copy its system, and had to build it or give up.
	SystemMissed struct{ UID string }
	// OriginalCopied has a volume that a machine has filled from the share in its TakeOver.
	OriginalCopied struct {
		Machine *Machine
		Volume  *logv1.DesiredVolume
	}
	// ShareCreated has an empty directory that a machine creates for the start of a VM.
	ShareCreated struct {
		Machine   *Machine
		UID, Path string
	}
	// GuestStarted has a guest that begins to run: after its fork, its template or a takeover.
	GuestStarted struct{ Guest *Guest }
	// GuestDisplaced has a guest that the OOM killer is about to end.
	GuestDisplaced struct{ Guest *Guest }
	// MemoryUsed has a machine on which a guest has grown or shrunk, after any kills.
	MemoryUsed struct{ Machine *Machine }
	// GuestResumed has a guest that runs again after a failed migration.
	GuestResumed struct{ Guest *Guest }
	// GuestSuspended has a guest that has stopped executing, because its shim has frozen it.
	GuestSuspended struct{ Guest *Guest }
	// GuestThawed has a guest whose suspension has ended.
	GuestThawed struct{ Guest *Guest }
	// GuestHandedOver has the source of a migration.
	GuestHandedOver struct{ Guest *Guest }
	// GuestTakenOver follows GuestStarted on the target of a migration.
	GuestTakenOver struct{ Guest *Guest }
	// ContainerStarted has a container of a pod whose attempt has just begun.
	ContainerStarted struct {
		Guest     *Guest
		Container *Container
	}
	// ContainerEnded has one whose attempt has just ended.
	ContainerEnded ContainerStarted
	// TemplateSaved has a machine that has created a template.
	TemplateSaved struct{ Machine *Machine }
	// BootReported follows each change of Guest.Boot.
	BootReported struct{ Guest *Guest }

	// GuestSwitched is emitted when a NixOS guest has activated another system.
	GuestSwitched struct{ Guest *Guest }
	// FetchFailed is emitted when a Build has failed by itself, and not in Nix.
	FetchFailed struct{ Action vmm.Action }
	// KernelBooted is emitted when the agent of a guest with containers has responded.
	KernelBooted struct{ Guest *Guest }
	// MemoryLoaded is emitted when a guest gets saved or migrated memory, in which Kernel runs.
	MemoryLoaded struct {
		Guest  *Guest
		Kernel string
	}
	// TemplateLoaded follows GuestStarted for a guest that has started from a template.
	TemplateLoaded struct {
		Guest    *Guest
		Template *Template
	}
)

// Volumes and snapshots.
type (
	// VolumeCreated has a volume that a host has created without data of a user, a move or a writer.
	VolumeCreated struct {
		Machine *Machine
		Volume  *Volume
	}
	// VolumeWritten has a file that has got the newest data of its volume.
	VolumeWritten struct {
		Machine *Machine
		Volume  *Volume
	}
	// VolumeHandedOver has the only copy of a volume, from which the target of a move may now take over.
	VolumeHandedOver struct {
		Machine   *Machine
		Volume    *Volume
		Migration uint64
	}
	// VolumeReceived has the copy of a migration that its host has marked as complete.
	VolumeReceived struct {
		Machine *Machine
		Volume  *Volume
	}
	// VolumeDeleted has a volume that its host has deleted.
	VolumeDeleted struct {
		Machine *Machine
		Volume  *Volume
		// Deletion is the instruction for the trash. The checkers take a wrong deletion for a loss.
		Deletion *logv1.Deletion
	}
	// SnapshotTaken has a new, complete snapshot.
	SnapshotTaken struct {
		Machine  *Machine
		Snapshot *Snapshot
	}
	// VolumeVanished has a volume of which a fault has taken a file.
	VolumeVanished struct{ UID string }
	// SnapshotRestored has a directory whose guest is about to run from a snapshot.
	SnapshotRestored struct {
		Machine  *Machine
		Dir      *Dir
		Snapshot *Snapshot
		Mounts   []*logv1.VolumeConfig
	}
	// SnapshotDeleting has a complete snapshot whose files a host has deleted, before it leaves Machine.Snapshots.
	SnapshotDeleting struct {
		Machine  *Machine
		Snapshot *Snapshot
	}
)

func (External) isEvent()         {}
func (EventBegun) isEvent()       {}
func (EventHandled) isEvent()     {}
func (LineLogged) isEvent()       {}
func (PacketSent) isEvent()       {}
func (PacketArrived) isEvent()    {}
func (FailpointFired) isEvent()   {}
func (CrashPointPassed) isEvent() {}
func (DaemonStarted) isEvent()    {}
func (DaemonStopping) isEvent()   {}
func (StopperStarted) isEvent()   {}
func (StopperDone) isEvent()      {}
func (VersionDeclared) isEvent()  {}
func (ServerRefused) isEvent()    {}
func (MachineCloned) isEvent()    {}
func (RequestAccepted) isEvent()  {}
func (NodeStepped) isEvent()      {}
func (EntryStored) isEvent()      {}
func (StateSeen) isEvent()        {}
func (EntryApplied) isEvent()     {}
func (StateFollowed) isEvent()    {}
func (StateLoaded) isEvent()      {}
func (UseDecided) isEvent()       {}
func (TicketRejected) isEvent()   {}
func (TicketsRequested) isEvent() {}
func (ClusterLost) isEvent()      {}
func (RestoreBegun) isEvent()     {}
func (ClusterRestored) isEvent()  {}
func (ActionIssued) isEvent()     {}
func (StopBegun) isEvent()        {}
func (HostObserved) isEvent()     {}
func (BuildFailed) isEvent()      {}
func (OriginalCopied) isEvent()   {}
func (PageWritten) isEvent()      {}
func (PageDeleting) isEvent()     {}
func (ShimStepping) isEvent()     {}
func (TimerSet) isEvent()         {}
func (GuestSuspended) isEvent()   {}
func (GuestThawed) isEvent()      {}
func (TimerExpired) isEvent()     {}
func (ExitRecorded) isEvent()     {}
func (DirRemoved) isEvent()       {}
func (RootsChanged) isEvent()     {}
func (RootReleased) isEvent()     {}
func (StoreLost) isEvent()        {}
func (SystemMissed) isEvent()     {}
func (SystemChosen) isEvent()     {}
func (ShareCreated) isEvent()     {}
func (GuestStarted) isEvent()     {}
func (GuestDisplaced) isEvent()   {}
func (MemoryUsed) isEvent()       {}
func (GuestResumed) isEvent()     {}
func (GuestHandedOver) isEvent()  {}
func (GuestTakenOver) isEvent()   {}
func (ContainerStarted) isEvent() {}
func (ContainerEnded) isEvent()   {}
func (BootReported) isEvent()     {}
func (GuestSwitched) isEvent()    {}
func (FetchFailed) isEvent()      {}
func (KernelBooted) isEvent()     {}
func (MemoryLoaded) isEvent()     {}
func (TemplateSaved) isEvent()    {}
func (TemplateLoaded) isEvent()   {}
func (VolumeHandedOver) isEvent() {}
func (VolumeCreated) isEvent()    {}
func (VolumeWritten) isEvent()    {}
func (VolumeReceived) isEvent()   {}
func (VolumeDeleted) isEvent()    {}
func (SnapshotTaken) isEvent()    {}
func (SnapshotRestored) isEvent() {}
func (VolumeVanished) isEvent()   {}
func (SnapshotDeleting) isEvent() {}
