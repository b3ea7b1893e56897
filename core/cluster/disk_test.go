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
)

// A disk can grow if its host has space. Neither an update nor a rollback can shrink it.
func TestDisksOnlyGrow(t *testing.T) {
	d := newNetworkCluster("10.1.0.0/24")
	spec := func(size uint64, readOnly bool) *logv1.VMSpec {
		s := imageSpec()
		s.GetImage().Disks = []*logv1.Disk{{Name: "data", SizeMib: size, Source: aKernel, ReadOnly: readOnly}}
		return s
	}
	d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "a", Spec: spec(100, false)}}})
	update := func(s *logv1.VMSpec) *logv1.Error {
		return d.sendRequest(&logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: "a", Spec: s}}}).GetError()
	}
	if err := update(spec(300, false)); err != nil || d.VM("a").Placement.DiskMib != 300 || d.Node(1).Host.Allocated.DiskMib != 300 {
		t.Fatal(err, d.VM("a").Placement)
	}
	for want, err := range map[string]*logv1.Error{
		"has 300 MiB, and can't be reduced to 200": update(spec(200, false)),
		"can't change or remove the existing disk": update(spec(300, true)),
		"it can only make it larger":               update(imageSpec()),
		"can't run the new spec":                   update(spec(2<<20, false)),
		"and can't be reduced to 100": d.sendRequest(&logv1.Command{Op: &logv1.Command_RollbackVm{
			RollbackVm: &logv1.RollbackVMOp{Name: "a"}}}).GetError(),
	} {
		if err == nil || !strings.Contains(err.Message, want) {
			t.Errorf("%s: %v", want, err)
		}
	}
	if got := d.VM("a").Spec.GetImage().Disks[0].SizeMib; got != 300 {
		t.Error(got)
	}
}

const (
	open    = logv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	wait    = logv1.OnHostLoss_ON_HOST_LOSS_WAIT
	replace = logv1.OnHostLoss_ON_HOST_LOSS_REPLACE
)

// withDisks returns an image spec with the named disks.
func withDisks(how logv1.OnHostLoss, disks ...string) *logv1.VMSpec {
	s := imageSpec()
	s.OnHostLoss = how
	for _, name := range disks {
		s.GetImage().Disks = append(s.GetImage().Disks, &logv1.Disk{Name: name, SizeMib: 10})
	}
	return s
}

// newClusterWithDisks returns a cluster of three hosts with the VM web, which runs and has written
// its disks.
func newClusterWithDisks(t *testing.T, how logv1.OnHostLoss, disks ...string) *driver {
	t.Helper()
	d := newStorageCluster()
	wantAccepted(t, d.sendRequest(createCmd("web", withDisks(how, disks...))))
	d.reportDisks("web")
	return d
}

// reportDisks reports a VM as running with all of its disks.
func (d *driver) reportDisks(name string) {
	vm := d.VM(name)
	o := observationOf(vm, logv1.Phase_PHASE_RUNNING)
	o.SpecGeneration = vm.SpecGeneration
	for _, disk := range vm.Disks {
		o.Disks = append(o.Disks, disk.Uid)
	}
	d.sendReport(vm.Placement.NodeId, o)
}

func (d *driver) requestStart(name string, newDisks ...string) *logv1.Response {
	return d.sendRequest(&logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: name, Run: true, NewDisks: newDisks}}})
}

// A VM does not start without a disk that was made. The refusal names the commands that help.
// A user can give up a missing disk by name, and no other.
func TestMissingDiskPreventsStart(t *testing.T) {
	d := newClusterWithDisks(t, open, "data", "logs")
	vm := d.VM("web")
	uid := vm.Disks[0].Uid
	wantRefused(t, d.requestStart("web", "data"), "has no missing disk named")
	o := observationOf(vm, logv1.Phase_PHASE_FAILED)
	o.MissingDisks, o.Disks = []string{uid}, []string{vm.Disks[1].Uid}
	d.sendReport(vm.Placement.NodeId, o)
	if d.eventsOf("DiskMissing") != 1 || d.VM("web").Disks[0].Missing == "" || d.VM("web").Disks[1].Missing != "" {
		t.Fatalf("%d events, %v", d.eventsOf("DiskMissing"), d.VM("web").Disks)
	}
	r := d.requestStart("web")
	wantRefused(t, r, "can't start without its disk data")
	for _, advice := range []string{"blixard disk list --orphaned", "blixard vm start web --new-disks data"} {
		if !strings.Contains(r.Error.Advice, advice) {
			t.Errorf("the advice %q lacks %q", r.Error.Advice, advice)
		}
	}
	wantRefused(t, d.requestStart("web", "logs"), "has no missing disk named")

	d.reportDisks("web") // the user has restored the file
	if d.eventsOf("DiskFound") != 1 || d.VM("web").Disks[0].Missing != "" {
		t.Fatal(d.VM("web").Disks)
	}
	d.sendReport(vm.Placement.NodeId, o)
	wantAccepted(t, d.requestStart("web", "data"))
	_, list := d.Assignments(vm.Placement.NodeId, 0)
	if disks := list[0].Disks; disks[0].Uid == uid || disks[0].Made || !disks[1].Made {
		t.Errorf("its host is told %v", disks)
	}
}

