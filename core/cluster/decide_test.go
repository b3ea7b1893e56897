package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// decide makes the next entry as a leader of a variant does, and installs it. The result is its size, or 0 without an entry.
func (s *scene) decide(variant *Variant, op proto.Message) int {
	s.t.Helper()
	s.known.tampered = true // the checks between two entries have not seen this one
	s.now += 1e9
	cmd := commandOf(op)
	cmd.LoggedTime = s.now

	encoded := s.NewBatch(variant).Decide(cmd)
	if encoded == nil {
		return 0
	}
	s.install(encoded)
	return len(encoded)
}

func (s *scene) install(encoded []byte) {
	s.t.Helper()
	decision := &logv1.Decision{}
	wantEqual(s.t, proto.Unmarshal(encoded, decision), nil)
	wantEqual(s.t, s.Install(decision), nil)
	s.index = s.Revision()
}

// electLeader applies the first entry of the next term.
func (s *scene) electLeader() {
	s.index++
	s.term++
	s.Apply(s.index, s.term, nil)
}

// asRequest returns the command of an operation with a new request id.
func (s *scene) asRequest(op proto.Message) *logv1.Command {
	s.requests++
	cmd := commandOf(op)
	cmd.Principal = "alice"
	cmd.RequestId = fmt.Sprintf("%d-%032x", s.index, s.requests)
	return cmd
}

func (s *scene) shortFenceOf(host string) *logv1.FenceOp {
	node := s.NodeByName(host)
	return &logv1.FenceOp{NodeId: node.Id, Epoch: node.Host.Epoch, Term: s.term, WaitedNs: s.FenceWindowOf(node, false)}
}

// wantBugs compares the recorded bugs, each as its task and its VM.
func (s *scene) wantBugs(want ...string) {
	s.t.Helper()
	var got []string
	for bug := range s.Bugs {
		got = append(got, strings.TrimSpace(bug.Task+" "+bug.Vm))
	}
	if !slices.Equal(got, want) {
		s.t.Fatalf("got the bugs %q, want %q", got, want)
	}
}

// panicsAt returns a variant that can't write a VM.
func panicsAt(vm string) *Variant {
	return &Variant{BeforeWrite: func(key string) {
		if key == vmKey(vm) {
			panic("planted")
		}
	}}
}

func TestPanicRefusesOnlyItsRequest(t *testing.T) {
	s := newScene(t, "ant")
	var requests []*logv1.Command
	for _, name := range []string{"before", "bad", "after"} {
		requests = append(requests, s.asRequest(&logv1.CreateVMOp{Name: name, Spec: statelessSpec()}))
	}

	batch := s.NewBatch(panicsAt("bad"))
	var entries [][]byte
	for _, cmd := range requests {
		entries = append(entries, batch.Decide(cmd))
	}
	for _, entry := range entries {
		s.install(entry)
	}

	s.wantHost("before", "ant")
	s.wantHost("after", "ant")
	wantEqual(t, s.NodeByName("ant").Host.Instances, 2) // the panic came after the reservation
	s.wantBugs("create_vm")

	refusal := s.Answer(requests[1]).Error
	if refusal.Code != logv1.ErrorCode_ERROR_CODE_INTERNAL || !strings.Contains(refusal.Message, "planted (cluster/decide_test.go:") {
		t.Errorf("got %v", refusal)
	}

	// A late duplicate must not be executed by a repaired leader.
	s.electLeader()
	s.decide(nil, requests[1])
	wantEqual(t, s.VM("bad") == nil, true)
}

func TestVMIsSetAsideWhileOthersFailOver(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("bad", statelessSpec())
	s.runVM("web", statelessSpec())
	s.addHost("bee")
	s.observe("bad")
	s.observe("web")

	s.decide(panicsAt("bad"), s.shortFenceOf("ant"))
	s.wantHost("web", "bee")
	s.wantHost("bad", "ant")
	s.wantBugs("release bad")
	wantEqual(t, s.isReplanDue(), false)

	// A new leader with the same bug sets it aside again.
	s.electLeader()
	wantEqual(t, s.isReplanDue(), true)
	s.decide(panicsAt("bad"), &logv1.PlaceOp{Replan: true})
	s.wantBugs("release bad")
	wantEqual(t, s.isReplanDue(), false)

	s.electLeader()
	s.decide(nil, &logv1.PlaceOp{Replan: true})
	s.wantHost("bad", "bee")
	s.wantBugs()
}

