package copies

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func noLabels(*logv1.Node) map[string]string { return nil }

// Seed 300331: the drain of host 2 never ended, and the volume stayed lost.
func TestLastInSyncCopyIsPromotedOnDrainedHost(t *testing.T) {
	s := View{Generation: 1, Index: 100, Node: func(id uint64) *logv1.Node {
		n := &logv1.Node{Id: id, Host: &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE}}
		if id == 2 {
			n.Drain = &logv1.Drain{}
		}
		return n
	}, Labels: noLabels}
	for phase, want := range map[logv1.VolumePhase]uint64{logv1.VolumePhase_VOLUME_PHASE_READY: 1, logv1.VolumePhase_VOLUME_PHASE_LOST: 2} {
		v := &logv1.ClusterVolume{
			NodeId: 1, Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}, Status: &logv1.VolumeStatus{Phase: phase}, State: createdVolume,
			Replication: &logv1.Replication{}, Copies: []*logv1.VolumeCopy{{NodeId: 2, State: asMirror(&logv1.Mirror{State: inSync})}},
		}
		g := Group{Volumes: []*logv1.ClusterVolume{v}, Candidates: func(uint64, []string) iter.Seq[*logv1.Node] { return slices.Values([]*logv1.Node{}) }}
		if got := s.Plan(g)[0].Volume.NodeId; got != want {
			t.Errorf("the file on host 1 is %s, and the writer is host %d, want %d", phase, got, want)
		}
	}
}

// Seed 1122073: the host of the first volume has an orphaned file of the second, which therefore never got a mirror.
func TestGroupAvoidsHostWithOrphanedFile(t *testing.T) {
	s := View{Generation: 1, Index: 100, Labels: func(*logv1.Node) map[string]string { return nil }, Node: func(id uint64) *logv1.Node {
		h := &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE, Facts: &logv1.HostFacts{Capacity: &logv1.Resources{DiskMib: 10}}}
		if id == 1 {
			h.OrphanVolumes = []*logv1.VolumeReport{{Uid: "b"}}
		}
		return &logv1.Node{Id: id, Host: h}
	}}
	volume := func(uid string, node uint64, copies ...*logv1.VolumeCopy) *logv1.ClusterVolume {
		return &logv1.ClusterVolume{Uid: uid, NodeId: node, Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}, Replication: &logv1.Replication{}, Copies: copies}
	}
	for _, e := range s.Plan(Group{
		Volumes: []*logv1.ClusterVolume{volume("a", 1, &logv1.VolumeCopy{NodeId: 2, State: asMirror(&logv1.Mirror{State: inSync})}), volume("b", 2)},
		Candidates: func(uint64, []string) iter.Seq[*logv1.Node] {
			return slices.Values([]*logv1.Node{s.Node(1), s.Node(3)})
		},
	}) {
		if e.Volume.NodeId != 2 || On(e.Volume, 3) == nil {
			t.Errorf("the volume must be on the hosts 2 and 3: %v", e.Volume)
		}
	}
}

// planShared returns the next version of a volume that vms read. Host 3 has its writer, and hosts 1 and 2 have in-sync mirrors.
// The host with the id drained is being drained.
func planShared(drained uint64, vms ...*logv1.VM) *logv1.ClusterVolume {
	v := &logv1.ClusterVolume{
		Uid: "v", NodeId: 3, Spec: &logv1.VolumeSpec{CopyCount: 2}, Replication: &logv1.Replication{},
		Status: &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY}, State: createdVolume,
		Copies: []*logv1.VolumeCopy{
			{NodeId: 1, State: asMirror(&logv1.Mirror{State: inSync})},
			{NodeId: 2, State: asMirror(&logv1.Mirror{State: inSync})},
		},
	}
	s := View{Node: func(id uint64) *logv1.Node {
		n := &logv1.Node{Id: id, Host: &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE}}
		if id == drained {
			n.Drain = &logv1.Drain{}
		}
		return n
	}}
	readers := func(yield func(*logv1.VM, bool) bool) {
		for _, vm := range vms {
			if !yield(vm, true) {
				return
			}
		}
	}
	return s.Plan(s.NewGroup(v, nil, func(string) iter.Seq2[*logv1.VM, bool] { return readers }))[0].Volume
}

