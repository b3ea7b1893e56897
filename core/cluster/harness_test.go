package cluster

// The tests of this package share one harness, the scene. A scene is a State, together with all who
// write to its log: users, hosts and the leader. No process runs and nothing happens by itself, so a
// test names each step. The test below is an example.
//
// The sections of this file follow the steps of a test:
//
//	start      newScene, webScene, equippedScene, singleNodeScene, addHost, fork
//	any entry  apply
//	a user     request, accept, refuse, ignore, addVM, runVM
//	a host     observe, reportFrom, changeFacts, bootHost
//	the leader suspect, fence, replan
//	check      wantVM, wantNode, wantHost, wantStatus, wantEvent
//
// Each entry passes through apply, which checks the rules in invariants_test.go for the first 149
// entries of a scene, or until editVM or editNode is called. So a test asserts only
// what is special about its case.
//
// Steps take the names of hosts and VMs. A step that only one subject needs is a method of scene in
// the test file of that subject, such as takeSnapshot. Common specs are in specs_test.go, and
// comparisons of values in want_test.go.

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestStatelessVMLeavesAFencedHost(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.runVM("web", statelessSpec())
	s.wantHost("web", "ant")

	s.fence("ant", epochFenced)
	s.wantHost("web", "bee")
}

// scene applies entries to a State, and checks the invariants after each one.
type scene struct {
	*State
	t testingT

	// These fields describe the last entry.
	index, term uint64
	now         uint64 // logged time, in nanoseconds
	wall        int64  // wall time, in nanoseconds
	changes     []Change

	// wallStopped keeps entries from advancing the wall time, for tests that set it.
	wallStopped bool
	// keepsWrittenSpecs is for tests that merge an update into the written spec. See addVM.
	keepsWrittenSpecs bool

	requests  int
	requestID string            // of the last request
	nodeIDs   map[string]uint64 // by name, including removed nodes

	known invariants
	moves moves
}

// Starting points.

// newScene returns a cluster with the given hosts. The node "server" is its only voter and has aKernel.
// The ids, epochs, revisions, term (9) and generation (7) all differ, so that a test notices when one is
// used for another.
func newScene(t testingT, hosts ...string) *scene {
	s := emptyScene(t)
	s.index = 100
	s.term = 9
	s.Reconfigure(s.index, s.term, []uint64{FirstID}, nil, nil)

	// Hundreds of tests begin with the same entries, so skip their checks.
	s.known.tampered = true
	s.apply(&logv1.InitOp{
		ClusterId: "c", Generation: 7, Settings: sceneSettings(),
		Node: &logv1.AddNodeOp{Name: "server", Address: "server:1", Server: true, MaxClusterVersion: MaxClusterVersion},
	})
	s.apply(&logv1.AnnounceArtifactOp{Digest: aKernel.Digest, Size: aKernel.SizeBytes, NodeId: FirstID})
	for _, name := range hosts {
		s.addHost(name)
	}
	s.known.tampered = false

	s.records.Scan(func(_ string, r storedRecord) bool {
		s.known.names.Add(r.msg)
		return true
	})
	return s
}

// webScene returns the hosts ant and bee. The VM web runs on ant.
func webScene(t *testing.T, spec *blixardv1.VMSpec) *scene {
	s := newScene(t, "ant", "bee")
	s.runVM("web", spec)
	return s
}

// equippedScene returns the hosts ant and bee with QEMU 8.2, bridges and shares. The first VM is
// placed on ant. VMs keep their written specs.
func equippedScene(t *testing.T) *scene {
	s := newScene(t)
	s.keepsWrittenSpecs = true
	for _, host := range []string{"ant", "bee"} {
		s.addHost(host, sameQEMU, fields{"Bridges": true, "Shares": true, "AllowPaths": []string{"/srv"}})
	}
	return s
}

