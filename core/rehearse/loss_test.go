package rehearse

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// scene builds a cluster. The hosts are n1, n2 and so on, and the first three vote.
type scene struct {
	testing.TB
	Rehearsal
}

func newScene(t testing.TB, memoryMiB ...uint64) *scene {
	s := &scene{t, Rehearsal{state: cluster.New()}}
	var voters []uint64
	for i, mib := range memoryMiB {
		name := fmt.Sprint("n", i+1)
		add := &logv1.AddNodeOp{Name: name, Address: name + ":1", Server: i < 3, Host: true, MaxClusterVersion: cluster.MaxClusterVersion}
		if i == 0 {
			s.must(&logv1.Command{Op: &logv1.Command_Init{Init: &logv1.InitOp{ClusterId: "c", Generation: 1, Settings: record.DefaultSettings(), Node: add}}})
		} else {
			s.must(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: add}})
		}
		id := s.state.NodeByName(name).Id
		if i < 3 {
			voters = append(voters, id)
		}
		s.must(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{NodeId: id, BootId: name, Facts: &logv1.HostFacts{
			Capacity: &logv1.Resources{Vcpus: 64, MemoryMib: mib, DiskMib: 1 << 20}, HoldsForks: true,
			Hypervisors: []*logv1.HypervisorFact{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU}},
			Labels:      map[string]string{"host": name},
		}}}})
		network := &logv1.HostNetwork{Mode: logv1.NetworkMode_NETWORK_MODE_ROOT, PublicKey: fmt.Appendf(nil, "%32s", name), Port: 1}
		s.must(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: id, BootId: name, Epoch: 1, Network: network}}})
	}
	s.state.Reconfigure(s.state.Revision()+1, 1, voters, nil, nil)
	for _, id := range voters {
		s.announce(kernel, id)
	}
	return s
}

var kernel = &blixardv1.ImageRef{Digest: strings.Repeat("a", 64), SizeBytes: 1}

func (s *scene) must(cmd *logv1.Command) {
	s.Helper()
	if resp := s.apply(cmd); resp.Error != nil {
		s.Fatal(resp.Error)
	}
	s.state.Changes()
}

func (s *scene) announce(a *blixardv1.ImageRef, node uint64) {
	s.must(&logv1.Command{Op: &logv1.Command_AnnounceArtifact{AnnounceArtifact: &logv1.AnnounceArtifactOp{Digest: a.Digest, Size: a.SizeBytes, NodeId: node}}})
}

func (s *scene) create(name string, mib uint64, edits ...func(*blixardv1.VMSpec)) {
	s.Helper()
	spec := &blixardv1.VMSpec{Vcpus: 1, MemoryBytes: mib * blixardv1.MiB, Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Kernel: kernel}}}
	for _, edit := range edits {
		edit(spec)
	}
	s.must(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: spec}}})
}

func (s *scene) cordon(cordoned bool, names ...string) {
	for _, name := range names {
		s.must(&logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: name, Cordoned: cordoned}}})
	}
}

func (s *scene) suspect(name string) {
	n := s.state.NodeByName(name)
	s.must(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: &logv1.SuspectOp{NodeId: n.Id, Epoch: n.Host.Epoch, Suspect: true}}})
}

func (s *scene) forecast(names ...string) *Loss {
	view := s.state.ReadOnlyCopy()
	var nodes []*logv1.Node
	for _, name := range names {
		nodes = append(nodes, view.NodeByName(name))
	}
	return NewBaseline(view, nodes...).Lose(nodes...)
}

func (s *scene) wantVMs(l *Loss, want ...VM) {
	s.Helper()
	if !slices.Equal(l.VMs, want) {
		s.Errorf("got  %+v\nwant %+v", l.VMs, want)
	}
}

func withDisk(spec *blixardv1.VMSpec) {
	spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 8 << 20}}
}

func onLoss(how blixardv1.OnHostLoss) func(*blixardv1.VMSpec) {
	return func(spec *blixardv1.VMSpec) { spec.OnHostLoss = how }
}

func windowOf(ms uint32) int64 { return record.FenceWindow(record.DefaultSettings(), ms) }