// vmOn returns a VM that is placed on host, and has a share on shareHost. Both may be 0.
func vmOn(host, shareHost uint64, run bool) *logv1.VM {
	vm := &logv1.VM{Spec: &blixardv1.VMSpec{}, Run: run, RunGeneration: 1, Deallocated: !run}
	if host != 0 {
		vm.Placement = &logv1.Placement{NodeId: host}
	}
	if shareHost != 0 {
		vm.ShareNodeId = shareHost
	}
	return vm
}

func TestOnlyAStartedVMKeepsVolumeFromTiedVM(t *testing.T) {
	tied := vmOn(0, 1, true)
	if v := planShared(0, vmOn(3, 0, false), tied); v.NodeId != 1 {
		t.Errorf("beside a stopped VM, the writer is on %d, want 1", v.NodeId)
	}
	if v := planShared(0, vmOn(3, 0, true), tied); v.NodeId != 3 {
		t.Errorf("beside a started VM, the writer is on %d, want 3", v.NodeId)
	}
}

func TestSurplusMirrorIsRetiredWhileWriterIsInUse(t *testing.T) {
	if v := planShared(0, vmOn(0, 1, true), vmOn(3, 0, true)); v.NodeId != 3 || On(v, 1).GetMirror().Retiring || !On(v, 2).GetMirror().Retiring {
		t.Errorf("got {%v}, want only the mirror on host 2 to retire", v)
	}
}

func TestOnlyMirrorThatWasNeverCompleteIsDisposable(t *testing.T) {
	for name, c := range map[string]struct {
		mirror *logv1.Mirror
		want   bool
	}{
		"it was still being filled": {&logv1.Mirror{State: outOfSync, Partial: true}, true},
		"it was in sync before":     {&logv1.Mirror{State: outOfSync, Partial: true, JoinedRevision: 60}, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			On(s.volume, cat).State = asMirror(c.mirror)
			s.enter(func(e *Edit) { e.SetWanted(2) })

			removing := On(s.volume, cat).GetRemoving()
			if removing == nil || removing.Deletion.Disposable != c.want {
				t.Errorf("the copy is {%v}, want a removal with disposable %t", On(s.volume, cat), c.want)
			}
		})
	}
}

func TestStoppedVMKeepsNoMirrorOnDrainedHost(t *testing.T) {
	if v := planShared(1, vmOn(1, 1, false), vmOn(3, 0, true)); !On(v, 1).GetMirror().Retiring || On(v, 2).GetMirror().Retiring {
		t.Errorf("got {%v}, want only the mirror on host 1 to retire", v)
	}
}

func TestVolumeStaysWithTheStoppedVMBesideIt(t *testing.T) {
	beside := vmOn(3, 0, false)
	other := vmOn(1, 1, false)
	if v := planShared(0, other, beside); v.NodeId != 3 {
		t.Errorf("got {%v}, want the writer to stay", v)
	}
}

// Host 2 has room only for the small volume. The fenced host 3 has a mirror of the large one.
func TestHostThatSufficesForOneVolumeKeepsItsCopy(t *testing.T) {
	s := View{Generation: 1, Index: 100, Settings: &logv1.Settings{CopyAbsenceMs: 1000}, Labels: noLabels, Node: func(id uint64) *logv1.Node {
		h := &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE, Facts: &logv1.HostFacts{Capacity: &logv1.Resources{DiskMib: 10}}}
		if id == 3 {
			h.EpochState = logv1.EpochState_EPOCH_STATE_FENCED
		}
		return &logv1.Node{Id: id, Host: h}
	}}
	volume := func(mib uint64, copies ...*logv1.VolumeCopy) *logv1.ClusterVolume {
		return &logv1.ClusterVolume{
			NodeId: 1, Spec: &logv1.VolumeSpec{SizeMib: mib, CopyCount: 2}, Replication: &logv1.Replication{}, Copies: copies,
			Status: &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY}, State: createdVolume,
		}
	}
	g := Group{
		Volumes:    []*logv1.ClusterVolume{volume(10_000, &logv1.VolumeCopy{NodeId: 3, State: asMirror(&logv1.Mirror{State: outOfSync})}), volume(1)},
		Candidates: func(uint64, []string) iter.Seq[*logv1.Node] { return slices.Values([]*logv1.Node{s.Node(2)}) },
	}
	for range 2 {
		for i, e := range s.Plan(g) {
			g.Volumes[i] = e.Volume
		}
		if On(g.Volumes[1], 2).GetMirror() == nil {
			t.Fatalf("host 2 has no mirror: %v", g.Volumes[1])
		}
	}
}

