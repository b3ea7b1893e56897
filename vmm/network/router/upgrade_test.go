package router

import (
	"bufio"
	"fmt"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// earlierRouter is the router of another program, on a host without root.
type earlierRouter struct{ hasPublicSources bool }

func (r earlierRouter) Status(_ struct{}, status *Status) error {
	*status = Status{Identity: Identity{Mode: logv1.NetworkMode_NETWORK_MODE_ROOTLESS}, Program: "earlier", HasPublicSources: r.hasPublicSources}
	return nil
}

func (r earlierRouter) serve(t *testing.T, dir string) {
	listener, err := listen("unix", filepath.Join(dir, socketFile))
	if err != nil {
		t.Fatal(err)
	}
	calls := rpc.NewServer()
	if err := calls.RegisterName("Router", r); err != nil {
		t.Fatal(err)
	}
	fmt.Println("listening")
	calls.Accept(listener)
}

func TestUpgradeWithoutRootReplacesOnlyARouterWithoutPublicSources(t *testing.T) {
	if dir := os.Getenv("EARLIER_ROUTER_DIR"); dir != "" {
		earlierRouter{hasPublicSources: os.Getenv("EARLIER_ROUTER_IS_NEW") == "true"}.serve(t, dir)
		return
	}

	for _, isNew := range []bool{false, true} {
		c := &Client{ctx: t.Context(), state: State{Table: netplan.NewTable(1)}}
		c.cfg.Mode = logv1.NetworkMode_NETWORK_MODE_ROOTLESS
		dir, err := os.MkdirTemp("", "router") // the path of a socket must be short
		if err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(dir)
		c.cfg.Dir = dir

		earlier := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		earlier.Env = append(os.Environ(), "EARLIER_ROUTER_DIR="+dir, fmt.Sprint("EARLIER_ROUTER_IS_NEW=", isNew))
		out, _ := earlier.StdoutPipe()
		if err := earlier.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = earlier.Wait() })
		bufio.NewScanner(out).Scan()

		adopted, err := c.connect()
		if err != nil || (adopted != nil) != isNew {
			t.Errorf("with public sources %t: adopted is %v, and the error is %v", isNew, adopted, err)
		}
	}
}
