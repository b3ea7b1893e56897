package cluster

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A disk can grow if its host has space. Neither an update nor a rollback can shrink it.
func TestDisksOnlyGrow(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	spec := func(size uint64, readOnly bool) *blixardv1.VMSpec {
		next := imageSpec()
		next.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: size * blixardv1.MiB, Source: aKernel, ReadOnly: readOnly}}
		return next
	}
	s.request(&logv1.CreateVMOp{Name: "a", Spec: spec(100, false)})
	update := func(next *blixardv1.VMSpec) *logv1.Error {
		return s.request(&logv1.UpdateVMOp{Name: "a", Spec: next}).GetError()
	}
	if err := update(spec(300, false)); err != nil || s.VM("a").Placement.DiskMib != 300 || s.Node(1).Host.Allocated.DiskMib != 300 {
		t.Fatal(err, s.VM("a").Placement)
	}
	for want, err := range map[string]*logv1.Error{
		"has 300 MiB, and can't be reduced to 200": update(spec(200, false)),
		"can't change or remove the existing disk": update(spec(300, true)),
		"it can only make it larger":               update(imageSpec()),
		"can't run the new spec":                   update(spec(2<<20, false)),
		"and can't be reduced to 100":              s.request(&logv1.RollbackVMOp{Name: "a"}).GetError(),
	} {
		if err == nil || !strings.Contains(err.Message, want) {
			t.Errorf("%s: %v", want, err)
		}
	}
	if got := s.VM("a").Spec.GetBoot().Disks[0].SizeMiB(); got != 300 {
		t.Error(got)
	}
}

const (
	open    = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	wait    = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	replace = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
)

// withDisks returns an image spec with the named disks.
func withDisks(how blixardv1.OnHostLoss, disks ...string) *blixardv1.VMSpec {
	s := imageSpec()
	s.OnHostLoss = how
	for _, name := range disks {
		s.GetBoot().Disks = append(s.GetBoot().Disks, &blixardv1.Disk{Name: name, SizeBytes: 10 << 20})
	}
	return s
}

// disksScene returns a cluster of three hosts with the VM web, which runs and has written
// its disks.
func disksScene(t *testing.T, how blixardv1.OnHostLoss, disks ...string) *scene {
	t.Helper()
	s := storageScene(t)
	s.accept(createCmd("web", withDisks(how, disks...)))
	s.observe("web")
	return s
}

// A VM does not start without a disk that was made. The refusal names the commands that help.
// A user can give up a missing disk by name, and no other.
func TestMissingDiskPreventsStart(t *testing.T) {
	s := disksScene(t, open, "data", "logs")
	vm := s.VM("web")
	uid := vm.Disks[0].Uid
	s.refuseWith(&logv1.PowerOp{Name: "web", Run: true, NewDisks: []string{"data"}}, "has no missing disk named")
	o := observationOf(vm, logv1.Phase_PHASE_FAILED)
	o.MissingDisks, o.Disks = []string{uid}, []string{vm.Disks[1].Uid}
	s.sendReport(vm.Placement.Node, o)
	if s.eventsOf("DiskMissing") != 1 || s.VM("web").Disks[0].Missing == "" || s.VM("web").Disks[1].Missing != "" {
		t.Fatalf("%d events, %v", s.eventsOf("DiskMissing"), s.VM("web").Disks)
	}
	r := s.request(startOp("web"))
	wantRefused(t, r, "can't start without its disk data")
	for _, advice := range []string{"blixard disk list --orphaned", "blixard vm start web --new-disks data"} {
		if !strings.Contains(r.Error.Advice, advice) {
			t.Errorf("the advice %q lacks %q", r.Error.Advice, advice)
		}
	}
	s.refuseWith(&logv1.PowerOp{Name: "web", Run: true, NewDisks: []string{"logs"}}, "has no missing disk named")

	s.observe("web") // the user has restored the file
	if s.eventsOf("DiskFound") != 1 || s.VM("web").Disks[0].Missing != "" {
		t.Fatal(s.VM("web").Disks)
	}
	s.sendReport(vm.Placement.Node, o)
	s.accept(&logv1.PowerOp{Name: "web", Run: true, NewDisks: []string{"data"}})
	_, list := s.Assignments(vm.Placement.NodeId, 0)
	if disks := list[0].Disks; disks[0].Uid == uid || disks[0].Made || !disks[1].Made {
		t.Errorf("its host is told %v", disks)
	}
}

// A missing disk does not keep a VM with on_host_loss replace from starting elsewhere when its
// host is lost.
func TestMissingDiskAllowsReplacement(t *testing.T) {
	for how, elsewhere := range map[blixardv1.OnHostLoss]bool{replace: true, wait: false} {
		s := disksScene(t, how, "data")
		vm := s.VM("web")
		o := observationOf(vm, logv1.Phase_PHASE_FAILED)
		o.MissingDisks = []string{vm.Disks[0].Uid}
		s.sendReport(vm.Placement.Node, o)
		s.fence(vm.Placement.Node, epochFenced, epochFencedLong)
		if now := s.VM("web"); (now.Placement != nil && now.Placement.NodeId != vm.Placement.NodeId) != elsewhere || (now.Disks[0].Missing == "") != elsewhere {
			t.Errorf("%v: at %v with %v: %v", how, now.Placement, now.Disks, now.Status)
		}
	}
}