// The VM must stay on host 1, which responds, but can't hold the volume.
func TestHostThatCannotHoldVolumeTakesNoPlace(t *testing.T) {
	for name, c := range map[string]struct {
		host   *logv1.HostState
		mirror *logv1.Mirror
	}{
		"no space":       {host: &logv1.HostState{Allocated: &logv1.Resources{DiskMib: 10}}},
		"orphaned file":  {host: &logv1.HostState{OrphanVolumes: []*logv1.VolumeReport{{Uid: "v"}}}},
		"failing mirror": {host: &logv1.HostState{}, mirror: &logv1.Mirror{State: outOfSync, Error: "I/O error", AbsentSince: 1}},
	} {
		s := View{Generation: 1, Now: 2e9, Settings: &logv1.Settings{CopyAbsenceMs: 1000}, Labels: noLabels, Node: func(id uint64) *logv1.Node {
			h := cmp.Or(map[uint64]*logv1.HostState{1: c.host}[id], &logv1.HostState{})
			h.EpochState = logv1.EpochState_EPOCH_STATE_ACTIVE
			h.Facts = &logv1.HostFacts{Capacity: &logv1.Resources{DiskMib: 10}}
			return &logv1.Node{Id: id, Host: h}
		}}
		v := &logv1.ClusterVolume{
			Uid: "v", NodeId: 2, Spec: &logv1.VolumeSpec{SizeMib: 10, CopyCount: 2}, Replication: &logv1.Replication{},
			Status: &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY}, State: createdVolume,
		}
		if c.mirror != nil {
			v.Copies = []*logv1.VolumeCopy{{NodeId: 1, State: asMirror(c.mirror)}}
		}
		candidates := func(uint64, []string) iter.Seq[*logv1.Node] { return slices.Values([]*logv1.Node{s.Node(3)}) }
		for range 2 {
			v = s.Plan(Group{Volumes: []*logv1.ClusterVolume{v}, Host: 1, Candidates: candidates})[0].Volume
			if On(v, 3).GetMirror() == nil {
				t.Errorf("%s: host 3 has no mirror: %v", name, v)
			}
		}
	}
}

// besideFullHost returns a volume with its writer on host 2, after a plan. The VM must stay on host 1, which is full.
// Hosts with odd ids are in one zone, and the others in another.
func besideFullHost(drained uint64, copies ...*logv1.VolumeCopy) *logv1.ClusterVolume {
	zone := func(n *logv1.Node) string { return fmt.Sprint(n.Id % 2) }
	s := View{Now: 1, Labels: func(n *logv1.Node) map[string]string { return map[string]string{"zone": zone(n)} }, Node: func(id uint64) *logv1.Node {
		facts := &logv1.HostFacts{Capacity: &logv1.Resources{DiskMib: id - 1}}
		drain := map[uint64]*logv1.Drain{drained: {}}[id]
		return &logv1.Node{Id: id, Drain: drain, Host: &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE, Facts: facts}}
	}}
	v := &logv1.ClusterVolume{
		NodeId: 2, Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}, Replication: &logv1.Replication{}, Copies: copies,
		Status: &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY}, State: createdVolume,
	}
	return s.Plan(Group{Volumes: []*logv1.ClusterVolume{v}, Host: 1, Candidates: func(_ uint64, avoided []string) iter.Seq[*logv1.Node] {
		return slices.Values(slices.DeleteFunc([]*logv1.Node{s.Node(4), s.Node(3)}, func(n *logv1.Node) bool { return slices.Contains(avoided, zone(n)) }))
	}})[0].Volume
}

func TestFullHostOfVMKeepsNoCopyOutOfItsZone(t *testing.T) {
	if v := besideFullHost(0); On(v, 3) == nil {
		t.Errorf("got {%v}, want a mirror on host 3", v)
	}
}

