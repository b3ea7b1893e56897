package sim

import (
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// A Story is a world that a function drives step by step, with only the faults that it injects. A
// wait that times out is a failure, and ends the story.
type Story struct {
	*Simulation
	abort  func()       // does not return
	points *crashPoints // nil outside CrashPoints
}

// RunStory founds a cluster, runs a story in it, and returns the result. A nil Mix means no random
// faults.
func RunStory(cfg Config, script func(*Story)) Result {
	cfg.Seed = max(cfg.Seed, 1)
	return New(cfg).runStory(nil, script)
}

// storyAborted is the value of the panic that ends a failed story.
type storyAborted struct{}

func (s *Simulation) runStory(points *crashPoints, script func(*Story)) Result {
	defer s.Close()
	story := &Story{
		Simulation: s,
		abort:      func() { panic(storyAborted{}) },
		points:     points,
	}
	story.play(script)
	return s.Result()
}

// play founds the cluster, and runs a script until it returns or is aborted.
func (s *Story) play(script func(*Story)) {
	defer func() {
		p := recover()
		if _, isAborted := p.(storyAborted); p != nil && !isAborted {
			panic(p)
		}
	}()

	s.Begin()
	script(s)
}

// Begin founds the cluster; from then on faults may be injected.
func (s *Story) Begin() {
	s.FormCluster()
	s.Phase = world.Safety
	s.abortIfFailed()
}

func (s *Story) abortIfFailed() {
	if s.Failure != nil {
		s.abort()
	}
}

// Fail ends the story with a broken promise.
func (s *Story) Fail(promise, format string, args ...any) {
	s.FailRun(promise, format, args...)
	s.abort()
}

// Inject injects a fault now.
func (s *Story) Inject(f fault.Fault) { s.Faults.Inject(f) }

// Heal ends every fault, and starts all machines and daemons.
func (s *Story) Heal() { s.Faults.Heal() }

// CheckEnd waits for a healed world to converge, and runs the final checks.
func (s *Story) CheckEnd() { s.Checkers.CheckEnd() }

// Do runs an operation, and waits for its end.
func (s *Story) Do(op *client.Operation) *client.Operation { return s.Clients.Do(op) }

// MustDo runs an operation, and fails the story unless it succeeds.
func (s *Story) MustDo(verb client.Verb, name string, spec *blixardv1.VMSpec) *client.Operation {
	op := &client.Operation{Verb: verb, Name: name, Spec: spec}
	s.mustSucceed(op)
	return op
}

func (s *Story) mustSucceed(op *client.Operation) {
	s.Do(op)
	s.abortIfFailed()
	if op.Unknown || op.Error != nil {
		s.Fail("a story continues", "%v: %v", op, op.Error)
	}
}

// Submit starts an operation on a new client, without waiting. The result appears in the returned
// Operation.
func (s *Story) Submit(verb client.Verb, name string, spec *blixardv1.VMSpec) *client.Operation {
	op := &client.Operation{Verb: verb, Name: name, Spec: spec}
	s.Clients.Begin(op, nil)
	return op
}

// Until runs the world until cond holds, and fails the story after d.
func (s *Story) Until(what string, d time.Duration, cond func() bool) {
	ok := s.RunUntil(d, cond)
	s.abortIfFailed()
	if !ok {
		s.Fail("a story continues", "%v later not yet: %s\n%s", d, what, s.DescribeNodes())
	}
}

// Wait lets time pass, in which nothing may fail.
func (s *Story) Wait(d time.Duration) {
	s.RunFor(d)
	s.abortIfFailed()
}

// AwaitRunning waits until Running returns the VM.
func (s *Story) AwaitRunning(name string) (uid string, host *world.Machine) {
	s.Until(name+" runs", 2*time.Minute, func() bool {
		uid, host = s.Running(name)
		return uid != ""
	})
	return uid, host
}

// Elapsed returns the simulated time since the start.
func (s *Story) Elapsed() time.Duration { return time.Duration(s.Now) }

// Another returns the first machine that is not among the arguments.
func (s *Story) Another(than ...*world.Machine) *world.Machine {
	for _, m := range s.Machines {
		if !slices.Contains(than, m) {
			return m
		}
	}
	return nil
}

// ReplaceVM returns the spec of a VM that is placed elsewhere when its host is lost.
func ReplaceVM() *blixardv1.VMSpec {
	return &blixardv1.VMSpec{
		Vcpus:       1,
		MemoryBytes: 256 * blixardv1.MiB,
		Hypervisor:  blixardv1.Hypervisor_HYPERVISOR_PROCESS,
		Source:      &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/vm"}}},
		OnHostLoss:  blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE,
	}
}

// WaitVM returns the spec of a VM that stays on a lost host.
func WaitVM() *blixardv1.VMSpec {
	s := ReplaceVM()
	s.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	return s
}

// ImageVM returns the spec of a VM that boots an uploaded file, and can migrate live.
func ImageVM() *blixardv1.VMSpec {
	s := ReplaceVM()
	s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU
	s.Source = &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{
		Kernel: client.File(client.FileName(0)),
		Disks:  []*blixardv1.Disk{{Name: "data", SizeBytes: 64 * blixardv1.MiB}},
	}}
	return s
}