// A missing disk does not keep a VM with on_host_loss replace from starting elsewhere when its
// host is lost.
func TestMissingDiskAllowsReplacement(t *testing.T) {
	for how, elsewhere := range map[logv1.OnHostLoss]bool{replace: true, wait: false} {
		d := newClusterWithDisks(t, how, "data")
		vm := d.VM("web")
		o := observationOf(vm, logv1.Phase_PHASE_FAILED)
		o.MissingDisks = []string{vm.Disks[0].Uid}
		d.sendReport(vm.Placement.NodeId, o)
		d.fenceBoth(vm.Placement.NodeId)
		if now := d.VM("web"); (now.Placement != nil && now.Placement.NodeId != vm.Placement.NodeId) != elsewhere || (now.Disks[0].Missing == "") != elsewhere {
			t.Errorf("%v: at %v with %v: %v", how, now.Placement, now.Disks, now.Status)
		}
	}
}

// When a host is lost, a VM without on_host_loss waits if it has a disk by then, also one that
// an update has added. The owner's choice takes precedence.
func TestVMWithDisksStaysOnLostHost(t *testing.T) {
	for _, c := range []struct {
		how   logv1.OnHostLoss
		later bool // an update adds the disk
		stays bool
	}{{open, false, true}, {open, true, true}, {wait, true, true}, {replace, false, false}, {replace, true, false}} {
		d := newStorageCluster()
		if c.later {
			wantAccepted(t, d.sendRequest(createCmd("web", withDisks(c.how))))
			d.reportDisks("web")
			wantAccepted(t, d.sendRequest(updateCmd("web", withDisks(c.how, "data"))))
		} else {
			wantAccepted(t, d.sendRequest(createCmd("web", withDisks(c.how, "data"))))
		}
		d.reportDisks("web")
		from, uid := d.VM("web").Placement.NodeId, d.VM("web").Disks[0].Uid
		d.fenceBoth(from)
		vm := d.VM("web")
		if stays := vm.Placement == nil || vm.Placement.NodeId == from; stays != c.stays || vm.Disks[0].Uid == uid != c.stays {
			t.Errorf("%v, with a disk by an update: %t; it is at %v with %v", c.how, c.later, vm.Placement, vm.Disks)
		}
		if c.stays {
			continue
		}
		// The host returns, and deletes the old disk once there is a new one.
		old := &logv1.FoundVM{Uid: vm.Uid, Incarnation: &logv1.Incarnation{Generation: 1, Index: 1}, Disks: []string{uid}}
		if list := d.Disposals(from, []*logv1.FoundVM{old}); len(list) > 0 {
			t.Errorf("before there is a new disk, the old one may be deleted: %v", list)
		}
		d.reportDisks("web")
		if list := d.Disposals(from, []*logv1.FoundVM{old}); len(list) != 1 || !slices.Equal(list[0].Disks, old.Disks) {
			t.Errorf("the lost host may delete %v", list)
		}
	}
}

