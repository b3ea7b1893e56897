package cluster

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	codeConflict  = logv1.ErrorCode_ERROR_CODE_CONFLICT
	codeExhausted = logv1.ErrorCode_ERROR_CODE_EXHAUSTED
)

// site is a fixture for tests of storage and networks. The hosts ant and bee have QEMU 8.2, bridges
// and shares. The first VM is placed on ant.
type site struct {
	fixture
	ant, bee uint64
}

func newSite(t *testing.T) site {
	f := newFixture(t)
	f.known.prompt = true
	equip := func(h *logv1.HostFacts) {
		h.Hypervisors[0].Version, h.Hypervisors[1].Version = "0.1", "8.2"
		h.Bridges, h.Shares, h.AllowPaths = true, true, []string{"/srv"}
	}
	return site{f, f.addHost("ant", equip), f.addHost("bee", equip)}
}

// onHost restricts a spec to one host.
func onHost(host string, spec *logv1.VMSpec) *logv1.VMSpec {
	spec.Require = map[string]string{"host": host}
	return spec
}

func specWithDisks(disks ...*logv1.Disk) *logv1.VMSpec {
	spec := imageSpec()
	spec.GetImage().Disks = disks
	return spec
}

// runVM creates a VM, and reports it as running.
func (s site) runVM(name string, spec *logv1.VMSpec) *logv1.VM {
	s.t.Helper()
	s.accept(createCmd(name, spec))
	s.reportRunning(name)
	return s.VM(name)
}

// fileNamed returns an artifact whose digest repeats a hexadecimal digit.
func fileNamed(digit string) *logv1.Artifact {
	return &logv1.Artifact{Digest: strings.Repeat(digit, 64), Size: 3 << 20}
}

func (s site) addFile(digit string) *logv1.Artifact {
	a := fileNamed(digit)
	s.accept(&logv1.AnnounceOp{Digest: a.Digest, Size: a.Size, NodeId: s.ant})
	return a
}

// reportFrom applies a report in the current epoch of a host.
func (s site) reportFrom(host uint64, op *logv1.HostReportOp) {
	h := s.Node(host).Host
	op.NodeId, op.BootId, op.Epoch = host, h.BootId, h.Epoch
	s.apply(op)
}

func (s site) changeFacts(host uint64, change func(*logv1.HostFacts)) {
	facts := clone(s.Node(host).Host.Facts)
	change(facts)
	s.reportFrom(host, &logv1.HostReportOp{Facts: facts})
}

// setFreeDisk changes the capacity of a host. A negative value overcommits it.
func (s site) setFreeDisk(host uint64, mib int) {
	s.changeFacts(host, func(f *logv1.HostFacts) { f.Capacity.DiskMib = s.diskOf(host) + uint64(mib) })
}

// awaitDisk fills the disk of a host, and creates a VM that waits for space there. The result
// checks that the last entry has placed the VM.
func (s site) awaitDisk(host uint64) (wantPlaced func()) {
	s.setFreeDisk(host, 0)
	vm := s.accept(createCmd(fmt.Sprint("waiter", s.index), onHost(s.Node(host).Name, specWithDisks(&logv1.Disk{Name: "d", SizeMib: 1})))).GetVm()
	return func() {
		s.t.Helper()
		wantFields(s.t, s.VM(vm.Name), fields{"Placement.Incarnation.Index": s.index})
	}
}

func (s site) loseHost(host uint64) {
	s.t.Helper()
	s.fenceBoth(host)
	s.accept(&logv1.RemoveNodeOp{Name: s.Node(host).Name, Lost: true})
}

// setNextTime sets the logged time of the next entry.
func (s site) setNextTime(ns uint64) { s.now = ns - 1e9 }

// newUID returns the uid of a resource that the last entry has created.
func (s site) newUID() string { return fmt.Sprint("7-", s.index) }

// refuseInvalid sends a request that package vmspec must reject.
func (s site) refuseInvalid(op proto.Message, field string) {
	s.t.Helper()
	wantFields(s.t, s.ignore(op), fields{"Error.Code": codeInvalid, "Error.Field": field})
}

// wantAssigned checks that the last entry has sent a new assignment to the host of a VM, and returns it.
func (s site) wantAssigned(vm string) *logv1.Assignment {
	s.t.Helper()
	_, list := s.Assignments(s.VM(vm).Placement.NodeId, s.index-1)
	i := slices.IndexFunc(list, func(a *logv1.Assignment) bool { return a.Name == vm })
	if i < 0 {
		s.t.Fatalf("the host of %s gets no new assignment", vm)
	}
	return list[i]
}

// wantRemoved checks that the last entry has deleted a resource, and that watchers are notified.
func (s site) wantRemoved(kind logv1.Kind, name, uid string) {
	s.t.Helper()
	news, _ := s.Since(s.index-1, false)
	wantList(s.t, news.Removed, &logv1.Removed{Kind: kind, Name: name, Uid: uid, Revision: s.index})
	wantEqual(s.t, s.Resource(kind, cmp.Or(name, uid)), nil)
}

// listOf returns the values of an iterator, and panics if the iterator ignores a request to stop.
func listOf[V any](seq iter.Seq[V]) []V {
	for range seq {
		break
	}
	return slices.Collect(seq)
}

func wantList[M proto.Message](t testing.TB, got []M, want ...M) {
	t.Helper()
	if !slices.EqualFunc(got, want, equalMessages) {
		t.Errorf("%T:\n got %v\nwant %v", got, got, want)
	}
}

func wantValues[V comparable](t testing.TB, got []V, want ...V) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