// sameQEMU gives hosts one version of QEMU, as snapshots and live migrations require.
var sameQEMU = fields{"Hypervisors.0.Version": "0.1", "Hypervisors.1.Version": "8.2"}

// singleNodeScene returns a cluster of generation 1 after its first entry. The node n1 is both a server
// and a host, and has not booted yet.
func singleNodeScene(t testingT) *scene {
	s := emptyScene(t)
	s.apply(&logv1.InitOp{
		ClusterId: "c", Generation: 1, Settings: sceneSettings(),
		Node: &logv1.AddNodeOp{Name: "n1", Address: "a", Server: true, Host: true, MaxClusterVersion: MaxClusterVersion},
	})
	return s
}

// emptyScene returns a scene whose log has no entry.
func emptyScene(t testingT) *scene {
	return &scene{State: New(), t: t, term: 1, wall: 1_700_000_000e9 + 5, nodeIDs: map[string]uint64{}}
}

// cautiousSettings has the lease that a host gets whether or not it can freeze.
func cautiousSettings() *logv1.Settings {
	settings, err := record.SettingsWithDefaults(&logv1.Settings{LeaseMs: record.CautiousLeaseMs})
	if err != nil {
		panic(err)
	}
	return settings
}

// sceneSettings lets each volume reserve its whole size, so that tests can use round numbers.
func sceneSettings() *logv1.Settings {
	return edited(cautiousSettings(), fields{"VcpuOvercommitMilli": 4000, "DiskOvercommitMilli": 1000})
}

// addHost adds and boots a host with 8 vCPUs, 8192 MiB of memory, 50000 MiB of disk, QEMU and Nix.
// The first host is in epoch 2, the next in epoch 3, and so on.
func (s *scene) addHost(name string, changes ...fields) uint64 {
	s.t.Helper()
	id := s.accept(&logv1.AddNodeOp{Name: name, Address: name + ":1", Host: true, MaxClusterVersion: MaxClusterVersion}).GetNode().Id

	facts := defaultFacts()
	facts.Capacity = &logv1.Resources{Vcpus: 8, MemoryMib: 8192, DiskMib: 50000}
	facts.Nix = true
	facts.MachineIds = []string{"dmi:" + name}
	facts.Labels = map[string]string{"host": name}
	facts = edited(facts, changes...)

	for epoch := range uint64(len(s.hostsByID()) + 1) {
		if epoch > 0 {
			s.fence(name, epochFenced)
		}
		s.apply(&logv1.HostBootOp{NodeId: id, BootId: "boot-" + name, Epoch: epoch, Facts: facts})
	}
	s.reportNetwork(name, rootNetwork(name))
	return id
}

// defaultFacts describes a small host that runs processes and QEMU.
func defaultFacts() *logv1.HostFacts {
	return &logv1.HostFacts{
		Capacity:    &logv1.Resources{Vcpus: 2, MemoryMib: 2048, DiskMib: 1000},
		Hypervisors: []*logv1.HypervisorFact{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS}, {Hypervisor: kindQEMU}},
		HoldsForks:  true,
	}
}

// rootNetwork returns the report of a host with root, whose key is derived from its name.
func rootNetwork(name string) *logv1.HostNetwork {
	return &logv1.HostNetwork{Mode: logv1.NetworkMode_NETWORK_MODE_ROOT, PublicKey: fmt.Appendf(nil, "%32s", name), Port: 1}
}

// fork returns an independent copy of the scene.
func (s *scene) fork() *scene {
	forked := *s
	forked.State = s.ReadOnlyCopy()
	forked.trackChanges = true
	forked.nodeIDs = maps.Clone(s.nodeIDs)
	return &forked
}

// Entries.

