package core

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// largeCluster has one server, and hosts with ten VMs and room for 21 more. The hosts differ in their
// labels and in their memory, as real ones do.
type largeCluster struct {
	testing.TB
	state *cluster.State
	hosts []uint64
}

const hostsPerRack = 40

var (
	largeKernel = &blixardv1.ImageRef{Digest: strings.Repeat("a", 64), SizeBytes: 1}
	largeServer = Identity{ClusterID: "c", Generation: 1, ID: cluster.FirstID, Name: "server", Address: "server:1", Key: "server", Server: true}
)

// BenchmarkLargeCluster measures the table in docs/dev/benchmarks.md.
func BenchmarkLargeCluster(b *testing.B) {
	for _, hosts := range []int{10, 1000, 10_000} {
		b.Run(fmt.Sprint("hosts=", hosts), func(b *testing.B) {
			before := liveBytes()
			c := newLargeCluster(b, hosts)
			b.Logf("the state has %d bytes in memory", liveBytes()-before)
			c.measureCreates()
			c.measureHostChanges()
			c.measureLeader()
			c.measureSnapshot()
		})
	}
}

func TestPushOfRoutesIsSpreadOverSteps(t *testing.T) {
	const (
		hosts       = 300
		mostPerStep = 200
	)
	c := newLargeCluster(t, hosts)
	n := c.open(firstBatch(largeServer, c.state))
	c.step(n, Tick{})
	c.step(n, Tick{})
	c.makePushDue(n.server.leading, 1)

	inFirstStep := len(c.step(n, nil))
	expectBetween(t, "the pushes of the first step", inFirstStep, 1, mostPerStep)

	n.now.Boot += tablePushBurst
	inSecondStep := len(c.step(n, nil))
	expectEqual(t, "the pushes of both steps", inFirstStep+inSecondStep, hosts)
}

// makePushDue puts a leader into the state after a change of the network table: no push has begun, no
// pause is left, and each host lacks the rows of the last revisions.
func (c *largeCluster) makePushDue(l *leader, revisions uint64) {
	l.pushedTable = 0
	l.pushedHost = 0
	l.nextTablePushAt = 0

	known := c.state.Revision() - revisions
	cursor := &logv1.NetworkCursor{Rows: known, Removals: known}
	for _, view := range l.hosts {
		view.networkCursor = cursor
	}
}

func liveBytes() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func newLargeCluster(tb testing.TB, hosts int) *largeCluster {
	c := &largeCluster{TB: tb, state: cluster.New()}
	c.apply(&logv1.Command{Op: &logv1.Command_Init{Init: &logv1.InitOp{
		ClusterId: "c", Generation: 1, Settings: record.DefaultSettings(), NetworkCidr: "10.0.0.0/14",
		Node: &logv1.AddNodeOp{Name: largeServer.Name, Address: largeServer.Address, Key: largeServer.Key, Server: true, MaxClusterVersion: cluster.MaxClusterVersion},
	}}})
	c.state.Reconfigure(2, 1, []uint64{cluster.FirstID}, nil, nil)
	c.apply(&logv1.Command{Op: &logv1.Command_AnnounceArtifact{AnnounceArtifact: &logv1.AnnounceArtifactOp{Digest: largeKernel.Digest, Size: 1, NodeId: cluster.FirstID}}})
	for i := range hosts {
		c.hosts = append(c.hosts, c.addHost(i))
	}
	for i := range 10 * hosts {
		c.create(fmt.Sprint("vm", i), "Placed", nil)
	}
	c.state = c.state.ReadOnlyCopy()
	return c
}

func (c *largeCluster) apply(cmd *logv1.Command) *logv1.Response {
	resp := c.state.Apply(c.state.Revision()+1, 1, cmd)
	c.state.Changes()
	if resp.Error != nil {
		c.Fatal(resp.Error)
	}
	return resp
}

// finishPlacing applies the entries that a leader proposes while VMs wait.
func (c *largeCluster) finishPlacing() {
	for c.state.NeedsPlaceOp() {
		c.apply(&logv1.Command{Op: &logv1.Command_Place{Place: &logv1.PlaceOp{}}})
	}
}

