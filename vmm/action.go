package vmm

import (
	"fmt"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/shim"
)

// Verb is an operation that the VM manager requests from the executor.
type Verb uint8

const (
	// Build prepares everything that a start needs, and runs nothing: it fetches artifacts and builds runners. The
	// answer is Done. The files may have to be removed again, so the VM is reported Down, with attempt 0, from the
	// beginning of its first Build on.
	//
	// Build delays no other action of the VM, which may be running with an older spec. A newer Build ends it, and so
	// do Kill and Remove. A Build also fills volumes, for DesiredVolume.take_over or an offline move (migrate_disks.go).
	// It copies the originals of Assignment.Importing only with Action.Import.
	Build Verb = iota + 1
	// Start creates the instance's directory and new own volumes, and starts its shim and hypervisor. Done is sent
	// as soon as the shim has been spawned or has refused, and reports follow. Starting a running
	// instance succeeds. The Start of a fallback spec may have to build it, which Kill and Remove cancel.
	Start
	// Stop presses the guest's power button. A paused guest is resumed first. The guest may ignore the
	// button, so the manager issues Kill after the grace period.
	Stop
	// Kill sends SIGKILL to all processes of the instance.
	Kill
	// Rebind moves a live instance to the lease class of the assignment. The answer is Done, and the
	// instance's report shows the resulting lease.
	Rebind
	// Remove removes the VM's directory, and fails while the instance has a process. Volumes stay. Stray files with
	// content are orphaned, unless Assignment.Deleted is set.
	Remove
	// Extend raises the deadlines of the lease pages of an epoch, and deletes unused pages. A deadline that
	// has passed is raised too, which lets suspended instances continue. Extend has no answer, and waits for no disk.
	// A later Start, Receive or Rebind waits for it.
	Extend
	// ReconcileRoots lists all Nix store paths to keep. Missing ones are copied, and those of earlier lists are
	// released. Observed.Roots answers each list, and reports every later change.
	ReconcileRoots
	// Pause stops the guest: no guest code runs until Resume. Pausing an instance that is paused or
	// has exited succeeds.
	Pause
	// Resume continues a paused guest.
	Resume
	// Probe runs the health check in Action.Health once. Done is sent within the probe's timeout. A
	// Probe runs concurrently with all other actions.
	Probe
	// Receive starts an instance as the target of a live migration. The hypervisor waits for the guest,
	// and never runs it on its own. Done is sent as for Start, and Report.Incoming then shows the
	// progress.
	//
	// The incoming state is recorded before any process is spawned. Until TakeOver, no action runs guest
	// code: Resume is rejected, and Stop kills. The instance exits if the stream breaks or is
	// incompatible.
	Receive
	// TakeOver resumes a loaded guest, after the cluster has given this instance the right to run. The
	// end of the incoming state is recorded first. After a crash in between, the next daemon finds a
	// Paused guest and resumes it. A repeated TakeOver succeeds. TakeOver fails if the guest is not
	// Loaded. If the instance is Down, only its volumes are taken over.
	TakeOver
	// Send migrates a running guest to the peer in the assignment's MigrationTask. Done is sent once
	// the transfer is in progress, and Report.Outgoing then shows progress and failure. Other actions
	// run during the transfer, and Stop and Kill cancel it first. A Send after a failure or a daemon
	// restart begins a new transfer. After the handover, Send succeeds without effect.
	Send
	// CancelMigration cancels a Send. Success guarantees that the guest continues here, and that this Send never
	// hands it over. After an error the handover may have happened, or may still happen: see the report.
	// CancelMigration succeeds if no Send is in progress.
	CancelMigration
	// ReconcileVolumes lists all volumes of this host. The executor creates missing volumes, grows those that are too
	// small and not in use, and deletes those marked for removal. Other volumes are unchanged.
	// Observed.Volumes reports the result and every later change.
	ReconcileVolumes
	// Snapshot atomically saves the memory and disks of a live guest as Action.Snapshot. The guest is
	// paused for this, and then returns to its previous state. Snapshot succeeds if the snapshot already
	// exists. Stop, Kill and Remove make a Snapshot in progress fail.
	Snapshot
	// KeepSnapshots lists the snapshots to keep. The executor removes the others, and then sends
	// Observed.Kept.
	KeepSnapshots
	// Balloon sets a live guest's memory to the size in the assignment's spec, but at most
	// Report.BootMiB. Done is sent within seconds, with an error if the guest has not reached that size.
	// The report shows the actual size. The guest can reclaim the memory at any time.
	Balloon
	// Abandon kills the instance's shim, and with it the guest, also if the disk hangs. Abandon overtakes all other
	// actions, and no Start or Receive that was issued earlier starts a guest after its success. Processes that are
	// stuck in the kernel may remain, and the instance is reported as alive until they have ended.
	Abandon
	// ProbeMachines opens and closes a TCP connection to each of Action.MachineProbes. Observed.Reachable reports the machines that
	// accept or refuse it within a second. The others get no answer.
	ProbeMachines
	// StartContainer asks the agent of a pod to begin Action.ContainerStart. The agent ignores the action while the container
	// is alive, and if that attempt has already begun. Done is sent at once, and the action may be lost or late, so only
	// Report.Pod shows the effect.
	StartContainer
	// StopContainer asks the agent to end that attempt, and to kill it after Action.GraceMs. A repetition can only shorten
	// that time. Done is sent as for StartContainer.
	StopContainer
	// TestDisk writes and syncs a block on the disk of the volumes, and then measures its free space. Observed.Disk has
	// the result, which does not come while the disk hangs.
	TestDisk
	// Switch durably gives a live NixOS instance the assignment's spec generation and a GC root for its runner, and then
	// sends Done. From then on the executor asks the guest to activate that system until it answers, also after a daemon
	// restart: see Report.Switching. Switch succeeds without effect if the instance has that generation, or has exited.
	Switch
)