func TestLossFollowsEachKindOfVM(t *testing.T) {
	s := newScene(t, 4096, 2048, 1<<16)
	s.cordon(true, "n1", "n2")
	fresh := &blixardv1.ImageRef{Digest: strings.Repeat("b", 64), SizeBytes: 1}
	s.announce(fresh, s.state.NodeByName("n3").Id)
	s.create("big", 8192)
	s.create("cache", 128, withDisk, onLoss(blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE))
	s.create("db", 128, withDisk)
	s.create("new", 128, func(spec *blixardv1.VMSpec) { spec.GetBoot().Kernel = fresh })
	s.create("off", 128, withDisk)
	s.must(&logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "off"}}})
	s.create("patient", 128, onLoss(blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT))
	s.create("web", 128, func(spec *blixardv1.VMSpec) { spec.Lease = blixardv1.Milliseconds(60_000) })
	s.cordon(false, "n1")
	hash := s.state.ReadOnlyCopy().Hash()
	window := windowOf(60_000)

	l := s.forecast("n3")
	s.wantVMs(l, VM{"big", "n3", "", NoHost, NoHostFits, 0}, VM{"cache", "n3", "n1", RestartsEmpty, "", window}, VM{"db", "n3", "", Waits, OneCopy, 0},
		VM{"new", "n3", "n1", Waits, NoImage, window}, VM{"off", "n3", "", Stopped, OneCopy, 0}, VM{"patient", "n3", "", Waits, Policy, 0},
		VM{"web", "n3", "n1", Restarts, "", window})
	if host, obstacles := l.NearestHost("big"); host != "n1" || len(obstacles) != 1 || obstacles[0].Free != 4096-3*128 {
		t.Errorf("the nearest host is %s: %v", host, obstacles)
	}
	if l.Survives() || !l.Quorum || !slices.Equal(l.Critical, []string{"n1", "n2"}) {
		t.Errorf("the loss is %+v", l)
	}
	if got := fmt.Sprint(Survey(s.state.ReadOnlyCopy())); !strings.HasPrefix(got, "{[] [n3] [n3] [] [] 3 true ") {
		t.Errorf("the survey is %s", got)
	}
	if s.state.ReadOnlyCopy().Hash() != hash {
		t.Error("the rehearsal has changed the state")
	}
}

func TestLossEndsOneOff(t *testing.T) {
	s := newScene(t, 1024, 1024, 1024)
	s.must(&logv1.Command{Op: &logv1.Command_SetSettings{SetSettings: &logv1.SetSettingsOp{
		Settings: &logv1.Settings{ClusterVersion: cluster.MaxClusterVersion},
	}}})
	s.create("job", 128, func(spec *blixardv1.VMSpec) {
		spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
		spec.OneOff = true
	})

	loss := s.forecast("n1")
	s.wantVMs(loss, VM{"job", "n1", "", Waits, OneOff, 0})
	if !loss.Survives() {
		t.Error("the end of a one-off counts as an outage")
	}
}

func TestLossFollowsVolumes(t *testing.T) {
	s := newScene(t, 1, 1, 1, 1024, 1024)
	s.cordon(true, "n1", "n2", "n3")
	for i, name := range []string{"single", "mirrored"} {
		create := &logv1.CreateVolumeOp{Name: name, Host: "n4", Spec: &logv1.VolumeSpec{SizeMib: 8, CopyCount: uint32(i + 1)}}
		s.must(&logv1.Command{Op: &logv1.Command_CreateVolume{CreateVolume: create}})
		s.create(name, 128, func(spec *blixardv1.VMSpec) { spec.Volumes = []*blixardv1.VolumeMount{{Volume: name}} })
		s.state.AssumeDone(name)
	}

	for _, test := range []struct {
		name                        string
		lost, degraded, unavailable []string
	}{
		{name: "a host without copies", lost: []string{"n1"}},
		{name: "the mirror", lost: []string{"n5"}, degraded: []string{"mirrored"}},
		{name: "the writer", lost: []string{"n4"}, degraded: []string{"mirrored"}, unavailable: []string{"single"}},
		{name: "both", lost: []string{"n4", "n5"}, unavailable: []string{"mirrored", "single"}},
	} {
		loss := s.forecast(test.lost...)
		if !slices.Equal(loss.Degraded, test.degraded) || !slices.Equal(loss.Unavailable, test.unavailable) {
			t.Errorf("after the loss of %s, %v are degraded, and %v are unavailable", test.name, loss.Degraded, loss.Unavailable)
		}
	}

	s.wantVMs(s.forecast("n4"), VM{"mirrored", "n4", "n5", Restarts, "", windowOf(record.CautiousLeaseMs)}, VM{"single", "n4", "", Waits, OneCopy, 0})
	s.wantVMs(s.forecast("n4", "n5"), VM{"mirrored", "n4", "", Waits, NoInSyncCopy, 0}, VM{"single", "n4", "", Waits, OneCopy, 0})
}

