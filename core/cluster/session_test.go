package cluster

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func pauseCmd(name string, paused bool) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_Pause{Pause: &logv1.PauseOp{Name: name, Paused: paused}}}
}

func sessionCmd(id uint64, end bool) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_SessionOp{SessionOp: &logv1.SessionOp{Id: id, End: end}}}
}

// openSession creates a session.
func (s *scene) openSession() uint64 {
	s.t.Helper()
	r := s.request(sessionCmd(0, false))
	if r.GetSession().GetId() == 0 {
		s.t.Fatal(r)
	}
	return r.GetSession().Id
}

// expireSessions advances the time past sessionTTL, and applies a PruneArtifactsOp.
func (s *scene) expireSessions() {
	s.now += sessionTTL + 1e9
	if !s.CollectDue(s.now) {
		s.t.Error("the leader would not look at a session that is over")
	}
	s.apply(&logv1.PruneArtifactsOp{})
}

func TestLateRequestOfExpiredSessionIsRefused(t *testing.T) {
	s := snapshotScene(t)
	take := commandOf(&logv1.CreateSnapshotOp{Name: "s", Vm: "web"})
	take.Session = s.openSession()
	s.expireSessions()

	s.refuse(take, codePrecondition, text.SessionEnded)
}

// Seed 2010274: a deploy continued after a restore had undone one of its steps, and reported a success.
func TestSessionDoesNotContinueInRestoredCluster(t *testing.T) {
	old := newScene(t, "ant", "bee")
	session := old.openSession()
	s := old.rejoined()

	s.refuse(sessionCmd(session, false), codePrecondition, text.SessionEnded)
	s.accept(sessionCmd(s.openSession(), false))
}

func TestSessionDeletesItsSnapshots(t *testing.T) {
	s := snapshotScene(t)
	id := s.openSession()
	take := commandOf(&logv1.CreateSnapshotOp{Name: "s", Vm: "web"})
	take.Session = id
	s.accept(take)
	s.accept(&logv1.CreateSnapshotOp{Name: "stays", Vm: "web"})
	s.expireSessions()
	if p := s.Snapshot("s"); p != nil && p.State != logv1.SnapshotState_SNAPSHOT_STATE_DELETING {
		t.Errorf("the snapshot is %s", p.State)
	}
	if p := s.Snapshot("stays"); p.GetState() != snapCreating {
		t.Errorf("the user's own snapshot is %v", p)
	}
}

func TestSessionDeletesUnusedVolumes(t *testing.T) {
	s := snapshotScene(t)
	id := s.openSession()
	for _, name := range []string{"used", "unused"} {
		s.accept(&logv1.Command{Session: id, Op: &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: 10}}}})
	}
	spec := clone(s.VM("web").Spec)
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: "used"}}
	s.accept(createCmd("db", spec))
	// Once a VM has used it, a volume stays, also without the VM.
	s.accept(&logv1.DeleteVMOp{Name: "db"})
	s.expireSessions()
	if v := s.Volume("unused"); v != nil && !v.IsDeleting() {
		t.Error("an unused volume stays")
	}
	if v := s.Volume("used"); v == nil || v.IsDeleting() {
		t.Error("a volume that a VM has used is deleted")
	}
}

func TestSessionDeletesAVolumeAfterItsTemporaryVM(t *testing.T) {
	s := equippedScene(t)
	id := s.openSession()
	s.acceptIn(id, volumeOp("scratch", 30, "ant"))
	spec := specWithVolumes("scratch:ro")
	spec.DeleteAfterEnd = true
	spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	s.accept(createCmd("check", spec))

	s.expireSessions()
	if s.Volume("scratch").IsDeleting() {
		t.Fatal("the volume is deleted while the VM uses it")
	}

	s.deleteAndAck("check")
	s.expireSessions()
	if v := s.Volume("scratch"); v != nil && !v.IsDeleting() {
		t.Error("the volume stays")
	}
}

func TestSessionKeepsAVolumeThatATemporaryVMHasWritten(t *testing.T) {
	s := equippedScene(t)
	s.acceptIn(s.openSession(), volumeOp("data", 30, "ant"))
	spec := specWithVolumes("data")
	spec.DeleteAfterEnd = true
	spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	s.accept(createCmd("import", spec))

	s.deleteAndAck("import")
	s.expireSessions()
	if v := s.Volume("data"); v == nil || v.IsDeleting() {
		t.Error("the end of the session has deleted the volume")
	}
}

// acceptIn sends a request whose result belongs to a session.
func (s *scene) acceptIn(session uint64, op proto.Message) *logv1.Response {
	s.t.Helper()
	cmd := commandOf(op)
	cmd.Session = session
	return s.accept(cmd)
}

// collectAfter checks that nothing is collected at a deadline, and collects just after it.
func (s *scene) collectAfter(deadline uint64) {
	s.t.Helper()
	s.setNextTime(deadline)
	s.ignore(&logv1.PruneArtifactsOp{})
	wantRule(s.t, "a collection is due at the deadline", s.CollectDue(deadline), false)
	wantRule(s.t, "a collection is due just after the deadline", s.CollectDue(deadline+1), true)
	s.setNextTime(deadline + 1)
	s.apply(&logv1.PruneArtifactsOp{})
}