func TestFullHostOfVMKeepsNoCopyOnDrainedHost(t *testing.T) {
	inSync := func(id uint64) *logv1.VolumeCopy {
		return &logv1.VolumeCopy{NodeId: id, State: asMirror(&logv1.Mirror{State: inSync})}
	}
	if v := besideFullHost(3, inSync(3), inSync(4)); !On(v, 3).GetMirror().Retiring || On(v, 4).GetMirror().Retiring {
		t.Errorf("got {%v}, want only the mirror on host 3 to retire", v)
	}
}

// Without its record, the failing host would be chosen again, and displace the replacement.
func TestMirrorThatCannotBeCreatedStaysUntilItIsReplaced(t *testing.T) {
	v := besideFullHost(0, &logv1.VolumeCopy{NodeId: 4, State: asMirror(&logv1.Mirror{Error: "I/O error"})})
	if On(v, 4).GetMirror() == nil || On(v, 3) == nil {
		t.Errorf("got {%v}, want mirrors on the hosts 3 and 4", v)
	}
	On(v, 3).GetMirror().State = outOfSync
	if v = besideFullHost(0, v.Copies...); !On(v, 4).IsRemoving() {
		t.Errorf("got {%v}, want the removal of the mirror on host 4", v)
	}
}

// Host 1 has no room for the second volume, so the VM can start only on host 2.
func TestFewerCopiesKeepTheOnlyHostWithAllVolumes(t *testing.T) {
	s := View{Labels: noLabels, Node: func(id uint64) *logv1.Node {
		return &logv1.Node{Id: id, Host: &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE}}
	}}
	volume := func(writer uint64, copies ...*logv1.VolumeCopy) *logv1.ClusterVolume {
		return &logv1.ClusterVolume{NodeId: writer, Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 1}, Replication: &logv1.Replication{}, Copies: copies}
	}
	mirror := &logv1.VolumeCopy{NodeId: 2, State: asMirror(&logv1.Mirror{State: inSync})}
	if v := s.Plan(Group{Volumes: []*logv1.ClusterVolume{volume(1, mirror), volume(2)}})[0].Volume; v.NodeId != 2 {
		t.Errorf("got {%v}, want the mirror on host 2 to become the writer", v)
	}
}

// Seed 1348408: a new copy took space before the VMs of the lost host were placed, against the forecast.
func TestUnreachableCopyIsReplacedOnlyAfterTheFence(t *testing.T) {
	s := newScene(t)
	s.volume.Spec.CopyCount = 2
	s.volume.Copies = s.volume.Copies[:1]
	s.nodes[cat].Host.Facts = &logv1.HostFacts{Capacity: &logv1.Resources{DiskMib: 10}}
	s.group.Candidates = func(uint64, []string) iter.Seq[*logv1.Node] { return slices.Values([]*logv1.Node{s.nodes[cat]}) }

	s.nodes[bee].Host.Suspect = true
	s.mirror(bee).State = outOfSync
	s.reportCondition(bee, unreachable)
	s.view.Now += 60e9
	s.plan()
	s.want("replaced before the fence", s.mirror(cat) != nil, false)

	s.nodes[bee].Host.EpochState = logv1.EpochState_EPOCH_STATE_FENCED
	s.plan()
	s.want("replaced after the fence", s.mirror(cat) != nil, true)
}

func TestDesiredStateNamesTheMirrorsOfFencedHosts(t *testing.T) {
	s := newScene(t)
	host := s.nodes[bee].Host

	host.Suspect = true
	s.want("fenced while its host is only suspect", s.peer(bee).Fenced, false)

	host.EpochState = logv1.EpochState_EPOCH_STATE_FENCED
	s.want("fenced after the fence", s.peer(bee).Fenced, true)

	host.Suspect = false
	s.want("fenced while its host responds", s.peer(bee).Fenced, false)
}