func TestLossFollowsFloatingAddress(t *testing.T) {
	const address = "192.0.2.50"
	s := newScene(t, 1024, 1024, 1024, 1024)
	reportLAN := func(node *logv1.Node, floating ...*logv1.FloatingReport) {
		network := &logv1.HostNetwork{
			Mode: logv1.NetworkMode_NETWORK_MODE_ROOT, PublicKey: fmt.Appendf(nil, "%32s", node.Name), Port: 1,
			Addresses: []string{fmt.Sprintf("192.0.2.%d/24", node.Id)}, Floating: floating,
		}
		s.must(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: node.Id, BootId: node.Name, Epoch: 1, Network: network}}})
	}

	// Only n1 and n4 are in the subnet of the address.
	holder := s.state.NodeByName("n1")
	reportLAN(holder)
	s.must(&logv1.Command{Op: &logv1.Command_AddFloatingAddress{AddFloatingAddress: &logv1.AddFloatingAddressOp{Address: address}}})
	reportLAN(holder, &logv1.FloatingReport{Uid: s.state.FloatingAddress(address).Uid})
	reportLAN(s.state.NodeByName("n4"))

	for _, test := range []struct {
		name, to string
		lost     []string
	}{
		{name: "the holder", lost: []string{"n1"}, to: "n4"},
		{name: "the subnet", lost: []string{"n1", "n4"}},
		{name: "the quorum", lost: []string{"n1", "n2"}},
	} {
		loss := s.forecast(test.lost...)
		if len(loss.Addresses) != 1 || loss.Addresses[0].To != test.to || loss.Survives() != (test.to != "") {
			t.Errorf("after the loss of %s, the addresses are %+v, and Survives is %t", test.name, loss.Addresses, loss.Survives())
		}
	}
}

func TestVMsOfSuspectHostGetTheRoomFirst(t *testing.T) {
	s := newScene(t, 1, 1, 1, 1024, 1024, 1024)
	s.create("a", 1024)
	s.create("b", 1024)
	s.wantVMs(s.forecast("n5"), VM{"b", "n5", "n6", Restarts, "", windowOf(15_000)})
	s.suspect("n4")
	s.wantVMs(s.forecast("n5"), VM{"b", "n5", "", NoHost, NoHostFits, 0})
	s.wantVMs(s.forecast("n4"), VM{"a", "n4", "n6", Restarts, "", windowOf(15_000)})
}

func TestLossOfQuorumEndsVMsEverywhere(t *testing.T) {
	s := newScene(t, 1024, 1024, 1024)
	s.create("a", 128)
	s.create("b", 128, withDisk)
	want := []VM{{"a", "n1", "", Waits, NoQuorum, 0}, {"b", "n2", "", Ends, NoQuorum, 3600e9}}
	s.wantVMs(s.forecast("n1", "n3"), want...)
	s.suspect("n3")
	s.wantVMs(s.forecast("n1"), want...)
	if got := Survey(s.state.ReadOnlyCopy()).NoQuorum; !slices.Equal(got, []string{"n1", "n2"}) {
		t.Errorf("the quorum depends on %v", got)
	}
}

// letFreeze makes a host report that it can freeze its VMs.
func (s *scene) letFreeze(name string) {
	s.changeFacts(name, func(facts *logv1.HostFacts) { facts.Freezes = true })
}

func (s *scene) changeFacts(name string, change func(*logv1.HostFacts)) {
	node := s.state.NodeByName(name)
	facts := proto.CloneOf(node.Host.Facts)
	change(facts)
	s.must(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: node.Id, BootId: name, Epoch: 1, Facts: facts}}})
}

