package api_test

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

// execVM returns the output of a program, followed by its exit code.
func execVM(ctx context.Context, c *client.Client, start *blixardv1.ExecVMStart, input string) (string, error) {
	stream, err := c.API.Guest.ExecVM(ctx)
	if err != nil {
		return "", err
	}
	defer stream.CloseResponse()
	stream.Send(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Start{Start: start}})
	for out := ""; ; {
		m, err := stream.Receive()
		if out += string(m.GetStdout()); err != nil || m.GetExit() != nil {
			return fmt.Sprint(out, m.GetExit().GetExitCode()), err
		}
		if m.GetStarted() {
			stream.Send(&blixardv1.ExecVMRequest{Part: &blixardv1.ExecVMRequest_Stdin{Stdin: []byte(input)}})
			stream.CloseRequest()
		}
	}
}

// Every node routes guest calls to the VM's host.
func TestGuestCallsReachHostThroughAnyNode(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{}
	c := &rpctest.Node{HostOnly: true}
	all := []*rpctest.Node{a, b, c}
	w := rpctest.StartCluster(t, rpctest.NoTLS, all...)
	for _, n := range all {
		w.BootHost(n.ID)
	}
	client := func(n *rpctest.Node) *client.Client { return rpctest.Dial(t, nil, n) }
	ctx := t.Context()
	names := map[string]*rpctest.Node{} // hosts by VM name
	for _, name := range []string{"x", "y", "z"} {
		r, err := client(a).API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: name, Spec: rpctest.PublicSpec()})
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range all {
			if n.ID == w.State.VM(r.Name).Placement.NodeId {
				names[name] = n
				n.Guests.Running = append(n.Guests.Running, &blixardv1.VMStats{Uid: r.Uid, ProcessCount: 5})
			}
		}
	}
	for _, asked := range all {
		k := client(asked).API.Guest
		for name, host := range names {
			start := &blixardv1.ExecVMStart{Name: name, Argv: []string{"sh", "-c", "echo $GUEST; cat; exit 7"}}
			if out, err := execVM(ctx, client(asked), start, "input "); err != nil || !strings.HasPrefix(out, host.Name+" 1-") || !strings.HasSuffix(out, "\ninput 7") {
				t.Errorf("%s asked about %s on %s: %q, %v", asked.Name, name, host.Name, out, err)
			}
			start.Uid = "1-999"
			if _, err := execVM(ctx, client(asked), start, ""); connect.CodeOf(err) != connect.CodeNotFound {
				t.Errorf("with another uid: %v", err)
			}
			if _, err := k.WriteVMConsole(ctx, &blixardv1.WriteVMConsoleRequest{Name: name, Data: []byte(asked.Name)}); err != nil {
				t.Error(err)
			}
			if r, err := k.ListVMProcesses(ctx, &blixardv1.ListVMProcessesRequest{Name: name}); len(r.GetProcesses()) == 0 {
				t.Errorf("%s lists no processes of %s: %v", asked.Name, name, err)
			}
			upload, err := k.CopyToVM(ctx)
			if err != nil {
				t.Fatal(err)
			}
			upload.Send(&blixardv1.CopyToVMRequest{Part: &blixardv1.CopyToVMRequest_Header{Header: &blixardv1.CopyToVMHeader{Name: name, Path: t.TempDir()}}})
			for upload.Send(&blixardv1.CopyToVMRequest{Part: &blixardv1.CopyToVMRequest_Data{Data: bytes.Repeat([]byte("x"), 100_000)}}) == nil {
			}
			if _, err := upload.CloseAndReceive(); connect.CodeOf(err) != connect.CodeFailedPrecondition || !strings.Contains(err.Error(), name+": archive/tar: invalid") {
				t.Errorf("%s, an endless invalid archive for %s: %v", asked.Name, name, err)
			}
		}
		r, err := k.ListVMStats(ctx, &blixardv1.ListVMStatsRequest{})
		if err != nil || len(r.Vms) != 3 || r.Vms[0].Name != "x" || r.Vms[2].Node != names["z"].Name || r.Vms[1].Vcpus != 1 || r.Vms[1].ProcessCount != 5 {
			t.Errorf("stats of all, by %s: %v, %v", asked.Name, r, err)
		}
		r, err = k.ListVMStats(ctx, &blixardv1.ListVMStatsRequest{Names: []string{"y"}})
		if err != nil || len(r.Vms) != 1 || r.Vms[0].Name != "y" {
			t.Errorf("stats of one: %v, %v", r, err)
		}
		for want, err := range map[connect.Code]error{
			connect.CodeNotFound:        errorOnly(k.ListVMStats(ctx, &blixardv1.ListVMStatsRequest{Names: []string{"q"}})),
			connect.CodeInvalidArgument: errorOnly(execVM(ctx, client(asked), &blixardv1.ExecVMStart{Name: "x"}, "")),
		} {
			if connect.CodeOf(err) != want {
				t.Errorf("want %s, got %v", want, err)
			}
		}
	}
	for _, n := range all {
		if len(n.Guests.Typed) != 3 {
			t.Errorf("on %s was typed %q", n.Name, n.Guests.Typed)
		}
	}
	// An unreachable host is listed, and doesn't block the others.
	gone := names["x"]
	if gone == a {
		gone = names["y"]
	}
	gone.Server.Close()
	r, err := client(a).API.Guest.ListVMStats(ctx, &blixardv1.ListVMStatsRequest{})
	if err != nil || len(r.Vms) != 2 || len(r.UnreachableNodes) != 1 || r.UnreachableNodes[0] != gone.Name {
		t.Errorf("one host is gone: %v, %v", r, err)
	}
}

func errorOnly[T any](_ T, err error) error { return err }
