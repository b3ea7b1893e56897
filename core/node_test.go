package core

import (
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// testCluster is a small test cluster with a perfect network, instant disks and hypervisors that never
// fail. The simulator covers faults.
type testCluster struct {
	t            *testing.T
	now          int64
	nodes        map[uint64]*testNode
	request      uint64
	replies      map[uint64]Reply
	cut          map[uint64]bool
	missesGrants map[uint64]bool // the hosts that no Grant reaches
}

type testNode struct {
	node   *Node
	disk   [Tables]map[string][]byte
	vms    map[string]vmm.Report
	pages  map[string]shim.Page
	opened recording
}

// recording holds the arguments of Open, and all inputs and outputs since then.
type recording struct {
	cfg     Config
	image   DiskContents
	at      Time
	lines   [][]byte
	outputs []string
}

func (v *testCluster) diskImage(w *testNode) (img DiskContents) {
	for t := range w.disk {
		var keys []string
		for k := range w.disk[t] {
			keys = append(keys, k)
		}
		slices.Sort(keys)
		for _, k := range keys {
			img[t] = append(img[t], KV{[]byte(k), w.disk[t][k]})
		}
	}
	return img
}

func (w *testNode) writeBatch(b Batch) {
	for _, op := range b.Ops {
		t := w.disk[op.Table]
		switch {
		case op.Range:
			for k := range t {
				if k >= string(op.Key) && (len(op.End) == 0 || k < string(op.End)) {
					delete(t, k)
				}
			}
		case op.Value == nil:
			delete(t, string(op.Key))
		default:
			t[string(op.Key)] = op.Value
		}
	}
}

func newTestCluster(t *testing.T) *testCluster {
	return &testCluster{t: t, now: 1000 * second, nodes: map[uint64]*testNode{}, replies: map[uint64]Reply{}, cut: map[uint64]bool{}, missesGrants: map[uint64]bool{}}
}

func (v *testCluster) currentTime() Time { return Time{Boot: v.now, Wall: v.now} }

func (v *testCluster) addNode(id uint64, b Batch) {
	w := &testNode{vms: map[string]vmm.Report{}, pages: map[string]shim.Page{}}
	for t := range w.disk {
		w.disk[t] = map[string][]byte{}
	}
	w.writeBatch(b)
	v.nodes[id] = w
	v.openNode(id)
}

// usualFacts returns the facts of each host of a testCluster.
func usualFacts() *logv1.HostFacts {
	return &logv1.HostFacts{
		Capacity:    &logv1.Resources{Vcpus: 4, MemoryMib: 4096, DiskMib: 10000},
		Hypervisors: []*logv1.HypervisorFact{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS}},
		HoldsForks:  true,
		Freezes:     true,
	}
}

func (v *testCluster) openNode(id uint64) { v.openNodeWithFacts(id, usualFacts()) }

func (v *testCluster) openNodeWithFacts(id uint64, facts *logv1.HostFacts) {
	w := v.nodes[id]
	w.opened = recording{cfg: Config{Seed: id<<32 + uint64(v.now), BootID: "boot"}, image: v.diskImage(w), at: v.currentTime()}
	n, err := Open(w.opened.cfg, w.opened.image, w.opened.at)
	if err != nil {
		v.t.Fatal(err)
	}
	w.node = n
	inv := Observed{Inventory: true, Facts: facts}
	for _, r := range w.vms {
		inv.Reports = append(inv.Reports, r)
	}
	for _, p := range w.pages {
		inv.Pages = append(inv.Pages, p)
	}
	v.stepNode(id, inv)
}

func (v *testCluster) stepNode(id uint64, in Input) {
	w := v.nodes[id]
	if w.node == nil {
		return
	}
	line, err := Encode(v.currentTime(), in)
	if err != nil {
		v.t.Fatal(err)
	}
	out, err := w.node.Step(v.currentTime(), in)
	if err != nil {
		v.t.Fatal(err)
	}
	w.opened.lines = append(w.opened.lines, line)
	w.opened.outputs = append(w.opened.outputs, describeOutput(out))
	for _, r := range out.Replies {
		v.replies[r.ID] = r
	}
	for _, m := range out.Messages {
		e := proto.Clone(m.Pack()).(*logv1.Envelope)
		if m.State != nil {
			e.Snapshot = encodeMessage(m.State.Encode())
		}
		isLost := v.cut[id] || v.cut[m.To] || (v.missesGrants[m.To] && e.GetGrant() != nil)
		if v.nodes[m.To] != nil && !isLost {
			r, err := Unpack(e)
			if err != nil {
				v.t.Fatal(err)
			}
			r.Sender.Key = w.node.id.Key
			v.stepNode(m.To, r)
		}
	}
	for _, a := range out.Actions {
		v.executeAction(id, a)
	}
	if out.Write != nil {
		w.writeBatch(*out.Write)
		v.stepNode(id, Wrote{out.Write.Seq})
	}
}

