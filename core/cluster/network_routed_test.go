package cluster

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// publishedSpec returns a spec on the default network that publishes ports.
func publishedSpec(ports ...*blixardv1.PortForward) *blixardv1.VMSpec {
	w := networkInterface("default")
	w.Ports = ports
	return imageSpec(w)
}

func tcpPort(port uint32) *blixardv1.PortForward {
	return &blixardv1.PortForward{HostPort: port, GuestPort: 80, Protocol: blixardv1.Protocol_PROTOCOL_TCP}
}

// changeNetwork reports a host's networking with a change.
func (s *scene) changeNetwork(host string, change func(*logv1.HostNetwork)) {
	report := clone(s.node(host).Host.Network)
	change(report)
	s.reportNetwork(host, report)
}

// tableSince returns the change of the network table after a revision, or nil.
func (s *State) tableSince(revision uint64) *logv1.NetworkTable {
	return s.NetworkTable().Page(&logv1.NetworkCursor{Rows: revision, Removals: revision}, network.PageRows).GetTable()
}

func TestDefaultNetworkAvoidsTheRoutesOfItsHosts(t *testing.T) {
	founded := emptyScene(t)
	founder := &logv1.AddNodeOp{Name: "ant", Server: true, Host: true, MaxClusterVersion: MaxClusterVersion, Routes: []string{"10.210.3.0/24"}}
	founded.apply(&logv1.InitOp{ClusterId: "c", Generation: 1, Settings: record.DefaultSettings(), Node: founder})
	wantEqual(t, founded.Network("default").Spec.Cidr, "10.211.0.0/16")

	s := equippedScene(t)
	s.refuse(&logv1.DeleteNetworkOp{Name: "default"}, codePrecondition, text.DefaultNetworkKept)
	s.request(&logv1.CreateNetworkOp{Name: "lan", Spec: &logv1.NetworkSpec{Cidr: "192.168.1.0/24", Bridge: "br0"}})
	join := &logv1.AddNodeOp{Name: "cat", Address: "cat:1", Host: true, MaxClusterVersion: MaxClusterVersion, Routes: []string{"192.168.1.0/24", "10.210.3.0/24"}}
	s.refuse(join, codePrecondition, text.RouteOverlapsDefault, "cat", "10.210.3.0/24", "10.210.0.0/16", "10.211.0.0/16")
	join.Routes[1] = "10.0.0.0/8" // a summary
	wantEqual(t, s.accept(join).GetNode().Host.TunnelAddress, "10.210.255.252")
}

func TestNoRangeCoversTheAddressOfANode(t *testing.T) {
	s := equippedScene(t)
	join := &logv1.AddNodeOp{Name: "witness", Address: "10.210.0.9:7946", Server: true, MaxClusterVersion: MaxClusterVersion}
	s.refuse(join, codePrecondition, text.RouteOverlapsDefault, "witness", "10.210.0.9/32", "10.210.0.0/16", "10.211.0.0/16")
	join.Address = "10.20.0.5:7946"
	id := s.accept(join).GetNode().Id
	s.refuse(networkOp("shop", "10.20.0.0/16"), codePrecondition, text.HostRangeOverlaps, "10.20.0.0/16", "10.20.0.5/32", "witness")

	s.apply(&logv1.SetAddressOp{NodeId: id, Start: 1, MachineAddresses: []string{"10.211.0.7/16", "2001:db8::7/64"}})
	wantValues(t, s.tableSince(s.index - 1).Peers[0].Addresses, "10.211.0.7/16", "2001:db8::7/64")
	wantEqual(t, s.addNetwork("shop", "").Spec.Cidr, "10.211.4.0/22")
}

