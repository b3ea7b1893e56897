package cluster

import (
	"bytes"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text/texttest"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// These invariants hold after every entry. driver.applyNext checks them in every test that uses a
// driver. A check returns a description of the violation, or "".

// invariants holds the state of the checks between two entries.
type invariants struct {
	names texttest.Names
	vms   map[string]*logv1.VM // by name, before the entry
	// tampered disables the checks, for tests that modify records directly.
	tampered bool
	entries  int
	// prompt enables the checks that each entry has all its effects at once. Random commands don't
	// pass them, because their hosts skip steps of a migration.
	prompt bool
	orders map[string]*logv1.Assignment // before the entry
	stored map[string]Change            // by key, the last change with its encoding at that time
}

// checkInvariants panics if the newest entry has broken a rule.
func (d *driver) checkInvariants(cmd *logv1.Command, resp *logv1.Response, changes []Change) {
	if !d.shouldCheck() {
		return
	}
	says := func(why string) {
		if why != "" {
			panic(fmt.Sprintf("entry %d (%T): %s", d.index, cmd.GetOp(), why))
		}
	}
	for _, c := range changes {
		d.known.names.Add(c.Record)
	}
	d.known.names.Add(resp.GetVm())
	for _, c := range changes {
		switch r := c.Record.(type) {
		case *logv1.Event:
			says(d.known.names.Event(r))
		case *logv1.VM:
			says(d.known.names.Status(r.Status))
			says(d.checkUserFields(cmd, r))
		}
	}
	says(d.known.names.Error(resp.GetError()))
	says(d.checkResponse(cmd, resp))
	says(d.checkImmutable(changes))
	says(d.checkReferences())
	says(d.checkHostTotals())
	says(d.checkDeliveries())
	says(d.checkTargetLeases())
	if d.known.prompt {
		says(d.checkOrders(cmd))
		says(d.checkNothingOverlooked())
	}
	if d.index%4 == 0 || d.index < 12 { // the slow checks run less often
		says(d.checkIndexes())
		says(d.checkQueries())
	}
}

// shouldCheck reports whether to check the current entry. Long tests check only their first entries.
func (d *driver) shouldCheck() bool { return !d.known.tampered && d.known.entries < 150 }

// rememberVMs saves the VMs before an entry is applied.
func (d *driver) rememberVMs() {
	if d.known.entries++; d.known.prompt && d.shouldCheck() {
		d.known.orders = d.urgentOrders()
	}
	if d.known.vms = map[string]*logv1.VM{}; !d.shouldCheck() {
		return
	}
	d.VMs("", func(vm *logv1.VM) bool {
		d.known.vms[vm.Name] = vm
		return true
	})
}

// checkTargetLeases checks that no placement waits for a later entry to get the right class of lease.
func (d *driver) checkTargetLeases() (why string) {
	d.VMs("", func(vm *logv1.VM) bool {
		for _, at := range sidesOf(vm) {
			if want := d.leaseFor(vm, d.Node(at.p.GetNodeId())); at.p != nil && at.p.TargetLease != want {
				why = fmt.Sprintf("%s has the placement %v, and needs the lease %v", vm.Name, at.p, want)
			}
		}
		return why == ""
	})
	return why
}

// checkImmutable checks that the records which an entry replaces were not modified. Frozen states
// still refer to them. The cluster's own record is exempt, because tests change it between entries.
func (d *driver) checkImmutable(changes []Change) string {
	if d.known.stored == nil {
		d.known.stored = map[string]Change{}
	}
	for _, c := range changes {
		if old := d.known.stored[c.Key]; old.Record != nil && c.Key != metaKey && !bytes.Equal(old.Value(), encodeRecord(old.Record)) {
			return fmt.Sprintf("the record %q of the entry %d was modified to %v", c.Key, old.Index, old.Record)
		}
		c.Value()
		d.known.stored[c.Key] = c
	}
	return ""
}

// checkUserFields checks that only an entry about a VM changes the fields that its user controls.
func (d *driver) checkUserFields(cmd *logv1.Command, is *logv1.VM) string {
	was := d.known.vms[is.Name]
	if _, name := record.SubjectOf(cmd); was == nil || was.Uid != is.Uid || name == is.Name {
		return ""
	}
	if was.StandInFor != "" && is.Deleting {
		was = edited(clone(was), fields{"Run": false, "Deleting": true})
	}
	switch op := cmd.GetOp().(type) {
	case *logv1.Command_Restore, *logv1.Command_SessionOp, *logv1.Command_Collect, *logv1.Command_RestoreSnapshot:
		return ""
	case *logv1.Command_RemoveNode:
		if op.RemoveNode.Lost {
			return ""
		}
	case *logv1.Command_HostReport:
		if was.Spec.DeleteAfterEnd && is.Deleting {
			was = copyVM(was)
			was.Run, was.Deleting = false, true
		}
	case *logv1.Command_Fence:
		if !is.Run { // the VM was stopped because its disks were lost
			return ""
		}
	}
	of := func(vm *logv1.VM) *logv1.VM {
		return &logv1.VM{
			Spec: vm.Spec, SpecGeneration: vm.SpecGeneration, SpecRevision: vm.SpecRevision, WrittenSpec: vm.WrittenSpec, Tags: vm.Tags, CreateTime: vm.CreateTime,
			Run: vm.Run, RunGeneration: vm.RunGeneration, Paused: vm.Paused, Deleting: vm.Deleting, DeleteVolumes: vm.DeleteVolumes, ChangeRevision: vm.ChangeRevision,
		}
	}
	a, b := of(was).ProtoReflect(), of(is).ProtoReflect()
	for i := range a.Descriptor().Fields().Len() {
		if f := a.Descriptor().Fields().Get(i); !a.Get(f).Equal(b.Get(f)) {
			return fmt.Sprintf("%s of the VM %s was %v, and is %v", f.Name(), is.Name, a.Get(f), b.Get(f))
		}
	}
	return ""
}

// checkResponse compares the response to a mutation with the request.
func (d *driver) checkResponse(cmd *logv1.Command, resp *logv1.Response) string {
	r := resultOf(resp)
	if r == nil || resp.GetError() != nil || cmd.GetRequestId() == "" || resp.Revision != d.index {
		return ""
	}
	if kind, name := record.SubjectOf(cmd); kind != 0 && kind != logv1.Kind_KIND_IMAGE && cmd.GetCloneSnapshot() == nil && cmd.GetRestoreSnapshot() == nil && cmd.GetRemoveNode() == nil {
		if got := r.ProtoReflect().Get(r.ProtoReflect().Descriptor().Fields().ByName("name")).String(); got != name {
			return fmt.Sprintf("the answer about %s is about %s", name, got)
		}
	}
	switch op := cmd.Op.(type) {
	case *logv1.Command_Power:
		if vm := resp.GetVm(); vm.Run != op.Power.Run {
			return fmt.Sprintf("run was to be %t: %v", op.Power.Run, vm)
		}
	case *logv1.Command_Cordon:
		if n := resp.GetNode(); n.Cordoned != op.Cordon.Cordoned {
			return fmt.Sprintf("cordoned was to be %t: %v", op.Cordon.Cordoned, n)
		}
	case *logv1.Command_Drain:
		if n := resp.GetNode(); n.Drain == nil || !n.Cordoned || op.Drain.Parallel != 0 && n.Drain.Parallel != op.Drain.Parallel {
			return fmt.Sprintf("the node was to be drained: %v", n)
		}
	case *logv1.Command_CreateVm:
		if vm := resp.GetVm(); vm.Run == op.CreateVm.Stopped || vm.SpecGeneration != 1 || !proto.Equal(vm.WrittenSpec, op.CreateVm.Spec) {
			return fmt.Sprintf("the VM was to be created as %v: %v", op.CreateVm.Spec, vm)
		}
	case *logv1.Command_AddNode:
		n := resp.GetNode()
		server := op.AddNode.Server && (cmd.Credential == nil || n.Server != 0) // an invitation may admit only the host
		if n.Address != op.AddNode.Address || n.Level != op.AddNode.Level || (n.Host != nil) != op.AddNode.Host || (n.Server != 0) != server {
			return fmt.Sprintf("the node was to be added as %v: %v", op.AddNode, n)
		}
	case *logv1.Command_CreateVolume:
		if v := resp.GetVolume(); v.Name != op.CreateVolume.Name || v.Spec.SizeMib != op.CreateVolume.Spec.GetSizeMib() {
			return fmt.Sprintf("the volume was to be created as %v: %v", op.CreateVolume, v)
		}
	}
	return ""
}

// checkReferences recounts the references of each artifact.
func (d *driver) checkReferences() string {
	uses := map[string]uint32{}
	add := func(spec *logv1.VMSpec, pins *logv1.Pins) {
		for _, a := range record.InputArtifacts(spec, pins) {
			uses[a.Digest]++
		}
	}
	add(nil, d.meta.Pins)
	for _, k := range d.Kernels() {
		if uses[k.Kernel.Digest]++; k.Modules != nil {
			uses[k.Modules.Digest]++
		}
		uses[k.Initrd.Digest]++
	}
	d.VMs("", func(vm *logv1.VM) bool {
		add(vm.Spec, vm.Pins)
		for _, g := range d.History(vm.Name) {
			add(g.Spec, g.Pins)
		}
		return true
	})
	d.Snapshots(func(p *logv1.VMSnapshot) bool {
		add(p.Spec, nil)
		return true
	})
	why := ""
	d.Artifacts(func(a *logv1.ArtifactRecord) bool {
		if a.References != uses[a.Digest] || (a.References > 0) != (a.UnusedSince == 0) {
			why = fmt.Sprintf("%d need the file, and its record is %v", uses[a.Digest], a)
		}
		return why == ""
	})
	return why
}

// checkHostTotals recomputes each host's allocation from its placements, snapshots and volumes.
func (d *driver) checkHostTotals() string {
	sums := map[uint64]*logv1.HostState{}
	of := func(node uint64) *logv1.HostState {
		if sums[node] == nil {
			sums[node] = &logv1.HostState{Allocated: &logv1.Resources{}}
		}
		return sums[node]
	}
	d.VMs("", func(vm *logv1.VM) bool {
		for _, at := range sidesOf(vm) {
			if p := at.p; p != nil {
				h := of(p.NodeId)
				h.Instances++
				h.Allocated.Vcpus, h.Allocated.MemoryMib, h.Allocated.DiskMib = h.Allocated.Vcpus+p.Vcpus, h.Allocated.MemoryMib+p.MemoryMib, h.Allocated.DiskMib+p.DiskMib
			}
		}
		return true
	})
	d.Snapshots(func(p *logv1.VMSnapshot) bool {
		of(p.NodeId).Allocated.DiskMib += p.DiskMib
		return true
	})
	d.Volumes(func(v *logv1.ClusterVolume) bool {
		of(v.NodeId).Allocated.DiskMib += record.VolumeMiB(v)
		for _, c := range v.Copies {
			of(c.NodeId).Allocated.DiskMib += record.CopyMiB(v, c.SizeMib)
		}
		return true
	})
	why := ""
	d.Nodes(func(n *logv1.Node) bool {
		a, h := n.GetHost().GetAllocated(), of(n.Id)
		if n.Host != nil && (a.GetVcpus() != h.Allocated.Vcpus || a.GetMemoryMib() != h.Allocated.MemoryMib || a.GetDiskMib() != h.Allocated.DiskMib || n.Host.Instances != h.Instances) {
			why = fmt.Sprintf("%s holds %v of %d VMs, and its record says %v of %d", n.Name, h.Allocated, h.Instances, a, n.Host.Instances)
		}
		return why == ""
	})
	return why
}

// checkDeliveries compares the news for watchers and the hosts' assignments with the state.
func (d *driver) checkDeliveries() string {
	news, ok := d.Since(d.index-1, false)
	if !ok {
		return ""
	}
	why := ""
	d.VMs("", func(vm *logv1.VM) bool {
		heard := slices.ContainsFunc(news.VMs, func(o *logv1.VM) bool { return o.Uid == vm.Uid })
		if vm.Revision == d.index && !heard {
			why = fmt.Sprintf("the entry has changed the VM %s, and no watcher hears of it", vm.Name)
		}
		return why == ""
	})
	d.Nodes(func(n *logv1.Node) bool {
		if n.Host == nil || why != "" {
			return why == ""
		}
		_, list := d.Assignments(n.Id, 0)
		var is, want []string
		for _, a := range list {
			is = append(is, a.Uid)
			if vm := d.VMByUID(a.Uid); vm.Name != a.Name || a.Migration != nil && d.Node(a.Migration.PeerNodeId).GetAddress() != a.Migration.PeerAddress {
				why = fmt.Sprintf("%s is assigned %v", n.Name, a)
			}
		}
		d.Placed(n.Id, func(vm *logv1.VM) bool {
			want = append(want, vm.Uid)
			return true
		})
		slices.Sort(is)
		if slices.Sort(want); !slices.Equal(is, want) {
			why = fmt.Sprintf("%s is assigned %v, and has %v", n.Name, is, want)
		}
		return why == ""
	})
	return why
}

// urgentOrders returns the parts of each assignment that a host must receive at once, by host and uid.
func (d *driver) urgentOrders() map[string]*logv1.Assignment {
	orders := map[string]*logv1.Assignment{}
	for _, id := range d.hostsByID() {
		_, list := d.Assignments(id, 0)
		for _, a := range list {
			o := &logv1.Assignment{Revision: a.Revision, Incarnation: a.Incarnation, Remove: a.Remove, Lease: a.Lease, LeaseMs: a.LeaseMs}
			if !a.Remove {
				o.Run, o.RunGeneration, o.Paused = a.Run, a.RunGeneration, a.Paused
				o.Migration = &logv1.MigrationOrder{Id: a.Migration.GetId(), Send: a.Migration.GetSend()}
			} else if a.Disposal != nil {
				o.Disposal = &logv1.Disposal{}
			}
			orders[fmt.Sprint(id, " ", a.Uid)] = o
		}
	}
	return orders
}

// checkOrders checks that each changed assignment has the revision of the entry. After a restore,
// hosts get all assignments with their next epoch.
func (d *driver) checkOrders(cmd *logv1.Command) string {
	for key, is := range d.urgentOrders() {
		if was := d.known.orders[key]; is.Revision != d.index && cmd.GetRestore() == nil && !proto.Equal(was, is) {
			return fmt.Sprintf("the assignment %s was %v, and is %v without a new revision", key, was, is)
		}
	}
	return ""
}

// checkNothingOverlooked checks that another pass over waiting VMs and drains would move no VM.
func (d *driver) checkNothingOverlooked() string {
	if d.State.NeedsPlaceOp() || d.idx.PendingVMs.Len()+d.idx.DrainedNodes.Len() == 0 {
		return ""
	}
	s, why := d.Freeze(), ""
	s.meta = logv1.Shallow(s.meta)
	s.lastTx().retryPending()
	s.Apply(d.index+1, d.term, commandOf(&logv1.PlaceOp{}))
	s.Events(d.index, func(e *logv1.Event) bool {
		why = fmt.Sprintf("only another pass leads to %v", e)
		return false
	})
	return why
}

// checkIndexes compares all indexes with those of a state that is loaded from the same records.
func (d *driver) checkIndexes() string {
	fresh, err := Load(func(yield func(k, v []byte) bool) {
		for _, r := range d.Encode().Records {
			if !yield(r.Key, r.Value) {
				return
			}
		}
	})
	if err != nil {
		return err.Error()
	}
	is, want := d.dumpIndexes(), fresh.dumpIndexes()
	for i := range is {
		if is[i] != want[i] {
			return fmt.Sprintf("an index is %q, and loaded %q", is[i], want[i])
		}
	}
	return ""
}

func (s *State) dumpIndexes() []string {
	list := []string{fmt.Sprintf("%d hosts, %d bytes of events, %d removed, %d bytes of resources, %d answers", s.hostCount, s.eventBytes, s.tombstoneCount, s.resourceBytes, s.answerCount)}
	list = append(list, s.addresses.String(), s.hosts.String(), s.usage.String(), s.catalog.String(), s.holders.String())
	all := reflect.ValueOf(&s.idx).Elem()
	for i := range all.NumField() {
		list = append(list, all.Type().Field(i).Name+" "+all.Field(i).Addr().Interface().(fmt.Stringer).String())
	}
	return list
}

func (x *sortedIndex[K, V]) String() string {
	return fmt.Sprintf("%q %v", any(x.Keys()), x.Values())
}

// checkQueries compares the results of Explain and DrainMoves with the state.
func (d *driver) checkQueries() string {
	why := ""
	d.VMs("", func(vm *logv1.VM) bool {
		e, err := d.Explain(vm.Name, 0)
		if err != nil || strings.Contains(e.Summary, "%!") {
			why = fmt.Sprintf("%s is explained as %v: %v", vm.Name, e, err)
			return false
		}
		for _, v := range e.Verdicts {
			waits := record.NeedsHost(vm) && vm.Status.GetReason() == "NoHostFits" && !d.meta.PlaceMore && vm.GetMigration().GetOther() == nil
			if v.Chosen != (vm.Placement.GetNodeId() == v.NodeId) || v.Fits && waits || strings.Contains(strings.Join(v.Reasons, ""), "%!") {
				why = fmt.Sprintf("%s is %v on %v, and %s is said to be %v", vm.Name, vm.Status, vm.Placement, v.Node, v)
			}
		}
		return why == ""
	})
	d.Nodes(func(n *logv1.Node) bool {
		if n.Host == nil || why != "" {
			return why == ""
		}
		var moves []string
		for _, m := range d.DrainMoves(d.index%2 == 0, n) {
			moves = append(moves, m.Vm)
			if to := d.NodeByName(m.Node); m.From != n.Name || m.Node != "" && (to == nil || to == n) || strings.Contains(m.Message, "%!") {
				why = fmt.Sprintf("a drain of %s would be %v", n.Name, m)
			}
		}
		var placed []string
		d.Placed(n.Id, func(vm *logv1.VM) bool {
			placed = append(placed, vm.Name)
			return true
		})
		slices.Sort(placed)
		if slices.Sort(moves); !slices.Equal(moves, placed) {
			why = fmt.Sprintf("a drain of %s would move %v, and it has %v", n.Name, moves, placed)
		}
		return why == ""
	})
	return why
}

// The dialogues reach states that no other test does. TestDialogues compares their output.
func TestInvariantsInDialogues(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for _, path := range files {
		t.Run(filepath.Base(path), func(t *testing.T) { replayDialogue(t, path) })
	}
}

// A state that was written into a backup and read again continues as the original.
func TestStateFromBackupAppliesIdentically(t *testing.T) {
	d := newDriver()
	d.bootHost(FirstID)
	d.sendRequest(createOp("a", 64, 1))
	var file bytes.Buffer
	if err := d.WriteBackup(&file, &logv1.BackupHeader{}); err != nil {
		t.Fatal(err)
	}
	_, again, err := ReadBackup(&file)
	if err != nil {
		t.Fatal(err)
	}
	cmd := createOp("b", 64, 1)
	d.sendRequest(cmd)
	again.Apply(d.index, d.term, cmd)
	if again.Hash() != d.Hash() {
		t.Fatal("the states differ")
	}
}
