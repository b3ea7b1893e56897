package cluster

import (
	"fmt"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// These tests make the decisions that a leader with a bug would make, and require that each is discarded.

// wantDiscardedFor requires that the decision which decide makes for cmd is discarded, with a cause that contains a phrase.
func (s *scene) wantDiscardedFor(cause string, cmd *logv1.Command, decide func(*tx)) {
	s.t.Helper()
	entry, bug := s.NewBatch(nil).try(cmd, decide)
	if entry != nil || !strings.Contains(bug.GetCause(), cause) {
		s.t.Fatalf("got the bug %v, want a discarded decision whose cause contains %q", bug, cause)
	}
}

func writesNode(name string, change fields) func(*tx) {
	return func(tx *tx) {
		node := edited(tx.NodeByName(name), change)
		tx.putRecord(nodeKey(node.Id), node)
	}
}

func writesVM(name string, change fields) func(*tx) {
	return func(tx *tx) { tx.putRecord(vmKey(name), edited(tx.VM(name), change)) }
}

func TestUnjustifiedFenceIsDiscarded(t *testing.T) {
	cases := []struct {
		name      string
		change    func(*logv1.FenceOp)
		wantCause string
	}{
		{"proposed in an earlier term", func(op *logv1.FenceOp) { op.Term-- }, "without a proposal of this leader"},
		{"proposed for an earlier epoch", func(op *logv1.FenceOp) { op.Epoch-- }, "without a proposal of this leader"},
		{"proposed for another host", func(op *logv1.FenceOp) { op.NodeId++ }, "without a proposal of this leader"},
		{"before the end of the window", func(op *logv1.FenceOp) { op.WaitedNs-- }, "before the window"},
		{"as off without a confirmation", func(op *logv1.FenceOp) { op.Off = true }, "without a confirmation"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			s := newScene(t, "ant")
			node := s.NodeByName("ant")
			op := &logv1.FenceOp{NodeId: node.Id, Epoch: node.Host.Epoch, Term: s.term, WaitedNs: s.MinFenceWindow(false)}
			c.change(op)

			s.wantDiscardedFor(c.wantCause, commandOf(op), writesNode("ant", fields{"Host.EpochState": epochFenced}))
		})
	}
}

func TestFenceBeforeWindowOfReleasedVMIsDiscarded(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.editVM("web", fields{"Placement.LeaseMs": 60_000})
	node := s.NodeByName("ant")
	op := &logv1.FenceOp{NodeId: node.Id, Epoch: node.Host.Epoch, Term: s.term, WaitedNs: s.MinFenceWindow(false)}

	s.wantDiscardedFor("a lease of 60000 ms", commandOf(op), func(tx *tx) {
		fenced := clone(node)
		tx.markFenced(fenced, epochFenced)
		tx.releaseFenced(fenced, op)
		tx.putRecord(nodeKey(fenced.Id), fenced)
	})
}

func TestEarlyFenceThatDeletesLostHostIsDiscarded(t *testing.T) {
	s := newScene(t, "ant")
	node := s.NodeByName("ant")
	op := &logv1.FenceOp{NodeId: node.Id, Epoch: node.Host.Epoch, Term: s.term}

	s.wantDiscardedFor("before the window", commandOf(op), func(tx *tx) { tx.deleteRecord(nodeKey(node.Id)) })
}

func TestUnsafeChangeOfEpochIsDiscarded(t *testing.T) {
	// The host ant is in epoch 2.
	cases := []struct {
		name      string
		change    fields
		wantCause string
	}{
		{"another boot takes the epoch", fields{"Host.BootId": "clone"}, "would pass to another boot"},
		{"the epoch falls", fields{"Host.Epoch": 1}, "would return from epoch 2"},
		{"the next epoch begins without a fence", fields{"Host.Epoch": 3}, "without a fence or a shutdown"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			newScene(t, "ant").wantDiscardedFor(c.wantCause, &logv1.Command{}, writesNode("ant", c.change))
		})
	}
}