// When a host is lost, a VM without on_host_loss waits if it has a disk by then, also one that
// an update has added. The owner's choice takes precedence.
func TestVMWithDisksStaysOnLostHost(t *testing.T) {
	for _, c := range []struct {
		how   blixardv1.OnHostLoss
		later bool // an update adds the disk
		stays bool
	}{{open, false, true}, {open, true, true}, {wait, true, true}, {replace, false, false}, {replace, true, false}} {
		s := storageScene(t)
		if c.later {
			s.accept(createCmd("web", withDisks(c.how)))
			s.observe("web")
			s.accept(updateCmd("web", withDisks(c.how, "data")))
		} else {
			s.accept(createCmd("web", withDisks(c.how, "data")))
		}
		s.observe("web")
		from, uid := s.VM("web").Placement.NodeId, s.VM("web").Disks[0].Uid
		s.fence(s.nameOf(from), epochFenced, epochFencedLong)
		vm := s.VM("web")
		if stays := vm.Placement == nil || vm.Placement.NodeId == from; stays != c.stays || vm.Disks[0].Uid == uid != c.stays {
			t.Errorf("%v, with a disk by an update: %t; it is at %v with %v", c.how, c.later, vm.Placement, vm.Disks)
		}
		if c.stays {
			continue
		}
		// The host returns, and deletes the old disk once there is a new one.
		old := &logv1.FoundVM{Uid: vm.Uid, Incarnation: &logv1.Incarnation{Generation: 1, Index: 1}, Disks: []string{uid}}
		if list := s.Disposals(from, []*logv1.FoundVM{old}); len(list) > 0 {
			t.Errorf("before there is a new disk, the old one may be deleted: %v", list)
		}
		s.observe("web")
		if list := s.Disposals(from, []*logv1.FoundVM{old}); len(list) != 1 || !slices.Equal(list[0].Disks, old.Disks) {
			t.Errorf("the lost host may delete %v", list)
		}
	}
}

// A VM with data that an offline move does not copy moves live or not at all.
func TestOfflineMoveRefusesVMWithData(t *testing.T) {
	flake := flakeSpec(&blixardv1.MicrovmConfig{HostPaths: []string{"/srv/db.img"}})
	for what, spec := range map[string]*blixardv1.VMSpec{
		"image": withDisks(open, "data"), "flake": flake, "process": createOp("web", 64, open).GetCreateVm().Spec,
	} {
		s := storageScene(t)
		for _, id := range s.hostsByID() {
			f := defaultFacts()
			f.Nix, f.Capacity.DiskMib, f.AllowPaths = true, 1000, []string{"/srv"}
			s.reportFrom(s.nameOf(id), &logv1.HostReportOp{Facts: f})
		}
		s.accept(createCmd("web", spec))
		if s.VM("web").Placement == nil {
			t.Fatalf("%s: %v", what, s.VM("web").Status)
		}
		s.observe("web", withoutBuild)
		r := s.request(&logv1.MigrateVMOp{Name: "web", Offline: true})
		wantRefused(t, r, map[bool]string{false: "the disks are on", true: "the VM uses /srv/db.img on its host"}[spec == flake])
		for _, r := range []*logv1.Response{r, s.request(&logv1.MigrateVMOp{Name: "web"})} {
			if r.Error != nil && (r.Error.Advice == "" || strings.Contains(r.Error.Advice, "--offline")) {
				t.Errorf("%s: after %q, it advises %q", what, r.Error.Message, r.Error.Advice)
			}
		}
		s.request(&logv1.CancelMigrationOp{Name: "web"})
		from := s.VM("web").Placement.Node
		s.request(&logv1.DrainOp{Name: from})
		if p := s.VM("web").Placement; p.Node != from || p.Leaving {
			t.Errorf("%s: a drain takes it from its disks: %v", what, p)
		}
	}
}

// A rollback keeps the disks that were added since, and so does each later change.
func TestRollbackKeepsAddedDisks(t *testing.T) {
	s := disksScene(t, open, "data")
	s.accept(updateCmd("web", withDisks(open, "data", "added")))
	s.observe("web")
	s.accept(rollbackCmd("web", 0))
	names := func() (list []string) {
		for _, disk := range s.VM("web").Spec.GetBoot().Disks {
			list = append(list, disk.Name)
		}
		return list
	}
	if !slices.Equal(names(), []string{"data", "added"}) {
		t.Fatalf("it has the disks %v", names())
	}
	s.accept(&logv1.UpdateVMOp{
		Name: "web", Spec: &blixardv1.VMSpec{Vcpus: 2}, Merge: true, Fields: []string{"vcpus"},
	})
	if !slices.Equal(names(), []string{"data", "added"}) || s.VM("web").Spec.Vcpus != 2 {
		t.Errorf("after a change of another field, it has the disks %v", names())
	}
	with := withDisks(open, "data", "added")
	with.GetBoot().Disks[1].Source = aKernel
	s.refuseWith(updateCmd("web", with), `the existing disk "added"`)
}

