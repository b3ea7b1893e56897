package api_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

// followWatch starts a watch, and returns channels for its steps and its final error.
func followWatch(t *testing.T, c *client.Client, req *blixardv1.WatchRequest) (steps chan *blixardv1.WatchResponse, end chan error) {
	steps = make(chan *blixardv1.WatchResponse, 100)
	end = make(chan error, 1)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		end <- c.FollowResources(ctx, req, func(r *blixardv1.WatchResponse) error { steps <- r; return nil })
	}()
	t.Cleanup(func() { cancel(); <-done })
	return steps, end
}

// awaitStep returns the first step for which ok is true.
func awaitStep(t *testing.T, steps chan *blixardv1.WatchResponse, ok func(*blixardv1.WatchResponse) bool) *blixardv1.WatchResponse {
	t.Helper()
	for late := time.After(time.Minute); ; {
		select {
		case s := <-steps:
			if s.Revision == 0 {
				t.Fatal("a step without a revision")
			}
			if ok(s) {
				return s
			}
		case <-late:
			t.Fatal("nothing of the kind was told")
		}
	}
}

func hasVM(name string) func(*blixardv1.WatchResponse) bool {
	return func(r *blixardv1.WatchResponse) bool {
		for _, vm := range r.Vms {
			if vm.Name == name {
				return true
			}
		}
		return false
	}
}

// A watch returns all resources and then their changes, without duplicate events, even if its server
// stops.
func TestWatchResumesWithoutDuplicates(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a, b)
	w.BootHost(a.ID)
	c := rpctest.Dial(t, nil, a, b)
	ctx := t.Context()
	create := func(name string) {
		t.Helper()
		if _, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: name, Spec: rpctest.PublicSpec()}); err != nil {
			t.Fatal(err)
		}
	}
	create("before")
	steps, _ := followWatch(t, c, rpctest.WatchAll())
	first := awaitStep(t, steps, hasVM("before"))
	if len(first.Nodes) != 2 || len(first.Events) == 0 {
		t.Fatal("not all there is", first)
	}
	seen := map[string]int{}
	count := func(ok func(*blixardv1.WatchResponse) bool) func(*blixardv1.WatchResponse) bool {
		return func(r *blixardv1.WatchResponse) bool {
			for _, e := range r.Events {
				seen[e.Type+" "+e.Vm]++
			}
			return ok(r)
		}
	}
	create("one")
	awaitStep(t, steps, count(hasVM("one")))
	stop, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	if err := a.Server.Shutdown(stop); err != nil {
		t.Fatal(err)
	}
	create("two")
	awaitStep(t, steps, count(hasVM("two")))
	if seen["VMPlaced one"] != 1 || seen["VMPlaced two"] != 1 || seen["VMPlaced before"] != 0 {
		t.Fatal("events are missing or told twice", seen)
	}
	if _, err := c.API.VM.StopVM(ctx, &blixardv1.StopVMRequest{Name: "two"}); err != nil {
		t.Fatal(err)
	}
	awaitStep(t, steps, func(r *blixardv1.WatchResponse) bool {
		return hasVM("two")(r) && r.Vms[0].DesiredState == blixardv1.DesiredState_DESIRED_STATE_STOPPED
	})
}

// A server without a quorum ends its watches, and the client resumes when the quorum is back.
func TestWatchEndsWithoutQuorum(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	stream, err := c.API.Watch.Watch(t.Context(), rpctest.WatchAll())
	if err != nil || !stream.Receive() {
		t.Fatal(err, stream.Err())
	}
	steps, _ := followWatch(t, c, rpctest.WatchAll())
	awaitStep(t, steps, func(*blixardv1.WatchResponse) bool { return true })
	w.Lock()
	w.Down = true
	w.Unlock()
	for stream.Receive() {
	}
	if d, _ := apierr.Refused(stream.Err()); d.GetCode() != logv1.ErrorCode_ERROR_CODE_NO_QUORUM {
		t.Fatal("the stream went on, or ended otherwise:", stream.Err())
	}
	w.Lock()
	w.Down = false
	w.Unlock()
	w.BootHost(n.ID)
	awaitStep(t, steps, func(r *blixardv1.WatchResponse) bool {
		return len(r.Nodes) == 1 && r.Nodes[0].Status.Phase == blixardv1.NodePhase_NODE_PHASE_READY
	})
}

func TestWatchRejectsInvalidRequests(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	w.Lock()
	for i := range 100_000 { // more events than the cluster keeps
		w.Apply(&logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: "n1", Cordoned: i%2 == 0}}})
	}
	w.Unlock()
	for _, test := range []struct {
		req  *blixardv1.WatchRequest
		code connect.Code
	}{
		{&blixardv1.WatchRequest{}, connect.CodeInvalidArgument},
		{&blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Name: "No Name"}, connect.CodeInvalidArgument},
		{&blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Revision: 1 << 40}, connect.CodeFailedPrecondition},
		{&blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_EVENT}, Revision: 3}, connect.CodeOutOfRange},
	} {
		err := c.FollowResources(t.Context(), test.req, func(*blixardv1.WatchResponse) error { return errors.New("was told something") })
		if connect.CodeOf(err) != test.code {
			t.Errorf("%v: %v, want %v", test.req, err, test.code)
		}
	}
	// A large step arrives in several messages, which the client merges.
	var events int
	enough := errors.New("enough")
	err := c.FollowResources(t.Context(), &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_EVENT}}, func(r *blixardv1.WatchResponse) error {
		events = len(r.Events)
		return enough
	})
	if err != enough || events <= api.MaxWatchItems || events >= 100_000 {
		t.Fatal(events, err)
	}
}

