package cluster

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func createOp(name string, memory uint64, policy blixardv1.OnHostLoss) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: &blixardv1.VMSpec{
		MemoryBytes: memory * blixardv1.MiB, OnHostLoss: policy,
		Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}}},
	}}}}
}

// placedInstances maps each instance that may be running ("uid@incarnation") to "node/lease".
func (s *scene) placedInstances() map[string]string {
	out := map[string]string{}
	s.VMs("", func(vm *logv1.VM) bool {
		for _, at := range sidesOf(vm) {
			if p := at.p; p != nil {
				out[fmt.Sprintf("%s@%d", vm.Uid, p.Incarnation.Index)] = fmt.Sprintf("%d/%v", p.NodeId, p.Lease)
			}
		}
		return true
	})
	return out
}

// randomStep applies one random command, and checks that an instance is released only by:
//   - its host's acknowledged removal
//   - a fence, if its lease was SHORT
//   - the long fence, if it was leaving
//   - the loss of its host, after its window
//   - the fence of a host that is confirmed to be off
func (s *scene) randomStep(t *rapid.T) {
	s.known.skipsSteps = true

	before := s.placedInstances()
	leaving := s.idx.LeavingVMs.Copy()
	hosts := s.hostsByID()
	node := rapid.SampledFrom(hosts).Draw(t, "node")
	was := s.Node(node).Host.EpochState
	off := s.Node(node).Host.Off
	lost := s.Node(node).Lost
	name := rapid.SampledFrom([]string{"a", "b", "c", "d", "e"}).Draw(t, "vm")
	vm := s.VM(name)
	// Collect the standby and leaving placements.
	target := map[string]bool{}
	s.VMs("", func(vm *logv1.VM) bool {
		if p := vm.GetPlacement(); p.GetLeaving() {
			target[fmt.Sprintf("%s@%d", vm.Uid, p.Incarnation.Index)] = true
		}
		if p := vm.GetMigration().GetOther(); p != nil {
			target[fmt.Sprintf("%s@%d", vm.Uid, p.Incarnation.Index)] = true
		}
		return true
	})
	released := ""
	switch kind := rapid.SampledFrom([]string{"create", "create", "delete", "power", "report", "removed", "fence", "stale fence", "long fence", "off fence", "confirm off", "boot", "reboot", "suspect", "cordon", "drain", "drain", "uncordon", "add", "remove node", "lose node", "retry", "migrate", "migrate", "move", "move", "move", "move", "cancel", "switch", "switch"}).Draw(t, "kind"); kind {
	case "create":
		policy := rapid.SampledFrom([]blixardv1.OnHostLoss{1, 2}).Draw(t, "policy")
		cmd := createOp(name, rapid.Uint64Range(32, 2000).Draw(t, "memory"), policy)
		if rapid.Bool().Draw(t, "image") {
			cmd.GetCreateVm().Spec.Source = &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Kernel: aKernel}}
		}
		s.request(cmd)
	case "migrate", "move", "cancel", "switch":
		released = s.moveStep(t, kind, vm)
	case "delete":
		s.request(&logv1.DeleteVMOp{Name: name})
		released = "gone" // allowed only on a host whose long window has passed
	case "power":
		s.request(&logv1.PowerOp{Name: name, Run: rapid.Bool().Draw(t, "run"), Restart: false})
	case "report", "removed":
		if vm.GetPlacement() == nil {
			return
		}
		o := observationOf(vm, rapid.SampledFrom([]logv1.Phase{3, 4, 7, 8}).Draw(t, "phase"))
		o.Removed = kind == "removed"
		if o.Removed {
			released = "ack"
		}
		if rapid.Bool().Draw(t, "old") {
			o.AssignmentRevision--
			released = ""
		}
		s.sendReport(s.nameOf(vm.Placement.NodeId), o)
	case "confirm off":
		s.request(&logv1.ConfirmOffOp{Name: s.Node(node).Name})
	case "fence", "stale fence", "long fence", "off fence":
		op := &logv1.FenceOp{WaitedNs: math.MaxInt64, NodeId: node, Epoch: s.Node(node).Host.Epoch, Term: s.term, Long: kind == "long fence", Off: kind == "off fence"}
		switch {
		case kind == "stale fence":
			op.Term--
		case kind != "off fence":
			released = "fence"
		case off:
			released = "off"
		}
		s.apply(op)
	case "boot":
		if h := s.Node(node).Host; h.BootId != "b" && h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
			released = "reboot" // a new incarnation of the same placement
		}
		s.bootHost(s.nameOf(node))
	case "reboot":
		if s.Node(node).Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
			released = "reboot"
		}
		n := s.Node(node)
		s.apply(&logv1.HostBootOp{
			NodeId: node, BootId: fmt.Sprint("b", s.index), Epoch: n.Host.Epoch, Facts: defaultFacts(),
		})
	case "suspect":
		s.apply(&logv1.SuspectOp{
			NodeId: node, Epoch: s.Node(node).Host.Epoch, Suspect: rapid.Bool().Draw(t, "suspect"),
		})
	case "cordon":
		s.request(&logv1.CordonOp{
			Name: s.Node(node).Name, Cordoned: rapid.Bool().Draw(t, "cordoned"),
		})
	case "drain":
		parallel := uint32(rapid.IntRange(0, 3).Draw(t, "parallel"))
		s.request(&logv1.DrainOp{
			Name: s.Node(node).Name, Parallel: parallel, StopLocal: rapid.Bool().Draw(t, "local"),
		})
	case "uncordon":
		s.request(&logv1.CordonOp{Name: s.Node(node).Name})
	case "add":
		if len(hosts) < 4 {
			r := s.request(&logv1.AddNodeOp{
				Name: strings.Repeat("h", 63), AnyName: true, Address: "a", Host: true, MaxClusterVersion: MaxClusterVersion,
			})
			if n := r.GetNode(); n == nil || s.NodeByName(n.Name) != n || vmspec.ValidateDNSLabel(n.Name) != nil {
				t.Fatalf("a node that takes any name is admitted as %v: %v", n, r.Error)
			}
		}
	case "remove node":
		if node != FirstID {
			s.request(&logv1.RemoveNodeOp{Name: s.Node(node).Name})
		}
	case "lose node":
		if r := s.request(&logv1.RemoveNodeOp{Name: s.Node(node).Name, Lost: true, Off: rapid.Bool().Draw(t, "off")}); r.GetError() == nil {
			released = "lost"
		}
	case "retry":
		if s.requests > 0 {
			hash := s.Hash()
			cmd := createOp(name, 64, 1)
			cmd.Principal = "alice"
			cmd.RequestId = s.requestID
			cmd.PayloadHash = []byte("another")
			if r := s.apply(cmd); r.GetError().GetCode() != logv1.ErrorCode_ERROR_CODE_REQUEST_ID_REUSED {
				t.Fatalf("a reused request id got %v (hash before %x)", r, hash)
			}
		}
	}
	s.checkDrainLimit(t, leaving.Keys())
	s.checkRightToRun(t)
	after := s.placedInstances()
	for who, where := range before {
		if _, still := after[who]; still {
			continue
		}
		short := strings.HasSuffix(where, "SHORT")
		long := strings.HasSuffix(where, "LONG")
		if released == "off" && !strings.HasPrefix(where, fmt.Sprint(node, "/")) {
			t.Fatalf("%s, which was %s, was released with %d, which was off", who, where, node)
		}
		switch released {
		case "off":
		case "ack", "gone", "reboot":
		case "lost":
			if !strings.HasPrefix(where, fmt.Sprint(node, "/")) || was < logv1.EpochState_EPOCH_STATE_FENCED ||
				(long && was < logv1.EpochState_EPOCH_STATE_FENCED_LONG) || (!long && !short && was < logv1.EpochState_EPOCH_STATE_OFF) {
				t.Fatalf("%s, which was %s, was released with the lost %d, which was %v", who, where, node, was)
			}
		case "fence":
			if !short && !((lost || target[who]) && long && was == logv1.EpochState_EPOCH_STATE_FENCED) && s.VMByUID(who[:strings.IndexByte(who, '@')]) != nil {
				t.Fatalf("a fence released %s, which was %s", who, where)
			}
		default:
			t.Fatalf("%s (%s) was released by what releases nothing", who, where)
		}
	}
}