// A host may delete only the files of deleted VMs, and disks of which another host has a newer,
// complete copy.
func TestDisposalsKeepLastCopy(t *testing.T) {
	s := disksScene(t, open, "data", "logs")
	vm := s.VM("web")
	from, data := vm.Placement.NodeId, vm.Disks[0].Uid
	before := &logv1.FoundVM{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Disks: []string{data, "1-1/other"}}
	may := func(f *logv1.FoundVM) string {
		list := s.Disposals(from, []*logv1.FoundVM{f})
		switch {
		case len(list) == 0:
			return "not decided"
		case list[0].All:
			return "all"
		}
		return strings.Join(list[0].Disks, ",")
	}
	check := func(when, got, want string) {
		t.Helper()
		if got != want {
			t.Errorf("%s, it may delete %q, want %q", when, got, want)
		}
	}
	check("while the VM is there", may(before), "not decided")
	older := &logv1.FoundVM{Uid: vm.Uid, Incarnation: &logv1.Incarnation{Generation: 1, Index: 1}, Disks: []string{data}}
	check("of older files than the VM has written there", may(older), "")
	check("of a VM that a later backup would know", may(&logv1.FoundVM{Uid: "0-9"}), "")
	check("of a VM that was deleted", may(&logv1.FoundVM{Uid: "1-1"}), "all")
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	to := s.VM("web").Migration.Other.NodeId
	copied := &logv1.FoundVM{Uid: vm.Uid, Incarnation: &logv1.Incarnation{Generation: 1, Index: 2}, Arriving: true, Disks: []string{data}}
	check("of a copy that came to nothing", may(copied), "all")
	s.advanceToSwitch()
	check("before the target has reported the disks", may(before), "not decided")
	if a := s.assigned(s.Node(from).Name, "web"); !a.Remove || a.Disposal != nil {
		t.Errorf("the source is told %v", a)
	}
	s.observe("web")
	if a := s.assigned(s.Node(from).Name, "web"); len(a.GetDisposal().GetDisks()) != 2 || a.Disposal.All {
		t.Errorf("the source is told %v", a.Disposal)
	}
	if p := s.VM("web").Placement; p.NodeId != to {
		t.Fatal(p)
	}
	s.observeOther("web", asRemoved)
	check("if the source has them after all", may(before), data)
	s.deleteAndAck("web")
	check("of a VM that its user has deleted", may(before), "all")
}

// A VM with on_host_loss replace comes back to its first host before it has started with new
// disks. The old disks there must not block its start.
func TestReplacedDisksDoNotBlockTheStart(t *testing.T) {
	s := disksScene(t, replace, "data")
	vm := s.VM("web")
	first, old := vm.Placement, &logv1.FoundVM{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Disks: []string{vm.Disks[0].Uid}}
	s.fence(first.Node, epochFenced, epochFencedLong)
	s.bootHost(first.Node)
	if at := s.VM("web").Placement; at == nil || at.NodeId == first.NodeId {
		t.Fatalf("its host is lost, and it is at %v", at)
	}
	if list := s.Disposals(first.NodeId, []*logv1.FoundVM{old}); len(list) != 0 {
		t.Errorf("before the new disk is made, the first host is told %v", list)
	}
	s.accept(&logv1.MigrateVMOp{Name: "web", To: first.Node, Offline: true})
	vm = s.VM("web")
	o := observationOf(vm, logv1.Phase_PHASE_DELETING)
	o.Removed = true
	s.sendReport(vm.Placement.Node, o)
	if at := s.VM("web").Placement; at.GetNodeId() != first.NodeId {
		t.Fatalf("it is at %v", at)
	}
	list := s.Disposals(first.NodeId, []*logv1.FoundVM{old})
	if len(list) != 1 || list[0].All || len(list[0].Disks) > 0 {
		t.Errorf("the host is told %v, and should orphan the old disk", list)
	}
}

// The host has created the disk, but was lost before its report. The VM then returns to that host.
func TestUnreportedDiskDoesNotBlockTheStart(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	vm := s.addVM("web", statefulSpec(fields{"OnHostLoss": replace}))
	old := &logv1.FoundVM{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Disks: diskUIDs(vm)}
	loseAndReturn := func(s *scene) {
		s.fence("ant", epochFenced)
		s.apply(&logv1.HostBootOp{NodeId: s.id("ant"), BootId: s.NodeByName("ant").Host.BootId, Epoch: vm.Placement.Epoch})
		s.wantHost("web", "ant")
	}

	half := s.fork() // one reported disk is enough to use the directory again
	half.observe("web", fields{"Disks": old.Disks[:1]})
	loseAndReturn(half)
	wantEqual(t, slices.Equal(diskUIDs(half.VM("web")), old.Disks), true)

	cloned := s.fork() // a clone must fill its new disks again
	cloned.editVM("web", fields{"Restore": &logv1.RestoreFrom{Clone: true, Index: 1, NodeId: s.id("ant")}})
	loseAndReturn(cloned)
	cloned.wantVM("web", fields{"Restore.Index": cloned.index})

	loseAndReturn(s)
	if list := s.Disposals(s.id("ant"), []*logv1.FoundVM{old}); len(list) != 1 || list[0].All || len(list[0].Disks) > 0 {
		t.Errorf("the host is told %v, and should orphan the old disks", list)
	}
}