var verbNames = [...]string{
	"?", "Build", "Start", "Stop", "Kill", "Rebind", "Remove", "Extend", "ReconcileRoots", "Pause", "Resume",
	"Probe", "Receive", "TakeOver", "Send", "CancelMigration", "ReconcileVolumes", "Snapshot", "KeepSnapshots", "Balloon", "Abandon",
	"ProbeMachines", "StartContainer", "StopContainer", "TestDisk", "Switch",
}

func (v Verb) String() string {
	if int(v) < len(verbNames) {
		return verbNames[v]
	}
	return fmt.Sprintf("Verb(%d)", uint8(v))
}

// Action is one command of the VM manager. Actions run at least once, so every verb is idempotent. The
// actions of one VM run in order, except Build, Probe and Abandon. Actions of different VMs run in any order.
type Action struct {
	// ID is returned in Done. IDs ascend until the daemon restarts.
	ID       uint64
	Verb     Verb
	Instance shim.Instance
	// Assignment is the desired state of the VM. The field is nil for Extend, and for Kill and Remove of
	// an unassigned VM. For Receive and Send, Assignment.Migration names the peer. For Start and Receive,
	// Assignment.Volumes has only the volumes that the instance opens.
	Assignment *logv1.Assignment
	// Host is the epoch in which the action was issued, which selects the lease page.
	Host shim.Host
	// Import is set for a Build that is to copy the originals of Assignment.Importing. The VM then has no process.
	Import bool
	// Leases are the deadlines that Extend writes, one per page.
	Leases []Lease
	// Unused has the lengths of the pages that Extend deletes, in milliseconds. No instance uses them.
	Unused []uint32
	// Roots is the list of ReconcileRoots, which also has a Revision.
	Roots []*logv1.DesiredRoot
	// MachineProbes are the machines for ProbeMachines.
	MachineProbes []*logv1.MachineProbe
	// Container is the name of the container that a Probe, a StartContainer or a StopContainer is for.
	Container string
	// ContainerStart is the attempt to start or to stop.
	ContainerStart ContainerStart
	// GraceMs is the grace period of a StopContainer, or the one whose end causes a Kill: see Report.KilledAfterMs.
	GraceMs uint32
	// Health is the check that Probe runs.
	Health *blixardv1.Health
	// Inspect makes a Probe ask the agent for Done.Sockets, in place of a check. Done is sent within seconds.
	Inspect bool
	// MayBoot is set for a Probe of a guest that has started recently, and has passed no check.
	MayBoot bool
	// Volumes is the list for ReconcileVolumes, and Revision is the revision of that list.
	Volumes  []*logv1.DesiredVolume
	Revision uint64
	// Snapshot is the uid of the snapshot to take.
	Snapshot string
	// Keep is the list for KeepSnapshots.
	Keep *KeepList
	// Restore is the snapshot that Start restores. Copies of its disks replace the VM's disks, and with
	// Restore.Memory the guest resumes from the saved memory. If the start fails before the guest runs,
	// the old disks are put back.
	Restore *logv1.RestoreFrom
	// Restarts is a count that Start records for Report.Restarts.
	Restarts uint32
	// AwaitClient makes the program of a Start wait for a client.
	AwaitClient bool
	// StopRequest has the grace period of a Stop, if it differs from that of the start.
	StopRequest *logv1.PowerRequest
	// Shutdown is set while the host shuts down. Stop and Kill then first record durably that the
	// shutdown ends a live instance: see Report.Shutdown.
	Shutdown bool
}

