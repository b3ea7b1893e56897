package cluster

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The dialogues of testdata apply commands and show where VMs are and why.
// Rewrite them with go test ./core/cluster -rewrite.
func TestDialogues(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		if strings.Contains(path, "rapid") {
			return
		}
		s := dialogueScene(t)
		datadriven.RunTest(t, path, func(t *testing.T, td *datadriven.TestData) string { return s.runLine(t, td) })
	})
}

// dialogueScene returns a scene whose wall time changes only by the command "clock".
func dialogueScene(t *testing.T) *scene {
	s := singleNodeScene(t)
	s.wall = 0
	s.wallStopped = true
	return s
}

// replayDialogue runs a dialogue without comparing its output.
func replayDialogue(t *testing.T, path string) {
	s := dialogueScene(t)
	datadriven.RunTest(t, path, func(t *testing.T, td *datadriven.TestData) string {
		s.runLine(t, td)
		return td.Expected
	})
}

func stringArg(td *datadriven.TestData, key, otherwise string) string {
	for _, a := range td.CmdArgs {
		if a.Key == key {
			if len(a.Vals) == 0 {
				return "yes"
			}
			return strings.Join(a.Vals, ",")
		}
	}
	return otherwise
}

func (s *scene) nodesNamed(names []string) (list []*logv1.Node) {
	for _, n := range names {
		list = append(list, s.NodeByName(n))
	}
	return list
}

func numberArg(td *datadriven.TestData, key string, otherwise uint64) uint64 {
	n, err := strconv.ParseUint(stringArg(td, key, fmt.Sprint(otherwise)), 10, 64)
	if err != nil {
		panic(err)
	}
	return n
}

func parseLabels(s string) map[string]string {
	m := map[string]string{}
	for _, pair := range strings.FieldsFunc(s, func(r rune) bool { return r == ',' }) {
		k, v, _ := strings.Cut(pair, ":")
		m[k] = v
	}
	return m
}