// Seed 50112: only the hosts 1 and 4 had room for the large volume, and the small one kept four copies.
// The drained host 5 has both volumes and no successor, so its mirrors stay.
func TestSurplusMirrorIsRetiredWhileAnotherVolumeLacksHosts(t *testing.T) {
	s := View{Labels: noLabels, Node: func(id uint64) *logv1.Node {
		n := &logv1.Node{Id: id, Host: &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE}}
		if id == 5 {
			n.Drain = &logv1.Drain{}
		}
		return n
	}}
	volume := func(mib uint64, mirrors ...uint64) *logv1.ClusterVolume {
		v := &logv1.ClusterVolume{NodeId: 1, Spec: &logv1.VolumeSpec{SizeMib: mib, CopyCount: 3}, Replication: &logv1.Replication{}}
		for _, id := range mirrors {
			v.Copies = append(v.Copies, &logv1.VolumeCopy{NodeId: id, State: asMirror(&logv1.Mirror{State: inSync})})
		}
		return v
	}
	g := Group{
		Volumes:    []*logv1.ClusterVolume{volume(1, 2, 3, 4, 5), volume(10_000, 4, 5)},
		Candidates: func(uint64, []string) iter.Seq[*logv1.Node] { return slices.Values([]*logv1.Node{}) },
	}

	for range 2 { // the second plan must keep the choice
		g.Volumes[0] = s.Plan(g)[0].Volume
		for _, c := range g.Volumes[0].Copies {
			if want := c.NodeId == 3; c.GetMirror().Retiring != want {
				t.Errorf("the mirror on host %d retires: %t, want %t", c.NodeId, c.GetMirror().Retiring, want)
			}
		}
	}
}

// The hosts 2 and 3 have lost a path that the VM shares, and only host 4 can replace one of them.
func TestSurplusMirrorIsRetiredWhileTooFewHostsSuitTheVM(t *testing.T) {
	s := View{
		Labels: noLabels,
		Suits:  func(_ *logv1.VM, n *logv1.Node) bool { return n.Id == 1 || n.Id == 4 },
		Node: func(id uint64) *logv1.Node {
			return &logv1.Node{Id: id, Host: &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE}}
		},
	}
	g := Group{
		Writer: &logv1.VM{}, Host: 1, IsInUse: true,
		Candidates: func(uint64, []string) iter.Seq[*logv1.Node] { return slices.Values([]*logv1.Node{}) },
	}
	for _, mirrors := range [][]uint64{{2, 3, 4}, {3, 2, 4}} {
		v := &logv1.ClusterVolume{NodeId: 1, Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 3}, Replication: &logv1.Replication{}}
		for _, id := range mirrors {
			v.Copies = append(v.Copies, &logv1.VolumeCopy{NodeId: id, State: asMirror(&logv1.Mirror{State: inSync})})
		}
		g.Volumes = append(g.Volumes, v)
	}

	for range 2 { // the second plan must keep the choice
		for i, e := range s.Plan(g) {
			g.Volumes[i] = e.Volume
			for _, c := range e.Volume.Copies {
				if want := c.NodeId == 3; c.GetMirror().Retiring != want {
					t.Errorf("the mirror of volume %d on host %d retires: %t, want %t", i, c.NodeId, c.GetMirror().Retiring, want)
				}
			}
		}
	}
}

// layout describes the volumes of one VM, which each need two copies, and the hosts 1 to 5.
type layout struct {
	// volumes has the hosts with an in-sync copy of each volume, the writer's first.
	volumes [][]uint64
	// orphans has the hosts with an orphaned file of each volume.
	orphans [][]uint64
	// full are the hosts without space for a further copy.
	full []uint64
	// host and isInUse are the fields of the Group.
	host    uint64
	isInUse bool
}

func (l layout) node(id uint64) *logv1.Node {
	if id == 0 {
		return nil
	}

	host := &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE}
	if !slices.Contains(l.full, id) {
		host.Facts = &logv1.HostFacts{Capacity: &logv1.Resources{DiskMib: 100}}
	}
	for i, hosts := range l.orphans {
		if slices.Contains(hosts, id) {
			host.OrphanVolumes = append(host.OrphanVolumes, &logv1.VolumeReport{Uid: fmt.Sprint(i)})
		}
	}
	return &logv1.Node{Id: id, Host: host}
}

