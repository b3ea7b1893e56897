package mutants

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
)

// restoreSession is the session in which a user restores a backup.
type restoreSession struct {
	*sim.Story
	id uint64
}

func beginRestore(s *sim.Story) restoreSession {
	return restoreSession{s, s.Do(client.NewOperation(&logv1.SessionOp{})).Revision}
}

// send renews the session, and requires that an operation in it is refused for a reason, or accepted if that is empty.
func (r restoreSession) send(op proto.Message, reason string) (revision uint64) {
	requireAnswer(r.Story, &logv1.SessionOp{Id: r.id}, "")
	request := client.NewOperation(op)
	request.Command.Session = r.id
	if r.Do(request).Error.GetReason() != reason {
		r.Fail(storyContinues, "%v, want %q", request, reason)
	}
	return request.Revision
}

// stageVolumeLike stages a volume with the host and the size of another.
func (r restoreSession) stageVolumeLike(old *logv1.ClusterVolume) (uid string) {
	staging := r.send(&logv1.StageVolumesOp{Host: old.Node, Volumes: []*logv1.StagedVolume{{SizeMib: old.Spec.SizeMib}}}, "")
	return fmt.Sprintf("%d-%d.restored-0", r.Generation, staging)
}

// A user tries to restore a volume before its data have arrived, then while its VM runs, and at last in the right way.
func hastyRestore(s *sim.Story) {
	s.UploadImage()
	s.CreateVolume()
	s.MustDo(client.Create, "db", sim.VolumeVM())
	s.AwaitRunning("db")
	old := s.Newest.Volumes[client.VolumeNames[0]]

	restore := beginRestore(s)
	uid := restore.stageVolumeLike(old)
	restore.send(&logv1.RestoreBackupOp{Volumes: []*logv1.RestoredVolume{{StagedUid: uid, Name: "beside"}}}, text.RestoreLacksData.Name)

	inPlace := &logv1.RestoreBackupOp{Volumes: []*logv1.RestoredVolume{{StagedUid: uid, Name: old.Name, ReplacesUid: old.Uid}}}
	s.Wait(15 * time.Second)
	restore.send(inPlace, text.RestoreWhileRunning.Name)

	s.MustDo(client.Stop, "db", nil)
	s.Until("db has stopped", 15*time.Second, func() bool { return s.Newest.VMs["db"].Deallocated })
	restore.send(inPlace, "")
	s.MustDo(client.Start, "db", nil)
	s.AwaitRunning("db")
	s.CheckEnd()
}

// A VM is backed up while it is temporary, and then becomes a lasting one. It must outlive the restore, and its next stop.
func restoreBackupOfTemporaryVM(s *sim.Story) {
	lasting := sim.ImageVM()
	lasting.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	lasting.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	temporary := proto.CloneOf(lasting)
	temporary.DeleteAfterEnd = true

	s.UploadImage()
	s.MustDo(client.Create, "a", temporary)
	s.AwaitRunning("a")
	saved := s.Newest.VMs["a"]
	s.MustDo(client.Update, "a", lasting)
	s.AwaitRunning("a")

	restore := beginRestore(s)
	disk := s.Newest.Volumes[saved.Volumes[0].Volume]
	uid := restore.stageVolumeLike(disk)
	s.Wait(15 * time.Second)
	stopVM(s)
	restore.send(&logv1.RestoreBackupOp{Vms: []*logv1.RestoredVM{{
		Name:       saved.Name,
		Uid:        saved.Uid,
		Generation: proto.CloneOf(&logv1.Generation{Spec: saved.Spec, WrittenSpec: saved.WrittenSpec, Pins: saved.Pins}),
		Disks:      []*logv1.RestoredVolume{{StagedUid: uid, Name: disk.Disk}},
	}}}, "")

	s.MustDo(client.Start, "a", nil)
	s.AwaitRunning("a")
	s.MustDo(client.Stop, "a", nil)
	s.Wait(time.Minute)
	require(s, "the VM has its restored disk", s.Newest.Volumes[disk.Name].GetUid() == uid)
	s.CheckEnd()
}