func TestTableHasOnlyChangedRows(t *testing.T) {
	s := equippedScene(t)
	s.runVM("db", publishedSpec())
	wantUnchanged := func(change func()) {
		t.Helper()
		before := s.index
		change()
		wantProto(t, s.tableSince(before), (*logv1.NetworkTable)(nil))
	}
	wantUnchanged(func() { s.runVM("offline", imageSpec(networkInterface("none"))) })
	wantUnchanged(func() { s.observe("db") })
	wantUnchanged(func() { s.accept(&logv1.CordonOp{Name: "bee", Cordoned: true}) })
	wantUnchanged(func() { s.changeNetwork("bee", func(r *logv1.HostNetwork) { r.Routes = []string{"10.3.0.0/16"} }) })

	web := s.accept(createCmd("web", publishedSpec(tcpPort(8080)))).GetVm()
	row := &logv1.Endpoint{Uid: web.Uid, Name: "web", NodeId: s.id("ant"), Interfaces: []*logv1.EndpointInterface{{
		Network: "default", Mac: web.Attachments[0].Mac, Address: "10.210.0.3", Address6: web.Attachments[0].Address6,
		Ports: []*blixardv1.PortForward{tcpPort(8080)},
	}}}
	wantList(t, s.tableSince(s.index-1).Endpoints, row)
	s.accept(updateCmd("web", imageSpec(networkInterface("none"))))
	row.Interfaces[0].Ports = nil
	row.Interfaces[0].Detached = true
	wantList(t, s.tableSince(s.index-1).Endpoints, row)
	s.fence("ant", epochFenced)
	row.NodeId = 0
	wantProto(t, s.tableSince(s.index - 1).Endpoints[1], row)
	s.deleteAndAck("web")
	wantValues(t, s.tableSince(s.index-1).RemovedEndpoints, web.Uid)
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{BlockLan: new(true)}})
	wantEqual(t, s.tableSince(s.index-1).GetConfig().GetBlockLan(), true)
}

func TestPublishedPortIsRefusedWithItsReason(t *testing.T) {
	s := equippedScene(t)
	s.changeNetwork("bee", func(r *logv1.HostNetwork) {
		r.Port = 7000
		r.Addresses = []string{"192.168.1.70/24"}
	})
	s.request(&logv1.CreateNetworkOp{Name: "inner", Spec: &logv1.NetworkSpec{Internal: true}})
	s.request(&logv1.CreateNetworkOp{Name: "lan", Spec: &logv1.NetworkSpec{Bridge: "br0"}})
	s.accept(createCmd("db", publishedSpec(&blixardv1.PortForward{HostPort: 5000, GuestPort: 5000, Count: 10, Address: "192.168.1.70"})))
	const field = "spec.interfaces[0].ports[0]"
	s.refuseField(createCmd("web", publishedSpec(tcpPort(5009))), codePrecondition, field, text.PortIsPublished, "5009/tcp", "db")
	s.refuseField(createCmd("web", publishedSpec(&blixardv1.PortForward{HostPort: 6999, GuestPort: 1, Count: 2})),
		codePrecondition, field, text.PortOfNode, 7000, "bee")
	s.refuseField(createCmd("web", publishedSpec(&blixardv1.PortForward{HostPort: 80, GuestPort: 80, Address: "192.168.1.7"})),
		codePrecondition, field+".address", text.PortAddressUnknown, "192.168.1.7")
	for network, reason := range map[string]*text.Template{"inner": text.PortsOnInternal, "lan": text.PortsOnBridge} {
		spec := publishedSpec(tcpPort(80))
		spec.Interfaces[0].Kind = blixardv1.OnNetwork(network)
		s.refuseField(createCmd("web", spec), codePrecondition, field, reason, network)
	}
	s.accept(&logv1.DeleteVMOp{Name: "db"}) // its host has not removed it yet
	s.accept(createCmd("web", publishedSpec(tcpPort(5009))))
}

func TestLowPortNeedsAnAdminOrTheSetting(t *testing.T) {
	s := equippedScene(t)
	s.lastTx().putRecord(userPrefix+"eve", &logv1.User{Name: "eve", Key: "eve", Role: logv1.Role_ROLE_EDITOR})
	asEditor := func(cmd *logv1.Command) *logv1.Command {
		cmd.Credential = &logv1.Credential{Key: "eve"}
		return cmd
	}
	s.refuseField(asEditor(createCmd("web", publishedSpec(tcpPort(1023)))), logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED,
		"spec.interfaces[0].ports[0]", text.PortIsPrivileged, 1023, 1024)
	s.accept(createCmd("web", publishedSpec(tcpPort(80))))
	s.accept(asEditor(createCmd("app", publishedSpec(tcpPort(1024)))))
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{UnprivilegedPortStart: 443}})
	s.accept(asEditor(createCmd("tls", publishedSpec(tcpPort(443)))))

	many := func(first, count uint32) *blixardv1.VMSpec {
		return publishedSpec(&blixardv1.PortForward{HostPort: first, GuestPort: first, Count: count})
	}
	const denied = logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
	s.refuse(asEditor(createCmd("calls", many(2000, 1001))), denied, text.TooManyPorts, 1001, 1004, 1000, 10_000)
	s.accept(createCmd("calls", many(2000, 9997)))
	s.refuse(asEditor(createCmd("more", many(20_000, 1))), denied, text.TooManyPorts, 1, 10_001, 1000, 10_000)
}

