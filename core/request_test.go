package core

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Servers forward all client operations to the leader, and no internal ones. Add each new operation
// to one of the lists.
func TestClientOpClassifiesEveryOperation(t *testing.T) {
	internal := []string{"init", "host_boot", "host_report", "suspect", "fence", "collect", "place", "clone", "level", "restore", "settle", "switch", "found"}
	clients := []string{
		"create_token", "delete_token", "login", "set_role", "delete_user", "set_authority", "set_address",
		"create_vm", "delete_vm", "power", "cordon", "add_node", "remove_node", "announce", "tag",
		"update_vm", "rollback_vm", "build_vm", "set_pins", "set_host_key", "pause", "set_settings", "drain", "restore_node", "create_network", "delete_network", "readmit", "confirm_off", "confirm_old_off",
		"migrate_vm", "cancel_migration", "create_volume", "grow_volume", "delete_volume", "create_snapshot", "delete_snapshot", "restore_snapshot", "clone_snapshot",
		"add_snapshot", "snapshot_added", "session_op", "tag_only", "add_container", "delete_image", "set_kernel",
	}
	ops := (&logv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range ops.Len() {
		f := ops.Get(i)
		cmd := &logv1.Command{}
		cmd.ProtoReflect().Mutable(f)
		name, passed := string(f.Name()), ClientOp(cmd)
		if !slices.Contains(internal, name) && !slices.Contains(clients, name) {
			t.Errorf("%s is in neither list", name)
		}
		if passed != slices.Contains(clients, name) {
			t.Errorf("%s is passed on: %t", name, passed)
		}
	}
	if ClientOp(&logv1.Command{}) {
		t.Error("an operation that is not known is passed on")
	}
}

func TestWithTimesCopiesAllFields(t *testing.T) {
	cmd := &logv1.Command{RequestId: "r", Principal: "p", PayloadHash: []byte("h"), Session: 1, Credential: &logv1.Credential{}, IfUid: "u", IfRevision: 1, Tags: &logv1.TagChange{}, Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: "n"}}}
	fields := cmd.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.ContainingOneof() == nil && !cmd.ProtoReflect().Has(f) && f.Name() != "logged_time" && f.Name() != "wall_time" {
			t.Errorf("%s is not tried", f.Name())
		}
	}
	got := withTimes(cmd, 7, 8)
	cmd.LoggedTime, cmd.WallTime = 7, 8
	if !proto.Equal(got, cmd) {
		t.Errorf("%v, want %v", got, cmd)
	}
}

// Every server answers a watcher when the state changes, or with the unchanged state at the timeout.
func TestWatcherWaitsForChangeOrTimeout(t *testing.T) {
	v := newThreeNodes(t)
	v.runFor(5 * second)
	for i, id := range v.nodeIDs() {
		seen := v.awaitReply(id, Request{}).View.Revision()
		v.request++
		ask := v.request
		v.stepNode(id, Request{ID: ask, After: seen})
		if _, ok := v.replies[ask]; ok {
			t.Fatal("answered at once")
		}
		v.createVM(v.nodeIDs()[0], fmt.Sprintf("vm%d", i))
		v.runFor(second)
		if r, ok := v.replies[ask]; !ok || r.View.Revision() <= seen || r.View.VM(fmt.Sprintf("vm%d", i)) == nil {
			t.Fatalf("server %d: %v", id, r)
		}
		if r := v.awaitReply(id, Request{After: seen}); r.View.Revision() <= seen {
			t.Fatal("not answered with what it has missed")
		}
		v.runFor(10 * second)
		begin := v.now
		last := v.awaitReply(id, Request{}).View.Revision()
		if r := v.awaitReply(id, Request{After: last + 1000, Timeout: 3 * second}); r.View.Revision() != last || v.now-begin < 3*second {
			t.Fatalf("after %d ns: %v", v.now-begin, r)
		}
	}
}

// After the leader fails, the first follower can't win if it lacks the last entry. The next one then
// wins without waiting for its election timeout.
func TestNextFollowerIsElected(t *testing.T) {
	v := newThreeNodes(t)
	v.runFor(5 * second)
	leader := v.nodes[v.nodeIDs()[0]].node.Status().Leader
	rest := slices.DeleteFunc(v.nodeIDs(), func(id uint64) bool { return id == leader })
	behind, next := rest[0], rest[1]
	v.cut[behind] = true
	v.createVM(leader, "a")
	v.nodes[leader].node = nil
	v.cut[behind] = false
	for _, id := range rest {
		v.stepNode(id, PeerLost{leader})
	}
	v.runFor(400 * milli)
	if got := v.nodes[next].node.Status(); !got.Leading {
		t.Errorf("after 400 ms, node %d follows %d", next, got.Leader)
	}
}

// While a request is pending, a different request with its id is refused. A repetition gets the same
// response.
func TestPendingRequestIDCannotBeReused(t *testing.T) {
	v := newThreeNodes(t)
	leader := v.nodes[1].node.Status().Leader
	v.cut[leader] = true // nothing is committed for a while
	cordon := func(id uint64, on bool, hash string) Request {
		return Request{ID: id, Command: &logv1.Command{RequestId: "0-" + strings.Repeat("1", 32), PayloadHash: []byte(hash),
			Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: "n1", Cordoned: on}}}}
	}
	v.stepNode(leader, cordon(901, true, "on"))
	v.stepNode(leader, cordon(902, false, "off"))
	v.stepNode(leader, cordon(903, true, "on"))
	if code := v.replies[902].Response.GetError().GetCode(); code != logv1.ErrorCode_ERROR_CODE_REQUEST_ID_REUSED {
		t.Fatalf("another payload got %v", code)
	}
	v.cut[leader] = false
	v.runFor(5 * second)
	for _, id := range []uint64{901, 903} {
		if n := v.replies[id].Response.GetNode(); !n.GetCordoned() {
			t.Fatalf("request %d got %v", id, v.replies[id].Response)
		}
	}
}