func TestWaitingVMShowsItsBugUntilItsUserChangesIt(t *testing.T) {
	s := newScene(t, "ant")
	s.accept(&logv1.CordonOp{Name: "ant", Cordoned: true})
	s.addVM("bad", statelessSpec())

	s.decide(panicsAt("bad"), s.asRequest(&logv1.CordonOp{Name: "ant"}))
	s.wantBugs("placement bad")
	wantEqual(t, vocab.ReasonOf(s.WithDerivedStatus(s.VM("bad")).Status), vocab.SetAside)

	s.decide(nil, s.asRequest(&logv1.DeleteVMOp{Name: "bad"}))
	s.decide(nil, &logv1.PlaceOp{Replan: true})
	s.wantBugs()
}

func TestFailingCommandOfLeaderIsLoggedOnce(t *testing.T) {
	s := newScene(t, "ant")
	node := s.NodeByName("ant")
	suspect := &logv1.SuspectOp{NodeId: node.Id, Epoch: node.Host.Epoch, Suspect: true}
	alwaysPanics := &Variant{BeforeWrite: func(string) { panic("planted") }}

	wantEqual(t, s.decide(alwaysPanics, suspect) > 0, true)
	wantEqual(t, s.decide(alwaysPanics, suspect), 0)
	s.wantBugs("suspect")
}

func TestViolationDiscardsDecision(t *testing.T) {
	s := newScene(t, "ant", "bee", "cat")
	s.fence("cat", epochFenced)
	disk := s.runVM("web", statefulSpec()).Volumes[0].Volume

	for name, c := range map[string]struct {
		decide    func(*tx)
		wantCause string
	}{
		"a running VM loses its placement": {
			decide:    func(tx *tx) { tx.releasePlacement(tx.VM("web"), copyNode(tx.NodeByName("ant")), "") },
			wantCause: "without an acknowledgement or a fence",
		},
		"a fenced epoch becomes active again": {
			decide: func(tx *tx) {
				node := copyNode(tx.NodeByName("cat"))
				node.Host.EpochState = logv1.EpochState_EPOCH_STATE_ACTIVE
				tx.putRecord(nodeKey(node.Id), node)
			},
			wantCause: "would get leases again",
		},
		"a volume in use is deleted": {
			decide:    func(tx *tx) { tx.startVolumeDeletion(tx.Volume(disk), &logv1.Deletion{}) },
			wantCause: "although web uses it",
		},
		"a host without a copy becomes the writer": {
			decide: func(tx *tx) {
				volume := clone(tx.Volume(disk))
				volume.NodeId = s.id("bee")
				tx.putRecord(volumeKey(disk), volume)
			},
			wantCause: "would be the writer",
		},
		"a record of an unknown kind is stored": {
			decide:    func(tx *tx) { tx.storeRecord("unknown", &logv1.Bug{}) },
			wantCause: "does not support",
		},
	} {
		entry, bug := s.NewBatch(nil).try(&logv1.Command{}, c.decide)
		if entry != nil || !strings.Contains(bug.GetCause(), c.wantCause) {
			t.Errorf("%s: got the bug %v, want a discarded decision whose cause contains %q", name, bug, c.wantCause)
		}
	}
}