func (s *scene) runLine(t *testing.T, td *datadriven.TestData) string {
	name := ""
	if len(td.CmdArgs) > 0 {
		name = td.CmdArgs[0].Key
	}
	var resp *logv1.Response
	switch td.Cmd {
	case "host": // add a host if necessary, and boot it
		if s.NodeByName(name) == nil {
			resp = s.request(&logv1.AddNodeOp{Name: name, Address: "a", Host: true, Server: stringArg(td, "server", "") != "", MaxClusterVersion: MaxClusterVersion})
		}
		f := defaultFacts()
		f.Capacity = &logv1.Resources{Vcpus: uint32(numberArg(td, "vcpus", 4)), MemoryMib: numberArg(td, "memory", 4096), DiskMib: 10000}
		f.Labels = parseLabels(stringArg(td, "labels", ""))
		f.Freezes = stringArg(td, "freezes", "") != ""
		n := s.NodeByName(name)
		s.apply(&logv1.HostBootOp{NodeId: n.Id, BootId: stringArg(td, "boot", "b"), Epoch: n.Host.Epoch, Facts: f})
	case "create":
		cmd := createOp(name, numberArg(td, "memory", 512), 1)
		spec := cmd.GetCreateVm().Spec
		spec.Vcpus = uint32(numberArg(td, "vcpus", 1))
		spec.Require = parseLabels(stringArg(td, "require", ""))
		spec.Priority = int32(numberArg(td, "priority", 0))
		switch stringArg(td, "restart", "") {
		case "never":
			spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
		case "on-failure":
			spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE
		}
		if stringArg(td, "wait", "") != "" {
			spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
		}
		resp = s.request(cmd)
	case "delete":
		resp = s.request(&logv1.DeleteVMOp{Name: name})
	case "stop", "start":
		resp = s.request(&logv1.PowerOp{Name: name, Run: td.Cmd == "start"})
	case "cordon", "uncordon":
		resp = s.request(&logv1.CordonOp{Name: name, Cordoned: td.Cmd == "cordon"})
	case "drain":
		resp = s.request(&logv1.DrainOp{
			Name: name, Parallel: uint32(numberArg(td, "parallel", 0)), StopLocal: stringArg(td, "stop-local", "") != "",
		})
	case "moves": // the plan of a drain
		out := ""
		for _, m := range s.DrainMoves(stringArg(td, "stop-local", "") != "", s.nodesNamed(append([]string{name}, strings.FieldsFunc(stringArg(td, "also", ""), func(r rune) bool { return r == ',' })...))...) {
			out += fmt.Sprintf("%s: %s %s: %s\n", m.Vm, strings.TrimPrefix(m.Step.String(), "DRAIN_STEP_"), m.Node, m.Message)
		}
		n := s.NodeByName(name)
		return out + fmt.Sprintf("moved %d, done %t, cordoned %t\n", n.GetDrain().GetMoved(), n.GetDrain().GetDone(), n.Cordoned)
	case "stopped", "exited", "stopping": // reported by the VM's host
		vm := s.VM(name)
		o := observationOf(vm, map[string]logv1.Phase{"stopped": 7, "exited": 7, "stopping": 10}[td.Cmd])
		o.Finished = td.Cmd == "exited"
		s.sendReport(s.nameOf(vm.Placement.NodeId), o)
	case "removed", "running":
		vm := s.VM(name)
		o := observationOf(vm, logv1.Phase_PHASE_RUNNING)
		o.Removed = td.Cmd == "removed"
		s.sendReport(s.nameOf(vm.Placement.NodeId), o)
	case "fence":
		n := s.NodeByName(name)
		s.apply(&logv1.FenceOp{WaitedNs: int64(numberArg(td, "waited_ms", 1<<40)) * 1e6, NodeId: n.Id, Epoch: n.Host.Epoch, Term: s.term, Long: stringArg(td, "long", "") != "", Off: stringArg(td, "off", "") != ""})
	case "settings":
		resp = s.request(&logv1.SetSettingsOp{Settings: &logv1.Settings{
			LeaseMs: uint32(numberArg(td, "lease", 0)), RenewMs: uint32(numberArg(td, "renew", 0)), LongLeaseMs: uint32(numberArg(td, "long", 0)),
			VcpuOvercommitMilli: uint32(numberArg(td, "overcommit", 0)), ClusterVersion: uint32(numberArg(td, "cluster-version", 0)),
		}})
	case "restore-cluster": // from a fresh backup, on the named node
		var file bytes.Buffer
		if err := s.WriteBackup(&file, &logv1.BackupHeader{}); err != nil {
			t.Fatal(err)
		}
		_, state, err := ReadBackup(&file)
		if err != nil {
			t.Fatal(err)
		}
		s.State = state
		s.index = s.index + RestoreGap - 1
		s.term = s.term + 1
		resp = s.apply(&logv1.RestoreOp{
			NodeId: numberArg(td, "id", 0),
			Node:   &logv1.AddNodeOp{Name: name, Address: "b", Server: true, Host: true, MaxClusterVersion: MaxClusterVersion},
		})
		s.index++
		id := resp.GetNode().GetId()
		s.Reconfigure(s.index, s.term, []uint64{id}, nil, nil)
	case "confirm-old":
		s.confirmOld()
	case "readmit":
		id := numberArg(td, "id", 0)
		resp = s.request(&logv1.ReadmitOp{
			NodeId: id, Generation: numberArg(td, "generation", 1),
			Node: &logv1.AddNodeOp{Name: name, Address: "c", Server: stringArg(td, "server", "") != "", Host: true, MaxClusterVersion: MaxClusterVersion},
		})
	case "nodes":
		out := fmt.Sprintf("generation %d, unconfirmed %t, voters %d\n", s.Meta().Generation, s.AwaitsConfirmation(), len(s.Meta().Voters))
		s.Nodes(func(n *logv1.Node) bool {
			out += fmt.Sprintf("%s at %s: %s, %s\n", n.Name, n.Address, strings.TrimPrefix(n.Server.String(), "SERVER_STATE_"), strings.TrimPrefix(n.GetHost().GetEpochState().String(), "EPOCH_STATE_"))
			return true
		})
		return out
	case "leases":
		return s.describeLeases()
	case "get": // as a client sees the VM
		vm := s.WithDerivedStatus(s.VM(name))
		return fmt.Sprintf("on %s, %s %s: %s\n", vm.GetPlacement().GetNode(), record.DescribePhase(vm.Status.Phase), vm.Status.Reason, text.Sentence(vm.Status.Message))
	case "clock": // set the wall time
		s.wall = int64(numberArg(td, "s", 0)) * 1e9
		return ""
	case "suspect", "heard":
		n := s.NodeByName(name)
		s.apply(&logv1.SuspectOp{NodeId: n.Id, Epoch: n.Host.Epoch, Suspect: td.Cmd == "suspect"})
	case "remove", "lose":
		resp = s.request(&logv1.RemoveNodeOp{Name: name, Lost: td.Cmd == "lose", Off: stringArg(td, "off", "") != ""})
	case "confirm-off":
		resp = s.request(&logv1.ConfirmOffOp{Name: name, Epoch: numberArg(td, "epoch", 0)})
	case "bound": // a host acknowledges the lease that its VM should have
		vm := s.VM(name)
		s.sendReport(s.nameOf(vm.Placement.NodeId), observationOf(vm, vm.Status.Phase))
	case "events": // from the last entry
		out := ""
		s.Events(s.index-1, func(e *logv1.Event) bool {
			out += fmt.Sprintf("%s %s %s by %q: %s\n", e.Type, e.Node, e.Vm, e.Principal, text.Sentence(e.Message))
			return true
		})
		return out
	case "explain":
		e, err := s.Explain(name, 0)
		if err != nil {
			return err.Message + "\n"
		}
		out := e.Summary + "\n"
		for _, v := range e.Verdicts {
			out += fmt.Sprintf("  %s load %d%%", v.Node, v.Load/10000)
			if v.Chosen {
				out += " CHOSEN"
			}
			if v.Fits {
				out += " fits"
			}
			for _, r := range v.Reasons {
				out += "; " + r
			}
			out += "\n"
		}
		return out
	case "show":
	default:
		t.Fatalf("%s: unknown command %q", td.Pos, td.Cmd)
	}
	if e := resp.GetError(); e != nil {
		return "refused: " + e.Message + "\n"
	}
	return s.describeVMs()
}

