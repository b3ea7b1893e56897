package copies

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestConfirmedCheckpoint(t *testing.T) {
	stored := checkpoint(50, 5)
	for name, c := range map[string]struct {
		reported  *logv1.Checkpoint
		inSession bool
		passed    uint64
		want      *logv1.Checkpoint
	}{
		"is stored after a session":         {reported: checkpoint(50, 9), want: checkpoint(50, 9)},
		"is not stored for each checkpoint": {reported: checkpoint(50, 9), inSession: true, want: stored},
		"is stored now and then":            {reported: checkpoint(50, 9), inSession: true, passed: confirmedInterval, want: checkpoint(50, 9)},
		"is stored once for a new session":  {reported: checkpoint(70, 1), inSession: true, want: checkpoint(70, 1)},
		"never goes back":                   {reported: checkpoint(50, 4), want: stored},
		"is never of a future session":      {reported: checkpoint(71, 1), want: stored},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.volume.Replication.Epoch = epoch(70)
			s.view.Now += c.passed

			s.report(ant, &logv1.VolumeReport{Label: &logv1.CopyLabel{Confirmed: c.reported}, Replication: &logv1.ReplicationReport{InSession: c.inSession}})
			s.want("the writer's desired state", s.desiredReplication(ant).Confirmed, c.want)
			s.want("a mirror's desired state", s.desiredReplication(bee).Confirmed, c.want)
		})
	}

	runScenes(t, map[string]func(*scene){
		"is not taken from a mirror": func(s *scene) {
			s.report(bee, &logv1.VolumeReport{Label: &logv1.CopyLabel{Confirmed: checkpoint(50, 9)}, Replication: &logv1.ReplicationReport{}})
			s.want("confirmed", s.desiredReplication(ant).Confirmed, stored)
		},
		"comes with a proposal, and is only for the in-sync copies": func(s *scene) {
			drop := s.proposal(proposesDrop, bee)
			drop.Confirmed = checkpoint(50, 9)
			s.propose(drop)
			s.want("in sync", s.desiredReplication(cat).Confirmed, checkpoint(50, 9))
			s.want("out of sync", s.desiredReplication(bee).Confirmed, nil)
		},
	})
}

func TestMirrorWithFault(t *testing.T) {
	faulty := func(fault logv1.FileFault) *logv1.VolumeReport {
		return &logv1.VolumeReport{Error: "why", Fault: fault, Label: &logv1.CopyLabel{}, Replication: &logv1.ReplicationReport{}}
	}

	runScenes(t, map[string]func(*scene){
		"an outdated one falls out of sync, and stays complete": func(s *scene) {
			s.report(bee, faulty(outdated))
			s.want("in-sync copies", InSyncHosts(s.volume), []uint64{ant, cat})
			s.want("partial", s.mirror(bee).Partial, false)
			s.wantEvents("CopyFailed bee", "CopyOutdated bee")
		},
		"a shrunk one falls out of sync, and is partial": func(s *scene) {
			s.report(bee, faulty(shrunk))
			s.want("in-sync copies", InSyncHosts(s.volume), []uint64{ant, cat})
			s.want("partial", s.mirror(bee).Partial, true)
		},
		"one whose id can't be read is kept": func(s *scene) {
			On(s.volume, bee).CopyId = 7
			s.report(bee, &logv1.VolumeReport{Error: "volume.json is empty"})
			s.want("is being removed", On(s.volume, bee).IsRemoving(), false)
			s.wantEvents("CopyFailed bee")
		},
		"one whose id can't be read is kept when its disk hangs": func(s *scene) {
			On(s.volume, bee).CopyId = 7
			s.report(bee, &logv1.VolumeReport{Error: "why", Fault: logv1.FileFault_FILE_FAULT_HUNG})
			s.want("is being removed", On(s.volume, bee).IsRemoving(), false)
			s.wantEvents("CopyFailed bee")
		},
		"a full one is left to the session": func(s *scene) {
			s.report(bee, faulty(logv1.FileFault_FILE_FAULT_FULL))
			s.want("in-sync copies", InSyncHosts(s.volume), []uint64{ant, bee, cat})
		},
	})
}

func TestHealedCopyIsOneEvent(t *testing.T) {
	s := newScene(t)
	healed := &logv1.ReplicationReport{Healed: []*logv1.CopyRef{{NodeId: ant}, {NodeId: bee, CopyId: 99}}}

	s.reportSession(healed)
	s.wantEvents("CopyHealed ant")
	s.reportSession(healed)
	s.wantEvents()
}