func TestHostThatFreezesFailsOverSooner(t *testing.T) {
	s := newScene(t, 1024, 1024, 1024)
	s.letFreeze("n1")
	s.create("a", 128)
	s.create("b", 128)

	loss := s.forecast("n1")
	s.wantVMs(loss, VM{"a", "n1", "n3", Restarts, "", windowOf(record.DefaultLeaseMs)})
	if len(loss.NonFreezing) > 0 {
		t.Errorf("the loss of n1 is slow because of %v", loss.NonFreezing)
	}

	loss = s.forecast("n2")
	s.wantVMs(loss, VM{"b", "n2", "n3", Restarts, "", windowOf(record.CautiousLeaseMs)})
	if !slices.Equal(loss.NonFreezing, []string{"n2"}) {
		t.Errorf("the loss of n2 is slow because of %v", loss.NonFreezing)
	}
}

func TestLossOfQuorumSuspendsVMs(t *testing.T) {
	s := newScene(t, 1024, 1, 1)
	s.letFreeze("n1")
	s.create("a", 128)
	s.create("b", 128, func(spec *blixardv1.VMSpec) { spec.OnLeaseEnd = blixardv1.OnLeaseEnd_ON_LEASE_END_KILL })
	s.wantVMs(s.forecast("n2", "n3"), VM{"a", "n1", "", Suspended, NoQuorum, 4e9}, VM{"b", "n1", "", Ends, NoQuorum, 15e9})
}

func TestSurveyReportsVMThatStaysForLackOfHost(t *testing.T) {
	s := newScene(t, 1, 1, 1, 1024)
	s.create("web", 128)
	s.suspect("n4")
	if got := Survey(s.state.ReadOnlyCopy()).Awaited; !slices.Equal(got, []string{"n4"}) {
		t.Errorf("VMs wait for %v", got)
	}
}

func TestLossPlacesMoreVMsThanOneEntry(t *testing.T) {
	s := newScene(t, 1<<16, 1<<16, 1<<16)
	s.cordon(true, "n2", "n3")
	for i := range 300 {
		s.create(fmt.Sprint("vm", i), 64)
	}
	s.cordon(false, "n2", "n3")
	if l := s.forecast("n1"); !l.Survives() || len(l.VMs) != 300 {
		t.Errorf("the loss has %d VMs, and survives: %v", len(l.VMs), l.Survives())
	}
}

// In a full cluster, each VM of the lost host is compared with all hosts.
func BenchmarkRehearse(b *testing.B) {
	for name, mib := range map[string]uint64{"room": 32 << 10, "full": 20 << 10} {
		s := newScene(b, slices.Repeat([]uint64{mib}, 1000)...)
		for i := range 20_000 {
			s.create(fmt.Sprint("vm", i), 1024)
		}
		b.Run(name+"/one", func(b *testing.B) {
			for b.Loop() {
				l := s.forecast("n500")
				for _, vm := range l.VMs {
					if vm.Fate == NoHost {
						l.NearestHost(vm.Name)
					}
				}
				if len(l.VMs) != 20 || l.Survives() != (name == "room") {
					b.Fatalf("%+v", l.VMs)
				}
			}
		})
		var zone []string
		for i := 3; i <= 1000; i += 3 {
			zone = append(zone, fmt.Sprint("n", i))
		}
		b.Run(name+"/third", func(b *testing.B) {
			for b.Loop() {
				s.forecast(zone...)
			}
		})
		b.Run(name+"/any", func(b *testing.B) {
			for b.Loop() {
				Survey(s.state.ReadOnlyCopy())
			}
		})
	}
}

// Seed 1000315: the replacement of a copy changed the load of a host before the fence.
func TestLostVMsGetDiskSpaceBeforeNewCopies(t *testing.T) {
	s := newScene(t, 4096, 4096, 4096)
	s.must(&logv1.Command{Op: &logv1.Command_SetSettings{SetSettings: &logv1.SetSettingsOp{Settings: &logv1.Settings{CopyAbsenceMs: 10_000}}}})
	s.cordon(true, "n2")
	s.create("db", 128, withDisk, func(spec *blixardv1.VMSpec) {
		spec.Copies = 2
		spec.GetBoot().Disks[0].SizeBytes = (1 << 19) * blixardv1.MiB
	})
	s.cordon(true, "n1")
	s.create("web", 128, withDisk, onLoss(blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE), func(spec *blixardv1.VMSpec) { spec.GetBoot().Disks[0].SizeBytes = (1 << 18) * blixardv1.MiB })
	s.cordon(false, "n2")
	s.cordon(true, "n3")
	s.create("mail", 128, withDisk, func(spec *blixardv1.VMSpec) { spec.GetBoot().Disks[0].SizeBytes = (3 << 17) * blixardv1.MiB })
	s.wantVMs(s.forecast("n3"), VM{"web", "n3", "n2", RestartsEmpty, "", windowOf(record.CautiousLeaseMs)})
}

