package api_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/rpctest"
)

// Every list has pages, filters, and the revision of its first page.
func TestListsHavePages(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n).BootHost(n.ID)
	base := "http://" + n.Address
	ctx := t.Context()
	vms := vmClient(n)
	volumes := blixardv1connect.NewVolumeServiceClient(http.DefaultClient, base)
	networks := blixardv1connect.NewNetworkServiceClient(http.DefaultClient, base)
	events := blixardv1connect.NewEventServiceClient(http.DefaultClient, base)
	for i := range 5 {
		labels := map[string]string{"even": fmt.Sprint(i%2 == 0)}
		if _, err := vms.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: fmt.Sprint("vm", i), Labels: labels, Spec: rpctest.PublicSpec()}); err != nil {
			t.Fatal(err)
		}
		if _, err := volumes.CreateVolume(ctx, &blixardv1.CreateVolumeRequest{Name: fmt.Sprint("vol", i), Labels: labels, Spec: &blixardv1.VolumeSpec{SizeBytes: 1 << 20}}); err != nil {
			t.Fatal(err)
		}
		if _, err := networks.CreateNetwork(ctx, &blixardv1.CreateNetworkRequest{Name: fmt.Sprint("net", i), Labels: labels, Spec: &blixardv1.NetworkSpec{Cidr: fmt.Sprintf("10.%d.0.0/24", i)}}); err != nil {
			t.Fatal(err)
		}
	}
	even := map[string]string{"even": "true"}
	// pages returns the names on all pages of two, and checks their revisions.
	pages := func(one func(token string) (names []string, next string, revision uint64, err error)) (all []string) {
		t.Helper()
		first := uint64(0)
		token := ""
		for {
			names, next, revision, err := one(token)
			if err != nil || len(names) > 2 || (first != 0 && revision != first) {
				t.Fatalf("%v at %d, after %d: %v", names, revision, first, err)
			}
			first = revision
			token = next
			all = append(all, names...)
			if token == "" {
				return all
			}
			vms.UpdateVM(ctx, &blixardv1.UpdateVMRequest{Name: "vm1", Labels: map[string]string{"at": fmt.Sprint(revision)}})
		}
	}
	got := pages(func(token string) (names []string, next string, revision uint64, err error) {
		r, err := vms.ListVMs(ctx, &blixardv1.ListVMsRequest{PageSize: 2, PageToken: token, Labels: even})
		if err != nil {
			return nil, "", 0, err
		}
		for _, vm := range r.Vms {
			names = append(names, vm.Name)
		}
		return names, r.NextPageToken, r.Revision, nil
	})
	if want := []string{"vm0", "vm2", "vm4"}; !slices.Equal(got, want) {
		t.Errorf("VMs %v, want %v", got, want)
	}
	got = pages(func(token string) (names []string, next string, revision uint64, err error) {
		r, err := volumes.ListVolumes(ctx, &blixardv1.ListVolumesRequest{PageSize: 2, PageToken: token, Labels: even})
		if err != nil {
			return nil, "", 0, err
		}
		for _, v := range r.Volumes {
			names = append(names, v.Name)
		}
		return names, r.NextPageToken, r.Revision, nil
	})
	if want := []string{"vol0", "vol2", "vol4"}; !slices.Equal(got, want) {
		t.Errorf("volumes %v, want %v", got, want)
	}
	got = pages(func(token string) (names []string, next string, revision uint64, err error) {
		r, err := networks.ListNetworks(ctx, &blixardv1.ListNetworksRequest{PageSize: 2, PageToken: token})
		if err != nil {
			return nil, "", 0, err
		}
		for _, v := range r.Networks {
			names = append(names, v.Name)
		}
		return names, r.NextPageToken, r.Revision, nil
	})
	if want := []string{"default", "net0", "net1", "net2", "net3", "net4"}; !slices.Equal(got, want) {
		t.Errorf("networks %v, want %v", got, want)
	}
	got = pages(func(token string) (names []string, next string, revision uint64, err error) {
		r, err := events.ListEvents(ctx, &blixardv1.ListEventsRequest{PageSize: 2, PageToken: token})
		if err != nil {
			return nil, "", 0, err
		}
		for _, e := range r.Events {
			if e.Vm != "" && e.VmUid == "" {
				t.Errorf("%s of %s has no uid", e.Type, e.Vm)
			}
			names = append(names, fmt.Sprint(e.Revision, e.Type, e.Vm, e.Message))
		}
		return names, r.NextPageToken, r.Revision, nil
	})
	if len(got) < 15 || len(slices.Compact(slices.Clone(got))) != len(got) || !slices.ContainsFunc(got, func(s string) bool { return strings.Contains(s, "VMPlacedvm4") }) {
		t.Errorf("events %v", got)
	}
	_, err := vms.ListVMs(ctx, &blixardv1.ListVMsRequest{PageToken: "?"})
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")
}

