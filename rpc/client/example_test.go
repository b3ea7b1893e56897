package client_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/client"
)

// server stands for a cluster in the examples.
type server struct {
	blixardv1connect.UnimplementedVMServiceHandler
	blixardv1connect.UnimplementedClusterServiceHandler
}

func (server) GetRevision(context.Context, *blixardv1.GetRevisionRequest) (*blixardv1.GetRevisionResponse, error) {
	return &blixardv1.GetRevisionResponse{Revision: 6}, nil
}

func (server) ListVMs(context.Context, *blixardv1.ListVMsRequest) (*blixardv1.ListVMsResponse, error) {
	return &blixardv1.ListVMsResponse{Vms: []*blixardv1.VM{
		{Name: "db", Status: &blixardv1.VMStatus{Node: "n2"}}, {Name: "web", Status: &blixardv1.VMStatus{Node: "n1"}},
	}}, nil
}

func (server) CreateVM(_ context.Context, r *blixardv1.CreateVMRequest) (*blixardv1.VM, error) {
	return &blixardv1.VM{Name: r.Name, Revision: 7}, nil
}

func (server) WaitVM(_ context.Context, r *blixardv1.WaitVMRequest) (*blixardv1.VM, error) {
	return &blixardv1.VM{Name: r.Name, Status: &blixardv1.VMStatus{Node: "n1"}}, nil
}

func startServer() (address string, stop func()) {
	mux := http.NewServeMux()
	mux.Handle(blixardv1connect.NewVMServiceHandler(server{}))
	mux.Handle(blixardv1connect.NewClusterServiceHandler(server{}))
	s := httptest.NewServer(mux)
	return s.Listener.Addr().String(), s.Close
}

func ExampleDial() {
	address, stop := startServer()
	defer stop()

	c := client.Dial([]string{address}, nil) // with several servers, the client uses the next one after a failure
	defer c.Close()
	list, err := c.API.VM.ListVMs(context.Background(), &blixardv1.ListVMsRequest{})
	if err != nil {
		log.Fatal(err)
	}
	for _, vm := range list.Vms {
		fmt.Println(vm.Name, "on", vm.Status.Node)
	}
	// Output:
	// db on n2
	// web on n1
}

func ExampleClient_WaitVM() {
	address, stop := startServer()
	defer stop()
	c := client.Dial([]string{address}, nil)
	defer c.Close()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	vm, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{
		Name: "web",
		Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/sleep", "1000"}}}},
	})
	if err != nil {
		log.Fatal(err)
	}
	running, err := c.WaitVM(ctx, &blixardv1.WaitVMRequest{
		Name: "web", Revision: vm.Revision, Condition: blixardv1.VMCondition_VM_CONDITION_RUNNING,
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(running.Name, "runs on", running.Status.Node)
	// Output: web runs on n1
}