func (l layout) group() Group {
	g := Group{Host: l.host, IsInUse: l.isInUse}
	g.Candidates = func(uint64, []string) iter.Seq[*logv1.Node] {
		hosts := []*logv1.Node{l.node(1), l.node(2), l.node(3), l.node(4), l.node(5)}
		return slices.Values(slices.DeleteFunc(hosts, func(n *logv1.Node) bool { return slices.Contains(l.full, n.Id) }))
	}

	for i, hosts := range l.volumes {
		v := &logv1.ClusterVolume{
			Uid: fmt.Sprint(i), NodeId: hosts[0], Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}, Replication: &logv1.Replication{},
			Status: &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY}, State: createdVolume,
		}
		for _, id := range hosts[1:] {
			v.Copies = append(v.Copies, &logv1.VolumeCopy{NodeId: id, SizeMib: 1, State: asMirror(&logv1.Mirror{State: inSync})})
		}
		g.Volumes = append(g.Volumes, v)
	}
	return g
}

// settle lets the hosts execute each plan until nothing changes, and returns the result in the form of layout.volumes.
func (l layout) settle(t *testing.T) (volumes [][]uint64) {
	t.Helper()
	s := View{Generation: 1, Index: 100, Labels: noLabels, Node: l.node, BusyOn: func(uint64) []*logv1.ClusterVolume { return nil }}
	g := l.group()

	for range 20 {
		edits := s.Plan(g)
		if !slices.ContainsFunc(edits, (*Edit).IsChanged) {
			for _, v := range g.Volumes {
				volumes = append(volumes, InSyncHosts(v))
			}
			return volumes
		}

		for i, e := range edits {
			executePlan(e.Volume)
			g.Volumes[i] = e.Volume
		}
	}
	t.Fatalf("the plans for %+v never end: %v", l, g.Volumes)
	return nil
}

// executePlan does the work of the hosts: they delete removed copies, drop retiring ones, and fill the others.
func executePlan(v *logv1.ClusterVolume) {
	v.Copies = slices.DeleteFunc(v.Copies, (*logv1.VolumeCopy).IsRemoving)
	for _, c := range v.Copies {
		if c.GetMirror().Retiring {
			c.State = asMirror(&logv1.Mirror{State: outOfSync, Retiring: true})
		} else {
			c.State = asMirror(&logv1.Mirror{State: inSync})
		}
	}
}

// Seed 6024397: a restore left the writers of a stopped VM on two hosts, and each had an orphaned file of the other disk.
// The second disk got two mirrors in addition to its writer, and kept them.
func TestNoSurplusCopyRemains(t *testing.T) {
	for name, c := range map[string]struct {
		layout
		want [][]uint64
	}{
		"each writer's host has an orphaned file of the other volume": {
			layout{volumes: [][]uint64{{3, 5}, {2, 5, 1}}, orphans: [][]uint64{{2}, {3}}},
			[][]uint64{{5, 1}, {5, 1}},
		},
		"only the hosts of mirrors can have both volumes": {
			layout{volumes: [][]uint64{{3, 1, 5}, {2, 1, 5}}, orphans: [][]uint64{{2}, {3}}},
			[][]uint64{{1, 5}, {1, 5}},
		},
		"the first writer's host has no space for the second volume": {
			layout{volumes: [][]uint64{{3, 2, 5}, {2, 5}}, full: []uint64{3}},
			[][]uint64{{2, 5}, {2, 5}},
		},
		"no host can have both volumes": {
			layout{volumes: [][]uint64{{4, 3}, {5, 1, 2}}, orphans: [][]uint64{{1, 2, 5}, {3, 4}}},
			[][]uint64{{4, 3}, {5, 1}},
		},
		"the only host that can run the VM has no space for the volume": {
			layout{volumes: [][]uint64{{4, 2, 3}}, full: []uint64{1}, host: 1},
			[][]uint64{{4, 2}},
		},
		"the better host suffices only after another one is chosen": {
			layout{volumes: [][]uint64{{2, 5}, {5}, {3, 4, 2}}, orphans: [][]uint64{{3}}, full: []uint64{1, 2, 5}, host: 5, isInUse: true},
			[][]uint64{{2, 5}, {5, 3}, {3, 2}},
		},
		"a writer that is in use can't join the other volume": {
			layout{volumes: [][]uint64{{3}, {2}}, orphans: [][]uint64{{2}, {3}}, host: 3, isInUse: true},
			[][]uint64{{3, 1}, {2, 1}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			if got := c.settle(t); !slices.EqualFunc(got, c.want, slices.Equal) {
				t.Errorf("the copies are on the hosts %v, want %v", got, c.want)
			}
		})
	}
}