// describeOutput formats an output for comparison.
func describeOutput(out Output) string {
	s := ""
	if out.Write != nil {
		s = fmt.Sprintf("write %d:", out.Write.Seq)
		for _, op := range out.Write.Ops {
			s += fmt.Sprintf(" %v %x=%x", op.Table, op.Key, op.Value)
		}
	}
	for _, m := range out.Messages {
		s += fmt.Sprintf(" to %d %x", m.To, encodeMessage(m.Pack()))
	}
	for _, a := range out.Actions {
		s += fmt.Sprintf(" %v %v %v", a.ID, a.Verb, a.Instance)
	}
	for _, r := range out.Replies {
		s += fmt.Sprintf(" reply %d %x", r.ID, encodeMessage(r.Response))
	}
	return s
}

func (v *testCluster) executeAction(id uint64, a vmm.Action) {
	w := v.nodes[id]
	uid := a.Instance.UID
	o := Observed{Done: []vmm.Done{{Action: a.ID, UID: uid}}}
	r := w.vms[uid]
	switch a.Verb {
	case vmm.Start:
		r = vmm.Report{Instance: a.Instance, Liveness: vmm.Alive, Lease: a.Assignment.Lease, LeaseMs: a.Assignment.LeaseMs, Epoch: a.Host.Epoch, Ready: true, RunGeneration: a.Assignment.RunGeneration}
	case vmm.Rebind:
		r.Lease = a.Assignment.Lease
		r.LeaseMs = a.Assignment.LeaseMs
		r.Epoch = a.Host.Epoch
	case vmm.Stop, vmm.Kill:
		r.Liveness = vmm.Down
		r.Exit = &vmm.Exit{Reason: "Exited"}
	case vmm.Remove:
		r = vmm.Report{Instance: a.Instance}
	case vmm.ProbeMachines:
		for _, probe := range a.MachineProbes {
			if !v.cut[id] && !v.cut[probe.NodeId] { // a machine answers without its daemon
				v.stepNode(id, Observed{Reachable: []uint64{probe.NodeId}})
			}
		}
		return
	case vmm.Extend:
		for _, ms := range a.Unused {
			delete(w.pages, shim.PageName(shim.Page{Host: a.Host, Lease: uint64(ms) * milli}))
		}
		for _, l := range a.Leases {
			p := shim.Page{Host: a.Host, Lease: uint64(l.Length) * milli, Deadline: uint64(l.Deadline)}
			name := shim.PageName(p)
			w.pages[name] = p
		}
		return
	}
	if a.Verb != vmm.Build {
		w.vms[uid] = r
		o.Reports = append(o.Reports, r)
	}
	v.stepNode(id, o)
}

// runFor lets time pass.
func (v *testCluster) runFor(d int64) {
	for end := v.now + d; v.now < end; {
		v.now += 100 * milli
		for _, id := range v.nodeIDs() {
			v.stepNode(id, Tick{})
		}
	}
}

func (v *testCluster) nodeIDs() (ids []uint64) {
	for id := range v.nodes {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// doCommand sends a command to a node and waits for the response.
func (v *testCluster) doCommand(id uint64, cmd *logv1.Command) *logv1.Response {
	v.t.Helper()
	v.request++
	cmd.RequestId = fmt.Sprintf("0-%032d", v.request)
	return v.awaitReply(id, Request{Command: cmd}).Response
}

func (v *testCluster) awaitReply(id uint64, r Request) Reply {
	v.t.Helper()
	v.request++
	r.ID = v.request
	v.stepNode(id, r)
	for range 400 {
		if reply, ok := v.replies[r.ID]; ok {
			return reply
		}
		v.runFor(100 * milli)
	}
	v.t.Fatal("no answer")
	return Reply{}
}

func (v *testCluster) createVM(id uint64, name string) *logv1.VM {
	v.t.Helper()
	resp := v.doCommand(id, &logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: &blixardv1.VMSpec{
		Source:     &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}}},
		OnHostLoss: blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE,
	}}}})
	if resp.Error != nil {
		v.t.Fatal(resp.Error)
	}
	return resp.GetVm()
}

func (v *testCluster) readVM(id uint64, name string) *logv1.VM {
	v.t.Helper()
	r := v.awaitReply(id, Request{VM: name})
	if r.VMDetails == nil {
		v.t.Fatalf("no answer to a read: %v", r.Error)
	}
	return r.VMDetails.VM
}