// restoreBackup returns the cluster as it was in a backup, restored on a new node.
func (s *scene) restoreBackup(backup []byte) *scene {
	s.t.Helper()
	_, state, err := ReadBackup(bytes.NewReader(backup))
	if err != nil {
		s.t.Fatal(err)
	}
	r := *s
	r.State, r.index, r.term = state, s.index+RestoreGap-1, s.term+1
	wantAccepted(s.t, r.apply(&logv1.RestoreOp{
		HostsOff: true, Node: &logv1.AddNodeOp{Name: "n9", Address: "b", Server: true, Level: 1},
	}))
	return &r
}

func (s *scene) takeBackup() []byte {
	s.t.Helper()
	var file bytes.Buffer
	if err := s.WriteBackup(&file, &logv1.BackupHeader{}); err != nil {
		s.t.Fatal(err)
	}
	return file.Bytes()
}

// After a restore of the cluster, a VM that had moved since the backup runs where its newest
// disks are. If those are lost, the VM waits for its owner's decision.
func TestRestoredClusterUsesNewestDisks(t *testing.T) {
	s := disksScene(t, open, "data")
	backup, vm := s.takeBackup(), s.VM("web")
	from, uids := vm.Placement.NodeId, []string{vm.Disks[0].Uid}
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	to := s.VM("web").Migration.Other.NodeId
	older := &logv1.FoundVM{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, HandedOver: 7, Disks: uids}
	newer := &logv1.FoundVM{Uid: vm.Uid, Incarnation: s.VM("web").Migration.Other.Incarnation, Disks: uids}
	find := func(s *scene, node uint64, list ...*logv1.FoundVM) {
		s.apply(&logv1.FoundOp{NodeId: node, Found: list})
	}
	third := 6 - from - to
	for _, id := range s.hostsByID() {
		if id != from && id != to {
			third = id
		}
	}
	runs := func(s *scene, node uint64) bool {
		_, list := s.Assignments(node, 0)
		return slices.ContainsFunc(list, func(a *logv1.Assignment) bool { return a.Uid == vm.Uid && a.Run })
	}

	for _, first := range []uint64{from, to} {
		r := s.restoreBackup(backup)
		if runs(r, from) {
			t.Fatal("it starts before any host has reported what it has")
		}
		for _, id := range []uint64{first, from + to - first} {
			find(r, id, map[uint64]*logv1.FoundVM{from: older, to: newer}[id])
			if runs(r, from) {
				t.Fatalf("it starts with its old disks on %d", from)
			}
		}
		if disk := r.VM("web").Disks[0]; disk.NodeId != to || disk.Missing != "" || disk.Uid != uids[0] {
			t.Errorf("its newest disk is on %d, and the state has %v", to, disk)
		}
	}

	// No host has the disks.
	r := s.restoreBackup(backup)
	for _, id := range []uint64{from, to, third} {
		find(r, id)
	}
	if disk := r.VM("web").Disks[0]; disk.Missing == "" || r.eventsOf("DiskMissing") != 1 {
		t.Errorf("no host has its disk, and the state has %v", disk)
	}

	// The host with the new disks is lost before it reports, and the old disks still exist.
	lose := func(r *scene, node uint64) {
		n := r.Node(node)
		r.apply(&logv1.SuspectOp{NodeId: node, Epoch: n.Host.Epoch, Suspect: true})
		r.accept(&logv1.RemoveNodeOp{Name: n.Name, Lost: true, Off: true})
	}
	for _, order := range [][]uint64{{from, third, to}, {to, from, third}, {third, to, from}} {
		r = s.restoreBackup(backup)
		for _, id := range order {
			switch id {
			case from:
				find(r, from, older)
			case to:
				lose(r, to)
			default:
				find(r, id)
			}
		}
		if disk := r.VM("web").Disks[0]; disk.Missing == "" || disk.Uid == uids[0] || r.VM("web").Searching {
			t.Fatalf("order %v: the VM would start with an old disk: %v", order, disk)
		}
		r.refuseWith(startOp("web"), "can't start without its disk data")
		r.accept(&logv1.PowerOp{Name: "web", Run: true, NewDisks: []string{"data"}})
	}

	// The loss of another host does not matter when the target reports the disks.
	r = s.restoreBackup(backup)
	lose(r, third)
	find(r, from, older)
	find(r, to, newer)
	if disk := r.VM("web").Disks[0]; disk.NodeId != to || disk.Missing != "" || disk.Uid != uids[0] {
		t.Errorf("the newest disk is on %d, and the state has %v", to, disk)
	}
}