// A VM with data that an offline move does not copy moves live or not at all.
func TestOfflineMoveRefusesVMWithData(t *testing.T) {
	flake := flakeSpec(&logv1.MicrovmConfig{HostPaths: []string{"/srv/db.img"}})
	for what, spec := range map[string]*logv1.VMSpec{
		"image": withDisks(open, "data"), "flake": flake, "process": createOp("web", 64, open).GetCreateVm().Spec,
	} {
		d := newStorageCluster()
		for _, id := range d.hostsByID() {
			n, f := d.Node(id), defaultFacts()
			f.Nix, f.Capacity.DiskMib, f.AllowPaths = true, 1000, []string{"/srv"}
			f.Hypervisors = append(f.Hypervisors, &logv1.HypervisorFact{Hypervisor: logv1.Hypervisor_HYPERVISOR_QEMU})
			d.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: id, BootId: n.Host.BootId, Epoch: n.Host.Epoch, Facts: f}}})
		}
		wantAccepted(t, d.sendRequest(createCmd("web", spec)))
		if d.VM("web").Placement == nil {
			t.Fatalf("%s: %v", what, d.VM("web").Status)
		}
		d.reportDisks("web")
		r := d.sendRequest(&logv1.Command{Op: &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: "web", Offline: true}}})
		wantRefused(t, r, map[bool]string{false: "the disks are on", true: "the VM uses /srv/db.img on its host"}[spec == flake])
		for _, r := range []*logv1.Response{r, d.requestMigration("web", "")} {
			if r.Error != nil && (r.Error.Advice == "" || strings.Contains(r.Error.Advice, "--offline")) {
				t.Errorf("%s: after %q, it advises %q", what, r.Error.Message, r.Error.Advice)
			}
		}
		d.requestCancel("web", false)
		from := d.VM("web").Placement.Node
		d.requestDrain(from)
		if p := d.VM("web").Placement; p.Node != from || p.Leaving {
			t.Errorf("%s: a drain takes it from its disks: %v", what, p)
		}
	}
}

// A rollback keeps the disks that were added since, and so does each later change.
func TestRollbackKeepsAddedDisks(t *testing.T) {
	d := newClusterWithDisks(t, open, "data")
	wantAccepted(t, d.sendRequest(updateCmd("web", withDisks(open, "data", "added"))))
	d.reportDisks("web")
	wantAccepted(t, d.sendRequest(rollbackCmd("web", 0)))
	names := func() (list []string) {
		for _, disk := range d.VM("web").Spec.GetImage().Disks {
			list = append(list, disk.Name)
		}
		return list
	}
	if !slices.Equal(names(), []string{"data", "added"}) {
		t.Fatalf("it has the disks %v", names())
	}
	wantAccepted(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{
		Name: "web", Spec: &logv1.VMSpec{Vcpus: 2}, Merge: true, Fields: []string{"vcpus"},
	}}}))
	if !slices.Equal(names(), []string{"data", "added"}) || d.VM("web").Spec.Vcpus != 2 {
		t.Errorf("after a change of another field, it has the disks %v", names())
	}
	with := withDisks(open, "data", "added")
	with.GetImage().Disks[1].Source = aKernel
	wantRefused(t, d.sendRequest(updateCmd("web", with)), `the existing disk "added"`)
}

// A host may delete only the files of deleted VMs, and disks of which another host has a newer,
// complete copy.
func TestDisposalsKeepLastCopy(t *testing.T) {
	d := newClusterWithDisks(t, open, "data", "logs")
	vm := d.VM("web")
	from, data := vm.Placement.NodeId, vm.Disks[0].Uid
	before := &logv1.FoundVM{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Disks: []string{data, "1-1/other"}}
	may := func(f *logv1.FoundVM) string {
		list := d.Disposals(from, []*logv1.FoundVM{f})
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
	wantAccepted(t, d.requestMigration("web", ""))
	to := d.VM("web").Migration.Other.NodeId
	copied := &logv1.FoundVM{Uid: vm.Uid, Incarnation: &logv1.Incarnation{Generation: 1, Index: 2}, Arriving: true, Disks: []string{data}}
	check("of a copy that came to nothing", may(copied), "all")
	d.advanceToSwitch(t)
	check("before the target has reported the disks", may(before), "not decided")
	if a := d.webAssignment(d.Node(from).Name); !a.Remove || a.Disposal != nil {
		t.Errorf("the source is told %v", a)
	}
	d.reportDisks("web")
	if a := d.webAssignment(d.Node(from).Name); len(a.GetDisposal().GetDisks()) != 2 || a.Disposal.All {
		t.Errorf("the source is told %v", a.Disposal)
	}
	if p := d.VM("web").Placement; p.NodeId != to {
		t.Fatal(p)
	}
	d.removedFrom(d.VM("web"))
	check("if the source has them after all", may(before), data)
	d.deleteAndAck("web")
	check("of a VM that its user has deleted", may(before), "all")
}

// A VM with on_host_loss replace comes back to its first host before it has started with new
// disks. The old disks there must not block its start.
func TestReplacedDisksDoNotBlockTheStart(t *testing.T) {
	d := newClusterWithDisks(t, replace, "data")
	vm := d.VM("web")
	first, old := vm.Placement, &logv1.FoundVM{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Disks: []string{vm.Disks[0].Uid}}
	d.fenceBoth(first.NodeId)
	d.qemu = true
	d.bootHost(first.NodeId)
	if at := d.VM("web").Placement; at == nil || at.NodeId == first.NodeId {
		t.Fatalf("its host is lost, and it is at %v", at)
	}
	if list := d.Disposals(first.NodeId, []*logv1.FoundVM{old}); len(list) != 0 {
		t.Errorf("before the new disk is made, the first host is told %v", list)
	}
	wantAccepted(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_MigrateVm{MigrateVm: &logv1.MigrateVMOp{Name: "web", To: first.Node, Offline: true}}}))
	vm = d.VM("web")
	o := observationOf(vm, logv1.Phase_PHASE_DELETING)
	o.Removed = true
	d.sendReport(vm.Placement.NodeId, o)
	if at := d.VM("web").Placement; at.GetNodeId() != first.NodeId {
		t.Fatalf("it is at %v", at)
	}
	list := d.Disposals(first.NodeId, []*logv1.FoundVM{old})
	if len(list) != 1 || list[0].All || len(list[0].Disks) > 0 {
		t.Errorf("the host is told %v, and should orphan the old disk", list)
	}
}