var threeNodeNames = []string{"n1", "n2", "n3"}

// newThreeNodes starts three servers that are also hosts. n1 has the id 1, and leads.
func newThreeNodes(t *testing.T) *testCluster {
	v := newTestCluster(t)
	id := Identity{ClusterID: "c", Generation: 1, Name: "n1", Address: "a1", Server: true, Host: true}
	b, err := Bootstrap(id, BootstrapConfig{}, v.currentTime())
	if err != nil {
		t.Fatal(err)
	}
	v.addNode(1, b)
	v.runFor(5 * second)
	for i := 2; i <= 3; i++ {
		name := fmt.Sprintf("n%d", i)
		resp := v.doCommand(1, &logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: name, Address: name, Server: true, Host: true, MaxClusterVersion: cluster.MaxClusterVersion}}})
		if resp.Error != nil {
			t.Fatal(resp.Error)
		}
		id.ID = resp.GetNode().Id
		id.Name = name
		id.Address = name
		b, err := Join(id, v.nodes[1].node.Status().Servers)
		if err != nil {
			t.Fatal(err)
		}
		v.addNode(id.ID, b)
		v.runFor(5 * second)
	}
	return v
}

// mustDo is doCommand for a command that must succeed.
func (v *testCluster) mustDo(id uint64, cmd *logv1.Command) {
	v.t.Helper()
	if resp := v.doCommand(id, cmd); resp.Error != nil {
		v.t.Fatalf("%v: got the error %v, want success", cmd, resp.Error)
	}
}

// createSixVMs creates vm0 to vm5, through each of three servers in turn, and gives them time to start.
func (v *testCluster) createSixVMs() (vms []*logv1.VM) {
	v.t.Helper()
	for i := range 6 {
		vms = append(vms, v.createVM(v.nodeIDs()[i%3], fmt.Sprint("vm", i)))
	}
	v.runFor(second)
	return vms
}

func TestVMsAreSpreadOverAllHosts(t *testing.T) {
	v := newThreeNodes(t)

	var hosts []uint64
	for _, vm := range v.createSixVMs() {
		hosts = append(hosts, vm.Placement.NodeId)
	}

	slices.Sort(hosts)
	expectEqual(t, "the hosts with VMs", slices.Compact(hosts), v.nodeIDs())
}

func TestVMRunsWhicheverServerHasCreatedIt(t *testing.T) {
	v := newThreeNodes(t)

	for i, vm := range v.createSixVMs() {
		server := v.nodeIDs()[i%3]
		expectEqual(t, "the phase of "+vm.Name, v.readVM(server, vm.Name).GetStatus().GetPhase(), logv1.Phase_PHASE_RUNNING)
	}
}

func TestFollowersReachTheStateOfTheLeader(t *testing.T) {
	v := newThreeNodes(t)

	v.createSixVMs()

	want := v.nodes[v.byName(t, "n1")].node.View()
	for _, name := range []string{"n2", "n3"} {
		got := v.nodes[v.byName(t, name)].node.View()
		expectEqual(t, "the revision of "+name, got.Revision(), want.Revision())
		expectEqual(t, "the hash of the state of "+name, got.Hash(), want.Hash())
	}
}

func TestVMDeletedThroughOneFollowerIsGoneOnAnother(t *testing.T) {
	v := newThreeNodes(t)
	v.createSixVMs()

	v.mustDo(v.byName(t, "n3"), &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "vm0"}}})
	v.runFor(2 * second)

	expectEqual(t, "vm0 on n2", v.readVM(v.byName(t, "n2"), "vm0"), nil)
}

func TestReplayReproducesOutputs(t *testing.T) {
	// Election timeouts are Raft's only use of randomness.
	random := rand.Reader
	defer func() { rand.Reader = random }()
	rand.Reader = zero{}
	v := newThreeNodes(t)
	v.createVM(1, "web")
	v.runFor(5 * second)
	for _, id := range v.nodeIDs() {
		r := v.nodes[id].opened
		n, err := Open(r.cfg, r.image, r.at)
		if err != nil {
			t.Fatal(err)
		}
		for i, line := range r.lines {
			at, in, err := Decode(line)
			if err != nil {
				t.Fatal(err)
			}
			out, err := n.Step(at, in)
			if err != nil {
				t.Fatal(err)
			}
			if got := describeOutput(out); got != r.outputs[i] {
				t.Fatalf("node %d, input %d (%s): said\n%s\nthen\n%s", id, i, line, r.outputs[i], got)
			}
		}
		if len(r.lines) < 100 {
			t.Fatalf("only %d inputs", len(r.lines))
		}
	}
}