// A host with the disks of an unplaced VM can't be removed. If the host is lost, the disks become
// missing.
func TestDisksOfUnplacedVMBlockNodeRemoval(t *testing.T) {
	s := storageScene(t)
	s.request(&logv1.CordonOp{Name: "n1", Cordoned: true}) // the only server can't be removed
	s.accept(createCmd("web", withDisks(replace, "data")))
	s.observe("web")
	host := s.Node(s.VM("web").Placement.NodeId)
	s.apply(&logv1.SuspectOp{NodeId: host.Id, Epoch: host.Host.Epoch, Suspect: true})
	host = s.Node(host.Id)
	vm := copyVM(s.VM("web"))
	vm.Spec = clone(vm.Spec)
	vm.Spec.OnHostLoss = wait // like an update that the host has not received
	n := copyNode(host)
	s.txAt(s.Revision()+1).releasePlacement(vm, n, "its host was fenced")
	s.lastTx().putRecord(nodeKey(n.Id), n)
	wantRefused(t, s.request(&logv1.RemoveNodeOp{Name: host.Name}), "has the disks of web")
	s.accept(&logv1.RemoveNodeOp{Name: host.Name, Lost: true, Off: true})
	if vm := s.VM("web"); vm.Disks[0].Missing == "" || vm.Placement != nil {
		t.Errorf("at %v, with %v", vm.Placement, vm.Disks)
	}
	s.refuseWith(startOp("web"), "can't start without its disk data")
}

// Two restores from one backup give out no uid twice: the hosts of one would take the disks of
// a VM for those of another.
func TestNoGenerationIsUsedTwice(t *testing.T) {
	s := disksScene(t, open, "data")
	backup, uids := s.takeBackup(), map[string]bool{}
	for _, seconds := range []int64{0, 1000, 1001} {
		s.wall = seconds * 1e9
		s.wallStopped = true
		r := s.restoreBackup(backup)
		r.accept(createCmd("new", withDisks(open, "data")))
		vm := r.VM("new")
		if uids[vm.Uid] || uids[vm.Disks[0].Uid] || r.Meta().Generation <= s.Meta().Generation {
			t.Errorf("restored at %d s, as generation %d, %s has the uid of another VM", seconds, r.Meta().Generation, vm.Uid)
		}
		uids[vm.Uid], uids[vm.Disks[0].Uid] = true, true
	}
}

func TestReplaceableVMDoesNotWaitForSpaceOnItsOldHost(t *testing.T) {
	s := disksScene(t, replace, "data")
	first := s.VM("web").Placement
	cordonOthers := func(cordoned bool) {
		for _, id := range s.hostsByID() {
			if id != first.NodeId {
				s.request(&logv1.CordonOp{Name: s.Node(id).Name, Cordoned: cordoned})
			}
		}
	}
	cordonOthers(true)
	s.fence(first.Node, epochFenced, epochFencedLong)
	large := createOp("large", 2048, replace)
	large.GetCreateVm().Spec.Priority = 1
	s.accept(large)
	s.bootHost(first.Node)
	if s.VM("large").GetPlacement().GetNodeId() != first.NodeId || s.VM("web").Placement != nil {
		t.Fatalf("the old host is not full: %v", s.Node(first.NodeId))
	}
	cordonOthers(false)
	if vm := s.VM("web"); vm.Placement == nil {
		t.Errorf("other hosts are empty, and the status is %v", vm.Status)
	}
}

// freshDisk returns the record of a disk that the last entry has added to the VM web.
func (s *scene) freshDisk(name, host string) *logv1.VMDisk {
	uid := fmt.Sprintf("%d-%d.%s/%s", s.Meta().Generation, s.index, s.VM("web").Uid, name)
	return &logv1.VMDisk{Name: name, Uid: uid, NodeId: s.NodeByName(host).GetId(), Node: host}
}

func TestDisksThatOneEntryReplacesGetDifferentUIDs(t *testing.T) {
	s := storageScene(t)
	s.request(&logv1.CordonOp{Name: "n2", Cordoned: true})
	s.request(&logv1.CordonOp{Name: "n3", Cordoned: true})
	for _, name := range []string{"a", "b"} {
		s.accept(createCmd(name, withDisks(replace, "data")))
		s.observe(name)
	}
	s.request(&logv1.CordonOp{Name: "n2", Cordoned: false})
	s.fence(s.VM("a").Placement.Node, epochFenced, epochFencedLong)
	if a, b := s.VM("a").Disks[0], s.VM("b").Disks[0]; a.Replaces == "" || b.Replaces == "" || a.Uid == b.Uid {
		t.Errorf("the new disks are %v and %v", a, b)
	}
}

func TestDiskRecordFollowsReports(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.accept(updateCmd("web", statefulSpec()))
	data, logs := s.freshDisk("data", "ant"), s.freshDisk("logs", "ant")
	s.wantVM("web", fields{"Disks": []*logv1.VMDisk{data, logs}})
	wantFields(t, s.assigned("ant", "web"), fields{"Disks.0.Made": false})
	lacks, lost := text.HostLacksDisk.With("ant"), fields{"Disks": nil, "MissingDisks": []string{data.Uid}}
	s.observe("web", lost)
	s.wantEvents(event{"DiskMissing", "web", "ant", text.DiskMissing.With("data", lacks)})
	s.wantVM("web", fields{"Disks.0": edited(data, fields{"Made": true, "Missing": lacks}), "Disks.1": logs})
	wantFields(t, s.assigned("ant", "web"), fields{"Disks.0.Made": true})
	for range 2 {
		s.observe("web", lost)
		s.observe("web", lost)
		s.wantEvents()
		s.observe("web")
		s.wantEvents(event{"DiskFound", "web", "ant", text.DiskFound.With("data")})
		s.wantVM("web", fields{"Disks.0": edited(data, fields{"Made": true, "WrittenBy": s.VM("web").Placement.Incarnation})})
	}
}