// OpenVM is an ImageVM without a disk and without on_host_loss.
func OpenVM() *blixardv1.VMSpec {
	s := ImageVM()
	s.GetBoot().Disks = nil
	s.GetBoot().Cmdline = client.LossUnset
	s.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	return s
}

// SharingVM returns an ImageVM with a shared directory.
func SharingVM() *blixardv1.VMSpec {
	s := ImageVM()
	s.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
	s.Shares = []*blixardv1.Share{{Tag: "data", Source: "/srv/data", ReadOnly: true}}
	return s
}

// TemplateVM returns an ImageVM with a program, and the restart policy never.
func TemplateVM() *blixardv1.VMSpec {
	s := ImageVM()
	s.Source = &blixardv1.VMSpec_Boot{Boot: client.ProgramImage()}
	s.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	return s
}

// HasTemplate reports whether a machine has any template.
func (s *Story) HasTemplate(m *world.Machine) bool { return len(m.Templates) > 0 }

// Snapshot returns a VM's snapshot in the leader's state, or nil.
func (s *Story) Snapshot(name string) *logv1.VMSnapshot {
	if v := s.View(); v != nil {
		return v.Snapshot(client.SnapshotName(name))
	}
	return nil
}

// DeleteSnapshot deletes the snapshot of a VM, and waits until it is gone.
func (s *Story) DeleteSnapshot(name string) {
	s.MustDo(client.DeleteSnapshot, name, nil)
	s.Until("its snapshot is gone", time.Minute, func() bool { return s.View() != nil && s.Snapshot(name) == nil })
}

// NeedsIdentity reports whether a VM has resumed from its template, but not received its identity
// yet.
func (s *Story) NeedsIdentity(name string) bool {
	return slices.ContainsFunc(s.runningGuests(name), func(g *world.Guest) bool { return g.NeedsIdentity })
}

// runningGuests returns the running guests of a VM, or nil without a leader.
func (s *Story) runningGuests(name string) []*world.Guest {
	view := s.View()
	if view == nil {
		return nil
	}
	return s.RunningGuests[view.VM(name).GetUid()]
}

// VolumeVM is an ImageVM with a volume, beside its own disk.
func VolumeVM() *blixardv1.VMSpec {
	s := ImageVM()
	s.Volumes = []*blixardv1.VolumeMount{{Volume: client.VolumeNames[0]}}
	s.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	return s
}

// CreateVolume creates the volume of a VolumeVM.
func (s *Story) CreateVolume() { s.MustDo(client.CreateVolume, client.VolumeNames[0]+":1024", nil) }

// AwaitVolume waits until the volume of a VolumeVM is ready.
func (s *Story) AwaitVolume() {
	s.Until("its volume is ready", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.Volume(client.VolumeNames[0]).GetStatus().GetPhase() == logv1.VolumePhase_VOLUME_PHASE_READY
	})
}

// StartMigration waits until a VM runs, starts its live migration, and returns the source.
func (s *Story) StartMigration(name string) (from *world.Machine) {
	_, from = s.AwaitRunning(name)
	s.MustDo(client.MigrateVM, name, nil)
	return from
}

// UploadImage registers the file that an ImageVM boots.
func (s *Story) UploadImage() { s.MustDo(client.Announce, client.FileName(0), nil) }

