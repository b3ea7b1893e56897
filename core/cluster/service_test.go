package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

var asServing = fields{"Replica": logv1.ReplicaState_REPLICA_STATE_SERVING}

func replicaSpec(name string, ports ...*blixardv1.PortForward) *blixardv1.VMSpec {
	spec := statelessSpec(fields{"Service": name, "Vcpus": 1})
	spec.Interfaces = publishedSpec(ports...).Interfaces
	return spec
}

func TestServiceKeepsItsAddress(t *testing.T) {
	s := newScene(t, "ant")
	addressOf := func(vm, name string) string { return s.addVM(vm, replicaSpec(name)).Attachments[0].ServiceAddress }
	remove := func(vm string) {
		s.accept(&logv1.DeleteVMOp{Name: vm})
		s.observe(vm, asRemoved)
	}
	want := addressOf("web", "shop/web")
	wantEqual(t, addressOf("web-2", "shop/web"), want)
	wantEqual(t, addressOf("other", "blog/web") == want, false)
	remove("web")
	thief := publishedSpec()
	thief.Interfaces[0].Address = want
	s.refuseField(createCmd("thief", thief), codePrecondition, "spec.interfaces[0].address", text.AddressInUse, want, text.TheService.With("shop/web"))
	remove("web-2")
	wantEqual(t, s.Addresses().IsTaken(want), false)
	wantEqual(t, addressOf("web", "shop/web"), want)
	s.refuseField(createCmd("bad", replicaSpec("a/b/c")), codeInvalid, "spec.service", text.ServiceInvalid, "a/b/c")
}

func TestOnlyReplicasSharePorts(t *testing.T) {
	const field = "spec.interfaces[0].ports[0]"
	s := newScene(t, "ant")
	s.addVM("web-1", replicaSpec("web", edited(tcpPort(8000), fields{"Count": 10})))
	s.addVM("web-2", replicaSpec("web", tcpPort(8002)))
	for _, other := range []string{"", "blog"} {
		s.refuseField(createCmd("other", replicaSpec(other, tcpPort(8005))), codePrecondition, field, text.PortIsPublished, "8005/tcp", "web-1")
		s.refuseField(updateCmd("web-2", replicaSpec(other, tcpPort(8002))), codePrecondition, field, text.PortIsPublished, "8002/tcp", "web-1")
	}
}

func TestEditorCannotJoinPrivilegedService(t *testing.T) {
	s := newScene(t, "ant")
	s.lastTx().putRecord(userPrefix+"eve", &logv1.User{Name: "eve", Key: "eve", Role: logv1.Role_ROLE_EDITOR})
	eve := fields{"Credential": &logv1.Credential{Key: "eve"}}
	s.addVM("web-1", replicaSpec("web", tcpPort(80)))
	s.addVM("blog-1", replicaSpec("blog", tcpPort(8080)))
	s.accept(edited(createCmd("mine", replicaSpec("blog", tcpPort(8080))), eve))
	for _, cmd := range []*logv1.Command{createCmd("web-2", replicaSpec("web")), updateCmd("mine", replicaSpec("web"))} {
		s.refuseField(edited(cmd, eve), logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "spec.service", text.ServiceIsPrivileged, "web", "web-1")
	}
}

func TestReplicasAreSpreadOverHostsAndZones(t *testing.T) {
	s := newScene(t, "ant", "bee", "cat")
	s.addVM("load", statelessSpec(onlyOn("cat"), fields{"MemoryBytes": 4000 << 20}))
	for host, zone := range map[string]string{"ant": "a", "bee": "a", "cat": "c"} {
		s.changeFacts(host, fields{"Labels": map[string]string{"zone": zone}})
	}
	for _, want := range [][2]string{{"web-1", "ant"}, {"web-2", "cat"}, {"web-3", "bee"}, {"web-4", "cat"}} {
		s.addVM(want[0], replicaSpec("web"))
		s.wantHost(want[0], want[1])
	}
	why := notLive(text.IsNotRunning.With("pending"))
	s.wantPlan("cat", false, planned{"load", stepWaits, "", s.DrainMoves(false, s.NodeByName("cat"))[0].Message},
		planned{"web-2", stepNext, "ant", "the VM would be stopped, and started on ant" + why}, planned{"web-4", stepNext, "bee", "the VM would be stopped, and started on bee" + why})
}

func TestReplicaStaysInServiceUntilItsNextStart(t *testing.T) {
	s := webScene(t, replicaSpec("web"))
	asStarting := fields{"Replica": logv1.ReplicaState_REPLICA_STATE_STARTING}
	s.observe("web", asServing)
	s.observe("web", asStarting) // a restarted daemon
	wantEqual(t, network.InService(s.VM("web")), true)
	s.accept(&logv1.PowerOp{Name: "web", Run: true, Restart: true})
	wantEqual(t, network.InService(s.VM("web")), false)
	s.observe("web", asStarting, fields{"Attempt": 9})
	wantEqual(t, network.InService(s.VM("web")), false)
	s.observe("web", asServing, fields{"Attempt": 9})
	wantEqual(t, network.InService(s.VM("web")), true)
	s.suspect("ant", true)
	wantEqual(t, network.InService(s.WithDerivedStatus(s.VM("web"))), false)
}

// Seed 1288528: the drain still waited for a replica that was paused on another host.
func TestChangeOfAnyReplicaRetriesDrains(t *testing.T) {
	s := newScene(t, "ant")
	s.addVM("web-1", replicaSpec("web"))
	s.addHost("bee")
	s.addVM("web-2", replicaSpec("web"))
	s.observe("web-1", asServing)
	s.accept(&logv1.DrainOp{Name: "ant"})
	tx := s.lastTx()
	tx.touchDrains(s.VM("web-2"))
	wantEqual(t, tx.meta.DrainMore, true)
}