func TestSessionExpiresUnlessItIsRenewed(t *testing.T) {
	s := equippedScene(t)
	first := s.accept(&logv1.SessionOp{}).GetSession()
	wantProto(t, first, &logv1.Session{Id: s.index, Owner: "alice", Deadline: s.now + sessionTTL})
	second := s.accept(&logv1.SessionOp{}).GetSession()
	s.setNextTime(s.now)
	s.accept(&logv1.SessionOp{})
	renewed := s.accept(&logv1.SessionOp{Id: first.Id}).GetSession()
	wantProto(t, renewed, &logv1.Session{Id: first.Id, Owner: "alice", Deadline: s.now + sessionTTL})
	s.collectAfter(second.Deadline)
	wantList(t, listOf(s.Sessions), renewed)
	s.accept(&logv1.SessionOp{Id: first.Id, End: true})
	wantList(t, listOf(s.Sessions))
}

func TestEndedSessionRetriesItemsThatAreInUse(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec())
	id := s.accept(&logv1.SessionOp{}).GetSession().Id
	taken := s.acceptIn(id, &logv1.CreateSnapshotOp{Name: "taken", Vm: "web"}).GetSnapshot()
	s.reportResults("web", takenResult(taken))
	second := s.acceptIn(id, &logv1.CreateSnapshotOp{Name: "second", Vm: "web"}).GetSnapshot()
	s.reportResults("web", takenResult(second))
	volume := s.acceptIn(id, volumeOp("data", 30, "")).GetVolume()
	items := []*logv1.SessionItem{{Snapshot: "taken", Uid: taken.Uid}, {Snapshot: "second", Uid: second.Uid}, {Volume: "data", Uid: volume.Uid}}
	wantList(t, s.Session(id).Items, items...)
	s.accept(&logv1.CloneSnapshotOp{Name: "taken", Vm: "copy1"})
	s.accept(&logv1.CloneSnapshotOp{Name: "second", Vm: "copy2"})

	s.accept(sessionCmd(id, true))
	wantProto(t, s.Session(id), &logv1.Session{Id: id, Owner: "alice", Ended: true, Deadline: s.now + sessionRetry, Items: items[:2]})
	wantAccepted(t, s.ignore(sessionCmd(id, true)))
	s.refuse(sessionCmd(id, false), codePrecondition, text.SessionEnded)
	s.deleteAndAck("copy1")
	s.collectAfter(s.Session(id).Deadline)
	wantList(t, s.Session(id).Items, items[1])
	s.deleteAndAck("copy2")
	s.collectAfter(s.Session(id).Deadline)
	wantEqual(t, s.Session(id), nil)
	wantEqual(t, s.Snapshot("second").State, snapDeleting)
}

func TestEndOfSessionSparesNamesakesAndUsedVolumes(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec())
	unrelated := s.accept(&logv1.SessionOp{}).GetSession()
	id := s.accept(&logv1.SessionOp{}).GetSession().Id
	s.acceptIn(id, &logv1.CreateSnapshotOp{Name: "snap", Vm: "web"})
	s.accept(&logv1.DeleteSnapshotOp{Name: "snap"})
	s.confirmKeepList("ant")
	namesake := s.requestSnapshot("snap", "web")
	for _, v := range [][2]string{{"again", ""}, {"deleting", "ant"}, {"attached", ""}, {"once", ""}} {
		s.acceptIn(id, volumeOp(v[0], 30, v[1]))
	}
	s.request(&logv1.DeleteVolumeOp{Name: "again"})
	s.addVolume("again", 20, "")
	s.request(&logv1.DeleteVolumeOp{Name: "deleting"})
	s.request(updateCmd("web", specWithVolumes("attached:ro")))
	s.request(createCmd("db", specWithVolumes("once")))
	s.deleteAndAck("db")
	volumes := listOf(s.Volumes)
	s.accept(sessionCmd(id, true))
	wantList(t, listOf(s.Volumes), volumes...)
	wantList(t, listOf(s.Snapshots), namesake)
	wantList(t, listOf(s.Sessions), unrelated)
}

func TestSessionsAreLimited(t *testing.T) {
	s := equippedScene(t)
	for id := range uint64(record.CurrentLimits().OpenSessions - 1) {
		s.lastTx().putRecord(sessionKey(1000+id), &logv1.Session{Id: 1000 + id, Owner: "alice"})
	}
	s.accept(&logv1.SessionOp{})
	s.refuse(&logv1.SessionOp{}, codePrecondition, text.TooManySessions)
}

func TestSessionsOfAnOperatorBlockNoAdmin(t *testing.T) {
	s := equippedScene(t)
	operator := s.newUser("otto", logv1.Role_ROLE_OPERATOR)
	admin := s.newUser("ann", logv1.Role_ROLE_ADMIN)
	for id := range uint64(record.CurrentLimits().OpenSessions) {
		s.lastTx().putRecord(sessionKey(1000+id), &logv1.Session{Id: 1000 + id, Owner: "otto"})
	}

	wantEqual(t, s.requestBy(operator, &logv1.SessionOp{}).Error.GetReason(), text.TooManySessions.Name)
	wantEqual(t, s.requestBy(admin, &logv1.SessionOp{Lock: "project/shop"}).Error.GetReason(), "")
}