// Memory identifies the boot that a VM's running guest comes from, or returns 0.
func (s *Story) Memory(name string) uint64 {
	guests := s.runningGuests(name)
	if len(guests) == 0 {
		return 0
	}
	return guests[0].Memory
}

// Migration returns a VM's last migration in the leader's state, or nil.
func (s *Story) Migration(name string) *logv1.Migration {
	if v := s.View(); v != nil {
		return v.VM(name).GetMigration()
	}
	return nil
}

// MigrationPeer returns the host of a migration on which the VM may not run: first the target, then
// the source.
func (s *Story) MigrationPeer(name string) *world.Machine {
	return s.ByID(s.Migration(name).GetOther().GetNodeId())
}

// ArmFailpoint arms a failpoint for the next matching operation on a machine.
func (s *Story) ArmFailpoint(m *world.Machine, name string) { s.ArmFailpointFor(m, name, 0) }

// ArmFailpointFor is ArmFailpoint with a duration.
func (s *Story) ArmFailpointFor(m *world.Machine, name string, d time.Duration) {
	s.Inject(fault.Failpoint{Name: name, At: m.Place(), For: d})
}

// HandedOver reports whether a machine has handed a VM over.
func (s *Story) HandedOver(m *world.Machine, name string) (handed bool) {
	uid := ""
	if v := s.View(); v != nil {
		uid = v.VM(name).GetUid()
	}
	d, ok := m.Dirs.Get(uid)
	return ok && d.HandedOver != 0
}

// KillVM kills a VM's processes on this machine.
func (s *Story) KillVM(m *world.Machine, name string) {
	if v := s.View(); v != nil {
		if d, ok := m.Dirs.Get(v.VM(name).GetUid()); ok {
			d.KillProcesses()
		}
	}
}

// NixVM returns the spec of a nixos VM with an uploaded module.
func NixVM() *blixardv1.VMSpec {
	s := ReplaceVM()
	s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	s.Source = &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Modules: []*blixardv1.NixosModule{client.FileModule(0)}}}
	return s
}

// MigratableNixVM returns a NixVM with a disk that can migrate live.
func MigratableNixVM() *blixardv1.VMSpec {
	s := NixVM()
	client.MakeNixMigratable(s, "vm2")
	s.CpuModel = "" // a story may choose another hypervisor
	return s
}

// BootReports is a story in which a NixOS guest boots, restarts, enters emergency mode, and moves live in that mode.
func BootReports(s *Story) {
	await := func(state logv1.BootState) {
		s.Until(state.String(), 2*time.Minute, func() bool {
			return s.View().VM("a").GetStatus().GetBoot().GetState() == state
		})
	}

	s.MustDo(client.Announce, client.FileName(0), nil)
	s.MustDo(client.Create, "a", MigratableNixVM())
	await(logv1.BootState_BOOT_STATE_BOOTED)

	s.MustDo(client.Restart, "a", nil)
	s.Until("the second start", time.Minute, func() bool { return s.View().VM("a").GetStatus().GetAttempt() == 2 })
	s.RunFor(time.Minute)

	s.Inject(fault.GuestBootChange{Node: 1, State: world.Number(logv1.BootState_BOOT_STATE_FAILED)})
	await(logv1.BootState_BOOT_STATE_FAILED)

	s.MustDo(client.MigrateVM, "a", nil)
	s.Until("the move", 5*time.Minute, func() bool {
		return s.View().VM("a").GetMigration().GetState() == logv1.MigrationState_MIGRATION_STATE_DONE
	})

	s.Heal()
	s.CheckEnd()
}

// AwaitDisks runs until the disks of a VM are created, and its host has acknowledged the assignment that says so.
func (s *Story) AwaitDisks(name string) {
	s.Until("the disks of "+name+" are created", 10*time.Second, func() bool {
		view := s.View()
		if view == nil || view.VM(name) == nil {
			return false
		}

		vm := view.VM(name)
		isPending := func(disk *logv1.ClusterVolume) bool { return !disk.IsCreated() }
		return !slices.ContainsFunc(view.OwnVolumes(vm), isPending) && vm.Status.GetAssignmentRevision() == vm.AssignmentRevision
	})
}
