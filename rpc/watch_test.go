package rpc

import (
	"context"
	"errors"
	"testing"
	"time"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
)

var everything = &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM, blixardv1.Kind_KIND_NODE, blixardv1.Kind_KIND_EVENT}}

// followWatch starts a watch, and returns channels for its steps and its final error.
func followWatch(t *testing.T, c *client.Client, req *blixardv1.WatchRequest) (steps chan *blixardv1.WatchResponse, end chan error) {
	steps, end = make(chan *blixardv1.WatchResponse, 100), make(chan error, 1)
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
	a, b := &node{}, &node{}
	w := startCluster(t, noTLS, a, b)
	w.bootHost(a.id)
	c, ctx := dialNodes(t, nil, a, b), t.Context()
	create := func(name string) {
		t.Helper()
		if _, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: name, Spec: publicSpec()}); err != nil {
			t.Fatal(err)
		}
	}
	create("before")
	steps, _ := followWatch(t, c, everything)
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
	if err := a.server.Shutdown(stop); err != nil {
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
	n := &node{}
	w := startCluster(t, noTLS, n)
	c := dialNodes(t, nil, n)
	stream, err := c.API.Watch.Watch(t.Context(), everything)
	if err != nil || !stream.Receive() {
		t.Fatal(err, stream.Err())
	}
	steps, _ := followWatch(t, c, everything)
	awaitStep(t, steps, func(*blixardv1.WatchResponse) bool { return true })
	w.mu.Lock()
	w.down = true
	w.mu.Unlock()
	for stream.Receive() {
	}
	if d, _ := apierr.Refused(stream.Err()); d.GetCode() != logv1.ErrorCode_ERROR_CODE_NO_QUORUM {
		t.Fatal("the stream went on, or ended otherwise:", stream.Err())
	}
	w.mu.Lock()
	w.down = false
	w.mu.Unlock()
	w.bootHost(n.id)
	awaitStep(t, steps, func(r *blixardv1.WatchResponse) bool {
		return len(r.Nodes) == 1 && r.Nodes[0].Status.Phase == blixardv1.NodePhase_NODE_PHASE_READY
	})
}

func TestWatchRejectsInvalidRequests(t *testing.T) {
	n := &node{}
	w := startCluster(t, noTLS, n)
	c := dialNodes(t, nil, n)
	w.mu.Lock()
	for i := range 100_000 { // more events than the cluster keeps
		w.applyCommand(&logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: "n1", Cordoned: i%2 == 0}}})
	}
	w.mu.Unlock()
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
	if err != enough || events <= watchPiece || events >= 100_000 {
		t.Fatal(events, err)
	}
}

func TestIdleWatchRepeatsItsRevision(t *testing.T) {
	t.Parallel()
	n := &node{}
	revision := startCluster(t, noTLS, n).index
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	stream, err := dialNodes(t, nil, n).API.Watch.Watch(ctx, everything)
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