// apply applies an operation or a whole command as the next entry, a second after the last one.
func (s *scene) apply(op proto.Message) *logv1.Response {
	s.index++
	s.now += 1e9
	if !s.wallStopped {
		s.wall += 1e9
	}
	cmd := commandOf(op)
	cmd.LoggedTime = s.now
	cmd.WallTime = s.wall

	s.Changes() // discards what the test has written without an entry
	s.rememberVMs()
	logged := clone(cmd) // the state retains parts of it, and tests reuse their commands
	before := s.unhashedCopy()
	resp := s.Apply(s.index, s.term, logged)
	s.changes = s.Changes()
	if s.shouldCheck() {
		if why := s.checkDecision(before, logged); why != "" {
			s.t.Fatalf("entry %d (%T): %s", s.index, cmd.GetOp(), why)
		}
	}

	if !proto.Equal(logged, cmd) {
		s.t.Fatalf("entry %d was modified to %v", s.index, logged)
	}
	for _, c := range s.changes {
		if r, ok := c.Record.(interface{ GetRevision() uint64 }); ok && r.GetRevision() != s.index {
			s.t.Fatalf("entry %d changes %q, whose revision stays %d", s.index, c.Key, r.GetRevision())
		}
		if node, ok := c.Record.(*logv1.Node); ok {
			s.nodeIDs[node.Name] = node.Id
		}
	}
	s.checkInvariants(cmd, resp, s.changes)
	return resp
}

// commandOf wraps an operation, such as a *logv1.PowerOp, in a command. A command is returned as it is.
func commandOf(op proto.Message) *logv1.Command {
	if cmd, ok := op.(*logv1.Command); ok {
		return cmd
	}
	cmd := &logv1.Command{}
	ops := cmd.ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range ops.Len() {
		if ops.Get(i).Message() == op.ProtoReflect().Descriptor() {
			cmd.ProtoReflect().Set(ops.Get(i), protoreflect.ValueOfMessage(op.ProtoReflect()))
			return cmd
		}
	}
	panic(fmt.Sprintf("%T is not an operation", op))
}

// isReplanDue reports whether the leader would propose a new pass over the waiting work.
func (s *scene) isReplanDue() bool {
	isNeeded, _ := s.NeedsReplan(nil)
	return isNeeded
}

// replan applies the pass that the leader must propose within a second. Nothing may be due afterwards.
func (s *scene) replan() {
	s.t.Helper()
	wantEqual(s.t, s.isReplanDue(), true)
	s.apply(&logv1.PlaceOp{Replan: true})
	wantEqual(s.t, s.isReplanDue(), false)
}

// setNextTime sets the logged time of the next entry.
func (s *scene) setNextTime(ns uint64) { s.now = ns - 1e9 }

// editVM changes a record without an entry, for tables of conditions that take many steps to reach.
func (s *scene) editVM(name string, change fields) {
	s.known.tampered = true
	s.lastTx().putRecord(vmKey(name), edited(s.VM(name), change))
}

// editNode is like editVM.
func (s *scene) editNode(name string, change fields) {
	s.known.tampered = true
	s.lastTx().putRecord(nodeKey(s.id(name)), edited(s.NodeByName(name), change))
}

// txAt returns a tx for an empty command at index, so that a test can call one step of an operation.
func (s *State) txAt(index uint64) *tx { return &tx{State: s, index: index, cmd: &logv1.Command{}} }

// lastTx returns a tx whose writes count as those of the last applied entry.
func (s *State) lastTx() *tx { return s.txAt(s.Revision()) }

// What users do.

// request applies an operation with a new request id. The user is alice, unless a command names another.
func (s *scene) request(op proto.Message) *logv1.Response {
	s.requests++
	s.requestID = fmt.Sprintf("%d-%032d", s.Revision(), s.requests)

	cmd := commandOf(op)
	cmd.RequestId = s.requestID
	cmd.Principal = cmp.Or(cmd.Principal, "alice")
	return s.apply(cmd)
}

// accept sends a request that must succeed.
func (s *scene) accept(op proto.Message) *logv1.Response {
	s.t.Helper()
	r := s.request(op)
	wantAccepted(s.t, r)
	return r
}