// checkDrainLimit checks that no VM started to leave beyond its drain's parallel limit.
func (s *scene) checkDrainLimit(t *rapid.T, before []string) {
	fresh := map[uint64]bool{}
	s.idx.LeavingVMs.Scan(func(k, name string) bool {
		if !slices.Contains(before, k) && !record.IsMigratingOffline(s.VM(name)) {
			fresh[s.VM(name).Placement.NodeId] = true
		}
		return true
	})
	for id := range fresh {
		n := s.countLeaving(id)
		bound := int(s.Node(id).Drain.GetParallel())
		if n > bound {
			t.Fatalf("%d are leaving %d, of which %d may", n, id, bound)
		}
	}
}

// checkAllocations compares each host's allocation with the sum of its placements, and with its
// capacity.
func (s *scene) checkAllocations(t *rapid.T) {
	type sums struct{ vcpus, memory, disk, n uint64 }
	held := map[uint64]sums{}
	s.VMs("", func(vm *logv1.VM) bool {
		for _, at := range sidesOf(vm) {
			p := at.p
			if p == nil {
				continue
			}
			h := held[p.NodeId]
			held[p.NodeId] = sums{h.vcpus + uint64(p.Vcpus), h.memory + p.MemoryMib, h.disk + p.DiskMib, h.n + 1}
			if s.Node(p.NodeId) == nil {
				t.Fatalf("%s is placed on a node that is gone", vm.Name)
			}
		}
		return true
	})
	s.Nodes(func(n *logv1.Node) bool {
		a := n.GetHost().GetAllocated()
		got := sums{uint64(a.GetVcpus()), a.GetMemoryMib(), a.GetDiskMib(), uint64(n.GetHost().GetInstances())}
		if got != held[n.Id] {
			t.Fatalf("%s: the ledger says %v, the VMs %v", n.Name, got, held[n.Id])
		}
		if c := n.GetHost().GetFacts().GetCapacity(); got.memory > c.GetMemoryMib() || got.vcpus*1000 > uint64(c.GetVcpus())*s.vcpuOvercommit() {
			t.Fatalf("%s holds %v of %v", n.Name, got, c)
		}
		return true
	})
}