// The host has created the disk, but was lost before its report. The VM then returns to that host.
func TestUnreportedDiskDoesNotBlockTheStart(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.requestCordon("bee", true)
	vm := s.addVM("web", statefulSpec(fields{"OnHostLoss": replace}))
	old := &logv1.FoundVM{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Disks: diskUIDs(vm)}
	loseAndReturn := func(s scene) {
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
func (d *driver) restoreBackup(t *testing.T, backup []byte) *driver {
	t.Helper()
	_, s, err := ReadBackup(bytes.NewReader(backup))
	if err != nil {
		t.Fatal(err)
	}
	r := *d
	r.State, r.index, r.term = s, d.index+RestoreGap-1, d.term+1
	wantAccepted(t, r.applyNext(&logv1.Command{Op: &logv1.Command_Restore{Restore: &logv1.RestoreOp{
		HostsOff: true, Node: &logv1.AddNodeOp{Name: "n9", Address: "b", Server: true, Level: 1},
	}}}))
	return &r
}

func (d *driver) takeBackup(t *testing.T) []byte {
	t.Helper()
	var file bytes.Buffer
	if err := d.WriteBackup(&file, &logv1.BackupHeader{}); err != nil {
		t.Fatal(err)
	}
	return file.Bytes()
}

// After a restore of the cluster, a VM that had moved since the backup runs where its newest
// disks are. If those are lost, the VM waits for its owner's decision.
func TestRestoredClusterUsesNewestDisks(t *testing.T) {
	d := newClusterWithDisks(t, open, "data")
	backup, vm := d.takeBackup(t), d.VM("web")
	from, uids := vm.Placement.NodeId, []string{vm.Disks[0].Uid}
	wantAccepted(t, d.requestMigration("web", ""))
	to := d.VM("web").Migration.Other.NodeId
	older := &logv1.FoundVM{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, HandedOver: 7, Disks: uids}
	newer := &logv1.FoundVM{Uid: vm.Uid, Incarnation: d.VM("web").Migration.Other.Incarnation, Disks: uids}
	find := func(d *driver, node uint64, list ...*logv1.FoundVM) {
		d.applyNext(&logv1.Command{Op: &logv1.Command_Found{Found: &logv1.FoundOp{NodeId: node, Found: list}}})
	}
	third := 6 - from - to
	for _, id := range d.hostsByID() {
		if id != from && id != to {
			third = id
		}
	}
	runs := func(d *driver, node uint64) bool {
		_, list := d.Assignments(node, 0)
		return slices.ContainsFunc(list, func(a *logv1.Assignment) bool { return a.Uid == vm.Uid && a.Run })
	}

	for _, first := range []uint64{from, to} {
		r := d.restoreBackup(t, backup)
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
	r := d.restoreBackup(t, backup)
	for _, id := range []uint64{from, to, third} {
		find(r, id)
	}
	if disk := r.VM("web").Disks[0]; disk.Missing == "" || r.eventsOf("DiskMissing") != 1 {
		t.Errorf("no host has its disk, and the state has %v", disk)
	}

	// The host with the new disks is lost before it reports, and the old disks still exist.
	lose := func(r *driver, node uint64) {
		n := r.Node(node)
		r.applyNext(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: &logv1.SuspectOp{NodeId: node, Epoch: n.Host.Epoch, Suspect: true}}})
		wantAccepted(t, r.removeAsLost(n.Name, true))
	}
	for _, order := range [][]uint64{{from, third, to}, {to, from, third}, {third, to, from}} {
		r = d.restoreBackup(t, backup)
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
		wantRefused(t, r.requestStart("web"), "can't start without its disk data")
		wantAccepted(t, r.requestStart("web", "data"))
	}

	// The loss of another host does not matter when the target reports the disks.
	r = d.restoreBackup(t, backup)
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
	d := newStorageCluster()
	d.requestCordon("n1", true) // the only server can't be removed
	wantAccepted(t, d.sendRequest(createCmd("web", withDisks(replace, "data"))))
	d.reportDisks("web")
	host := d.Node(d.VM("web").Placement.NodeId)
	d.applyNext(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: &logv1.SuspectOp{NodeId: host.Id, Epoch: host.Host.Epoch, Suspect: true}}})
	host = d.Node(host.Id)
	vm := copyVM(d.VM("web"))
	vm.Spec = clone(vm.Spec)
	vm.Spec.OnHostLoss = wait // like an update that the host has not received
	n := copyNode(host)
	d.txAt(d.Revision()+1).releasePlacement(vm, n, "its host was fenced")
	d.lastTx().putRecord(nodeKey(n.Id), n)
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: host.Name}}}), "has the disks of web")
	wantAccepted(t, d.removeAsLost(host.Name, true))
	if vm := d.VM("web"); vm.Disks[0].Missing == "" || vm.Placement != nil {
		t.Errorf("at %v, with %v", vm.Placement, vm.Disks)
	}
	wantRefused(t, d.requestStart("web"), "can't start without its disk data")
}