func TestStartNamesExactlyTheMissingDisks(t *testing.T) {
	s := webScene(t, withDisks(open, "data", "logs", "kept"))
	vm := s.VM("web")
	start := func(disks ...string) *logv1.PowerOp { return &logv1.PowerOp{Name: "web", Run: true, NewDisks: disks} }
	s.observe("web", fields{"Disks": nil, "MissingDisks": diskUIDs(vm)[:2]})
	s.refuseField(start("kept"), codeInvalid, "new_disks", text.DiskNotMissing, "web", "kept")
	s.refuse(start("data"), codePrecondition, text.StartWithoutDisk, "web", "logs", text.HostLacksDisk.With("ant"), text.DiskChoices.With("web", "data,logs"))
	s.fork().accept(&logv1.PowerOp{Name: "web"})
	s.accept(start("data", "logs"))
	s.wantEvent("DisksGivenUp", "web", "ant", text.DisksGivenUp.With("data, logs"))
	s.wantVM("web", fields{"Disks": []*logv1.VMDisk{s.freshDisk("data", "ant"), s.freshDisk("logs", "ant"), vm.Disks[2]}})
}

func TestReplaceableVMPrefersItsOldDisks(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	old := s.VM("web").Disks[0]
	elsewhere := s.fork()
	elsewhere.fence("ant", epochFenced)
	elsewhere.wantEvent("DisksReplaced", "web", "bee", text.DisksReplaced.With("data"))
	elsewhere.wantVM("web", fields{"Disks.0": edited(elsewhere.freshDisk("data", "bee"), fields{"Replaces": old.Uid}), "Placement.HasDisks": false})

	s.accept(&logv1.PowerOp{Name: "web"})
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))
	s.fork().accept(&logv1.RemoveNodeOp{Name: "ant"})
	s.addVM("load", statelessSpec())
	blocked := s.fork()
	blocked.accept(updateCmd("web", edited(withDisks(replace, "data"), onlyOn("bee"))))
	blocked.request(startOp("web"))
	blocked.wantHost("web", "bee")

	s.request(startOp("web"))
	s.wantVM("web", fields{"Disks.0": old, "Placement.HasDisks": true})
	wantFields(t, s.assigned("ant", "web"), fields{"Continues": old.WrittenBy})
	s.observe("web")
	wantFields(t, s.assigned("ant", "web"), fields{"Continues": nil})
}

func TestLeavingVMOrphansWrittenDisks(t *testing.T) {
	s := newScene(t, "ant", "bee")
	vm := s.addVM("web", withDisks(replace, "data", "logs"))
	s.observe("web", fields{"Disks": diskUIDs(vm)[:1]})
	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
	wantFields(t, s.assigned("ant", "web"), fields{"UnlessRun": false, "Disposal": &logv1.Disposal{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation}})
	s.observe("web", asRemoved)
	s.wantEvent("DisksOrphaned", "web", "ant", text.DisksOrphaned.With("ant", "data"))
	s.wantVM("web", fields{"Disks.0": s.freshDisk("data", "bee"), "Disks.1": s.freshDisk(vm.Disks[1].Name, "bee")})
}

func TestSourceKeepsDisksUntilTargetReportsThem(t *testing.T) {
	s := webScene(t, systemSpec("db.img", "old.img"))
	s.accept(updateCmd("web", systemSpec("db.img", "unmade.img")))
	s.accept(updateCmd("web", systemSpec("db.img")))
	moved := fields{"Disks": diskUIDs(s.VM("web"))[:1]}
	s.observe("web", moved)
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.advanceTo(sending)
	s.observe("web", moved, s.atStep(handed))
	s.advanceTo(switched)
	s.wantVM("web", fields{
		"Disks.0.NodeId": s.id("bee"), "Disks.0.Node": "bee", "Disks.0.Made": false, "Disks.0.WrittenBy": s.VM("web").Placement.Incarnation,
		"Disks.1.Missing": text.DiskStayed.With("ant"), "Disks.2.Missing": "",
	})
	wantFields(t, s.assigned("ant", "web"), fields{"Remove": true, "Disposal": nil})
	wantFields(t, s.assigned("bee", "web"), fields{"Disks.0.Made": true, "Continues": nil})

	lost := s.fork()
	lost.loseHost("bee")
	lost.fence("bee-lost", epochOff)
	lost.wantVM("web", fields{"Disks.0.Made": true, "Disks.2.Missing": ""})
	wantFields(t, lost.assigned("ant", "web"), fields{"Disposal.Disks": nil, "Disposal.All": false})
	lost.accept(&logv1.DeleteVMOp{Name: "web"})
	wantFields(t, lost.assigned("ant", "web"), fields{"Disposal.All": true, "Revision": lost.index})

	s.observe("web", moved)
	s.observe("web", moved)
	wantFields(t, s.assigned("ant", "web"), fields{"Disposal.Disks": moved["Disks"], "Disposal.All": false, "Revision": s.index - 1})
}

func TestMigratedDisksAreOnTarget(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.advanceTo(switched)
	s.wantVM("web", fields{"Disks.0.Node": "bee", "Disks.1.Node": "bee", "Disks.0.Missing": ""})
}