// refuse sends a request that must fail with an error about no field, and change nothing.
func (s *scene) refuse(op proto.Message, code logv1.ErrorCode, reason *text.Template, args ...any) {
	s.t.Helper()
	s.refuseField(op, code, "", reason, args...)
}

// refuseField sends a request that must fail with an error about a field, and change nothing.
func (s *scene) refuseField(op proto.Message, code logv1.ErrorCode, field string, reason *text.Template, args ...any) {
	s.t.Helper()
	wantProto(s.t, s.ignore(op).GetError(), text.Error(code, field, reason, args...))
}

// refuseInvalid sends a request that package vmspec must reject.
func (s *scene) refuseInvalid(op proto.Message, field string) {
	s.t.Helper()
	wantFields(s.t, s.ignore(op), fields{"Error.Code": codeInvalid, "Error.Field": field})
}

// refuseWith sends a request that must fail with the given words in its message, and change nothing.
func (s *scene) refuseWith(op proto.Message, words string) {
	s.t.Helper()
	wantRefused(s.t, s.ignore(op), words)
}

// ignore sends a request that must change no record, except the cluster's own and those of answers.
func (s *scene) ignore(op proto.Message) *logv1.Response {
	s.t.Helper()
	r := s.request(op)
	for _, c := range s.changes {
		if c.Key != metaKey && !strings.HasPrefix(c.Key, dedupePrefix) && !strings.HasPrefix(c.Key, floorPrefix) {
			s.t.Errorf("%T{%[1]v} changes %q to %v", op, c.Key, c.Record)
		}
	}
	return r
}

// addVM creates a VM. It then empties the written spec, so that a test notices code that reads the
// written spec instead of the effective one. The two differ for a container image.
func (s *scene) addVM(name string, spec *blixardv1.VMSpec) *logv1.VM {
	s.t.Helper()
	vm := s.accept(createCmd(name, spec)).GetVm()
	if s.keepsWrittenSpecs {
		return vm
	}

	vm = edited(s.VM(name), fields{"WrittenSpec": &blixardv1.VMSpec{}})
	s.lastTx().putRecord(vmKey(name), vm)
	return vm
}

// runVM creates a VM as addVM does, and reports it as running.
func (s *scene) runVM(name string, spec *blixardv1.VMSpec) *logv1.VM {
	s.t.Helper()
	s.addVM(name, spec)
	s.observe(name)
	return s.VM(name)
}

// loseHost removes a host as lost, after it has stopped responding.
func (s *scene) loseHost(host string) {
	s.t.Helper()
	s.suspect(host, true)
	s.accept(&logv1.RemoveNodeOp{Name: host, Lost: true})
}

// What hosts do.

// observe reports that attempt 4 of a VM runs as assigned, with all its plain disks.
func (s *scene) observe(name string, changes ...fields) { s.observeWithout(name, nil, changes...) }

// observeWithout is like observe, but leaves the named disks out of the report.
func (s *scene) observeWithout(name string, unreported []string, changes ...fields) {
	vm := s.VM(name)
	o := observationOf(vm, vmRunning)
	o.Attempt = 4
	o.SpecGeneration = vm.SpecGeneration
	o.BuiltGeneration = vm.SpecGeneration
	if vmspec.NixBuilt(vm.Spec) {
		o.Runner = &logv1.Runner{StorePath: "/nix/store/" + name, Hypervisor: kindQEMU}
	}

	host := s.nameOf(vm.Placement.NodeId)
	delta := s.nextInventoryDelta(host)
	for _, v := range s.disksOf(vm) {
		r := &logv1.VolumeReport{Uid: v.Uid, Name: v.Name, SizeMib: v.Spec.SizeMib, CopyId: v.CopyId}
		isChange := !proto.Equal(reportedStatus(v, r), v.Status)
		if isPlainDisk(v) && isChange && !slices.Contains(unreported, v.Disk) {
			delta.Changed = append(delta.Changed, r)
		}
	}

	op := s.reportOf(host, edited(o, changes...))
	if len(delta.Changed) > 0 {
		op.Volumes = delta
	}
	s.apply(op)
}

