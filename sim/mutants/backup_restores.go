package mutants

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
)

// A user tries to restore a volume before its data have arrived, then while its VM runs, and at last in the right way.
func hastyRestore(s *sim.Story) {
	s.UploadImage()
	s.CreateVolume()
	s.MustDo(client.Create, "db", sim.VolumeVM())
	s.AwaitRunning("db")
	old := s.Newest.Volumes[client.VolumeNames[0]]

	session := s.Do(client.NewOperation(&logv1.SessionOp{})).Revision
	send := func(op proto.Message, reason string) (revision uint64) {
		requireAnswer(s, &logv1.SessionOp{Id: session}, "")
		request := client.NewOperation(op)
		request.Command.Session = session
		if s.Do(request).Error.GetReason() != reason {
			s.Fail(storyContinues, "%v, want %q", request, reason)
		}
		return request.Revision
	}

	staging := send(&logv1.StageVolumesOp{Host: old.Node, Volumes: []*logv1.StagedVolume{{SizeMib: old.Spec.SizeMib}}}, "")
	uid := fmt.Sprintf("%d-%d.restored-0", s.Generation, staging)
	send(&logv1.RestoreBackupOp{Volumes: []*logv1.RestoredVolume{{StagedUid: uid, Name: "beside"}}}, text.RestoreLacksData.Name)

	inPlace := &logv1.RestoreBackupOp{Volumes: []*logv1.RestoredVolume{{StagedUid: uid, Name: old.Name, ReplacesUid: old.Uid}}}
	s.Wait(15 * time.Second)
	send(inPlace, text.RestoreWhileRunning.Name)

	s.MustDo(client.Stop, "db", nil)
	s.Until("db has stopped", 15*time.Second, func() bool { return s.Newest.VMs["db"].Deallocated })
	send(inPlace, "")
	s.MustDo(client.Start, "db", nil)
	s.AwaitRunning("db")
	s.CheckEnd()
}