// checkReload loads a state from the records, and compares its hash, indexes and answers with the original's.
func (s *scene) checkReload(t *rapid.T) {
	fresh, err := Load(func(yield func(k, v []byte) bool) {
		for _, r := range s.Encode().Records {
			if !yield(r.Key, r.Value) {
				return
			}
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	if fresh.Hash() != s.Hash() || fresh.hostCount != s.hostCount || fresh.eventBytes != s.eventBytes || !slices.Equal(fresh.idx.DrainedNodes.Keys(), s.idx.DrainedNodes.Keys()) {
		t.Fatalf("rebuilt: hash %x, %d hosts, %d bytes of events; was %x, %d, %d", fresh.Hash(), fresh.hostCount, fresh.eventBytes, s.Hash(), s.hostCount, s.eventBytes)
	}
	for name, pair := range map[string][2][]string{
		"uids": {s.idx.VMByUID.Keys(), fresh.idx.VMByUID.Keys()}, "placed": {s.idx.PlacedVMs.Keys(), fresh.idx.PlacedVMs.Keys()},
		"changes": {s.idx.Assignments.Keys(), fresh.idx.Assignments.Keys()}, "hosts": {{s.hosts.String()}, {fresh.hosts.String()}}, "leaving": {s.idx.LeavingVMs.Keys(), fresh.idx.LeavingVMs.Keys()},
		"migrating": {s.idx.MigratingVMs.Keys(), fresh.idx.MigratingVMs.Keys()},
		"pending":   {s.idx.PendingVMs.Keys(), fresh.idx.PendingVMs.Keys()}, "revised": {s.idx.ByRevision.Keys(), fresh.idx.ByRevision.Keys()}, "old": {s.idx.AnswersByAge.Keys(), fresh.idx.AnswersByAge.Keys()}, "names": {s.idx.NodeByName.Keys(), fresh.idx.NodeByName.Keys()},
		"volumes": {s.idx.VolumeByUID.Keys(), fresh.idx.VolumeByUID.Keys()}, "kept": {s.idx.DesiredVolumes.Keys(), fresh.idx.DesiredVolumes.Keys()}, "copies": {s.idx.VolumeCopies.Keys(), fresh.idx.VolumeCopies.Keys()}, "users": {s.idx.VolumeUsers.Keys(), fresh.idx.VolumeUsers.Keys()},
	} {
		if !slices.Equal(pair[0], pair[1]) {
			t.Fatalf("index %s: %q, rebuilt %q", name, pair[0], pair[1])
		}
	}
	if !slices.Equal(s.idx.VolumeUsers.Values(), fresh.idx.VolumeUsers.Values()) {
		t.Fatalf("who reads is %v, rebuilt %v", s.idx.VolumeUsers.Values(), fresh.idx.VolumeUsers.Values())
	}
	got := answersOf(fresh)
	want := answersOf(s.State)
	if !slices.EqualFunc(got, want, proto.Equal) {
		t.Fatalf("the answers are %v, and after a restart %v", want, got)
	}
}

// answersOf returns the explanation of each VM, the dry run of each drain, and the lists that each host gets.
func answersOf(state *State) (answers []proto.Message) {
	state.VMs("", func(vm *logv1.VM) bool {
		explanation, _ := state.Explain(vm.Name, 0)
		answers = append(answers, explanation)
		return true
	})

	for node := range state.Nodes {
		if node.Host == nil {
			continue
		}
		for _, move := range state.DrainMoves(false, node) {
			answers = append(answers, move)
		}

		grant := &logv1.Grant{Roots: state.DesiredRoots(node.Id), Snapshots: state.KeptSnapshots(node.Id)}
		grant.To, grant.Assignments = state.Assignments(node.Id, 0)
		grant.VolumeRevision, grant.Volumes = state.DesiredVolumes(node.Id)
		answers = append(answers, grant)
	}
	return answers
}

func TestRandomCommandsKeepInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := singleNodeScene(t)
		s.bootHost("n1")
		s.apply(&logv1.AnnounceArtifactOp{Digest: aKernel.Digest, Size: 1, NodeId: 1})
		if rapid.Bool().Draw(t, "two") {
			s.moves.setUp(t, s)
		}
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			s.randomStep(t)
			s.checkAllocations(t)
		}
		s.checkReload(t)
	})
}