func TestRecordedLeaseThatMayBeTooShortIsDiscarded(t *testing.T) {
	const short = logv1.LeaseClass_LEASE_CLASS_SHORT

	// The VM has the long lease, because its disks are only on its host.
	cases := []struct {
		name      string
		change    fields
		wantCause string
	}{
		{"the length shrinks without a report", fields{"Placement.LeaseMs": 1000, "Placement.TargetLeaseMs": 1000}, "would shrink"},
		{"the class tightens without a report", fields{"Placement.Lease": short, "Placement.TargetLease": short}, "would shrink"},
		{"only the host gets a longer lease", fields{"Placement.TargetLeaseMs": 1 << 30}, "than its record has"},
		{"only the host gets a looser class", fields{"Placement.TargetLease": logv1.LeaseClass_LEASE_CLASS_NONE}, "than its record has"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			webScene(t, statefulSpec()).wantDiscardedFor(c.wantCause, &logv1.Command{}, writesVM("web", c.change))
		})
	}
}

// cordonAtRevision returns a request whose id has a revision.
func cordonAtRevision(revision uint64) *logv1.Command {
	cmd := commandOf(&logv1.CordonOp{Name: "ant", Cordoned: true})
	cmd.Principal = "alice"
	cmd.RequestId = fmt.Sprintf("%d-%032x", revision, 1<<40)
	return cmd
}

func storesSuccess(tx *tx) { tx.rememberAnswer(tx.cmd, &logv1.Response{}) }

func TestRequestWithoutStoredAnswerIsDiscarded(t *testing.T) {
	s := newScene(t, "ant")
	s.wantDiscardedFor("no stored answer", cordonAtRevision(s.Revision()), func(tx *tx) { tx.dispatchOp() })
}

func TestRefusalThatRaisesTheClusterVersionIsDiscarded(t *testing.T) {
	s := upgradedExceptAnt(t)
	s.supportVersion("ant", nextVersion)
	s.wantDiscardedFor("would raise the cluster version", cordonAtRevision(s.Revision()), func(tx *tx) {
		tx.raiseClusterVersion(nextVersion)
		tx.rememberAnswer(tx.cmd, &logv1.Response{Error: &logv1.Error{Code: codePrecondition}})
	})
}

func TestSecondExecutionOfRequestIsDiscarded(t *testing.T) {
	s := newScene(t, "ant")
	cmd := cordonAtRevision(s.Revision())
	s.apply(cmd)

	s.wantDiscardedFor("executed again", cmd, storesSuccess)
}

func TestExecutionOfForgottenRequestIsDiscarded(t *testing.T) {
	s := newScene(t, "ant")
	cmd := cordonAtRevision(s.Revision())
	s.apply(cmd)
	s.lastTx().forgetAnswer(dedupeKey(cmd))

	s.wantDiscardedFor("would be executed, although only", cmd, storesSuccess)
}

func TestExecutionOfRequestFromBeforeRestoreIsDiscarded(t *testing.T) {
	s := newScene(t, "ant")
	cmd := cordonAtRevision(s.Revision())

	s.restored().wantDiscardedFor("would be executed, although only", cmd, storesSuccess)
}

func TestExecutionOfRequestWithFutureRevisionIsDiscarded(t *testing.T) {
	s := newScene(t, "ant")
	s.wantDiscardedFor("would be executed, although only", cordonAtRevision(s.Revision()+1), storesSuccess)
}

func TestForgettingAnswerWithoutFloorIsDiscarded(t *testing.T) {
	s := newScene(t, "ant")
	cmd := cordonAtRevision(s.Revision())
	s.apply(cmd)

	s.wantDiscardedFor("admits its request again", &logv1.Command{}, func(tx *tx) { tx.deleteRecord(dedupeKey(cmd)) })
}

func TestRestoredStateThatReliesOnOldClusterIsRejected(t *testing.T) {
	old := storeScene(t)
	cases := []struct {
		name      string
		keep      func(*tx)
		wantCause string
	}{
		{"the generation", func(tx *tx) { tx.meta.Generation = old.meta.Generation }, "would follow generation"},
		{"a placement", func(tx *tx) { tx.storeRecord(vmKey("web"), old.VM("web")) }, "web would keep a host"},
		{"a file", func(tx *tx) { tx.storeRecord(volumeKey("store"), old.Volume("store")) }, "store would keep a host"},
		{"an epoch", func(tx *tx) { tx.storeRecord(nodeKey(old.id("ant")), old.NodeByName("ant")) }, "ant would keep its epoch"},
	}
	for _, c := range cases {
		t.Run(c.name+" is kept", func(t *testing.T) {
			s := old.restored()
			if cause := s.RestoredStateViolation(); cause != "" {
				t.Fatalf("a correct restore has the violation %q", cause)
			}

			c.keep(s.lastTx())
			if cause := s.RestoredStateViolation(); !strings.Contains(cause, c.wantCause) {
				t.Errorf("got the violation %q, want one that contains %q", cause, c.wantCause)
			}
		})
	}
}