func TestVMShowsHostsThatLeaveOutItsPort(t *testing.T) {
	s := equippedScene(t)
	web := s.runVM("web", publishedSpec(tcpPort(80)))
	s.changeNetwork("bee", func(r *logv1.HostNetwork) {
		r.PortConflicts = []*logv1.PortConflict{{VmUid: web.Uid, Port: 80, Program: "nginx (pid 7)"}, {VmUid: web.Uid, Port: 81}}
	})
	delta, _ := s.Since(s.index-1, false)
	wantFields(t, delta.VMs[0], fields{"PortConflicts.0.Node": "bee", "PortConflicts.0.Port": 80})
	wantEqual(t, len(delta.VMs[0].PortConflicts), 1)
	if x, _ := s.Explain("web", 0); !strings.HasSuffix(x.Summary, "; the host bee does not offer port 80/tcp, because nginx (pid 7) uses it there") {
		t.Error(x.Summary)
	}
	s.changeNetwork("bee", func(r *logv1.HostNetwork) { r.PortConflicts = nil })
	wantList(t, s.WithDerivedStatus(s.VM("web")).PortConflicts)
}

func TestHostPortIsNotClosedWhileAnotherEntryOpensIt(t *testing.T) {
	s := equippedScene(t)
	single := &logv1.PortRange{Port: 9100}
	wide := &logv1.PortRange{Port: 9000, Count: 201}
	udp := &logv1.PortRange{Port: 9100, Protocol: blixardv1.Protocol_PROTOCOL_UDP}
	s.accept(&logv1.AllowHostPortsOp{Name: "default", Ports: []*logv1.PortRange{single, wide, udp}})

	closing := &logv1.AllowHostPortsOp{Name: "default", Remove: true, Ports: []*logv1.PortRange{single}}
	wantEqual(t, s.request(closing).GetError().GetCode(), codePrecondition)
	closing.Ports = append(closing.Ports, wide)
	s.accept(closing)
}

func TestHostPortsAreAllowedAndClosed(t *testing.T) {
	s := equippedScene(t)
	op := &logv1.AllowHostPortsOp{Name: "default", Ports: []*logv1.PortRange{{Port: 5432}, {Port: 5432, Count: 1}}}
	s.accept(op)
	wantList(t, s.tableSince(s.index - 1).Networks[0].Spec.HostPorts, &logv1.PortRange{Port: 5432, Count: 1, Protocol: blixardv1.Protocol_PROTOCOL_TCP})
	s.refuseField(createCmd("db", publishedSpec(tcpPort(5432))), codePrecondition, "spec.interfaces[0].ports[0]", text.PortIsAllowed, "5432/tcp", "default")
	s.accept(createCmd("web", publishedSpec(tcpPort(8080))))
	s.refuse(&logv1.AllowHostPortsOp{Name: "default", Ports: []*logv1.PortRange{{Port: 8000, Count: 100}}},
		codePrecondition, text.PortIsPublished, "8080/tcp", "web")
	op.Remove = true
	s.refuse(op, codePrecondition, text.HostPortNotAllowed, "default", "5432/tcp")
	op.Ports = op.Ports[:1]
	wantList(t, s.accept(op).GetNetwork().Spec.HostPorts)
	s.request(&logv1.CreateNetworkOp{Name: "inner", Spec: &logv1.NetworkSpec{Internal: true}})
	s.refuse(&logv1.AllowHostPortsOp{Name: "inner", Ports: op.Ports}, codePrecondition, text.HostPortsUnfiltered, "inner")
}