type zero struct{}

func (zero) Read(p []byte) (int, error) { clear(p); return len(p), nil }

func TestRestartFromDiskKeepsVMs(t *testing.T) {
	v := newThreeNodes(t)
	for i := range 50 {
		v.createVM(1, fmt.Sprintf("vm%d", i))
	}
	for _, id := range v.nodeIDs() {
		v.nodes[id].node = nil
	}
	for _, id := range v.nodeIDs() {
		v.openNode(id)
	}
	v.runFor(10 * second)
	for i := range 50 {
		if vm := v.readVM(1, fmt.Sprintf("vm%d", i)); vm == nil {
			t.Fatalf("vm%d is gone", i)
		}
	}
}

// specOfSize returns the spec of a NixOS VM whose only module has a size in bytes.
func specOfSize(size int) *blixardv1.VMSpec {
	text := "{ }"
	text += strings.Repeat(" ", size-len(text))

	module := &blixardv1.NixosModule{Source: &blixardv1.NixosModule_Inline{Inline: text}}
	return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Modules: []*blixardv1.NixosModule{module}}}}
}

// The state is written in batches of FlushBytes, but the changes of one entry can't be divided.
func TestEntryLargerThanBatchSurvivesRestart(t *testing.T) {
	v := newThreeNodes(t)
	large := &logv1.CreateVMOp{Name: "large", Spec: specOfSize(record.CurrentLimits().FlushBytes)}
	v.mustDo(1, &logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: large}})
	v.runFor(2 * second)

	// The large entry must not keep a later one from the disk either.
	v.createVM(1, "later")
	v.runFor(2 * second)

	for _, id := range v.nodeIDs() {
		v.nodes[id].node = nil
	}
	for _, id := range v.nodeIDs() {
		v.openNode(id)
	}
	v.runFor(10 * second)

	for _, name := range []string{"large", "later"} {
		expectEqual(t, "the VM "+name+" exists after the restart", v.readVM(1, name) != nil, true)
	}
}

func TestOpenFillsInDefaults(t *testing.T) {
	r := newRig(t)
	r.cfg = Config{Seed: rigSeed}
	r.expect(r.open().node.cfg, Config{Seed: rigSeed, Tick: 100 * milli, ElectionTicks: 10, HeartbeatTicks: 1, KeepEntries: 10_000, MaxClusterVersion: cluster.MaxClusterVersion})
	r.cfg = Config{Seed: rigSeed, Tick: 5, ElectionTicks: 30, HeartbeatTicks: 2, KeepEntries: 8, MaxClusterVersion: rigVersion}
	r.expect(r.lead().node.cfg, r.cfg)
	r.expectNone(r.tick().sent(raftpb.MsgHeartbeat))
	r.expect(r.tick().recipients(raftpb.MsgHeartbeat), peerID, thirdID)
}

func TestTablesHaveNames(t *testing.T) {
	newRig(t).expect(fmt.Sprint(Meta, Log, State), "meta log state")
}

func TestServerIgnoresMessagesThatAreNotForIt(t *testing.T) {
	runCases(t, map[string]func(*Receive){
		"no envelope":      func(in *Receive) { in.Envelope = nil },
		"other cluster":    func(in *Receive) { in.Envelope.ClusterId = "other" },
		"other generation": func(in *Receive) { in.Envelope.Generation-- },
		"other recipient":  func(in *Receive) { in.Envelope.To = thirdID },
		"other key":        func(in *Receive) { in.Sender.Key = "key13" },
		"other sender":     func(in *Receive) { in.Raft.From = proto.Uint64(thirdID) },
		"local message":    func(in *Receive) { in.Raft.Type = raftpb.MsgHup.Enum() },
		"grant": func(in *Receive) {
			in.Raft = nil
			in.Envelope.Body = &logv1.Envelope_Grant{Grant: &logv1.Grant{}}
		},
		"heartbeat of another node": func(in *Receive) {
			in.Raft = nil
			in.Envelope.Body = &logv1.Envelope_Heartbeat{Heartbeat: hostHeartbeat()}
		},
		"Raft beside a heartbeat": func(in *Receive) {
			in.Envelope.From = strangerID
			in.Raft.From = proto.Uint64(strangerID)
			in.Envelope.Body = &logv1.Envelope_Heartbeat{Heartbeat: hostHeartbeat()}
		},
	}, func(r *rig, spoil func(*Receive)) {
		in := r.open().raftFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{})
		spoil(&in)
		r.expect(r.step(in).out, Output{})
	})
}