// nextInventoryDelta returns the report of a host that has its newest desired state, without any change.
func (s *scene) nextInventoryDelta(host string) *logv1.InventoryDelta {
	state := s.node(host).Host
	return &logv1.InventoryDelta{Revision: s.VolumeRevision(s.id(host)), Sequence: state.VolumeSequence + 1, Orphans: state.OrphanVolumes}
}

// loseFiles reports that the files of some disks of a VM have vanished from their host.
func (s *scene) loseFiles(vm string, disks ...string) {
	host := s.diskOf(vm, disks[0]).Node
	delta := s.nextInventoryDelta(host)
	for _, disk := range disks {
		delta.Gone = append(delta.Gone, s.diskOf(vm, disk).Uid)
	}
	s.reportFrom(host, &logv1.HostReportOp{Volumes: delta})
}

// removeFiles reports that a host has removed the plain disks and their copies as requested. Without such requests, it applies no entry.
func (s *scene) removeFiles(host string) {
	delta := s.nextInventoryDelta(host)
	_, desiredVolumes := s.DesiredVolumes(s.id(host))
	for _, desired := range desiredVolumes {
		if desired.Remove && isPlainDisk(s.VolumeByUID(desired.Uid)) {
			delta.Gone = append(delta.Gone, desired.Uid)
		}
	}
	if len(delta.Gone) > 0 {
		s.reportFrom(host, &logv1.HostReportOp{Volumes: delta})
	}
}

// finishMove takes a move that has switched or was cancelled to its end.
func (s *scene) finishMove(name string) {
	if vm := s.VM(name); s.awaitsCleanup(vm) {
		if vm.Migration.State == switched {
			s.observe(name)
		}
		s.removeFiles(vm.Migration.Other.Node)
	}
	s.observeOther(name, asRemoved)
}

// observeOther reports the standby placement of a VM.
func (s *scene) observeOther(name string, changes ...fields) {
	node, o := s.sideObservation(s.VM(name), false)
	s.sendReport(s.nameOf(node), edited(o, changes...))
}

// asRemoved changes an observation into the confirmation that the host has removed the VM.
var asRemoved = fields{"Removed": true}

// withoutBuild changes an observation so that it reports no result of a Nix build.
var withoutBuild = fields{"Runner": nil, "BuiltGeneration": 0}

// observationOf returns the least that a host reports about a VM whose newest assignment it has.
func observationOf(vm *logv1.VM, phase logv1.Phase) *logv1.Observation {
	return &logv1.Observation{
		Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Attempt: 1, Phase: phase,
		Lease: vm.Placement.TargetLease, LeaseMs: vm.Placement.TargetLeaseMs, AssignmentRevision: vm.AssignmentRevision,
	}
}

// sendReport applies a report with observations that the test has built.
func (s *scene) sendReport(host string, list ...*logv1.Observation) {
	s.apply(s.reportOf(host, list...))
}

// reportOf returns the next report of a host, without applying it.
func (s *scene) reportOf(host string, list ...*logv1.Observation) *logv1.HostReportOp {
	n := s.node(host)
	for i, o := range list {
		o.Sequence = n.Host.Sequence + 11 + uint64(i)
	}
	return &logv1.HostReportOp{NodeId: n.Id, BootId: n.Host.BootId, Epoch: n.Host.Epoch, Observations: list}
}

// reportFrom applies a report in the current epoch of a host.
func (s *scene) reportFrom(host string, op *logv1.HostReportOp) {
	h := s.node(host).Host
	op.NodeId = s.id(host)
	op.BootId = h.BootId
	op.Epoch = h.Epoch
	s.apply(op)
}

func (s *scene) reportNetwork(host string, report *logv1.HostNetwork) {
	s.reportFrom(host, &logv1.HostReportOp{Network: report})
}