func TestUnusedDiskStaysOnFirstHost(t *testing.T) {
	s := webScene(t, systemSpec("old.img"))
	s.addHost("cat")
	s.accept(updateCmd("web", systemSpec()))
	noDisks := fields{"Disks": nil}
	for _, to := range []string{"bee", "cat"} {
		s.observe("web", noDisks)
		s.accept(&logv1.MigrateVMOp{Name: "web", To: to})
		s.advanceTo(sending)
		s.observe("web", noDisks, s.atStep(handed))
		s.advanceTo(done)
		s.wantVM("web", fields{"Disks.0.Node": "ant", "Disks.0.Missing": text.DiskStayed.With("ant")})
	}
}

func TestUnusedDiskIsMissingAfterRollback(t *testing.T) {
	base := webScene(t, systemSpec("db.img", "old.img"))
	base.accept(updateCmd("web", systemSpec("db.img")))
	used := fields{"Disks": diskUIDs(base.VM("web"))[:1]}
	base.observe("web", used)
	moved, lost := base.fork(), base.fork()
	moved.accept(&logv1.MigrateVMOp{Name: "web"})
	moved.advanceTo(sending)
	moved.observe("web", used, moved.atStep(handed))
	moved.advanceTo(done)
	lost.loseHost("ant")
	lost.fence("ant-lost", epochOff)
	lost.accept(&logv1.PowerOp{Name: "web", Run: true, NewDisks: []string{"db.img"}})
	for _, s := range []*scene{moved, lost} {
		s.wantHost("web", "bee")
		s.accept(updateCmd("web", systemSpec("db.img", "old.img")))
		wantFields(t, s.assigned("bee", "web"), fields{"Disks.1.Uid": base.VM("web").Disks[1].Uid, "Disks.1.Made": true})
	}
}

func TestMissingDiskIsReplacedOnSameHost(t *testing.T) {
	s := webScene(t, withDisks(replace, "data", "logs"))
	s.observe("web", fields{"Disks": nil, "MissingDisks": diskUIDs(s.VM("web"))[1:]})
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantEvent("DisksReplaced", "web", "ant", text.DisksReplaced.With("logs"))
}

func TestCloneIsRestoredAgainWhenOnlyDiskIsReplaced(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.addVM("web", withDisks(replace, "data"))
	s.editVM("web", fields{"Restore": &logv1.RestoreFrom{Clone: true, Index: 1, NodeId: s.id("ant")}})
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantEvent("DisksReplaced", "web", "ant", text.DisksReplaced.With("data"))
	s.wantVM("web", fields{"Restore.Index": s.index})
}

func TestTakeOverTiesVMToHost(t *testing.T) {
	s := newScene(t, "ant", "bee")
	op := &logv1.CreateVMOp{Name: "web", Spec: flakeSpec(&blixardv1.MicrovmConfig{}), TakeOver: &logv1.TakeOver{Node: "bee"}}
	s.refuse(edited(op, fields{"TakeOver.Node": "cat", "Name": "", "NamePrefix": "web-"}), codeNotFound, text.NodeNotFound, "cat")
	s.refuseField(edited(op, fields{"TakeOver.Node": "server"}), codePrecondition, "take_over.node", text.TargetNotHost, "server")
	s.refuseField(edited(op, fields{"Spec": statefulSpec()}), codeInvalid, "take_over", text.TakeOverNeedsFlake)
	for given, want := range map[string]string{"": "/var/lib/microvms/web", "/srv/old": "/srv/old"} {
		s := s.fork()
		s.accept(edited(op, fields{"TakeOver.Directory": given}))
		wantFields(t, s.assigned("bee", "web"), fields{"Disks.0.TakeOver": want, "Disks.0.Made": false})
		s.observe("web")
		wantFields(t, s.assigned("bee", "web"), fields{"Disks.0.TakeOver": "", "Disks.0.Made": true})
	}
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.addVM("first", statefulSpec(onlyOn("cat")))
	s.accept(op)
	s.wantSummary("web", fmt.Sprintf("the VM waits for bee, which has its %s; 0 of 2 hosts are suitable now", text.DiskNamed.With("directory")))
	s.refuse(&logv1.RemoveNodeOp{Name: "bee"}, codePrecondition, text.NodeHasDisks, "bee", "web")
	s.fork().accept(&logv1.RemoveNodeOp{Name: "ant"})
	s.loseHost("bee")
	advice := text.DiskChoices.With("web", "directory")
	s.wantEvent("DiskMissing", "web", "bee-lost", text.DisksLostWithHost.With("bee-lost", advice))
	s.replan()
	s.wantStatus("web", vmPending, "DiskMissing", text.DiskMissingWhy.With("directory", text.HostLostPermanently.With("bee-lost"), advice))
	s.apply(&logv1.PlaceOp{Replan: true})
	s.wantVM("web", fields{"Revision": s.index - 1})
}