func TestVMsOfANetworkAreNotSeparated(t *testing.T) {
	s := equippedScene(t)
	s.runVM("db", publishedSpec())
	s.runVM("far", publishedSpec())
	wantEqual(t, s.VM("far").Placement.GetNode(), "bee")
	cat := s.addHost("cat")
	s.changeNetwork(s.nameOf(cat), func(r *logv1.HostNetwork) { r.UnreachablePeers = []uint64{s.id("bee")} })
	s.runVM("near", publishedSpec()) // cat is empty, and reaches half of the network
	wantEqual(t, s.VM("near").Placement.Node, "ant")
	s.deleteAndAck("near")
	s.accept(&logv1.CordonOp{Name: "cat", Cordoned: true})

	s.changeNetwork("ant", func(r *logv1.HostNetwork) { r.UnreachablePeers = []uint64{s.id("bee")} })
	s.changeNetwork("bee", func(r *logv1.HostNetwork) { r.UnreachablePeers = []uint64{s.id("ant")} })
	s.runVM("either", onHost("bee", publishedSpec())) // the network is separated already
	wantEqual(t, s.VM("either").Placement.GetNode(), "bee")
	s.deleteAndAck("far")
	s.deleteAndAck("either")

	s.runVM("web", publishedSpec())
	wantEqual(t, s.VM("web").Placement.GetNode(), "ant")
	s.accept(createCmd("waits", onHost("bee", publishedSpec())))
	x, _ := s.Explain("waits", 0)
	wantValues(t, x.Verdicts[1].Reasons, text.Sentence(text.HostIsCutOff.With("default")))
	s.suspect("ant", true)
	s.replan()
	wantEqual(t, s.VM("waits").Placement.GetNode(), "bee")
}

func TestHostWithoutRootTakesOnlyQEMUWithoutLimits(t *testing.T) {
	s := equippedScene(t)
	s.changeNetwork("ant", func(r *logv1.HostNetwork) { r.Mode = logv1.NetworkMode_NETWORK_MODE_ROOTLESS })
	limited := publishedSpec()
	nixos := publishedSpec()
	limited.Interfaces[0].Send = &blixardv1.Bandwidth{BytesPerSecond: 1 << 20}
	nixos.Source = &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}
	for name, c := range map[string]struct {
		spec *blixardv1.VMSpec
		why  []string
	}{
		"plain":   {publishedSpec(), nil},
		"limited": {limited, []string{"runs without root, which a bandwidth limit requires on a network"}},
		"nixos":   {nixos, []string{"runs without root, which cloud-hypervisor requires on a network"}},
	} {
		s.accept(createCmd(name, c.spec))
		x, _ := s.Explain(name, 0)
		wantValues(t, x.Verdicts[0].Reasons, c.why...)
	}
	s.observe("plain")
	if r := s.request(&logv1.MigrateVMOp{Name: "plain"}); !strings.Contains(r.GetError().GetMessage(), "only one of them has root") {
		t.Errorf("a live move between taps and sockets: %v", r)
	}
}

// BenchmarkNetworkTable measures the leader's work for one host, in a cluster of 1,000 hosts with 20,000 VMs.
func BenchmarkNetworkTable(b *testing.B) {
	s := networkScene(b, "10.1.0.0/24")
	s.known.tampered = true
	for i := range 1000 {
		name := fmt.Sprint("host-", i)
		id := s.apply(&logv1.AddNodeOp{Name: name, Address: name + ":7946", Host: true, MaxClusterVersion: MaxClusterVersion}).GetNode().Id
		s.apply(&logv1.HostBootOp{NodeId: id, BootId: "b", Facts: s.Node(1).Host.Facts})
		s.apply(&logv1.HostReportOp{NodeId: id, BootId: "b", Epoch: 1, Network: rootNetwork(name)})
	}
	for i := range 20_000 {
		s.apply(createCmd(fmt.Sprint("vm-", i), publishedSpec()))
	}
	for name, has := range map[string]uint64{"nothing": s.index, "one VM": s.index - 1, "everything": 0} {
		b.Run(name, func(b *testing.B) {
			size := 0
			for b.Loop() {
				size = 0
				cursor := &logv1.NetworkCursor{Rows: has, Removals: has}
				for page := s.NetworkTable().Page(cursor, network.PageRows); page != nil; page = s.NetworkTable().Page(page.To, network.PageRows) {
					size += len(logv1.Encode(page))
				}
			}
			b.ReportMetric(float64(size), "bytes")
		})
	}
}