func TestListPages(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	ctx := t.Context()
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		spec := rpctest.ProcessSpec()
		labels := map[string]string{"odd": map[bool]string{true: "yes", false: "no"}[name == "a" || name == "c" || name == "e"]}
		w.Apply(&logv1.Command{
			RequestId: "0-" + strings.Repeat(name, 32), Tags: &logv1.TagChange{Labels: labels},
			Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: spec}},
		})
	}
	pages := func(labels map[string]string) (names string) {
		req := &blixardv1.ListVMsRequest{PageSize: 2, Labels: labels}
		for {
			got, err := c.API.VM.ListVMs(ctx, req)
			if err != nil {
				t.Fatal(err)
			}
			for _, vm := range got.Vms {
				names += vm.Name
			}
			req.PageToken = got.NextPageToken
			if req.PageToken == "" {
				return names
			}
			names += " "
		}
	}
	if got := pages(nil); got != "ab cd e" {
		t.Errorf("pages %q", got)
	}
	if got := pages(map[string]string{"odd": "no"}); got != "bd" {
		t.Errorf("pages %q", got)
	}
	for _, req := range []*blixardv1.ListVMsRequest{{PageToken: "!"}, {PageToken: "aaaa"}, {PageSize: 1001}, {Labels: map[string]string{"": ""}}} {
		if _, err := c.API.VM.ListVMs(ctx, req); connect.CodeOf(err) != connect.CodeInvalidArgument {
			t.Errorf("%v: %v", req, err)
		}
	}
}

func TestListVMsByProject(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n).BootHost(n.ID)
	vms := vmClient(n)
	ctx := t.Context()
	for name, project := range map[string]string{"a": "shop", "b": "shop2", "c": "shop", "d": ""} {
		req := &blixardv1.CreateVMRequest{Name: name, Spec: rpctest.PublicSpec(), Project: project}
		if _, err := vms.CreateVM(ctx, req); err != nil {
			t.Fatal(err)
		}
	}
	for _, node := range []string{"", n.Status().Identity.Name} {
		list, err := vms.ListVMs(ctx, &blixardv1.ListVMsRequest{Project: "shop", Node: node})
		if got := list.GetVms(); len(got) != 2 || got[0].Name != "a" || got[1].Name != "c" {
			t.Errorf("on the node %q: %v, %v", node, got, err)
		}
	}
}

func TestListVMsByHostPort(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n).BootHost(n.ID)
	vms := vmClient(n)
	ctx := t.Context()
	for name, p := range map[string]*blixardv1.PortForward{"one": {HostPort: 8000, GuestPort: 80}, "range": {HostPort: 8002, GuestPort: 80, Count: 40}} {
		spec := rpctest.PublicSpec()
		spec.Source = &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}
		spec.Interfaces = []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{p}}}
		if _, err := vms.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: name, Spec: spec, Stopped: true}); err != nil {
			t.Fatal(err)
		}
	}
	for port, want := range map[uint32]string{7999: "", 8000: "one", 8001: "", 8002: "range", 8041: "range", 8042: ""} {
		list, err := vms.ListVMs(ctx, &blixardv1.ListVMsRequest{HostPort: port})
		got := ""
		for _, vm := range list.GetVms() {
			got += vm.Name
		}
		if err != nil || got != want {
			t.Errorf("port %d: %q, %v", port, got, err)
		}
	}
	if list, err := vms.ListVMs(ctx, &blixardv1.ListVMsRequest{HostPort: 7000, HostPortCount: 1<<32 - 1}); len(list.GetVms()) != 2 {
		t.Errorf("all ports from 7000: %v, %v", list, err)
	}
}

// largestGRPC is the size above which ordinary gRPC clients refuse a message.
const largestGRPC = 4 << 20

func TestWatchAfterListMissesNothing(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	w.CreateVM("b")
	w.CreateVM("c")
	req := &blixardv1.ListVMsRequest{PageSize: 1}
	first, err := c.API.VM.ListVMs(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	w.CreateVM("a") // behind the page that has just been read
	req.PageToken = first.NextPageToken
	last, err := c.API.VM.ListVMs(t.Context(), req)
	if err != nil || last.NextPageToken != "" {
		t.Fatal(last, err)
	}
	steps, _ := followWatch(t, c, &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}, Revision: last.Revision})
	awaitStep(t, steps, hasVM("a"))
}

func TestLargeAnswersArriveInPieces(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	c := rpctest.Dial(t, nil, n)
	const count = 100
	for i := range count {
		w.CreateVM(fmt.Sprintf("vm%d", i), strings.Repeat("x", 60_000))
	}
	listed := 0
	req := &blixardv1.ListVMsRequest{PageSize: 1000}
	for {
		page, err := c.API.VM.ListVMs(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		if size := proto.Size(page); size > largestGRPC {
			t.Errorf("a page has %d bytes", size)
		}
		listed += len(page.Vms)
		req.PageToken = page.NextPageToken
		if req.PageToken == "" {
			break
		}
	}
	stream, err := c.API.Watch.Watch(t.Context(), &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}})
	if err != nil {
		t.Fatal(err)
	}
	defer stream.Close()
	watched := 0
	for stream.Receive() {
		if size := proto.Size(stream.Msg()); size > largestGRPC {
			t.Errorf("a message of the watch has %d bytes", size)
		}
		watched += len(stream.Msg().Vms)
		if stream.Msg().Revision != 0 {
			break
		}
	}
	if listed != count || watched != count {
		t.Errorf("listed %d and watched %d of %d VMs (%v)", listed, watched, count, stream.Err())
	}
}