// placesAsBefore returns a decision that gives web the placement that it had in the old cluster.
func placesAsBefore(old *scene) func(*tx) {
	return func(tx *tx) {
		vm := clone(tx.VM("web"))
		vm.Placement = clone(old.VM("web").Placement)
		tx.putRecord(vmKey("web"), vm)
	}
}

// Until an operator confirms that the old cluster is off, a restored VM may still run there.
func TestPlacementOfRestoredVMIsDiscardedUntilOldClusterIsConfirmedOff(t *testing.T) {
	old := webScene(t, statelessSpec())
	restored := old.rejoined()

	restored.wantDiscardedFor("may run in the old cluster", &logv1.Command{}, placesAsBefore(old))
}

func TestPlacementWithUnlocatedVolumeIsDiscarded(t *testing.T) {
	old := storeScene(t)
	s := old.rejoined()
	s.confirmOld()

	s.wantDiscardedFor("without the data of", &logv1.Command{}, placesAsBefore(old))
}

func TestConfirmationWithoutOperatorIsDiscarded(t *testing.T) {
	s := newScene(t, "ant").restored()
	s.wantDiscardedFor("without a confirmation", &logv1.Command{}, func(tx *tx) { tx.editRecovery().Confirmed = true })
}

func TestGuessAboutUnlocatedVolumeIsDiscarded(t *testing.T) {
	choosesFile := func(tx *tx) {
		edit := tx.copyView().Edit(tx.Volume("store"))
		edit.FinishLocating()
		tx.storeEdit(edit)
	}

	t.Run("before the confirmation", func(t *testing.T) {
		s := storeScene(t).rejoined()
		s.reportVolumes("ant", s.writtenFile("store"))
		s.reportVolumes("bee")
		s.wantDiscardedFor("the old cluster may write", &logv1.Command{}, choosesFile)
	})

	t.Run("before the report of a host", func(t *testing.T) {
		s := storeScene(t).rejoined()
		s.reportVolumes("ant", s.writtenFile("store"))
		s.confirmOld()
		s.wantDiscardedFor("has not reported", &logv1.Command{}, choosesFile)
	})

	t.Run("while an unknown machine may have a newer file", func(t *testing.T) {
		s := storeScene(t).rejoined()
		s.reportVolumes("ant", s.writtenFile("store"))
		s.reportVolumes("bee")
		s.confirmOld(fields{"NoOtherMachines": false})
		s.wantDiscardedFor("has not reported", &logv1.Command{}, choosesFile)
	})

	t.Run("an empty volume without an operator", func(t *testing.T) {
		s := storeScene(t).rejoined()
		s.confirmOld()
		s.wantDiscardedFor("without an operator", &logv1.Command{}, func(tx *tx) { tx.beginEmpty(tx.Volume("store"), "7-1.empty-0") })
	})
}

func TestRestoreOfStagedVolumeWithoutDataIsDiscarded(t *testing.T) {
	s := stagingScene(t)
	staged := s.VolumeByUID(s.stage("ant", "new", 30).StagedUid)

	s.wantDiscardedFor("restored without its data", &logv1.Command{}, func(tx *tx) {
		tx.deleteVolumeRecord(staged)
		named := edited(staged, fields{"Name": "new", "Role": logv1.VolumeRole_VOLUME_ROLE_UNSPECIFIED})
		tx.putRecord(volumeKey("new"), named)
	})
}

func TestRestoreUnderRunningGuestIsDiscarded(t *testing.T) {
	s := stagingScene(t)
	op := s.populateAll("ant", s.VM("db"))
	s.editVM("db", fields{"Run": true, "Deallocated": false})

	s.wantDiscardedFor("while db may run", s.inSession(op), func(tx *tx) { tx.restoreNamedVolume(op.Volumes[0]) })
}