func (c *largeCluster) addHost(i int) uint64 {
	name := fmt.Sprint("h", i)
	zone := "east"
	disk := "ssd"
	if i%2 == 1 {
		zone = "west"
		disk = "hdd"
	}
	add := &logv1.AddNodeOp{Name: name, Address: name + ":1", Key: name, Host: true, MaxClusterVersion: cluster.MaxClusterVersion}
	id := c.apply(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: add}}).GetNode().Id
	c.apply(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{NodeId: id, BootId: "boot", Facts: &logv1.HostFacts{
		Capacity: &logv1.Resources{Vcpus: 64, MemoryMib: 32<<10 - 1 - uint64(i%100), DiskMib: 1 << 20}, HoldsForks: true,
		Hypervisors: []*logv1.HypervisorFact{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU}},
		Labels:      map[string]string{"name": name, "rack": fmt.Sprint(i / hostsPerRack), "zone": zone, "disk": disk},
	}}}})
	network := &logv1.HostNetwork{Mode: logv1.NetworkMode_NETWORK_MODE_ROOT, PublicKey: fmt.Appendf(nil, "%32s", name), Port: 1,
		Addresses: []string{fmt.Sprintf("172.16.%d.%d/16", i/250, 1+i%250)}, Routes: []string{"172.16.0.0/16"}}
	c.apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: id, BootId: "boot", Epoch: 1, Network: network}}})
	return id
}

// create creates a VM in the default network, and checks the reason of its status.
func (c *largeCluster) create(name, reason string, edit func(*blixardv1.VMSpec)) {
	spec := &blixardv1.VMSpec{Vcpus: 1, MemoryBytes: 1024 << 20, Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Kernel: largeKernel}}}
	if edit != nil {
		edit(spec)
	}
	vm := c.apply(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: spec}}}).GetVm()
	if vm.Status.Reason != reason {
		c.Fatalf("%s has the status %v, want %s", name, vm.Status, reason)
	}
}

func (c *largeCluster) fork(b testing.TB) *largeCluster {
	return &largeCluster{b, c.state.Fork(), c.hosts}
}

// threadTime returns the CPU time of the thread, which other programs and background garbage collection don't affect.
func threadTime() int64 {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t) // this clock always exists
	return t.Nano()
}

// measure runs op as a benchmark. Each series of ops gets its own copy of the cluster, so that the cluster keeps its size.
func (c *largeCluster) measure(name string, series int, op func(c *largeCluster, i int)) {
	c.TB.(*testing.B).Run(name, func(b *testing.B) {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		b.ReportAllocs()
		var own *largeCluster
		start := threadTime()
		for i := 0; b.Loop(); i++ {
			if i%series == 0 {
				own = c.fork(b)
			}
			op(own, i%series)
		}
		b.ReportMetric(float64(threadTime()-start)/float64(b.N), "cpu-ns/op")
	})
}

func (c *largeCluster) measureCreates() {
	measure := func(name, reason string, edit func(*blixardv1.VMSpec)) {
		c.measure("create/"+name, 100, func(c *largeCluster, i int) { c.create(fmt.Sprint("new", i), reason, edit) })
	}
	measure("placed", "Placed", nil)
	lastRack := fmt.Sprint((len(c.hosts) - 1) / hostsPerRack)
	measure("in-rack", "Placed", func(s *blixardv1.VMSpec) { s.Require = map[string]string{"rack": lastRack} })
	port := uint32(0)
	measure("with-port", "Placed", func(s *blixardv1.VMSpec) {
		port++
		s.Interfaces = []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{{HostPort: 2000 + port%100, GuestPort: 80}}}}
	})
	measure("no-room", "NoHostFits", func(s *blixardv1.VMSpec) { s.MemoryBytes = (30 << 10) * blixardv1.MiB })
	measure("too-large", string(vocab.NoHostCan), func(s *blixardv1.VMSpec) { s.MemoryBytes = (40 << 10) * blixardv1.MiB })
	measure("no-label", string(vocab.NoHostCan), func(s *blixardv1.VMSpec) { s.Require = map[string]string{"zone": "mars"} })
	measure("no-label-pair", string(vocab.NoHostCan), func(s *blixardv1.VMSpec) { s.Require = map[string]string{"zone": "east", "disk": "hdd"} })
	measure("no-hypervisor", string(vocab.NoHostCan), func(s *blixardv1.VMSpec) { s.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER })
}