func TestFenceAndNewLeaseFitAnEntryAtTheQuota(t *testing.T) {
	roomy := fields{"Capacity": &logv1.Resources{Vcpus: 1 << 12, MemoryMib: 1 << 22, DiskMib: 1 << 22}}
	s := newScene(t)
	s.addHost("ant", roomy)
	s.addHost("bee", roomy)
	s.accept(&logv1.CordonOp{Name: "bee", Cordoned: true})

	s.known.tampered = true
	tags := &logv1.TagChange{Annotations: map[string]string{"notes": strings.Repeat("x", 250<<10)}}
	count := 0
	for ; s.resourceBytes < adminQuotaMiB<<20; count++ {
		cmd := s.asRequest(&logv1.CreateVMOp{Name: fmt.Sprint("vm", count), Spec: statelessSpec()})
		cmd.Tags = tags
		s.index++
		wantEqual(t, s.Apply(s.index, s.term, cmd).Error == nil, true)
	}
	s.decide(nil, s.asRequest(&logv1.CordonOp{Name: "bee"}))

	longer := &logv1.SetSettingsOp{Settings: &logv1.Settings{LeaseMs: 2 * record.CautiousLeaseMs}}
	leaseBytes := s.decide(nil, s.asRequest(longer))
	s.wantVM("vm0", fields{"Placement.LeaseMs": 2 * record.CautiousLeaseMs})
	fenceBytes := s.decide(nil, s.shortFenceOf("ant"))
	t.Logf("%d VMs: the new lease has %d bytes, and the fence %d", count, leaseBytes, fenceBytes)

	s.wantBugs()
	wantEqual(t, s.NodeByName("ant").Host.Instances, 0)
	wantEqual(t, int(s.NodeByName("bee").Host.Instances), s.retention.PerEntry) // the next entries place the others
	wantEqual(t, s.VM("vm0").Tags.Annotations["notes"], tags.Annotations["notes"])
}

// checkDecision checks that the last entry violates none of the leader's invariants, and that installing its writes
// on the state before it gives the same records and indexes.
func (s *scene) checkDecision(before *State, cmd *logv1.Command) string {
	if cmd.GetRestore() != nil { // it is never logged
		return ""
	}
	if bug := s.findViolation(cmd, s.changes); bug != nil {
		return bug.Cause
	}
	if before.Revision() != s.index-1 {
		return ""
	}

	if err := before.Install(&logv1.Decision{Index: s.index, Writes: encodeWrites(s.changes)}); err != nil {
		return err.Error()
	}
	for _, change := range s.changes {
		got := getRecord[proto.Message](before, change.Key)
		want := getRecord[proto.Message](s.State, change.Key)
		if !proto.Equal(got, want) {
			return fmt.Sprintf("%v is installed as %v", want, got)
		}
	}
	if before.rightsRevision != s.rightsRevision {
		return "the installed rights have another revision"
	}
	if s.index%4 == 0 && !slices.Equal(before.DescribeIndexes(), s.DescribeIndexes()) {
		return "the installed indexes differ"
	}
	return ""
}

func TestBugInRetirementKeepsFailovers(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("web", statelessSpec())
	s.accept(&logv1.CreateVolumeOp{Name: "bad", Host: "ant", Spec: &logv1.VolumeSpec{SizeMib: 30}})
	s.addHost("bee")
	s.observe("web")
	s.loseHost("ant")

	s.decide(&Variant{BeforeWrite: func(key string) {
		if key == volumeKey("bad") {
			panic("planted")
		}
	}}, s.shortFenceOf("ant-lost"))
	s.wantHost("web", "bee")
	s.wantBugs("retirement of lost hosts")

	s.electLeader()
	s.decide(nil, &logv1.PlaceOp{Replan: true})
	wantEqual(t, s.NodeByName("ant-lost") == nil, true)
}

func TestLostHostIsRetiredAfterDeletionOfVMWhoseReleaseIsSetAside(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("web", statelessSpec())
	s.addHost("bee")
	s.observe("web")
	s.loseHost("ant")
	s.setAside(task{kind: ReleaseTask, vm: "web"})
	s.decide(nil, s.shortFenceOf("ant-lost"))

	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.decide(nil, &logv1.PlaceOp{Replan: true})
	wantEqual(t, s.VM("web") == nil, true)
	wantEqual(t, s.NodeByName("ant-lost") == nil, true)
}

