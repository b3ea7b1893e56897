package cluster

import (
	"bytes"
	"fmt"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text/texttest"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// These invariants hold after every entry. scene.apply checks them.
// A check returns a description of the violation, or "".

// invariants holds the state of the checks between two entries.
type invariants struct {
	names texttest.Names
	vms   map[string]*logv1.VM // by name, before the entry
	// tampered disables the checks, for tests that modify records directly.
	tampered bool
	entries  int
	// skipsSteps disables the checks that each entry has all its effects at once. Random commands don't
	// pass them, because their hosts skip steps of a migration.
	skipsSteps  bool
	assignments map[string]*logv1.Assignment // before the entry
	stored      map[string]Change            // by key, the last change with its encoding at that time
}

// checkInvariants fails the test if the newest entry has broken a rule.
func (s *scene) checkInvariants(cmd *logv1.Command, resp *logv1.Response, changes []Change) {
	if !s.shouldCheck() {
		return
	}
	says := func(why string) {
		if why != "" {
			s.t.Fatalf("entry %d (%T): %s\n%s", s.index, cmd.GetOp(), why, debug.Stack())
		}
	}
	for _, c := range changes {
		s.known.names.Add(c.Record)
	}
	s.known.names.Add(resp.GetVm())
	for _, c := range changes {
		switch r := c.Record.(type) {
		case *logv1.Event:
			says(s.known.names.Event(r))
		case *logv1.VM:
			says(s.known.names.Status(r.Status))
			says(s.checkUserFields(cmd, r))
		}
	}
	says(s.known.names.Error(resp.GetError()))
	says(s.checkResponse(cmd, resp))
	says(s.checkImmutable(changes))
	says(s.checkReferences())
	says(s.checkHostTotals())
	says(s.checkOwnVolumes())
	says(s.checkDeliveries())
	says(s.checkTargetLeases())
	if !s.known.skipsSteps {
		says(s.checkAssignments(cmd))
		says(s.checkNothingOverlooked())
	}
	if s.index%4 == 0 || s.index < 12 { // the slow checks run less often
		says(s.checkIndexes())
		says(s.checkQueries())
	}
}

// shouldCheck reports whether to check the current entry. Long tests check only their first entries.
func (s *scene) shouldCheck() bool { return !s.known.tampered && s.known.entries < 150 }

// rememberVMs saves the VMs before an entry is applied.
func (s *scene) rememberVMs() {
	s.known.entries++
	if !s.known.skipsSteps && s.shouldCheck() {
		s.known.assignments = s.urgentAssignments()
	}
	s.known.vms = map[string]*logv1.VM{}
	if !s.shouldCheck() {
		return
	}
	s.VMs("", func(vm *logv1.VM) bool {
		s.known.vms[vm.Name] = vm
		return true
	})
}

// checkTargetLeases checks that no placement waits for a later entry to get the right class of lease.
func (s *scene) checkTargetLeases() (why string) {
	s.VMs("", func(vm *logv1.VM) bool {
		for _, at := range sidesOf(vm) {
			if want := s.leaseFor(vm, s.Node(at.p.GetNodeId())); at.p != nil && at.p.TargetLease != want {
				why = fmt.Sprintf("%s has the placement %v, and needs the lease %v", vm.Name, at.p, want)
			}
		}
		return why == ""
	})
	return why
}

// checkImmutable checks that the records which an entry replaces were not modified. Frozen states
// still refer to them. The cluster's own record is exempt, because tests change it between entries.
func (s *scene) checkImmutable(changes []Change) string {
	if s.known.stored == nil {
		s.known.stored = map[string]Change{}
	}
	for _, c := range changes {
		if old := s.known.stored[c.Key]; old.Record != nil && c.Key != metaKey && !bytes.Equal(old.Value(), encodeRecord(old.Record)) {
			return fmt.Sprintf("the record %q of the entry %d was modified to %v", c.Key, old.Index, old.Record)
		}
		c.Value()
		s.known.stored[c.Key] = c
	}
	return ""
}

// checkUserFields checks that only an entry about a VM changes the fields that its user controls.
func (s *scene) checkUserFields(cmd *logv1.Command, is *logv1.VM) string {
	was := s.known.vms[is.Name]
	if _, name := record.SubjectOf(cmd); was == nil || was.Uid != is.Uid || name == is.Name {
		return ""
	}

	hasLeftHost := is.Placement.GetIncarnation().GetIndex() != was.Placement.GetIncarnation().GetIndex()
	hasCause := is.KernelFailure != nil || is.Placement.GetHeld() || cmd.GetHostBoot() != nil || hasLeftHost
	hasFallenBack := was.FallbackKernel != nil && is.FallbackKernel == nil && bootspec.KernelIDOf(is.Spec) == bootspec.KernelID(was.FallbackKernel)
	if hasCause && hasFallenBack {
		was = copyVM(was)
		was.Spec = vmspec.WithKernelOf(was.Spec, is.Spec.GetBoot())
		was.WrittenSpec = vmspec.WithKernelOf(was.WrittenSpec, is.Spec.GetBoot())
	}
	switch op := cmd.GetOp().(type) {
	case *logv1.Command_Restore, *logv1.Command_SessionOp, *logv1.Command_PruneArtifacts, *logv1.Command_RestoreSnapshot:
		return ""
	case *logv1.Command_RestoreBackup:
		if slices.ContainsFunc(op.RestoreBackup.GetVms(), func(vm *logv1.RestoredVM) bool { return vm.Uid == is.Uid }) {
			return ""
		}
	case *logv1.Command_RemoveNode:
		if op.RemoveNode.Lost {
			return ""
		}
	case *logv1.Command_HostReport:
		if was.Spec.DeleteAfterEnd && is.Deleting {
			was = copyVM(was)
			was.Run = false
			was.Deleting = true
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
	a := of(was).ProtoReflect()
	b := of(is).ProtoReflect()
	for i := range a.Descriptor().Fields().Len() {
		if f := a.Descriptor().Fields().Get(i); !a.Get(f).Equal(b.Get(f)) {
			return fmt.Sprintf("%s of the VM %s was %v, and is %v", f.Name(), is.Name, a.Get(f), b.Get(f))
		}
	}
	return ""
}

// checkResponse compares the response to a mutation with the request.
func (s *scene) checkResponse(cmd *logv1.Command, resp *logv1.Response) string {
	r := resultOf(resp)
	if r == nil || resp.GetError() != nil || cmd.GetRequestId() == "" || resp.Revision != s.index {
		return ""
	}
	if kind, name := record.SubjectOf(cmd); kind != 0 && kind != logv1.Kind_KIND_IMAGE && cmd.GetCloneSnapshot() == nil && cmd.GetRestoreSnapshot() == nil && cmd.GetRemoveNode() == nil {
		if got := r.ProtoReflect().Get(r.ProtoReflect().Descriptor().Fields().ByName("name")).String(); got != name {
			return fmt.Sprintf("the answer about %s is about %s", name, got)
		}
	}
	switch op := cmd.Op.(type) {
	case *logv1.Command_Power:
		if vm := record.Container(resp.GetVm(), op.Power.Container); vm.Run != op.Power.Run {
			return fmt.Sprintf("run was to be %t: %v", op.Power.Run, vm)
		}
	case *logv1.Command_Cordon:
		if n := resp.GetNode(); n.Cordoned != op.Cordon.Cordoned {
			return fmt.Sprintf("cordoned was to be %t: %v", op.Cordon.Cordoned, n)
		}
	case *logv1.Command_Drain:
		if n := resp.GetNode(); n.Drain == nil || !n.Cordoned || (op.Drain.Parallel != 0 && n.Drain.Parallel != op.Drain.Parallel) {
			return fmt.Sprintf("the node was to be drained: %v", n)
		}
	case *logv1.Command_CreateVm:
		if vm := resp.GetVm(); vm.Run == op.CreateVm.Stopped || vm.SpecGeneration != 1 || !proto.Equal(vm.WrittenSpec, op.CreateVm.Spec) {
			return fmt.Sprintf("the VM was to be created as %v: %v", op.CreateVm.Spec, vm)
		}
	case *logv1.Command_AddNode:
		n := resp.GetNode()
		server := op.AddNode.Server && (cmd.Credential == nil || n.Server != 0) // an invitation may admit only the host
		if n.Address != op.AddNode.Address || n.MaxClusterVersion != op.AddNode.MaxClusterVersion || (n.Host != nil) != op.AddNode.Host || (n.Server != 0) != server {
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
func (s *scene) checkReferences() string {
	uses := map[string]uint32{}
	add := func(spec *blixardv1.VMSpec, pins *logv1.Pins) {
		for _, a := range record.InputArtifacts(spec, pins) {
			uses[a.Digest]++
		}
	}
	add(nil, s.meta.Pins)
	for _, k := range s.Kernels() {
		uses[k.Kernel.Digest]++
		if k.Modules != nil {
			uses[k.Modules.Digest]++
		}
		uses[k.Initrd.Digest]++
	}
	s.VMs("", func(vm *logv1.VM) bool {
		add(vm.Spec, vm.Pins)
		for _, file := range bootspec.KernelFiles(vm.FallbackKernel) {
			uses[file.Digest]++
		}
		for _, g := range s.History(vm.Name) {
			add(g.Spec, g.Pins)
		}
		return true
	})
	s.Snapshots(func(p *logv1.VMSnapshot) bool {
		add(p.Spec, p.Pins)
		return true
	})
	why := ""
	s.Artifacts(func(a *logv1.ArtifactRecord) bool {
		if a.References != uses[a.Digest] || (a.References > 0) != (a.UnusedSince == 0) {
			why = fmt.Sprintf("%d need the file, and its record is %v", uses[a.Digest], a)
		}
		return why == ""
	})
	return why
}

// checkHostTotals recomputes each host's allocation from its placements, snapshots and volumes.
func (s *scene) checkHostTotals() string {
	sums := map[uint64]*logv1.HostState{}
	of := func(node uint64) *logv1.HostState {
		if sums[node] == nil {
			sums[node] = &logv1.HostState{Allocated: &logv1.Resources{}}
		}
		return sums[node]
	}
	s.VMs("", func(vm *logv1.VM) bool {
		for _, at := range sidesOf(vm) {
			if p := at.p; p != nil {
				h := of(p.NodeId)
				h.Instances++
				h.Allocated.Vcpus = h.Allocated.Vcpus + p.Vcpus
				h.Allocated.MemoryMib = h.Allocated.MemoryMib + p.MemoryMib
				h.Allocated.DiskMib = h.Allocated.DiskMib + p.DiskMib
			}
		}
		return true
	})
	s.Snapshots(func(p *logv1.VMSnapshot) bool {
		of(p.NodeId).Allocated.DiskMib += p.DiskMib
		return true
	})
	s.Volumes(func(v *logv1.ClusterVolume) bool {
		of(v.NodeId).Allocated.DiskMib += record.VolumeMiB(v)
		for _, c := range v.Copies {
			of(c.NodeId).Allocated.DiskMib += record.CopyMiB(v, c.SizeMib)
		}
		return true
	})
	why := ""
	s.Nodes(func(n *logv1.Node) bool {
		a := n.GetHost().GetAllocated()
		h := of(n.Id)
		if n.Host != nil && (a.GetVcpus() != h.Allocated.Vcpus || a.GetMemoryMib() != h.Allocated.MemoryMib || a.GetDiskMib() != h.Allocated.DiskMib || n.Host.Instances != h.Instances) {
			why = fmt.Sprintf("%s holds %v of %d VMs, and its record says %v of %d", n.Name, h.Allocated, h.Instances, a, n.Host.Instances)
		}
		return why == ""
	})
	return why
}

// checkOwnVolumes checks that each disk of a spec is a volume beside its VM, and that no own volume outlives its VM.
func (s *scene) checkOwnVolumes() string {
	for v := range s.Volumes {
		if v.Owner != "" && !v.IsDeleting() && s.VMByUID(v.Owner) == nil {
			return fmt.Sprintf("the volume %s has lost its owner", v.Name)
		}
	}

	for _, name := range s.idx.VMByUID.Values() {
		vm := s.VM(name)
		if s.outdatedLayer(vm) != nil {
			return fmt.Sprintf("the writable layer of %s has the wrong reservation", name)
		}
		for _, disk := range vmspec.OwnDisks(vm.Spec) {
			v := s.VolumeByUID(record.OwnHold(vm, disk.Name).GetUid())
			if v.GetOwner() != vm.Uid || v.IsDeleting() || v.IsReplaced() {
				return fmt.Sprintf("the disk %s of %s is %v", disk.Name, name, v)
			}
			if vm.Placement != nil && isPlainDisk(v) && v.NodeId != vm.Placement.NodeId {
				return fmt.Sprintf("%s is on %s, and its disk %s on %q", name, vm.Placement.Node, disk.Name, v.Node)
			}
		}
	}
	return ""
}

// checkDeliveries compares the deltas for watchers and the hosts' assignments with the state.
func (s *scene) checkDeliveries() string {
	delta, ok := s.Since(s.index-1, false)
	if !ok {
		return ""
	}
	why := ""
	s.VMs("", func(vm *logv1.VM) bool {
		isInDelta := slices.ContainsFunc(delta.VMs, func(o *logv1.VM) bool { return o.Uid == vm.Uid })
		if vm.Revision == s.index && !isInDelta {
			why = fmt.Sprintf("the entry has changed the VM %s, and no watcher is notified", vm.Name)
		}
		return why == ""
	})
	s.Nodes(func(n *logv1.Node) bool {
		if n.Host == nil || why != "" {
			return why == ""
		}
		_, list := s.Assignments(n.Id, 0)
		var is, want []string
		for _, a := range list {
			is = append(is, a.Uid)
			if vm := s.VMByUID(a.Uid); vm.Name != a.Name || (a.Migration != nil && s.Node(a.Migration.PeerNodeId).GetAddress() != a.Migration.PeerAddress) {
				why = fmt.Sprintf("%s is assigned %v", n.Name, a)
			}
		}
		s.Placed(n.Id, func(vm *logv1.VM) bool {
			want = append(want, vm.Uid)
			return true
		})
		slices.Sort(is)
		slices.Sort(want)
		if !slices.Equal(is, want) {
			why = fmt.Sprintf("%s is assigned %v, and has %v", n.Name, is, want)
		}
		return why == ""
	})
	return why
}

// urgentAssignments returns the parts of each assignment that a host must receive at once, by host and uid.
func (s *scene) urgentAssignments() map[string]*logv1.Assignment {
	assignments := map[string]*logv1.Assignment{}
	for _, id := range s.hostsByID() {
		_, list := s.Assignments(id, 0)
		for _, a := range list {
			o := &logv1.Assignment{Revision: a.Revision, Incarnation: a.Incarnation, Remove: a.Remove, Lease: a.Lease, LeaseMs: a.LeaseMs}
			if !a.Remove {
				o.Run = a.Run
				o.RunGeneration = a.RunGeneration
				o.Paused = a.Paused
				o.Migration = &logv1.MigrationTask{Id: a.Migration.GetId(), Send: a.Migration.GetSend()}
			}
			assignments[fmt.Sprint(id, " ", a.Uid)] = o
		}
	}
	return assignments
}

// checkAssignments checks that each changed assignment has the revision of the entry. After a restore,
// hosts get all assignments with their next epoch.
func (s *scene) checkAssignments(cmd *logv1.Command) string {
	for key, is := range s.urgentAssignments() {
		if was := s.known.assignments[key]; is.Revision != s.index && cmd.GetRestore() == nil && !proto.Equal(was, is) {
			return fmt.Sprintf("the assignment %s was %v, and is %v without a new revision", key, was, is)
		}
	}
	return ""
}

// checkNothingOverlooked checks that the leader proposes another pass exactly if that would change a record.
func (s *scene) checkNothingOverlooked() string {
	if s.NeedsPlaceOp() || !s.hasWaitingWork() {
		return ""
	}
	next := s.fork().State
	next.Apply(s.index+1, s.term, commandOf(&logv1.PlaceOp{Replan: true}))
	hasEffect := slices.ContainsFunc(next.Changes(), func(c Change) bool {
		_, isResource := c.Record.(Resource)
		_, isEvent := c.Record.(*logv1.Event)
		return isResource || isEvent
	})

	if s.isReplanDue() != hasEffect {
		return fmt.Sprintf("NeedsReplan is %v, and another pass shows the opposite", !hasEffect)
	}
	return ""
}

// checkIndexes compares all indexes with those of a state that is loaded from the same records.
func (s *scene) checkIndexes() string {
	fresh, err := Load(func(yield func(k, v []byte) bool) {
		for _, r := range s.Encode().Records {
			if !yield(r.Key, r.Value) {
				return
			}
		}
	})
	if err != nil {
		return err.Error()
	}
	is := s.DescribeIndexes()
	want := fresh.DescribeIndexes()
	for i := range is {
		if is[i] != want[i] {
			return fmt.Sprintf("an index is %q, and loaded %q", is[i], want[i])
		}
	}
	return ""
}

// checkQueries compares the results of Explain and DrainMoves with the state.
func (s *scene) checkQueries() string {
	why := ""
	s.VMs("", func(vm *logv1.VM) bool {
		e, err := s.Explain(vm.Name, 0)
		if err != nil || strings.Contains(e.Summary, "%!") {
			why = fmt.Sprintf("%s is explained as %v: %v", vm.Name, e, err)
			return false
		}
		for _, v := range e.Verdicts {
			waits := record.NeedsHost(vm) && vm.Status.GetReason() == "NoHostFits" && !s.meta.PlaceMore && vm.GetMigration().GetOther() == nil
			if v.Chosen != (vm.Placement.GetNodeId() == v.NodeId) || (v.Fits && waits && !s.isReplanDue()) || strings.Contains(strings.Join(v.Reasons, ""), "%!") {
				why = fmt.Sprintf("%s is %v on %v, and %s is said to be %v", vm.Name, vm.Status, vm.Placement, v.Node, v)
			}
		}
		return why == ""
	})
	s.Nodes(func(n *logv1.Node) bool {
		if n.Host == nil || why != "" {
			return why == ""
		}
		var moves []string
		for _, m := range s.DrainMoves(s.index%2 == 0, n) {
			moves = append(moves, m.Vm)
			if to := s.NodeByName(m.Node); m.From != n.Name || (m.Node != "" && (to == nil || to == n)) || strings.Contains(m.Message, "%!") {
				why = fmt.Sprintf("a drain of %s would be %v", n.Name, m)
			}
			if m.Message == "" || (m.Step == logv1.DrainStep_DRAIN_STEP_NEXT && s.NodeByName(m.Node).GetCordoned()) {
				why = fmt.Sprintf("a drain of %s has no message, or a cordoned target: %v", n.Name, m)
			}
		}
		var placed []string
		s.Placed(n.Id, func(vm *logv1.VM) bool {
			placed = append(placed, vm.Name)
			return true
		})
		slices.Sort(placed)
		slices.Sort(moves)
		if !slices.Equal(moves, placed) {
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
	s := singleNodeScene(t)
	s.bootHost("n1")
	s.request(createOp("a", 64, 1))
	var file bytes.Buffer
	if err := s.WriteBackup(&file, &logv1.BackupHeader{}); err != nil {
		t.Fatal(err)
	}
	_, again, err := ReadBackup(&file)
	if err != nil {
		t.Fatal(err)
	}
	cmd := createOp("b", 64, 1)
	s.request(cmd)
	again.Apply(s.index, s.term, cmd)
	if again.Hash() != s.Hash() {
		t.Fatal("the states differ")
	}
}