func (c *largeCluster) measureHostChanges() {
	c.measure("join", 10, func(c *largeCluster, i int) { c.addHost(len(c.hosts) + i) })
	c.measure("join-and-remove", 10, func(c *largeCluster, _ int) {
		name := c.state.Node(c.addHost(len(c.hosts))).Name
		c.apply(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: name}}})
	})
	c.measure("create-network", 1, func(c *largeCluster, _ int) {
		c.apply(&logv1.Command{Op: &logv1.Command_CreateNetwork{CreateNetwork: &logv1.CreateNetworkOp{Name: "shop"}}})
	})
	c.measure("add-floating-address", 1, func(c *largeCluster, _ int) {
		c.apply(&logv1.Command{Op: &logv1.Command_AddFloatingAddress{AddFloatingAddress: &logv1.AddFloatingAddressOp{Address: "172.16.200.1"}}})
	})
	c.measure("move", 1, func(c *largeCluster, _ int) {
		c.apply(&logv1.Command{Op: &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: "vm0", Offline: true}}})
	})
	c.measure("drain", 1, func(c *largeCluster, _ int) {
		c.apply(&logv1.Command{Op: &logv1.Command_Drain{Drain: &logv1.DrainOp{Name: "h0"}}})
	})
	draining := c.fork(c.TB)
	for i := range len(c.hosts) / 10 {
		if i%10 == 0 {
			draining.apply(&logv1.Command{Op: &logv1.Command_Drain{Drain: &logv1.DrainOp{Name: fmt.Sprint("h", i)}}})
		}
		draining.apply(&logv1.Command{Op: &logv1.Command_CreateNetwork{CreateNetwork: &logv1.CreateNetworkOp{Name: fmt.Sprint("net", i)}}})
	}
	draining.finishPlacing()
	draining.state = draining.state.ReadOnlyCopy()
	draining.measure("create-another-network", 1, func(c *largeCluster, _ int) {
		c.apply(&logv1.Command{Op: &logv1.Command_CreateNetwork{CreateNetwork: &logv1.CreateNetworkOp{Name: "shop"}}})
	})
	draining.measure("delete-among-drains", 1, func(c *largeCluster, _ int) {
		c.apply(&logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "vm0"}}})
	})
	draining.measure("replan-among-drains", 1, func(c *largeCluster, _ int) { c.state.NeedsReplan(nil) })
	draining.measure("step-of-drains", 1, func(c *largeCluster, _ int) {
		c.apply(&logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "vm0"}}})
		c.finishPlacing()
	})
	c.measure("lost-rack", 1, func(c *largeCluster, _ int) {
		rack := c.hosts[:min(hostsPerRack, len(c.hosts)/2)]
		for _, id := range rack {
			c.apply(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: &logv1.SuspectOp{NodeId: id, Epoch: 1, Suspect: true}}})
		}
		for _, id := range rack {
			c.apply(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{NodeId: id, Epoch: 1, Term: 1, WaitedNs: 60 * second}}})
		}
		c.finishPlacing()
		if c.state.VM("vm0").Placement.GetNodeId() <= rack[len(rack)-1] {
			c.Fatal("vm0 has no new host")
		}
	})
	waiting := c.fork(c.TB)
	for i := range uint64(1000) { // each is smaller than the older ones, so that their failure proves nothing about it
		waiting.create(fmt.Sprint("large", i), string(vocab.NoHostCan), func(s *blixardv1.VMSpec) { s.MemoryBytes = (40<<10 - i) * blixardv1.MiB })
	}
	waiting.state = waiting.state.ReadOnlyCopy()
	waiting.measure("replan-with-1000-unfit", 1, func(c *largeCluster, _ int) { c.state.NeedsReplan(nil) })
	waiting.measure("host-change-with-1000-unfit", 1, func(c *largeCluster, _ int) {
		facts := proto.CloneOf(c.state.Node(c.hosts[0]).Host.Facts)
		facts.Capacity.DiskMib++
		report := &logv1.HostReportOp{NodeId: c.hosts[0], BootId: "boot", Epoch: 1, Facts: facts}
		c.apply(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: report}})
		c.finishPlacing()
	})
}