func TestSurveyReportsVMThatIsDownAlready(t *testing.T) {
	s := newScene(t, 1, 1, 1, 1024, 1)
	s.create("db", 128, withDisk)
	s.suspect("n4")
	s.suspect("n5")
	if got := Survey(s.state.ReadOnlyCopy()).Awaited; !slices.Equal(got, []string{"n4"}) {
		t.Errorf("VMs wait for %v", got)
	}
}

func TestSurveyReportsVMWhoseRoomAnotherSuspectHostTakes(t *testing.T) {
	s := newScene(t, 1, 1, 1, 1024, 1024, 1024)
	s.create("a", 1024)
	s.create("b", 1024)
	s.suspect("n4")
	s.suspect("n5")
	if got := Survey(s.state.ReadOnlyCopy()).Awaited; !slices.Equal(got, []string{"n5"}) {
		t.Errorf("VMs wait for %v", got)
	}
}

// portScene has the VMs a on n5 and b on n4, with the same port. n6 shares its ports with n5, so a keeps b from starting there.
func portScene(t *testing.T) *scene {
	s := newScene(t, 1, 1, 1, 1024, 1024, 1024)
	for name, space := range map[string]string{"n4": "one", "n5": "other", "n6": "other"} {
		s.changeFacts(name, func(facts *logv1.HostFacts) {
			facts.Nix = true
			facts.PortSpace = space
		})
	}

	publishes := func(spec *blixardv1.VMSpec) {
		config := &blixardv1.MicrovmConfig{
			Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Vcpus: 1, MemoryBytes: spec.MemoryBytes, HasInterfaces: true,
			Ports: []*blixardv1.PortForward{{HostPort: 8080, GuestPort: 80}},
		}
		spec.Source = &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Ref: "github:me/infra", StorePath: "/nix/store/runner", Config: config}}
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	}
	s.create("b", 1024, publishes)
	s.create("a", 128, publishes, func(spec *blixardv1.VMSpec) { spec.Require = map[string]string{"host": "n5"} })
	return s
}

func TestLossOmitsFenceThatNothingWaitsFor(t *testing.T) {
	s := portScene(t)
	s.wantVMs(s.forecast("n4", "n5"), VM{"a", "n5", "", NoHost, NoHostFits, 0}, VM{"b", "n4", "", NoHost, NoHostFits, 0})
}

func TestLossHasFenceThatAnotherOneMakesUseful(t *testing.T) {
	s := portScene(t)
	s.must(&logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "a"}}})
	s.wantVMs(s.forecast("n4", "n5"), VM{"b", "n4", "n6", Waits, NoSystem, windowOf(15_000)}) // b has a next host, but is not built
}

func TestLossNeedsTheSystemOnARemainingHost(t *testing.T) {
	s := newScene(t, 1, 1, 1, 1024, 1024, 1024)
	for _, name := range []string{"n4", "n5", "n6"} {
		s.changeFacts(name, func(facts *logv1.HostFacts) { facts.Nix = true })
	}
	s.create("web", 256, onLoss(blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE), func(spec *blixardv1.VMSpec) {
		spec.Source = &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}
	})
	wantReason := func(want Reason, lost ...string) {
		t.Helper()
		if got := s.forecast(lost...).VMs[0]; got.Reason != want || got.IsDown() != (want != "") {
			t.Errorf("after the loss of %v the forecast is %+v, want the reason %q", lost, got, want)
		}
	}
	wantReason(NoSystem, "n4")

	// The plan of a deploy assumes the build, and its copy to the standby n5.
	s.state.AssumeDone("web")
	wantReason("", "n4")
	wantReason(NoSystem, "n4", "n5")

	// Another host can copy from a standby that takes no VMs.
	s.cordon(true, "n5")
	wantReason("", "n4")
}