func (s *scene) describeVMs() (out string) {
	s.VMs("", func(vm *logv1.VM) bool {
		where := "nowhere"
		if p := vm.Placement; p != nil {
			where = fmt.Sprintf("on %s (epoch %d, %s)", s.Node(p.NodeId).Name, p.Epoch, strings.TrimPrefix(p.Lease.String(), "LEASE_CLASS_"))
		}
		out += fmt.Sprintf("%s: %s, %s %s\n", vm.Name, where, strings.TrimPrefix(vm.Status.Phase.String(), "PHASE_"), vm.Status.Reason)
		return true
	})
	return out
}

// describeLeases lists each VM's current and target lease, and each host's windows.
func (s *scene) describeLeases() (out string) {
	s.VMs("", func(vm *logv1.VM) bool {
		if p := vm.Placement; p != nil {
			class := func(c logv1.LeaseClass) string { return strings.TrimPrefix(c.String(), "LEASE_CLASS_") }
			out += fmt.Sprintf("%s: %s %d ms, should be %s %d ms\n", vm.Name, class(p.Lease), p.LeaseMs, class(p.TargetLease), p.TargetLeaseMs)
		}
		return true
	})
	s.Nodes(func(n *logv1.Node) bool {
		out += fmt.Sprintf("%s: windows %d ms and %d ms\n", n.Name, s.FenceWindowOf(n, false)/1e6, s.FenceWindowOf(n, true)/1e6)
		return true
	})
	return out
}