func TestProposals(t *testing.T) {
	changeKey := func(s *scene) {
		s.report(bee, &logv1.VolumeReport{Label: &logv1.CopyLabel{}, Replication: &logv1.ReplicationReport{Key: key('x')}})
	}
	open := func(s *scene, sessionKey byte) *logv1.InSyncChange {
		change := s.proposal(proposesOpen, 0)
		change.SessionKey = key(sessionKey)
		return change
	}

	runScenes(t, map[string]func(*scene){
		"a mirror can't void its Drop": func(s *scene) {
			drop := s.proposal(proposesDrop, bee)
			changeKey(s)
			s.propose(drop)
			s.want("in sync", s.mirror(bee).IsInSync(), false)
		},
		"a Drop from before the last Add is void": func(s *scene) {
			drop := s.proposal(proposesDrop, bee)
			s.propose(drop)
			s.propose(s.proposal(proposesAdd, bee))
			s.propose(drop)
			s.want("in sync", s.mirror(bee).IsInSync(), true)
		},
		"a late Drop of another session is void": func(s *scene) {
			drop := s.proposal(proposesDrop, bee)
			s.propose(open(s, 'n'))
			s.propose(drop)
			s.want("in sync", s.mirror(bee).IsInSync(), true)
		},
		"an Add needs the exact version": func(s *scene) {
			s.mirror(cat).State = outOfSync
			add := s.proposal(proposesAdd, cat)
			changeKey(s)
			s.propose(add)
			s.want("in sync", s.mirror(cat).IsInSync(), false)
		},
		"a mirror can't void an Open": func(s *scene) {
			change := open(s, 'n')
			changeKey(s)
			s.propose(change)
			s.want("session", s.volume.Replication.SessionKey, key('n'))
		},
		"an Open from before the present session is void": func(s *scene) {
			late := open(s, 'l')
			s.propose(open(s, 'n'))
			s.propose(late)
			s.want("session", s.volume.Replication.SessionKey, key('n'))
		},
		"an Open from before a time with one copy is void": func(s *scene) {
			late := open(s, 'l')
			late.Confirmed = checkpoint(50, 5)
			s.volume.Copies = nil
			s.enter(func(e *Edit) {
				e.endReplication()
				e.SetWanted(2)
			})

			s.propose(late)
			s.want("session", len(s.volume.Replication.SessionKey), 0)
			s.want("confirmed", s.desiredReplication(ant).Confirmed, nil)
		},
		"an Open drops the mirrors whose hosts don't respond": func(s *scene) {
			s.nodes[bee].Host.Suspect = true
			s.propose(open(s, 'n'))
			s.want("in-sync copies", InSyncHosts(s.volume), []uint64{ant, cat})
			s.wantEvents("CopyDropped bee")
		},
		"a mirror keeps the checkpoint at which it left until it joins": func(s *scene) {
			for i, node := range []uint64{bee, cat} {
				drop := s.proposal(proposesDrop, node)
				drop.Checkpoint = checkpoint(50, 7+uint64(i))
				s.propose(drop)
			}
			s.want("left at", s.peer(bee).LeftAt, checkpoint(50, 7))

			s.propose(s.proposal(proposesAdd, bee))
			s.want("left at", s.peer(bee).LeftAt, nil)
		},
	})
}

func TestNewerMirror(t *testing.T) {
	proposeNewer := func(s *scene, confirmed *logv1.Checkpoint) {
		s.volume.Replication.Epoch = epoch(70)
		change := s.proposal(proposesNewer, bee)
		change.Confirmed = confirmed
		s.propose(change)
	}

	runScenes(t, map[string]func(*scene){
		"in sync, it makes the writer outdated": func(s *scene) {
			proposeNewer(s, checkpoint(50, 9))
			s.want("confirmed", s.desiredReplication(ant).Confirmed, checkpoint(50, 9))
			s.want("in sync", s.mirror(bee).IsInSync(), true)
		},
		"it can't delay the start by changing its key": func(s *scene) {
			s.volume.Replication.Epoch = epoch(70)
			change := s.proposal(proposesNewer, bee)
			change.Confirmed = checkpoint(50, 9)
			s.report(bee, &logv1.VolumeReport{Replication: &logv1.ReplicationReport{Key: key('x')}})
			s.propose(change)
			s.want("confirmed", s.desiredReplication(ant).Confirmed, checkpoint(50, 9))
		},
		"with a checkpoint of the present session, it is dropped": func(s *scene) {
			proposeNewer(s, checkpoint(70, 9))
			s.want("confirmed", s.desiredReplication(ant).Confirmed, checkpoint(50, 5))
			s.want("in sync", s.mirror(bee).IsInSync(), false)
		},
		"out of sync, it is orphaned": func(s *scene) {
			s.mirror(bee).State = outOfSync
			proposeNewer(s, checkpoint(50, 9))
			s.want("record", On(s.volume, bee), nil)
			s.want("confirmed", s.desiredReplication(ant).Confirmed, checkpoint(50, 5))
			s.wantEvents("CopyOutdated bee")
		},
	})
}

