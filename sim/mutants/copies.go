package mutants

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// The promises about replicated volumes.
const (
	inSyncHasWrites = "an in-sync copy has every acknowledged write"
	opensCurrent    = "a session finds every acknowledged write"
	startsInSync    = "a VM starts only from an in-sync copy"
	keepsCopies     = "the old copy goes last"
)

var losesWrites = []string{inSyncHasWrites, opensCurrent}

// brokenStreams returns worlds in which the streams and the files of copies fail all the time.
func brokenStreams(c *sim.Config) {
	sim.Copies(c)
	m := c.Mix
	m.CopyStreams = 0.05
	m.CopyFails = 0.03
	m.Disaster = 0
	m.Quorum = 0
	m.Drill = ""
	m.Weights = map[string]int{"PowerLoss": 1}
	m.Every = 10 * time.Second
	m.Longest = 3 * time.Second
}

// twoHosts has a server and two other hosts, and a long lease that stories can wait for.
var twoHosts = sim.Config{Servers: 1, Hosts: 2, Settings: &logv1.Settings{LongLeaseMs: 20_000, MaxVmLeaseMs: 20_000}}

// twoHostsSlowDeaths is like twoHosts, and a killed guest runs on for a random part of the kill time.
var twoHostsSlowDeaths = sim.Config{
	Servers: 1, Hosts: 2, Settings: twoHosts.Settings,
	Mix: &sim.Mix{Rates: world.Rates{Latency: time.Millisecond, SlowKill: 1}},
}

// copiedVM is a VM with one disk, and a copy of it on the other host of twoHosts.
type copiedVM struct {
	*sim.Story
	writer, mirror *world.Machine
}

// startCopiedVM returns when the writer has just proposed to add the mirror.
func startCopiedVM(s *sim.Story) copiedVM { return startWithCopy(s, sim.ImageVM()) }

func startWithCopy(s *sim.Story, spec *blixardv1.VMSpec) copiedVM {
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	spec.Copies = 2
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "a", spec)

	c := copiedVM{Story: s}
	c.writer = s.ByID(c.volume().NodeId)
	c.mirror = s.ByID(c.volume().Copies[0].NodeId)
	s.Until("the Add", time.Minute, func() bool {
		file := c.writer.Volumes[c.volume().Uid]
		if file == nil || file.Blocks == nil {
			return false
		}
		return file.Blocks.Report().Change.GetKind() == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD
	})
	return c
}

// A guest under cloud-hypervisor writes to a disk with copies, and moves live several times.
func cloudHypervisorMigratesWithCopies(s *sim.Story) {
	spec := sim.NixVM()
	spec.GetNixos().Disks = []*blixardv1.NixosDisk{{Path: "a.img", SizeBytes: 64 * blixardv1.MiB}}
	c := startWithCopy(s, spec)
	for range 5 {
		s.Wait(10 * time.Second)
		c.awaitInSync()
		s.AwaitRunning("a")
		startMigration(s)
		awaitMigrated(s)
	}
}

func (c copiedVM) volume() *logv1.ClusterVolume { return world.SortedValues(c.Newest.Volumes)[0] }

func (c copiedVM) hasInSyncMirror() bool { return len(c.Newest.VMs["a"].CopyNodes) > 0 }

func (c copiedVM) awaitInSync() {
	c.Until("the in-sync copies change", 10*time.Minute, c.hasInSyncMirror)
}

func (c copiedVM) awaitOutOfSync() {
	c.Until("the in-sync copies change", 10*time.Minute, func() bool { return !c.hasInSyncMirror() })
}

// forgeReport proposes an inventory delta in the name of a host, in its present epoch.
func (c copiedVM) forgeReport(m *world.Machine, delta *logv1.InventoryDelta) {
	host := c.Newest.Nodes[m.ID].Host
	report := &logv1.HostReportOp{NodeId: m.ID, BootId: host.BootId, Epoch: host.Epoch, Volumes: delta}
	c.Clients.Forge(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: report}})
}

func (c copiedVM) cutStreams() { c.Net.Cut[world.Link{From: c.writer.Index, To: c.mirror.Index}]++ }

func (c copiedVM) finish() {
	clear(c.Net.Cut)
	c.Heal()
	c.CheckEnd()
}

// The late proposal of an old leader has an Add, and the writer has stopped counting that copy.
func delayAdd(s *sim.Story) {
	c := startCopiedVM(s)
	volume := c.volume()
	withAdd := proto.CloneOf(c.fileOn(c.writer).Report())
	delta := &logv1.InventoryDelta{
		Revision: volume.DesiredRevision,
		Changed:  []*logv1.VolumeReport{{Uid: volume.Uid, SizeMib: volume.Spec.SizeMib, Replication: withAdd}},
	}

	c.writer.Daemon.Pause()
	c.cutStreams()
	s.Wait(6 * time.Second)
	s.Do(&client.Operation{Verb: client.SetSettings, Settings: &logv1.Settings{CatchUpMib: 7}})
	c.writer.Daemon.Resume()
	s.Wait(20 * time.Second)

	delta.Sequence = s.Newest.Nodes[c.writer.ID].Host.VolumeSequence + 1
	c.forgeReport(c.writer, delta)
	s.Wait(time.Second)
	c.finish()
}

// A mirror's file is lost and created again, while the writer's daemon is paused with an open Add.
func replaceCopyDuringAdd(s *sim.Story) {
	c := startCopiedVM(s)
	old := c.volume().Copies[0].CopyId
	c.writer.Daemon.Pause()
	c.mirror.DestroyVolume(c.volume().Uid)
	c.mirror.Daemon.RetryReconcile()

	isNew := func(other *logv1.VolumeCopy) bool { return other.CopyId != old && other.GetMirror().IsCreated() }
	s.Until("a new copy", time.Minute, func() bool { return slices.ContainsFunc(c.volume().Copies, isNew) })

	c.writer.Daemon.Resume()
	c.awaitInSync()
	c.finish()
}

// Syncs of the mirror fail: while the guest writes, and in the first comparison after a kill of the block server.
func failSyncs(s *sim.Story) {
	c := startCopiedVM(s)
	for range 30 {
		c.awaitInSync()
		s.AwaitRunning("a")
		s.ArmFailpoint(c.mirror, "SyncFails")
		s.Wait(10 * time.Second)

		c.fileOn(c.writer).Session.Kill()
		s.ArmFailpoint(c.mirror, "SyncFails")
		s.MustDo(client.Restart, "a", nil)
		s.Wait(5 * time.Second)
	}
	c.finish()
}

// The disk under the VM hangs repeatedly, so the VM goes back and forth between its two hosts.
func hangWriters(s *sim.Story) {
	c := startCopiedVM(s)
	for range 6 {
		c.awaitInSync()
		_, hung := s.AwaitRunning("a")

		s.Inject(fault.HostHung{Node: hung.Number(), For: 2 * time.Minute})
		s.Until("the VM runs on the other host", 2*time.Minute, func() bool {
			_, host := s.Running("a")
			return host != nil && host != hung
		})
		s.Wait(2 * time.Minute)
	}
	c.finish()
}