func TestStartClearsEndedPhase(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	s.request(createOp("a", 64, 1))
	s.sendReport("n1", observationOf(s.VM("a"), logv1.Phase_PHASE_FAILED))
	generation := s.VM("a").RunGeneration
	start := func() *logv1.VM {
		return s.request(&logv1.PowerOp{Name: "a", Run: true}).GetVm()
	}
	if vm := start(); vm.Status.Phase != logv1.Phase_PHASE_PENDING || vm.RunGeneration != generation+1 {
		t.Fatalf("%v", vm)
	}
	if vm := start(); vm.RunGeneration != generation+1 {
		t.Fatalf("started twice: %v", vm)
	}
}

func TestFrozenStateDoesNotChange(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	s.request(createOp("a", 64, 1))
	f := s.ReadOnlyCopy()
	hash := f.Hash()
	vm := proto.Clone(f.VM("a"))
	s.request(&logv1.DeleteVMOp{Name: "a"})
	s.request(createOp("b", 64, 1))
	if f.Hash() != hash || !proto.Equal(f.VM("a"), vm) || f.VM("b") != nil || f.Revision() == s.Revision() {
		t.Fatal("a frozen state has changed")
	}
}

func TestRetryGetsFirstAnswer(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	first := s.request(createOp("a", 64, 1))
	again := createOp("a", 64, 1)
	again.Principal = "alice"
	again.RequestId = s.requestID
	if second := s.apply(again); !proto.Equal(first, second) {
		t.Fatalf("first %v, then %v", first, second)
	}
	other := createOp("a", 64, 1)
	other.Principal = "somebody else"
	other.RequestId = again.RequestId
	if r := s.apply(other); r.GetError().GetCode() != logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS {
		t.Fatalf("another principal's request with the same id got %v", r)
	}
}