func TestConditionOfMirror(t *testing.T) {
	for name, c := range map[string]struct {
		condition logv1.CopyCondition
		isAbsent  bool
		events    []string
	}{
		"a catch-up is no absence":             {catchingUp, false, nil},
		"an unreachable mirror is absent":      {unreachable, true, []string{"CopyStalled bee"}},
		"a slow mirror is absent":              {tooSlow, true, []string{"CopyStalled bee"}},
		"an unreadable writer blames no other": {writerUnreadable, false, []string{"CopyStalled bee"}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.mirror(bee).State = outOfSync

			s.reportCondition(bee, c.condition)
			s.want("absent", s.mirror(bee).AbsentSince != 0, c.isAbsent)
			s.wantEvents(c.events...)

			s.reportSession(&logv1.ReplicationReport{})
			s.want("condition of an unlisted mirror", s.mirror(bee).Condition, noCondition)
			s.want("absent since", s.mirror(bee).AbsentSince, 0)
		})
	}
}

// Each drop stalls the guest, so short periods in sync must not restart the time until the replacement.
func TestMirrorThatIsDroppedAgainAndAgainStaysAbsent(t *testing.T) {
	s := newScene(t)
	s.mirror(bee).State = outOfSync
	s.reportCondition(bee, tooSlow)
	since := s.mirror(bee).AbsentSince
	stillTooSlow := []*logv1.CopyProgress{{Ref: &logv1.CopyRef{NodeId: bee}, Condition: tooSlow}}

	s.reportSession(&logv1.ReplicationReport{Change: s.proposal(proposesAdd, bee), Progress: stillTooSlow})
	s.reportCondition(bee, tooSlow)
	s.want("in sync", s.mirror(bee).IsInSync(), true)
	s.want("absent since", s.mirror(bee).AbsentSince, since)

	s.reportSession(&logv1.ReplicationReport{})
	s.want("absent since, after it has kept up", s.mirror(bee).AbsentSince, 0)
}

// addOther adds a volume that has its writer on cat, and a mirror on bee.
func (s *scene) addOther(m *logv1.Mirror) {
	s.others = append(s.others, &logv1.ClusterVolume{Uid: "other", NodeId: cat, Copies: []*logv1.VolumeCopy{{NodeId: bee, State: asMirror(m)}}})
}

func TestFourthCatchUpOfHostWaits(t *testing.T) {
	for name, c := range map[string]struct {
		change   func(*scene)
		isQueued bool
	}{
		"while three others run":           {func(*scene) {}, true},
		"until one has ended":              {func(s *scene) { s.others = s.others[1:] }, false},
		"not for one that waits itself":    {func(s *scene) { s.others[0].Copies[0].GetMirror().Queued = true }, false},
		"not for those of a silent writer": {func(s *scene) { s.nodes[cat].Host.Suspect = true }, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.mirror(bee).State = outOfSync
			for range maxCatchUps {
				s.addOther(&logv1.Mirror{Condition: catchingUp})
			}
			s.reportCondition(bee, catchingUp)
			s.want("queued at first", s.peer(bee).Queued, true)

			c.change(s)
			s.plan()
			s.want("queued", s.peer(bee).Queued, c.isQueued)
		})
	}
}

func TestRecoveryFromOutdatedWriter(t *testing.T) {
	loseWriter := func(s *scene, fault logv1.FileFault) {
		s.volume.Status = &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_LOST, Fault: fault}
		s.mirror(bee).State = outOfSync
		s.mirror(cat).State = outOfSync
		s.mirror(cat).Partial = true
	}
	refusal := func(s *scene) string { return s.view.WhyNotRecoverable(s.volume, s.nodes[ant]).GetReason() }

	runScenes(t, map[string]func(*scene){
		"begins a new history, and keeps complete copies": func(s *scene) {
			loseWriter(s, outdated)
			s.want("refusal", refusal(s), "")

			s.group.IsInUse = false
			s.enter(func(e *Edit) { e.Volume.Replication.RecoverFrom = ant })
			s.want("in-sync copies", InSyncHosts(s.volume), []uint64{ant})
			s.want("confirmed", s.desiredReplication(ant).Confirmed, nil)
			s.want("record of the complete copy", On(s.volume, bee), nil)
			s.want("the partial copy is superseded", s.peer(cat).Superseded, true)
		},
		"is refused while a copy is in sync": func(s *scene) {
			loseWriter(s, outdated)
			s.mirror(bee).State = inSync
			s.want("refusal", refusal(s), "RecoverHasInSyncCopy")
		},
		"is refused for a shrunk file": func(s *scene) {
			loseWriter(s, shrunk)
			s.want("refusal", refusal(s), "RecoverNeedless")
		},
	})
}