// StopsVM reports whether a Stop or a Kill is for a VM that is not to run again: see Report.Stopped.
func (a Action) StopsVM() bool { return a.Assignment != nil && !a.Assignment.Run }

// Lease is one lease page of a host's epoch. All VMs with the same lease length share a page.
type Lease struct {
	// Length is in milliseconds, and identifies the page.
	Length uint32
	// Deadline is in BOOTTIME nanoseconds, and never decreases.
	Deadline int64
}

// Liveness is whether an instance has files and processes.
type Liveness uint8

const (
	// Absent means that the instance has no directory and no process.
	Absent Liveness = iota
	// Down means that the instance has a directory, but no process.
	Down
	// Alive means that the instance's lock is held, or that its cgroup or namespace is not empty.
	Alive
)

func (l Liveness) String() string { return [...]string{"Absent", "Down", "Alive"}[l] }

// Report is the state of one VM on this host, as the executor observed it. Each report is complete,
// and replaces the previous one.
type Report struct {
	Instance shim.Instance
	Liveness Liveness
	// Lease is the lease class of the live instance, or NONE if it is not bound to a page.
	Lease logv1.LeaseClass
	// LeaseMs and Epoch identify the instance's lease page. Both are 0 without a page.
	LeaseMs uint32
	Epoch   uint64
	// PendingLeaseMs is the longest lease of the Rebinds that the shim may still execute, or 0. They may
	// come from an earlier daemon. If Lease is that of such a Rebind, the previous lease also counts.
	PendingLeaseMs uint32
	// Suspension is that of the live instance, as its shim has last announced it. The fields that describe the guest,
	// such as Ready and Paused, keep their values while it is suspended.
	Suspension shim.Suspension
	// RunGeneration comes from the assignment that started the instance. It is 0 if the host has lost its record.
	RunGeneration uint32
	// Restarts comes from the Start of the instance.
	Restarts uint32
	// SpecGeneration comes from the same assignment, or from that of the newest Switch.
	SpecGeneration uint32
	// Switching is set from a Switch until the live guest has answered that it runs the system. Boot is not BOOTED meanwhile.
	Switching bool
	// SwitchError is why the guest will not run the system of a Switch, or "". The value stays until another attempt starts.
	SwitchError string
	// StopGraceMs is the grace period in the spec of that assignment, in milliseconds.
	StopGraceMs uint32
	// Shutdown is set if the instance was alive at a Stop or Kill with Action.Shutdown. The value
	// survives the exit and a reboot, until another attempt starts.
	Shutdown bool
	// Stopped is set if the instance was alive at a Stop or Kill whose assignment did not let the VM run. It lasts as long as Shutdown.
	Stopped bool
	// KilledAfterMs is the GraceMs of a Kill that found the instance alive, or 0. It lasts as long as Shutdown.
	KilledAfterMs uint32
	// Ready is set once the hypervisor has reported a running guest. A plain process is ready once
	// started.
	Ready bool
	// Boot is the newest report of a live guest about its current boot, or nil if the guest does not
	// report. A guest that was taken over begins with Assignment.ArrivingBoot.
	Boot *logv1.BootReport
	// Kernel is Assignment.Kernel of the instance.
	Kernel string
	// AwaitsAgent is set for an instance that boots a kernel for containers, until its agent responds. The value survives the exit.
	AwaitsAgent bool
	// Pod is set for a live instance that has containers.
	Pod *Pod
	// Paused is set if the guest was ready and is now paused.
	Paused bool
	// DiskFull is set if the guest is Paused because the host's disk is full. The executor resumes the
	// guest when there is space, unless Pause was issued.
	DiskFull bool
	// BootMiB is the memory that a live instance with a balloon was started with. MemoryMiB is the
	// guest's size when the balloon was last set or queried, or 0 if unknown.
	BootMiB, MemoryMiB uint64
	// SustainedMiB is the memory that a live instance has used for minutes, if that exceeds its reservation: see SustainedUse.
	SustainedMiB uint64
	// Hypervisor is the one that runs the live instance. For a NixOS VM it can differ from that of the
	// assignment, because the placement precedes the build that determines the hypervisor.
	Hypervisor blixardv1.Hypervisor
	// FromTemplate is set if the live guest has started from a template instead of booting.
	FromTemplate bool
	// Restored is the RestoreFrom.Index of the newest restore after which the guest may have run. Such a
	// restore must not be repeated.
	Restored uint64
	// Exit is how a Down instance ended. Exit is nil if the shim was killed before it could record that.
	Exit *Exit
	// NeverRun is set for a Down instance if no attempt on this host was ever Ready. In doubt it is
	// false.
	NeverRun bool
	// Incoming is set for a live instance between Receive and TakeOver. No guest code has run here, and
	// the instance is neither Ready nor Paused.
	Incoming Incoming
	// Outgoing is the Send that is under way, or the newest that failed.
	Outgoing Outgoing
	// Arriving is set if the volumes came with a migration and no guest code has run here. Those of a live
	// migration may be incomplete. The instance may be Alive or Down.
	Arriving bool
	// HandedOver is the id of the migration that the guest was handed over to, or 0. Three things hold
	// before it is first reported:
	//   - The guest is stopped, and is neither Ready nor Paused.
	//   - The hypervisor will not resume the guest on its own.
	//   - A durable record in the VM's directory forbids this attempt to run again.
	//
	// The value survives the instance's exit and daemon restarts, until the instance is removed or
	// another attempt starts. Resume, Pause, Send and CancelMigration fail or have no effect, and Stop kills.
	HandedOver uint64
	// PausedMs is for how long a live migration had paused the guest before HandedOver, or 0 if that is unknown.
	PausedMs uint32
}