// The discarded decision may have been the creation of that VM, and a later VM must not inherit the event.
func TestBugOfUnknownVMHasEventWithoutVM(t *testing.T) {
	s := newScene(t, "ant")
	bug := task{kind: ReleaseTask, vm: "web"}.bug("planted")
	s.lastTx().recordBugs([]*logv1.Bug{bug})
	s.changes = s.Changes()
	s.wantEvent("DecisionFailed", "", "", DescribeBug(bug))
}

// setAside records a bug for a task.
func (s *scene) setAside(t task) {
	s.known.tampered = true
	s.install(s.NewBatch(nil).RecordBugs(&logv1.Command{LoggedTime: s.now}, t.bug("planted")))
}

// The host can no longer end all processes of the VM, which therefore needs the long lease. A bug prevents that change.
func TestOutdatedShortLeaseReleasesNothing(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("web", createOp("web", 64, 1).GetCreateVm().Spec)
	s.addHost("bee")
	s.observe("web")

	s.setAside(task{kind: LeaseTask, vm: "web"})
	s.reportFrom("ant", &logv1.HostReportOp{Facts: edited(clone(s.node("ant").Host.Facts), fields{"HoldsForks": false})})
	s.wantVM("web", fields{"Placement.Lease": logv1.LeaseClass_LEASE_CLASS_SHORT})

	s.decide(nil, s.shortFenceOf("ant"))
	s.wantHost("web", "ant")
}

func TestOutdatedCopyNodesStartNoOutdatedMirror(t *testing.T) {
	s := copiesScene(t)
	s.setAside(task{kind: CopiesTask, vm: "db"})
	s.changeInSyncCopies("data", dropCopy, "bee")
	s.wantVM("db", fields{"CopyNodes": []uint64{s.id("bee")}})

	s.decide(nil, s.shortFenceOf("ant"))
	wantEqual(t, s.VM("db").Placement.GetNodeId() == s.id("bee"), false)
	wantEqual(t, s.Volume("data").NodeId, s.id("ant"))
}

func TestFileCountsForRestoreWhileItsReportIsSetAside(t *testing.T) {
	s := storeScene(t).rejoined()
	s.setAside(task{kind: ReportTask, volume: "store"})
	s.reportVolumes("ant", s.writtenFile("store"), s.writtenFile("logs"))
	s.reportVolumes("bee")
	s.confirmOld()
	s.wantHost("web", "ant")
}

func TestBugInEventOfVMKeepsSuspicionOfHost(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("bad", statelessSpec())
	s.addHost("bee")
	s.observe("bad")
	s.VM("bad").Placement = nil // the choice of its event panics

	s.decide(nil, &logv1.SuspectOp{NodeId: s.id("ant"), Epoch: s.node("ant").Host.Epoch, Suspect: true})
	s.wantNode("ant", fields{"Host.Suspect": true})
	s.wantBugs("events bad")
}

func TestQueuedSwitchSkipsTargetThatHasBecomeSuspect(t *testing.T) {
	s, vm := migratingScene(t)
	s.reportStep(vm, false, listening)
	s.reportStep(s.VM("web"), true, handed)
	s.reportStep(s.VM("web"), false, loaded)
	s.suspect("n2", true)

	s.sendSwitch(s.VM("web"), vm.Migration.Id, s.term)
	s.wantMigration("n1", handedOver)
}

// The switch would be ignored, and the guest would stay paused until the deadline.
func TestVMDoesNotMoveWhileItsReleaseIsSetAside(t *testing.T) {
	s, _ := migratingScene(t)
	s.createRunning("db", 100)
	s.setAside(task{kind: ReleaseTask, vm: "db"})

	refusal := s.request(&logv1.MigrateVMOp{Name: "db"}).GetError()
	if !strings.Contains(refusal.GetMessage(), "set aside") {
		t.Errorf("got the refusal %v, want one that names the bug", refusal)
	}
}