// changeFacts reports the current facts of a host with some changes.
func (s *scene) changeFacts(host string, change fields) {
	s.reportFrom(host, &logv1.HostReportOp{Facts: edited(s.node(host).Host.Facts, change)})
}

// bootHost requests the next epoch for a host, with defaultFacts.
func (s *scene) bootHost(host string) {
	n := s.node(host)
	s.apply(&logv1.HostBootOp{
		NodeId: s.id(host), BootId: "b", Epoch: n.Host.Epoch, Facts: defaultFacts(),
	})
}

// bootOf returns the request of a boot on a machine for the next epoch, without applying it.
func (s *scene) bootOf(host, boot string, machine ...string) *logv1.HostBootOp {
	n := s.node(host)
	return &logv1.HostBootOp{NodeId: n.Id, BootId: boot, Epoch: n.Host.Epoch, Facts: edited(n.Host.Facts, fields{"MachineIds": machine})}
}

// What the leader does.

// suspect records that a host has stopped responding, or that it responds again.
func (s *scene) suspect(host string, suspect bool) {
	s.apply(&logv1.SuspectOp{NodeId: s.id(host), Epoch: s.node(host).Host.Epoch, Suspect: suspect})
}

// fence takes the epoch of a host through the given states.
func (s *scene) fence(host string, states ...logv1.EpochState) {
	for _, to := range states {
		if to == epochOff {
			s.suspect(host, true)
			s.accept(&logv1.ConfirmOffOp{Name: host})
		}
		s.apply(s.fenceOf(host, to))
	}
}

// fenceOf returns the fence that leads to an epoch state, after exactly its window.
func (s *scene) fenceOf(host string, to logv1.EpochState) *logv1.FenceOp {
	n := s.node(host)
	op := &logv1.FenceOp{NodeId: n.Id, Epoch: n.Host.Epoch, Term: s.term, Long: to == epochFencedLong, Off: to == epochOff}
	if !op.Off {
		op.WaitedNs = s.FenceWindowOf(n, op.Long)
	}
	return op
}

// Queries and checks.

// id returns the id of the node that has a name, or that had it last.
func (s *scene) id(name string) uint64 {
	if node := s.NodeByName(name); node != nil {
		return node.Id
	}

	id, ok := s.nodeIDs[name]
	if !ok {
		s.t.Fatalf("no node was ever named %q", name)
	}
	return id
}

func (s *scene) node(name string) *logv1.Node { return s.Node(s.id(name)) }

func (s *scene) nameOf(id uint64) string { return s.Node(id).Name }

func (s *scene) hostsByID() (ids []uint64) {
	s.Nodes(func(n *logv1.Node) bool {
		if n.Host != nil {
			ids = append(ids, n.Id)
		}
		return true
	})
	return ids
}

func (s *scene) since(host string) string { return record.DescribeSilence(s.node(host)) }

// newUID returns the uid of a resource that the last entry has created.
func (s *scene) newUID() string { return fmt.Sprint("7-", s.index) }

// wallTime returns the time of the last entry.
func (s *scene) wallTime() *timestamppb.Timestamp {
	return &timestamppb.Timestamp{Seconds: s.wall / 1e9, Nanos: int32(s.wall % 1e9)}
}

// diskOf returns the volume of a VM's own disk, or nil.
func (s *scene) diskOf(vm, disk string) *logv1.ClusterVolume { return s.ownVolume(s.VM(vm), disk) }

// assigned returns the assignment that a host has for a VM, or nil.
func (s *scene) assigned(host, vm string) *logv1.Assignment {
	_, list := s.Assignments(s.id(host), 0)
	for _, a := range list {
		if a.Name == vm {
			return a
		}
	}
	return nil
}