// Two restores from one backup give out no uid twice: the hosts of one would take the disks of
// a VM for those of another.
func TestNoGenerationIsUsedTwice(t *testing.T) {
	d := newClusterWithDisks(t, open, "data")
	backup, uids := d.takeBackup(t), map[string]bool{}
	for _, seconds := range []int64{0, 1000, 1001} {
		d.wall = seconds * 1e9
		r := d.restoreBackup(t, backup)
		wantAccepted(t, r.sendRequest(createCmd("new", withDisks(open, "data"))))
		vm := r.VM("new")
		if uids[vm.Uid] || uids[vm.Disks[0].Uid] || r.Meta().Generation <= d.Meta().Generation {
			t.Errorf("restored at %d s, as generation %d, %s has the uid of another VM", seconds, r.Meta().Generation, vm.Uid)
		}
		uids[vm.Uid], uids[vm.Disks[0].Uid] = true, true
	}
}

func TestReplaceableVMDoesNotWaitForSpaceOnItsOldHost(t *testing.T) {
	d := newClusterWithDisks(t, replace, "data")
	d.qemu = true
	first := d.VM("web").Placement
	cordonOthers := func(cordoned bool) {
		for _, id := range d.hostsByID() {
			if id != first.NodeId {
				d.requestCordon(d.Node(id).Name, cordoned)
			}
		}
	}
	cordonOthers(true)
	d.fenceBoth(first.NodeId)
	large := createOp("large", 2048, replace)
	large.GetCreateVm().Spec.Priority = 1
	wantAccepted(t, d.sendRequest(large))
	d.bootHost(first.NodeId)
	if d.VM("large").GetPlacement().GetNodeId() != first.NodeId || d.VM("web").Placement != nil {
		t.Fatalf("the old host is not full: %v", d.Node(first.NodeId))
	}
	cordonOthers(false)
	if vm := d.VM("web"); vm.Placement == nil {
		t.Errorf("other hosts are empty, and the status is %v", vm.Status)
	}
}

// freshDisk returns the record of a disk that the last entry has added to the VM web.
func (s scene) freshDisk(name, host string) *logv1.VMDisk {
	uid := fmt.Sprintf("%d-%d.%s/%s", s.Meta().Generation, s.index, s.VM("web").Uid, name)
	return &logv1.VMDisk{Name: name, Uid: uid, NodeId: s.NodeByName(host).GetId(), Node: host}
}