// A single-host cluster uses no leases. With a second host, a lease tightens only after the first
// host's acknowledgement.
func TestLeaseTightensByAcknowledgement(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	s.request(createOp("a", 64, 1))
	if l := s.VM("a").Placement.Lease; l != logv1.LeaseClass_LEASE_CLASS_NONE {
		t.Fatal(l)
	}
	stale := observationOf(s.VM("a"), 4)
	s.request(&logv1.AddNodeOp{Name: "n2", Address: "a", Host: true, MaxClusterVersion: MaxClusterVersion})
	p := s.VM("a").Placement
	if p.Lease != logv1.LeaseClass_LEASE_CLASS_NONE || p.TargetLease != logv1.LeaseClass_LEASE_CLASS_SHORT {
		t.Fatalf("tightened without asking: %v", p)
	}
	stale.Lease = logv1.LeaseClass_LEASE_CLASS_SHORT
	s.sendReport("n1", stale)
	if l := s.VM("a").Placement.Lease; l != logv1.LeaseClass_LEASE_CLASS_NONE {
		t.Fatalf("an acknowledgement of an older assignment counted: %v", l)
	}
	s.sendReport("n1", observationOf(s.VM("a"), 4))
	if l := s.VM("a").Placement.Lease; l != logv1.LeaseClass_LEASE_CLASS_SHORT {
		t.Fatalf("not tightened: %v", l)
	}
	s.request(&logv1.RemoveNodeOp{Name: "n2"})
	if l := s.VM("a").Placement.Lease; l != logv1.LeaseClass_LEASE_CLASS_NONE {
		t.Fatalf("loosening did not count at once: %v", l)
	}
}

func TestAssignmentDeltasEqualFullList(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := singleNodeScene(t)
		s.bootHost("n1")
		known := map[string]*logv1.Assignment{}
		var at uint64
		for range rapid.IntRange(1, 30).Draw(t, "steps") {
			s.randomStep(t)
			if rapid.Bool().Draw(t, "skip") {
				continue
			}
			to, list := s.Assignments(FirstID, at)
			for _, a := range list {
				known[a.Uid] = a
			}
			at = to
		}
		to, list := s.Assignments(FirstID, at)
		for _, a := range list {
			known[a.Uid] = a
		}
		all, full := s.Assignments(FirstID, 0)
		if all != to {
			t.Fatalf("delta ends at %d, full at %d", to, all)
		}
		for _, a := range full {
			if !proto.Equal(known[a.Uid], a) {
				t.Fatalf("by deltas %v, at once %v", known[a.Uid], a)
			}
		}
	})
}

func BenchmarkPlace(b *testing.B) {
	for _, hosts := range []int{100, 1000} {
		b.Run(fmt.Sprint(hosts, "-hosts"), func(b *testing.B) {
			s := singleNodeScene(b)
			s.bootHost("n1")
			for i := range hosts - 1 {
				r := s.request(&logv1.AddNodeOp{Name: fmt.Sprint("h", i), Address: "a", Host: true, MaxClusterVersion: MaxClusterVersion})
				f := defaultFacts()
				f.Capacity = &logv1.Resources{Vcpus: 1 << 20, MemoryMib: 1 << 40, DiskMib: 1 << 40}
				s.apply(&logv1.HostBootOp{NodeId: r.GetNode().Id, BootId: "b", Facts: f})
			}
			b.ResetTimer()
			i := 0
			for b.Loop() {
				i++
				if r := s.request(createOp(fmt.Sprint("vm", i), 64, 1)); r.GetVm().GetPlacement() == nil {
					b.Fatal(r)
				}
				s.Changes()
			}
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "creates/s")
		})
	}
}