// wantAssigned checks that the last entry has sent a new assignment to the host of a VM, and returns it.
func (s *scene) wantAssigned(vm string) *logv1.Assignment {
	s.t.Helper()
	_, list := s.Assignments(s.VM(vm).Placement.NodeId, s.index-1)
	i := slices.IndexFunc(list, func(a *logv1.Assignment) bool { return a.Name == vm })
	if i < 0 {
		s.t.Fatalf("the host of %s gets no new assignment", vm)
	}
	return list[i]
}

func (s *scene) wantVM(name string, want fields) {
	s.t.Helper()
	wantFields(s.t, s.VM(name), want)
}

func (s *scene) wantNode(name string, want fields) {
	s.t.Helper()
	wantFields(s.t, s.NodeByName(name), want)
}

// wantHost checks where a VM is placed; "" stands for nowhere.
func (s *scene) wantHost(vm, host string) {
	s.t.Helper()
	wantEqual(s.t, s.VM(vm).Placement.GetNode(), host)
}

// wantStatus checks the status that the last entry has given to a VM.
func (s *scene) wantStatus(vm string, phase logv1.Phase, reason, message string) {
	s.t.Helper()
	s.wantVM(vm, fields{"Status.Phase": phase, "Status.Reason": reason, "Status.Message": message, "Status.ChangeTime": s.wallTime()})
}

func (s *scene) wantSummary(vm string, want ...string) {
	s.t.Helper()
	e, _ := s.Explain(vm, 0)
	wantEqual(s.t, e.GetSummary(), text.Sentence(clauses(want...)))
}

func clauses(list ...string) string { return strings.Join(list, "; ") }

// wantRemoved checks that the last entry has deleted a resource, and that watchers are notified.
func (s *scene) wantRemoved(kind logv1.Kind, name, uid string) {
	s.t.Helper()
	delta, _ := s.Since(s.index-1, false)
	wantList(s.t, delta.Removed, &logv1.Removed{Kind: kind, Name: name, Uid: uid, Revision: s.index})
	wantEqual(s.t, s.Resource(kind, cmp.Or(name, uid)), nil)
}

// event is an expected event. The message is a marker of package text.
type event struct{ kind, vm, node, message string }

func (s *scene) lastEvents() (list []event) {
	s.Events(s.index-1, func(e *logv1.Event) bool {
		list = append(list, event{e.Type, e.Vm, e.Node, e.Message})
		return true
	})
	return list
}

// wantEvents checks all events of the last entry, in order.
func (s *scene) wantEvents(want ...event) {
	s.t.Helper()
	if got := s.lastEvents(); !slices.Equal(got, want) {
		s.t.Errorf("events:\n got %q\nwant %q", got, want)
	}
}

// wantEvent checks that the last entry has added an event, possibly among others.
func (s *scene) wantEvent(kind, vm, node, message string) {
	s.t.Helper()
	got := s.lastEvents()
	want := (event{kind, vm, node, message})
	if !slices.Contains(got, want) {
		s.t.Errorf("events:\n got %q\nwant %q among them", got, want)
	}
}

// explanation returns what 'vm explain' shows for a VM.
func (s *scene) explanation(vm string) *logv1.Explanation {
	s.t.Helper()
	e, err := s.Explain(vm, 0)
	if err != nil {
		s.t.Fatalf("explaining %s fails with %v, want an explanation", vm, err)
	}
	return e
}

func (s *scene) wantReservedMemory(host string, mib uint64) {
	s.t.Helper()
	wantThat(s.t, "the reserved memory of "+host+" in MiB", s.node(host).Host.GetAllocated().GetMemoryMib(), mib)
}

func (s *scene) wantReservedDisk(host string, mib uint64) {
	s.t.Helper()
	wantThat(s.t, "the reserved disk space of "+host+" in MiB", s.reservedMiB(host), mib)
}

// wantEventCount checks how many events of a kind all entries have added.
func (s *scene) wantEventCount(kind string, want int) {
	s.t.Helper()
	wantThat(s.t, "the number of "+kind+" events", s.eventsOf(kind), want)
}