func TestDisksThatOneEntryReplacesGetDifferentUIDs(t *testing.T) {
	d := newStorageCluster()
	d.requestCordon("n2", true)
	d.requestCordon("n3", true)
	for _, name := range []string{"a", "b"} {
		wantAccepted(t, d.sendRequest(createCmd(name, withDisks(replace, "data"))))
		d.reportDisks(name)
	}
	d.requestCordon("n2", false)
	d.fenceBoth(d.VM("a").Placement.NodeId)
	if a, b := d.VM("a").Disks[0], d.VM("b").Disks[0]; a.Replaces == "" || b.Replaces == "" || a.Uid == b.Uid {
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
	blocked.requestStart("web")
	blocked.wantHost("web", "bee")

	s.requestStart("web")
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
	wantAccepted(t, lost.requestStart("web", "db.img"))
	for _, s := range []scene{moved, lost} {
		s.wantHost("web", "bee")
		s.accept(updateCmd("web", systemSpec("db.img", "old.img")))
		wantFields(t, s.assigned("bee", "web"), fields{"Disks.1.Uid": base.VM("web").Disks[1].Uid, "Disks.1.Made": true})
	}
}

func TestMissingDiskIsReplacedOnSameHost(t *testing.T) {
	s := webScene(t, withDisks(replace, "data", "logs"))
	s.observe("web", fields{"Disks": nil, "MissingDisks": diskUIDs(s.VM("web"))[1:]})
	s.requestCordon("bee", true)
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantEvent("DisksReplaced", "web", "ant", text.DisksReplaced.With("logs"))
}

func TestCloneIsRestoredAgainWhenOnlyDiskIsReplaced(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.requestCordon("bee", true)
	s.addVM("web", withDisks(replace, "data"))
	s.editVM("web", fields{"Restore": &logv1.RestoreFrom{Clone: true, Index: 1, NodeId: s.id("ant")}})
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantEvent("DisksReplaced", "web", "ant", text.DisksReplaced.With("data"))
	s.wantVM("web", fields{"Restore.Index": s.index})
}

func TestTakeOverTiesVMToHost(t *testing.T) {
	s := newScene(t, "ant", "bee")
	op := &logv1.CreateVMOp{Name: "web", Spec: flakeSpec(&logv1.MicrovmConfig{}), TakeOver: &logv1.TakeOver{Node: "bee"}}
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
	s.requestCordon("bee", true)
	s.addVM("first", statefulSpec(onlyOn("cat")))
	s.accept(op)
	s.wantSummary("web", fmt.Sprintf("the VM waits for bee, which has its %s; 0 of 2 hosts are suitable now", text.DiskNamed.With("directory")))
	s.refuse(&logv1.RemoveNodeOp{Name: "bee"}, codePrecondition, text.NodeHasDisks, "bee", "web")
	s.fork().accept(&logv1.RemoveNodeOp{Name: "ant"})
	s.loseHost("bee")
	advice := text.DiskChoices.With("web", "directory")
	s.wantEvent("DiskMissing", "web", "bee-lost", text.DisksLostWithHost.With("bee-lost", advice))
	s.wantStatus("web", vmPending, "DiskMissing", text.DiskMissingWhy.With("directory", text.HostLostPermanently.With("bee-lost"), advice))
	s.changeFacts("ant", nil)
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
	const replace, wait = logv1.OnHostLoss_ON_HOST_LOSS_REPLACE, logv1.OnHostLoss_ON_HOST_LOSS_WAIT
	d := newKeyedCluster(t, withDisks(replace, "data"))
	d.reportDisks("web")
	host := d.must(t, &logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "web"}}}).Placement.NodeId
	d.must(t, evictCmd("a", false))
	d.fenceHost(host, false)
	if vm := d.must(t, updateCmd("web", withDisks(replace, "data", "new"))); len(record.MissingDisks(vm)) != 0 {
		t.Errorf("a VM that gets new disks: %v", vm.Disks)
	}
	if vm := d.must(t, updateCmd("web", withDisks(wait, "data", "new"))); len(record.MissingDisks(vm)) != 1 {
		t.Fatal(vm.Disks)
	}
	if wantAccepted(t, d.requestStart("web", "data")); d.VM("web").Placement == nil {
		t.Error(d.VM("web").Status)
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
	s.accept(updateCmd("web", withDisks(logv1.OnHostLoss_ON_HOST_LOSS_WAIT, "data")))
	s.accept(&logv1.CordonOp{Name: "bee"})
	s.wantHost("web", "")
	lost := s.fork()
	lost.loseHost("ant")
	lost.wantVM("web", fields{"Status.Reason": "DiskMissing"})

	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantHost("web", "ant")
	wantFields(t, s.assigned("ant", "web"), fields{"Disks.0.Uid": uid, "Disks.0.Made": false, "Continues": &logv1.Incarnation{}})
}