func TestIdleWatchRepeatsItsRevision(t *testing.T) {
	t.Parallel()
	n := &rpctest.Node{}
	revision := rpctest.StartCluster(t, rpctest.NoTLS, n).State.Revision()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	stream, err := rpctest.Dial(t, nil, n).API.Watch.Watch(ctx, rpctest.WatchAll())
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	for range 2 {
		if !stream.Receive() || stream.Msg().Revision != revision {
			t.Fatalf("got %v (%v), want revision %d", stream.Msg(), stream.Err(), revision)
		}
	}
}

// A watch with labels adds the resources that get them, and removes those that lose them.
func TestWatchFollowsLabels(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := vmClient(n)
	web := map[string]string{"app": "web"}
	for name, labels := range map[string]map[string]string{"a": web, "b": nil} {
		if _, err := c.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: name, Labels: labels, Spec: rpctest.PublicSpec()}); err != nil {
			t.Fatal(err)
		}
	}
	resp, err := http.Get("http://" + n.Address + "/v1/watch?kind=vm&kind=volume&label=app=web")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	steps := json.NewDecoder(bufio.NewReader(resp.Body))
	// until reads lines until one has the text.
	until := func(text string) string {
		t.Helper()
		for {
			var line json.RawMessage
			if err := steps.Decode(&line); err != nil {
				t.Fatal(err)
			}
			if strings.Contains(string(line), `\u001e`) {
				t.Errorf("a message is not expanded: %s", line)
			}
			if strings.Contains(strings.ReplaceAll(string(line), " ", ""), text) {
				return string(line)
			}
			if strings.Contains(string(line), `"b"`) && !strings.Contains(text, `"b"`) {
				t.Errorf("it tells of b: %s", line)
			}
		}
	}
	until(`"name":"a"`)
	c.UpdateVM(t.Context(), &blixardv1.UpdateVMRequest{Name: "b", Labels: web})
	until(`"vms":[{"name":"b"`)
	c.UpdateVM(t.Context(), &blixardv1.UpdateVMRequest{Name: "a", UpdateMask: []string{"labels.app"}})
	until(`"removed":[{"kind":"KIND_VM","name":"a"`)
	volumes := blixardv1connect.NewVolumeServiceClient(http.DefaultClient, "http://"+n.Address)
	volumes.CreateVolume(t.Context(), &blixardv1.CreateVolumeRequest{Name: "data", Labels: web, Spec: &blixardv1.VolumeSpec{SizeBytes: 1 << 30}})
	until(`"volumes":[{"name":"data"`)
	volumes.DeleteVolume(t.Context(), &blixardv1.DeleteVolumeRequest{Name: "data"})
	until(`"removed":[{"kind":"KIND_VOLUME","name":"data"`)
	c.DeleteVM(t.Context(), &blixardv1.DeleteVMRequest{Name: "b"})
	until(`"removed":[{"kind":"KIND_VM","name":"b"`)

	bad, err := http.Get("http://" + n.Address + "/v1/watch?kind=vms")
	if err != nil {
		t.Fatal(err)
	}
	defer bad.Body.Close()
	if bad.StatusCode != http.StatusBadRequest {
		t.Errorf("an unknown kind: %s", bad.Status)
	}
}

// A watch of a node returns the VMs that come to the node, and removes those that leave.
func TestWatchFollowsNode(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a, b)
	w.BootHost(a.ID)
	w.BootHost(b.ID)
	spec := rpctest.PublicSpec()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	vm, err := vmClient(a).CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: "web", Spec: spec})
	if err != nil {
		t.Fatal(err)
	}
	from := a
	to := b
	if vm.Status.Node == b.Name {
		from = b
		to = a
	}
	watch := func(n *rpctest.Node) *connect.ServerStreamForClient[blixardv1.WatchResponse] {
		stream, err := blixardv1connect.NewWatchServiceClient(http.DefaultClient, "http://"+a.Address).Watch(t.Context(),
			&blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Node: n.Name})
		if err != nil || !stream.Receive() {
			t.Fatal(err, stream.Err())
		}
		return stream
	}
	leaves := watch(from)
	comes := watch(to)
	if len(leaves.Msg().Vms) != 1 || len(comes.Msg().Vms) != 0 {
		t.Fatalf("at first there are %v and %v", leaves.Msg().Vms, comes.Msg().Vms)
	}
	w.Lock()
	w.Apply(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{
		NodeId: from.ID, Epoch: w.State.Node(from.ID).Host.Epoch, Term: 1, WaitedNs: 1 << 60}}})
	w.Unlock()
	for len(leaves.Msg().Removed) == 0 && leaves.Receive() {
	}
	if r := leaves.Msg().Removed; len(r) != 1 || r[0].Uid != vm.Uid {
		t.Errorf("the node that is lost removes %v (%v)", r, leaves.Err())
	}
	for len(comes.Msg().Vms) == 0 && comes.Receive() {
	}
	if vms := comes.Msg().Vms; len(vms) != 1 || vms[0].Status.Node != to.Name {
		t.Errorf("the other node gets %v (%v)", vms, comes.Err())
	}
}
