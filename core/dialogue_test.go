package core

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"crypto/rand"

	"github.com/cockroachdb/datadriven"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The scripts in testdata grow clusters, partition and crash nodes, and show each node's role and
// progress. Raft's random source returns zeros, so elections are repeatable. Update the expected
// output with
//
//	go test ./core -run Dialogues -rewrite
func TestDialogues(t *testing.T) {
	random := rand.Reader
	defer func() { rand.Reader = random }()
	rand.Reader = zero{}
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		v := newTestCluster(t)
		datadriven.RunTest(t, path, func(t *testing.T, td *datadriven.TestData) string { return v.runLine(t, td) })
	})
}

// byName returns the id of node nK, the Kth node of the cluster.
func (v *testCluster) byName(t *testing.T, name string) uint64 {
	k, err := strconv.Atoi(strings.TrimPrefix(name, "n"))
	if ids := v.nodeIDs(); err == nil && k >= 1 && k <= len(ids) {
		return ids[k-1]
	}
	t.Fatalf("there is no node %q", name)
	return 0
}

func (v *testCluster) runLine(t *testing.T, td *datadriven.TestData) string {
	args := []string{}
	flags := map[string]bool{}
	for _, a := range td.CmdArgs {
		args = append(args, a.Key)
		flags[a.Key] = true
	}
	switch td.Cmd {
	case "found":
		b, err := Bootstrap(Identity{ClusterID: "c", Generation: 1, Name: "n1", Address: "n1", Server: true, Host: true}, BootstrapConfig{}, v.currentTime())
		if err != nil {
			t.Fatal(err)
		}
		v.addNode(1, b)
		v.runFor(2 * second)
	case "join":
		name := args[0]
		op := &logv1.AddNodeOp{Name: name, Address: name, Server: !flags["host-only"], Host: true, MaxClusterVersion: cluster.MaxClusterVersion}
		resp := v.doCommand(v.nodeIDs()[0], &logv1.Command{Op: &logv1.Command_AddNode{AddNode: op}})
		if resp.Error != nil {
			return "refused: " + resp.Error.Message + "\n"
		}
		b, err := Join(Identity{ClusterID: "c", Generation: 1, ID: resp.GetNode().Id, Name: name, Address: name, Server: op.Server, Host: true}, v.nodes[v.nodeIDs()[0]].node.Status().Servers)
		if err != nil {
			t.Fatal(err)
		}
		v.addNode(resp.GetNode().Id, b)
		v.runFor(3 * second)
	case "remove":
		resp := v.doCommand(v.byName(t, args[1]), &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: args[0]}}})
		if resp.Error != nil {
			return "refused: " + resp.Error.Message + "\n"
		}
		v.runFor(3 * second)
	case "cut", "heal":
		v.cut[v.byName(t, args[0])] = td.Cmd == "cut"
		return ""
	case "crash":
		v.nodes[v.byName(t, args[0])].node = nil
		return ""
	case "lost": // notify the other nodes that the process has exited
		gone := v.byName(t, args[0])
		for _, id := range v.nodeIDs() {
			if id != gone {
				v.stepNode(id, PeerLost{gone})
			}
		}
	case "restart":
		v.openNode(v.byName(t, args[0]))
		v.runFor(second)
	case "run":
		d, err := strconv.Atoi(args[0])
		if err != nil {
			t.Fatal(err)
		}
		v.runFor(int64(d) * second)
	case "create":
		v.createVM(v.byName(t, args[1]), args[0])
	case "try": // a mutation that may not be answered
		v.request++
		v.stepNode(v.byName(t, args[1]), Request{ID: 1 << 40, Timeout: 3 * second, Command: &logv1.Command{
			RequestId: fmt.Sprintf("0-%032d", v.request), Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: args[0], Cordoned: true}},
		}})
		v.runFor(4 * second)
		r, ok := v.replies[1<<40]
		if !ok {
			return "no answer\n"
		}
		delete(v.replies, 1<<40)
		return fmt.Sprintf("%v\n", r.Response.GetError().GetCode())
	case "read":
		r := Request{ID: 1 << 41, Timeout: 3 * second, Stale: flags["stale"]}
		v.stepNode(v.byName(t, args[0]), r)
		v.runFor(4 * second)
		reply := v.replies[r.ID]
		delete(v.replies, r.ID)
		if reply.View == nil {
			return fmt.Sprintf("%v\n", reply.Error.GetCode())
		}
		return fmt.Sprintf("%d VMs\n", countVMs(reply))
	default:
		t.Fatalf("%s: unknown command %q", td.Pos, td.Cmd)
	}
	return v.describeNodes()
}

func countVMs(r Reply) (n int) {
	r.View.VMs("", func(*logv1.VM) bool { n++; return true })
	return n
}

// describeNodes returns a line for each node with its role, voters, lag and epoch.
func (v *testCluster) describeNodes() (out string) {
	last := uint64(0)
	for _, id := range v.nodeIDs() {
		if n := v.nodes[id].node; n != nil {
			last = max(last, n.Status().Applied)
		}
	}
	for k, id := range v.nodeIDs() {
		n := v.nodes[id].node
		if n == nil {
			out += fmt.Sprintf("n%d: down\n", k+1)
			continue
		}
		st := n.Status()
		out += fmt.Sprintf("n%d:", k+1)
		if n.server == nil {
			out += " host only"
		} else {
			role := "follows " + v.nameOf(st.Leader)
			if st.Leading {
				role = "leads"
			}
			voters := ""
			for _, m := range n.server.state.Meta().Voters {
				voters += " " + v.nameOf(m)
			}
			out += fmt.Sprintf(" %s in term %d, voters%s", role, st.Term, voters)
			if len(n.server.state.Meta().Learners) > 0 {
				out += fmt.Sprintf(", learners %d", len(n.server.state.Meta().Learners))
			}
			if st.Applied < last {
				out += ", behind"
			}
		}
		if st.Epoch != 0 {
			out += fmt.Sprintf("; epoch %d", st.Epoch)
			switch {
			case st.Removed:
				out += " removed"
			case !st.Granted:
				out += " lapsed"
			}
		}
		out += "\n"
	}
	return out
}

func (v *testCluster) nameOf(id uint64) string {
	for k, i := range v.nodeIDs() {
		if i == id {
			return fmt.Sprintf("n%d", k+1)
		}
	}
	return "nobody"
}
