package mutants

import (
	"fmt"
	"math"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
)

// The promises about disks that misbehave.
const (
	savesLoser       = "the losing version of a region is saved"
	keepsNewer       = "an older copy never replaces a newer one"
	survivesBadBlock = "an unreadable block ends no guest"
	findsDifferences = "a verification finds each difference, and no other"
	keepsDiffering   = "a copy that differs is not deleted"
	boundsStall      = "a slow mirror stalls a guest for 4 s at most"
)

// damageBugs are the bugs that only a misbehaving disk reveals, and those of the activity log.
var damageBugs = []Mutant{
	{Name: "RollbackUnnoticed", What: "a writer that has gone back in time is believed", Caught: []string{keepsNewer}, Harder: onlyDamage("CopyGoesBack")},
	{Name: "NewerMirrorIgnored", What: "only the cluster notices that a writer has gone back in time", Caught: []string{keepsNewer}, Harder: onlyDamage("CopyGoesBack")},
	{Name: "ShrunkFileBelieved", What: "a file that has shrunk is filled with zeros", Caught: losesWrites, Harder: onlyDamage("CopyShrinks")},
	{Name: "WholeDiskReconciled", What: "all regions are reconciled after a crash, and none is saved", Caught: []string{savesLoser}, Harder: onlyDamage("CopyRots")},
	{
		Name: "DoubtNotSaved", What: "a mirror whose log is incomplete is overwritten without saving", Caught: []string{savesLoser},
		Harder: onlyDamage("CopyRots", "CopyGoesBack"),
	},
	{Name: "MirrorRepairNotSaved", What: "a repair overwrites a mirror without saving", Caught: []string{savesLoser}, Harder: onlyDamage("CopyRots")},
	{Name: "WriterRepairNotSaved", What: "a repair overwrites the writer without saving", Caught: []string{savesLoser}, Harder: onlyDamage("CopyRots")},
	{Name: "ScrubDropsResult", What: "a scrub reports only the first chunk of each message", Caught: []string{findsDifferences}, Harder: onlyDamage("CopyRots")},
	{Name: "DifferingCopyDeleted", What: "a retired mirror is deleted although it differs", Caught: []string{keepsDiffering}, Harder: onlyDamage("CopyRots")},
	{Name: "RetiredUnverified", What: "a mirror is retired without a verification", Caught: []string{keepsDiffering}, Harder: onlyDamage("CopyRots")},
	{Name: "BadBlockEndsSession", What: "a failed background read ends the session", Caught: []string{survivesBadBlock}, Harder: onlyDamage("BadBlock")},
	{Name: "StaleDropRefused", What: "a mirror voids its Drop by changing its key", Caught: []string{boundsStall}, Story: resistDrop, Config: twoHosts},
	{
		Name: "LogClearedEarly", What: "a clean end empties the activity log although a mirror is absent", Caught: losesWrites,
		Story: missWholeSession, Config: twoHosts,
	},
	{Name: "DiscardNotLogged", What: "a discard gets no entry in the activity log", Caught: losesWrites, Story: crashAtFirstWrite, Config: twoHosts},
}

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

// The block servers crash after the first write of a session, which only the writer has. The last session has emptied both logs.
func crashAtFirstWrite(s *sim.Story) {
	c := startCopiedVM(s)
	for range 150 {
		c.awaitInSync()
		s.MustDo(client.Stop, "a", nil)
		s.Wait(5 * time.Second)

		writer := c.fileOn(c.writer)
		mirror := c.fileOn(c.mirror)
		s.MustDo(client.Start, "a", nil)
		s.Until("a write", time.Minute, func() bool { return writer.Content() != mirror.Content() })
		writer.KillBlockServers()
		mirror.KillBlockServers()

		s.MustDo(client.Restart, "a", nil)
		s.Wait(5 * time.Second)
	}
	c.finish()
}

// The writer's host is cut off after the first write of a session, and returns as a mirror. The new writer has an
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

// A mirror stops answering, and its host reports another key every 5 ms.
func resistDrop(s *sim.Story) {
	c := startCopiedVM(s)
	c.awaitInSync()
	s.AwaitRunning("a")
	s.Heal()
	session := c.fileOn(c.writer).Session
	c.cutStreams()

	report := logv1.Clone(c.fileOn(c.mirror).Report())
	for lie := 0; c.volume().Copies[0].Mirror.InSync; lie++ {
		if stall := session.Stall(); stall > 5*time.Second {
			s.Fail(boundsStall, "the guest has waited %v", stall)
		}

		volume := c.volume()
		report = logv1.Clone(report)
		report.Key = fmt.Appendf(nil, "%032d", lie)
		changed := &logv1.VolumeReport{Uid: volume.Uid, Copy: volume.Copies[0].Copy, SizeMib: volume.Spec.SizeMib, Replication: report}
		c.forgeReport(c.mirror, &logv1.VolumeNews{
			Revision: math.MaxUint32,
			Sequence: s.Newest.Nodes[c.mirror.ID].Host.VolumeSequence + uint64(lie) + 1,
			Changed:  []*logv1.VolumeReport{changed},
		})
		s.Wait(5 * time.Millisecond)
	}
}

// A mirror with an empty activity log is cut off during a whole session, so only the writer's log has what it lacks.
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