func TestDisposalDeletesOnlySupersededCopies(t *testing.T) {
	base := webScene(t, withDisks(open, "data"))
	vm := base.VM("web")
	uid, now := vm.Disks[0].Uid, vm.Placement.Incarnation
	keep, all, disk := &logv1.Disposal{}, &logv1.Disposal{All: true}, &logv1.Disposal{Disks: []string{uid}}
	replaced := fields{"Disks.0.Uid": "new", "Disks.0.Replaces": uid, "Disks.0.Started": true}
	unstarted := fields{"Disks.0.Uid": "new", "Disks.0.Replaces": uid}
	unmade := fields{"Disks.0.Uid": "new", "Disks.0.Replaces": uid, "Disks.0.Made": false}
	newer := fields{"Incarnation.Index": now.Index + 1}
	for i, c := range []struct {
		host      string
		vm, found fields
		want      *logv1.Disposal // nil: undecided
	}{
		{"bee", nil, nil, disk},
		{"bee", nil, fields{"Incarnation.Generation": 6, "Incarnation.Index": 9000}, disk},
		{"bee", nil, fields{"Incarnation.Generation": 8}, keep},
		{"bee", nil, fields{"Incarnation": now}, keep},
		{"bee", nil, fields{"Arriving": true}, all},
		{"bee", nil, fields{"Uid": "7-5"}, all},
		{"bee", nil, fields{"Uid": "6-5"}, keep},
		{"bee", nil, fields{"Uid": "7-x"}, keep},
		{"bee", fields{"Deleting": true}, nil, all},
		{"bee", fields{"Searching": true}, nil, nil},
		{"bee", fields{"Disks.0.Missing": "lost"}, nil, keep},
		{"bee", fields{"Disks.0.Made": false}, nil, nil},
		{"bee", replaced, newer, disk},
		{"bee", unstarted, nil, nil},
		{"bee", unmade, nil, nil},
		{"ant", nil, nil, keep},
		{"ant", nil, newer, nil},
		{"ant", fields{"Placement.Leaving": true, "Placement.Incarnation.Index": now.Index + 1}, fields{"Incarnation": now}, keep},
		{"ant", nil, fields{"Incarnation": now, "Arriving": true}, nil},
		{"ant", fields{"Disks.0.Made": false}, nil, nil},
		{"ant", replaced, nil, disk},
		{"ant", unstarted, nil, keep},
		{"ant", unmade, nil, keep},
	} {
		s := base.fork()
		s.editVM("web", c.vm)
		found := edited(&logv1.FoundVM{Uid: vm.Uid, Incarnation: now, Disks: []string{"unknown", uid}}, fields{"Incarnation.Index": now.Index - 1}, c.found)
		var want []*logv1.Disposal
		if c.want != nil {
			want = append(want, edited(c.want, fields{"Uid": found.Uid, "Incarnation": found.Incarnation}))
		}
		if got := s.Disposals(s.id(c.host), []*logv1.FoundVM{found}); !slices.EqualFunc(got, want, equalMessages) {
			t.Errorf("case %d: got %v, want %v", i, got, want)
		}
	}
}

func TestVMThatBeginsToWaitForARemovedHostHasMissingDisks(t *testing.T) {
	const replace, wait = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE, blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	s := keyedScene(t, withDisks(replace, "data"))
	s.observe("web")
	host := s.accept(&logv1.PowerOp{Name: "web"}).GetVm().Placement.NodeId
	s.accept(evictCmd("a", false))
	s.fence(s.nameOf(host), epochFenced)
	if vm := s.accept(updateCmd("web", withDisks(replace, "data", "new"))).GetVm(); len(record.MissingDisks(vm)) != 0 {
		t.Errorf("a VM that gets new disks: %v", vm.Disks)
	}
	if vm := s.accept(updateCmd("web", withDisks(wait, "data", "new"))).GetVm(); len(record.MissingDisks(vm)) != 1 {
		t.Fatal(vm.Disks)
	}
	if s.accept(&logv1.PowerOp{Name: "web", Run: true, NewDisks: []string{"data"}}); s.VM("web").Placement == nil {
		t.Error(s.VM("web").Status)
	}
}

func TestSourceOfMoveTakesVMOfLostTarget(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.advanceTo(switched)
	s.fence("bee", epochFenced)
	if d := s.assigned("ant", "web").Disposal; d == nil || d.All || len(d.Disks) > 0 {
		t.Fatalf("the source must orphan its disk, and has the order %v", d)
	}
	returned, written := s.fork(), s.VM("web").Disks[0].WrittenBy
	returned.apply(returned.bootOf("bee", "boot-bee"))
	wantFields(t, returned.assigned("bee", "web"), fields{"Continues": written})

	s.observeOther("web", asRemoved)
	s.wantHost("web", "ant")
}

func TestUnreportedDiskIsAwaited(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.accept(&logv1.CordonOp{Name: "bee", Cordoned: true})
	uid := s.addVM("web", withDisks(replace, "data")).Disks[0].Uid
	s.fence("ant", epochFenced)
	s.accept(&logv1.PowerOp{Name: "web", Run: true, Restart: true})
	s.accept(updateCmd("web", withDisks(blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT, "data")))
	s.accept(&logv1.CordonOp{Name: "bee"})
	s.wantHost("web", "")
	lost := s.fork()
	lost.loseHost("ant")
	lost.replan()
	lost.wantVM("web", fields{"Status.Reason": "DiskMissing"})

	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantHost("web", "ant")
	wantFields(t, s.assigned("ant", "web"), fields{"Disks.0.Uid": uid, "Disks.0.Made": false, "Continues": &logv1.Incarnation{}})
}
