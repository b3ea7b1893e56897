package mutants

import (
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
)

// The promises about disks that misbehave.
const (
	keepsNewer       = "an older copy never replaces a newer one"
	findsDifferences = "a verification finds each difference, and no other"
	boundsStall      = "a slow mirror stalls a guest for 4 s at most"
)

// onlyDamage returns worlds in which few things fail except disks, in the named ways.
func onlyDamage(faults ...string) func(*sim.Config) {
	return func(c *sim.Config) {
		sim.Disks(c)
		m := c.Mix
		m.CopyFails = 0
		m.Disaster = 0
		m.Quorum = 0
		m.Drill = ""
		m.Maintenance = 0.3
		m.Longest = 10 * time.Second

		m.Weights = map[string]int{"PowerLoss": 1, "Drained": 1}
		for _, name := range faults {
			m.Weights[name] = 4
		}
	}
}

func (c copiedVM) fileOn(m *world.Machine) *blocks.Copy { return m.Volumes[c.volume().Uid].Blocks }

// The writer's host is cut off after the first write of a replication session, and returns as a mirror. The new writer has an
// empty activity log, so only the mirror's log has the region in which they differ.
func failOverAtFirstWrite(s *sim.Story) {
	c := startCopiedVM(s)
	for range 10 {
		c.awaitInSync()
		s.MustDo(client.Stop, "a", nil)
		s.Wait(10 * time.Second)

		s.MustDo(client.Start, "a", nil)
		s.Until("a write", time.Minute, func() bool { return c.fileOn(c.writer).Content() != c.fileOn(c.mirror).Content() })
		s.Inject(fault.Isolate{Node: c.writer.Number(), For: time.Hour})
		s.Until("the failover", time.Minute, func() bool { return c.volume().NodeId == c.mirror.ID })

		s.Heal()
		c.writer, c.mirror = c.mirror, c.writer
		s.Wait(20 * time.Second)
	}
	c.finish()
}

// The writer's file loses many flushes, before its host has read and reported the checkpoints that would show that.
func writerGoesFarBack(s *sim.Story) {
	c := runCopiedVM(s)
	putBack := c.diskOn(c.writer).Snapshot()
	s.Wait(18 * time.Second)
	putBack()

	s.MustDo(client.Restart, "a", nil)
	awaitRunningOn(s, c.mirror)
}

// A mirror stops answering, and its host reports another key every 5 ms.
func resistDrop(s *sim.Story) {
	c := startCopiedVM(s)
	c.awaitInSync()
	s.AwaitRunning("a")
	s.Heal()
	session := c.fileOn(c.writer).Session
	c.cutStreams()

	report := proto.CloneOf(c.fileOn(c.mirror).Report())
	for lie := 0; c.volume().Copies[0].GetMirror().IsInSync(); lie++ {
		if stall := session.Stall(); stall > 5*time.Second {
			s.Fail(boundsStall, "the guest has waited %v", stall)
		}

		volume := c.volume()
		report = proto.CloneOf(report)
		report.Key = fmt.Appendf(nil, "%032d", lie)
		changed := &logv1.VolumeReport{Uid: volume.Uid, CopyId: volume.Copies[0].CopyId, SizeMib: volume.Spec.SizeMib, Replication: report}
		c.forgeReport(c.mirror, &logv1.InventoryDelta{
			Revision: math.MaxUint32,
			Sequence: s.Newest.Nodes[c.mirror.ID].Host.VolumeSequence + uint64(lie) + 1,
			Changed:  []*logv1.VolumeReport{changed},
		})
		s.Wait(5 * time.Millisecond)
	}
}

// A mirror with an empty activity log is cut off during a whole replication session, so only the writer's log has what it lacks.
func missWholeSession(s *sim.Story) {
	c := startCopiedVM(s)
	c.awaitInSync()
	s.MustDo(client.Stop, "a", nil)
	s.Wait(10 * time.Second)

	c.cutStreams()
	s.MustDo(client.Start, "a", nil)
	s.Wait(30 * time.Second)
	s.MustDo(client.Stop, "a", nil)
	s.Wait(10 * time.Second)
	c.finish()
}