// A VM with delete_after_end is deleted when it is stopped, or ends without a restart.
func TestDeleteAfterEnd(t *testing.T) {
	const (
		never     = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
		onFailure = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
	)
	for _, test := range []struct {
		name    string
		restart blixardv1.RestartPolicy
		stop    bool
		change  func(*logv1.Observation)
		deleted bool
	}{
		{"a running VM is kept", never, false, func(o *logv1.Observation) { o.Phase = logv1.Phase_PHASE_RUNNING }, false},
		{"a VM that has exited is deleted", never, false, func(*logv1.Observation) {}, true},
		{"a failed VM is deleted", never, false, func(o *logv1.Observation) { o.Phase = logv1.Phase_PHASE_FAILED }, true},
		{"a failed VM that will restart is kept", onFailure, false, func(o *logv1.Observation) { o.Phase = logv1.Phase_PHASE_FAILED }, false},
		{"a VM that a user has stopped is deleted", 0, true, func(*logv1.Observation) {}, true},
		{"a VM that never started is kept", never, false, func(o *logv1.Observation) { o.Attempt = 0 }, false},
		{"a report for an older assignment deletes nothing", never, false, func(o *logv1.Observation) { o.AssignmentRevision-- }, false},
	} {
		s := smallHostsScene(t, "n1")
		op := createOp("a", 300, blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED)
		op.GetCreateVm().Spec.RestartPolicy = test.restart
		op.GetCreateVm().Spec.DeleteAfterEnd = true
		s.request(op)
		if test.stop {
			s.request(&logv1.PowerOp{Name: "a"})
		}
		o := observationOf(s.VM("a"), logv1.Phase_PHASE_STOPPED)
		test.change(o)
		o.Finished = test.restart == never && o.Phase != logv1.Phase_PHASE_RUNNING
		s.sendReport(s.nameOf(s.VM("a").Placement.NodeId), o)
		vm := s.VM("a")
		if vm.Deleting != test.deleted {
			t.Errorf("%s: deleting is %t: %v", test.name, vm.Deleting, vm.Status)
		}
		if _, list := s.Assignments(vm.Placement.NodeId, o.AssignmentRevision); test.deleted && (len(list) != 1 || !list[0].Remove) {
			t.Errorf("%s: its host is told %v", test.name, list)
		}
	}
}

func TestClusterIsInitialisedOnceAndFirst(t *testing.T) {
	s := New()
	wantEqual(t, s.Apply(1, 2, nil), nil)
	wantProto(t, s.Apply(4, 2, commandOf(&logv1.PlaceOp{})), &logv1.Response{Revision: 4, Error: text.Error(codePrecondition, "", text.NotInitialised)})
	init := commandOf(&logv1.InitOp{
		ClusterId: "c", Generation: 7, Settings: record.DefaultSettings(), Authority: &logv1.Authority{},
		Node: &logv1.AddNodeOp{Name: "ant", Address: "ant:1", Server: true, MaxClusterVersion: MaxClusterVersion},
	})
	init.LoggedTime = 50
	init.WallTime = 1_700_000_000e9 + 999_999_999
	wantProto(t, s.Apply(5, 2, init).GetNode().GetCreateTime(), &timestamppb.Timestamp{Seconds: 1_700_000_000, Nanos: 999_999_999})
	wantProto(t, s.Authority(), init.GetInit().Authority)
	wantProto(t, s.Apply(6, 2, init).Error, text.Error(codePrecondition, "", text.Initialised))
	wantProto(t, s.Apply(8, 2, &logv1.Command{}).Error, text.Error(codeInvalid, "", text.OperationUnknown))
	wantProto(t, s.Apply(9, 3, commandOf(&logv1.PlaceOp{})), &logv1.Response{Revision: 9})
	wantFields(t, s.Meta(), fields{"ClusterId": "c", "Generation": 7, "Applied": 9, "AppliedTerm": 3, "LoggedTime": 50})
}

func TestEntryOutOfOrderPanics(t *testing.T) {
	s := New()
	s.Apply(9, 2, nil)
	for _, index := range []uint64{8, 9} {
		func() {
			defer func() { wantEqual(t, fmt.Sprint(recover()), fmt.Sprintf("cluster: entry %d applied after 9", index)) }()
			s.Apply(index, 2, nil)
		}()
	}
}