// Incoming is the progress of an instance that Receive started.
type Incoming uint8

const (
	// Opening means that the hypervisor is not listening yet.
	Opening Incoming = iota + 1
	// Listening means that the source can send the guest.
	Listening
	// Loaded means that the whole guest has arrived, and is ready for TakeOver.
	Loaded
)

func (i Incoming) String() string { return [...]string{"", "Opening", "Listening", "Loaded"}[i] }

// Outgoing is the progress of a Send. The value is zero if no Send was issued, after CancelMigration, and
// after the handover.
type Outgoing struct {
	// Migration is the id of the MigrationTask.
	Migration uint64
	// Failed is set if the migration failed and the guest continues here. Message is the cause.
	Failed  bool
	Message string
	// The progress of the memory transfer. Each report becomes an entry in the cluster's log, so there
	// is at most one every two seconds.
	SentBytes, LeftBytes uint64
	ExpectedDowntimeMs   uint32
}

// Exit is how an instance or a container ended.
type Exit struct {
	// Code is the program's exit code, or 128 + the signal.
	Code int32
	// Reason is one of the reasons that say how an instance has ended, such as Exited or Crashed.
	Reason vocab.VMReason
	// Message is one sentence for the user, with the last console output if that helps.
	Message string
	// Remedy is the advice of the host, and DiskFault the unchecked report of the guest. Each may be nil.
	Remedy    *advice.Remedy    `json:",omitempty"`
	DiskFault *advice.DiskFault `json:",omitempty"`
}

// The exit codes of a process that a signal has ended.
const (
	codeSignalBase = 128
	codeSIGKILL    = codeSignalBase + 9
	codeSIGTERM    = codeSignalBase + 15
)

// isSignalCrash reports whether the process died of a signal that no stop sends. Such a crash also fails
// the probe in flight, so it is the cause of a failed health check rather than its result.
func (e *Exit) isSignalCrash() bool {
	diedOfSignal := e.Reason == vocab.Crashed && e.Code > codeSignalBase
	isStopSignal := e.Code == codeSIGKILL || e.Code == codeSIGTERM
	return diedOfSignal && !isStopSignal
}

// isBlameless reports whether the host ended the VM or refused its copy, or the guest rebooted. No failure is counted
// then, and the restart policy does not apply.
func (e *Exit) isBlameless() bool {
	switch e.Reason {
	case vocab.Lapsed, vocab.Interrupted, vocab.HostRestarted, vocab.HostShutdown, vocab.Rebooted, vocab.CopyLost:
		return true
	}
	return false
}

// Done is the result of an action. Err is empty on success. The Err of a Build or Start is shown to
// the user.
type Done struct {
	Action uint64
	UID    string
	Err    string
	// Remedy is the advice for Err, or nil.
	Remedy *advice.Remedy
	// Missing lists, for a failed Start, the uids of the own volumes with one copy that have vanished or shrunk.
	Missing []string
	// AwaitsMount is set if Missing has a share or an image that is not in the file system in which the VM has used it.
	AwaitsMount bool
	// Runner is the result of a successful Build of a NixOS VM or flake.
	Runner *logv1.Runner
	// Sockets is the result of a Probe with Inspect.
	Sockets Sockets
	// Image is the result of a Snapshot.
	Image *logv1.SnapshotImage
	// Unknown is set if a failed Probe is inconclusive: it could not run, or this host stalled during
	// it.
	Unknown bool
}

// answers reports whether this is the result of the action with an id, which is 0 for no action.
func (d Done) answers(id uint64) bool { return id != 0 && d.Action == id }
