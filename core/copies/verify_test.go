package copies

import (
	"math"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestRequestedVerification(t *testing.T) {
	runScenes(t, map[string]func(*scene){
		"reports the result of each mirror": func(s *scene) {
			s.want("refusal", s.verify(), "")
			s.view.Now = 77

			s.finishVerification(bee)
			s.wantEvents("CopyVerified bee")
			s.want("verified at", s.mirror(bee).VerifiedAt, 77)

			s.finishVerification(cat, block(3))
			s.wantEvents("CopyDiffers cat")
			s.want("differences in the desired state", s.peer(cat).Differences, []*logv1.Extent{block(3)})
			s.want("in-sync copies", InSyncHosts(s.volume), []uint64{ant, bee, cat})
		},
		"replaces the earlier differences": func(s *scene) {
			s.mirror(bee).Differences = []*logv1.Extent{block(1)}
			s.verify()
			s.finishVerification(bee, block(3))
			s.wantDifferences(bee, block(3))
		},
		"clips differences to the volume": func(s *scene) {
			s.verify()
			s.finishVerification(bee, &logv1.Extent{Offset: 255 * 4096, Length: math.MaxUint64}, block(300), block(1))
			s.wantDifferences(bee, block(1), block(255))
		},
		"ignores the result of another verification": func(s *scene) {
			s.verify()
			s.propose(s.proposal(proposesVerified, bee))
			s.want("is under way", s.peer(bee).Verification != nil, true)
		},
		"ends when the mirror falls out of sync": func(s *scene) {
			s.verify()
			s.propose(s.proposal(proposesDrop, bee))
			s.want("verification", s.peer(bee).Verification, nil)
		},
		"needs an in-sync mirror": func(s *scene) {
			s.mirror(bee).State = outOfSync
			s.mirror(cat).State = outOfSync
			s.want("refusal", s.verify(), "VerifyWithoutCopies")
		},
		"needs a writer": func(s *scene) {
			s.nodes[ant].Host.Suspect = true
			s.want("refusal", s.verify(), "VerifyWithoutWriter")
		},
	})
}

func TestPeriodicVerification(t *testing.T) {
	const interval = 24 * 3600 * 1e9

	runScenes(t, map[string]func(*scene){
		"does not begin early": func(s *scene) {
			s.view.Now += interval - 1
			s.plan()
			s.want("verification", s.peer(bee).Verification, nil)
		},
		"runs once in each interval, without an event": func(s *scene) {
			s.view.Now += interval
			s.want("at rest", s.view.IsSteady(s.volume, func(func(*logv1.VM, bool) bool) {}), false)
			s.plan()
			s.want("is under way", s.peer(bee).Verification != nil, true)

			s.finishVerification(bee)
			s.want("verification", s.peer(bee).Verification, nil)
			s.wantEvents()
		},
		"waits for the other work of its host": func(s *scene) {
			s.addOther(&logv1.Mirror{Condition: catchingUp})
			s.view.Now += interval
			s.plan()
			s.want("on the busy host", s.peer(bee).Verification, nil)
			s.want("is under way on the idle host", s.peer(cat).Verification != nil, true)
		},
	})
}

func TestMirrorIsVerifiedBeforeItIsRetired(t *testing.T) {
	runScenes(t, map[string]func(*scene){
		"and is removed if it is equal": func(s *scene) {
			s.enter(func(e *Edit) { e.SetWanted(2) })
			s.want("retiring before the result", s.peer(cat).Retiring, false)

			s.finishVerification(cat)
			s.want("retiring", s.peer(cat).Retiring, true)
			s.propose(s.proposal(proposesDrop, cat))
			s.want("removing", On(s.volume, cat).IsRemoving(), true)
		},
		"except for a snapshot's restore": func(s *scene) {
			s.verify()
			s.group.IsRestoring = true
			s.plan()
			s.want("retiring", s.peer(cat).Retiring, true)
			s.want("verification", s.peer(cat).Verification, nil)
		},
	})
}

// Seed 48 of the profile "disks": a Drop cancelled the verification, and the only good version of a block was deleted.
func TestRetiringMirrorIsNotDeletedUnverified(t *testing.T) {
	retireAndDrop := func(s *scene) {
		s.enter(func(e *Edit) { e.SetWanted(2) })
		s.propose(s.proposal(proposesDrop, cat))
		if s.mirror(cat) == nil {
			s.t.Fatal("the mirror is removed")
		}
	}
	waitTooLong := func(s *scene) {
		s.plan()
		s.view.Now += uint64(time.Hour)
		s.plan()
	}

	runScenes(t, map[string]func(*scene){
		"it catches up, and is verified": func(s *scene) {
			retireAndDrop(s)
			s.want("retiring in the desired state", s.peer(cat).Retiring, false)

			s.propose(s.proposal(proposesAdd, cat))
			s.finishVerification(cat)
			s.propose(s.proposal(proposesDrop, cat))
			s.want("removing", On(s.volume, cat).IsRemoving(), true)
		},
		"a host that stays away keeps the file": func(s *scene) {
			retireAndDrop(s)
			s.nodes[cat].Host.Suspect = true
			waitTooLong(s)
			s.want("record", On(s.volume, cat), nil)
		},
		"a mirror that keeps failing is deleted": func(s *scene) {
			retireAndDrop(s)
			s.reportCondition(cat, tooSlow)
			waitTooLong(s)
			s.want("removing", On(s.volume, cat).IsRemoving(), true)
		},
	})
}

func TestNewMirrorInheritsNoDifferencesFromPromotion(t *testing.T) {
	promoteBesideNewMirror := func(s *scene, isPartial bool, wanted uint32) {
		s.mirror(bee).Differences = []*logv1.Extent{block(1)}
		On(s.volume, cat).State = asMirror(&logv1.Mirror{State: outOfSync, Key: key('m'), Partial: isPartial})
		s.group.Host = bee
		s.enter(func(e *Edit) {
			e.Promote(bee)
			e.SetWanted(wanted)
		})
	}

	runScenes(t, map[string]func(*scene){
		"so it is deleted, and not orphaned, when it is not needed": func(s *scene) {
			promoteBesideNewMirror(s, true, 2)
			s.want("removing", On(s.volume, cat).IsRemoving(), true)
		},
		"so it does not differ when the new writer has populated it": func(s *scene) {
			promoteBesideNewMirror(s, true, 3)
			s.wantDifferences(cat)
		},
		"unless the old writer has populated it": func(s *scene) {
			promoteBesideNewMirror(s, false, 3)
			s.wantDifferences(cat, block(1))
		},
	})
}

func TestDifferencesAreKept(t *testing.T) {
	runScenes(t, map[string]func(*scene){
		"by a promotion, relative to the new writer": func(s *scene) {
			s.mirror(bee).Differences = []*logv1.Extent{block(1)}
			s.mirror(bee).VerifiedAt = 7
			s.mirror(cat).Differences = []*logv1.Extent{block(5)}

			s.group.Host = bee
			s.enter(func(e *Edit) { e.Promote(bee) })
			s.wantDifferences(ant, block(1))
			s.wantDifferences(cat, block(1), block(5))
			s.want("verified at", s.mirror(ant).VerifiedAt, 7)
		},
		"in an orphaned disk, when their mirror is retired": func(s *scene) {
			s.enter(func(e *Edit) { e.SetWanted(2) })
			s.finishVerification(cat, block(1))
			s.propose(s.proposal(proposesDrop, cat))
			s.want("record", On(s.volume, cat), nil)
		},
	})
}

func TestRepair(t *testing.T) {
	rot := func(s *scene, node uint64) { s.mirror(node).Differences = []*logv1.Extent{block(1), block(5)} }
	wantStep := func(s *scene, node uint64, resolution logv1.Resolution, extents ...*logv1.Extent) {
		s.t.Helper()
		s.want("resolution", s.peer(node).Verification.GetResolution(), resolution)
		s.want("extents", s.peer(node).Verification.GetExtents(), extents)
	}
	wantEnded := func(s *scene) {
		s.t.Helper()
		s.want("repair from", s.volume.Replication.RepairFrom, 0)
		for _, c := range s.volume.Copies {
			s.want("verification", c.GetMirror().Verification, nil)
		}
	}

	runScenes(t, map[string]func(*scene){
		"from the writer overwrites only the mirror that differs": func(s *scene) {
			rot(s, bee)
			s.want("refusal", s.repair(ant), "")
			s.want("restarts", s.restarts, false)
			wantStep(s, bee, keepWriter, block(1), block(5))
			s.want("verification of the equal mirror", s.peer(cat).Verification, nil)

			s.finishVerification(bee)
			s.wantEvents("CopyRepaired bee")
			wantEnded(s)
		},
		"from a mirror changes the writer where it still differs, and then the others": func(s *scene) {
			rot(s, bee)
			s.repair(bee)
			s.want("restarts before the comparison", s.restarts, false)
			wantStep(s, bee, reportOnly, block(1), block(5))

			s.finishVerification(bee, block(5))
			s.want("restarts", s.restarts, true)
			wantStep(s, bee, keepMirror, block(5))

			s.finishVerification(bee)
			s.wantEvents("CopyRepaired ant")
			wantStep(s, cat, keepWriter, block(5))

			s.finishVerification(cat)
			wantEnded(s)
		},
		"restarts no guest that has overwritten the differences": func(s *scene) {
			rot(s, bee)
			s.repair(bee)
			s.finishVerification(bee)
			s.want("restarts", s.restarts, false)
			wantEnded(s)
		},
		"from a mirror that equals the writer restarts no guest": func(s *scene) {
			rot(s, bee)
			s.repair(cat)
			s.want("restarts", s.restarts, false)
			wantStep(s, bee, keepWriter, block(1), block(5))
		},
		"is cancelled by the Drop of its source, and the writer may have changed": func(s *scene) {
			rot(s, bee)
			s.repair(bee)
			s.finishVerification(bee, block(5))
			s.propose(s.proposal(proposesDrop, bee))
			s.wantEvents("CopyDropped bee", "RepairCancelled bee")
			s.wantDifferences(cat, block(5))
			wantEnded(s)
		},
		"is cancelled by a promotion": func(s *scene) {
			rot(s, bee)
			s.repair(ant)
			s.group.Host = cat
			s.enter(func(e *Edit) { e.Promote(cat) })
			s.wantEvents("RepairCancelled ant", "CopyPromoted cat")
			wantEnded(s)
		},
		"is cancelled if a step does not help": func(s *scene) {
			rot(s, bee)
			s.repair(ant)
			s.finishVerification(bee, block(1))
			s.wantEvents("RepairCancelled ant")
			wantEnded(s)
		},
		"keeps its source from being retired": func(s *scene) {
			rot(s, cat)
			s.repair(cat)
			s.enter(func(e *Edit) { e.SetWanted(1) })
			s.want("retiring", s.mirror(cat).Retiring, false)
		},
		"fills unreadable blocks until the mirror has joined": func(s *scene) {
			s.mirror(bee).State = outOfSync
			s.reportCondition(bee, writerUnreadable)
			s.want("refusal of a recovery", s.view.WhyNotRecoverable(s.volume, s.nodes[bee]).GetReason(), "RecoverUnreadable")

			s.repair(bee)
			s.reportCondition(bee, catchingUp)
			s.want("fills", s.peer(bee).FillsUnreadable, true)

			s.propose(s.proposal(proposesAdd, bee))
			s.want("fills", s.peer(bee).FillsUnreadable, false)
			s.wantEvents("CopyAdded bee", "CopyRepaired ant")
			wantEnded(s)
		},
	})

	for reason, prepare := range map[string]func(*scene){
		"RepairNeedless":        func(s *scene) { s.mirror(bee).Differences = nil },
		"RepairWithoutSource":   func(s *scene) { s.mirror(bee).State = outOfSync },
		"RepairUnderWay":        func(s *scene) { s.repair(ant) },
		"RepairDuringMigration": func(s *scene) { s.group.Target = cat },
		"RepairWhileRead":       func(s *scene) { s.group.HasReader = true },
		"RepairWhilePaused":     func(s *scene) { s.group.IsPaused = true },
	} {
		t.Run("is refused with "+reason, func(t *testing.T) {
			s := newScene(t)
			rot(s, bee)
			prepare(s)
			s.want("refusal", s.repair(bee), reason)
		})
	}
}