func TestNodeIgnoresInputsOfRoleThatItLacks(t *testing.T) {
	r := newRig(t).follow()
	r.expect(r.step(Shutdown{Cancel: true}).out, Output{})
	r.expect(r.step(Observed{Inventory: true}).out, Output{})

	r.expect(r.startHost().step(Shutdown{Cancel: true}).out, Output{})
	for _, in := range []Input{
		PeerLost{peerID}, SnapshotSent{To: peerID}, r.raftFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{}),
		r.envelopeFrom(peerID, &logv1.Envelope{Body: &logv1.Envelope_Heartbeat{Heartbeat: &logv1.Heartbeat{NodeId: peerID}}}),
		r.envelopeFrom(peerID, &logv1.Envelope{Body: &logv1.Envelope_Forward{Forward: &logv1.Forward{Commands: []*logv1.Command{cordonCommand(1)}}}}),
	} {
		r.expect(r.step(in).out, Output{})
	}
	r.step(Request{ID: 31}).expectFailure(31, logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "not a server", "ask a server")
	r.expect([]any{r.node.View(), r.node.State(), r.node.Leads()}, nil, nil, 0)
}

func TestHostStoresTheNewestListOfServers(t *testing.T) {
	runCases(t, map[string]func(*logv1.Node){
		"id":      func(n *logv1.Node) { n.Id++ },
		"name":    func(n *logv1.Node) { n.Name = "renamed" },
		"address": func(n *logv1.Node) { n.Address = "moved" },
		"state":   func(n *logv1.Node) { n.Server = learner },
	}, func(r *rig, change func(*logv1.Node)) {
		offer := func(list []*logv1.Node, revision uint64) *Batch {
			return r.wait(defaultRenew).step(Observed{Inventory: true}).answer(&logv1.Grant{Servers: list, ServersRevision: revision}).out.Write
		}
		changed := threeVoters()
		change(changed[2])
		r.startHost().slowDisk = true
		r.expectNone([]*Batch{offer(threeVoters(), 210), offer(changed, 209), offer(nil, 211)})
		r.expect(offer(changed, 210).Seq, 1)
		r.expectNone([]*Batch{offer(changed[1:2], 220), r.step(Wrote{0}).out.Write})
		r.expectNone(r.step(r.finishWrite()).step(r.finishWrite()).out.Write)
		r.restart().expectNone(offer(threeVoters(), 219))
		r.expect(r.node.Status().Servers, changed[1])
	})
}

func TestHostUsesConfiguredServersUntilItHasStoredOnes(t *testing.T) {
	r := newRig(t)
	r.expectNone(r.join(r.host).step(Observed{Inventory: true}).out.Messages)
	r.cfg.Servers = threeVoters()[2:]
	r.cfg.Address = "moved"
	m := r.restart().step(Observed{Inventory: true}).lastHeartbeat
	r.expect([]any{m.To, m.Address, m.Key, r.sentHeartbeat().Address}, thirdID, r.third.Address, r.third.Key, "moved")
	r.expect(r.join(r.host, r.peer).node.Status().Servers, r.peer)
}

func TestStatusOfServer(t *testing.T) {
	r := newRig(t).open()
	want := Status{Identity: r.id, Term: diskTerm, Committed: diskRevision, Applied: diskRevision, Servers: threeVoters()}
	r.expect(r.node.Status(), want)
	r.slowDisk = true
	want.Leader = peerID
	want.Quorum = true
	want.Committed = diskRevision + 1
	r.expect(r.replicate(cordonCommand(1)).node.Status(), want)
	r.slowDisk = false
	want.Leader = selfID
	want.Leading = true
	want.Term = leaderTerm
	want.Applied = diskRevision + 1
	want.Counts.LeaderChanges = 2
	want.LeaderTime.Term = leaderTerm
	want.LeaderTime.Logged = 77 * second
	r.expect(r.step(r.finishWrite()).campaign().node.Status(), want)
}

func TestStatusOfHost(t *testing.T) {
	r := newRig(t).runHost().renew().wait(milli).answer(&logv1.Grant{LeaderId: thirdID, Refusal: "why"})
	want := Status{Identity: r.id, Leader: thirdID, Quorum: true, Servers: threeVoters(), Epoch: rigEpoch, Granted: true, Refusal: "why"}
	want.LeaderTime.Age = 3501*milli - 1
	want.LeaderAskedAt = r.node.host.grantedHeartbeatAt
	r.expect(r.wait(3*refusedRetryInterval-1).tick().node.Status(), want)
	r.expect(r.wait(1).tick().node.Status().Refusal, "")
	r.expect(r.wait(shortMs*milli).tick().node.Status().Quorum, false)
}