// open returns a node that has only the first batch on its disk.
func (c *largeCluster) open(first Batch) *Node {
	var image DiskContents
	for _, op := range first.Ops {
		if !op.Range {
			image[op.Table] = append(image[op.Table], KV{op.Key, op.Value})
		}
	}
	n, err := Open(Config{Seed: 1}, image, Time{Boot: second})
	if err != nil {
		c.Fatal(err)
	}
	return n
}

// step gives a node an input, completes its writes, and returns its messages. No lease ends, because each step takes a nanosecond.
func (c *largeCluster) step(n *Node, in Input) []Message {
	out, err := n.Step(Time{Boot: n.now.Boot + 1}, in)
	if err != nil {
		c.Fatal(err)
	}
	if out.Write != nil {
		return append(out.Messages, c.step(n, Wrote{out.Write.Seq})...)
	}
	return out.Messages
}

func (c *largeCluster) measureLeader() {
	n := c.open(firstBatch(largeServer, c.state))
	c.step(n, Tick{})
	c.step(n, Tick{})
	behind := func(vms uint64) *logv1.NetworkCursor {
		return &logv1.NetworkCursor{Rows: c.state.Revision() - vms, Removals: c.state.Revision() - vms}
	}
	const always = 1 << 62
	c.measure("sync-and-grant", always, func(c *largeCluster, i int) {
		h := c.state.Node(c.hosts[i%len(c.hosts)])
		heartbeat := &logv1.Heartbeat{NodeId: h.Id, BootId: "boot", Epoch: 1, Revision: h.Host.Revision, SnapshotRevision: 1, NetworkCursor: behind(1)}
		e := &logv1.Envelope{ClusterId: "c", Generation: 1, From: h.Id, To: cluster.FirstID, Body: &logv1.Envelope_Heartbeat{Heartbeat: heartbeat}}
		sent := c.step(n, Receive{Envelope: e, Sender: Sender{Key: h.Key}})
		if len(sent) != 1 || !sent[0].Envelope.GetGrant().GetGranted() || len(sent[0].Envelope.GetGrant().Network.GetTable().GetEndpoints()) != 1 {
			c.Fatalf("the leader has sent %v", sent)
		}
	})
	c.measure("tick", always, func(c *largeCluster, _ int) { c.step(n, Tick{}) })
	c.measure("push-100-routes", always, func(c *largeCluster, _ int) {
		l := n.server.leading
		c.makePushDue(l, 100)
		sent := len(c.step(n, nil))
		for l.pushedHost != 0 {
			l.nextTablePushAt = 0
			sent += len(c.step(n, nil))
		}
		if sent != len(c.hosts) {
			c.Fatalf("the leader has sent %d messages", sent)
		}
	})
}

// measureSnapshot also reports the size of a snapshot, and the part of the time that blocks the node's loop.
func (c *largeCluster) measureSnapshot() {
	data := logv1.Encode(c.state.Encode())
	sender := &logv1.Node{Id: 2, Address: "sender:1", Key: "sender", Server: voting}
	first, _ := Join(largeServer, []*logv1.Node{sender})
	var inLoop, installs int64
	c.measure("install-snapshot", 1, func(c *largeCluster, _ int) {
		n := c.open(first)
		in := Receive{
			Envelope: &logv1.Envelope{ClusterId: "c", Generation: 1, From: sender.Id, To: cluster.FirstID, ToStart: n.server.startNumber(), Snapshot: data},
			Raft: &raftpb.Message{
				Type: new(raftpb.MsgSnap), From: &sender.Id, To: &largeServer.ID, Term: new(uint64(1)), Snapshot: &raftpb.Snapshot{Metadata: startMeta(c.state)},
			},
			Sender: Sender{Key: sender.Key},
		}
		in.LoadSnapshot(n.Status)
		start := threadTime()
		c.step(n, in)
		if n.State().Revision() != c.state.Revision() {
			c.Fatal("the snapshot is not installed")
		}
		inLoop = inLoop + threadTime() - start
		installs = installs + 1
		c.TB.(*testing.B).ReportMetric(float64(inLoop/installs), "loop-ns/op")
		c.TB.(*testing.B).ReportMetric(float64(len(data)), "snapshot-bytes")
	})
}
